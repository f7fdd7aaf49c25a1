//! Changes names and attributes, and checks the results against the model.

use cairn_core::error::MasterError;
use cairn_core::message::{FileKind, FileStatus, MasterReply, MasterRequest};
use cairn_core::time::UnixNs;

use super::{Editor, PIECE};
use crate::operation::Outcome;
use crate::perform::{self, Acting, Caller, NewFile, changing, master, put};
use crate::posix::compare::{Tried, broken, compare_names, ignore_transient, must};
use crate::posix::state::Verdict;
use crate::posix::{Blank, PosixOp};
use crate::quotas::is_over_quota;

/// How long a permanently deleted file stays readable while it is open but not held. Otherwise `SOON_MS`
/// applies, after which only holds and snapshots retain it.
const OPEN_FILE_RETENTION_MS: u64 = 600_000;
const SOON_MS: u64 = 100;

impl Editor {
    /// Performs a change of names or attributes, and checks it against the model.
    pub(super) async fn change(&mut self, client: &impl Caller, posix_op: &PosixOp) -> Tried<Outcome> {
        let posix_session = self.posix_session();
        if let PosixOp::Unlink { path, kept: true, .. } | PosixOp::Move { to: path, kept: true, .. } =
            posix_op
            && self.has_open
        {
            self.state.retain(path);
        }
        let mut after = self.state.clone();
        let expected = after.apply(posix_op);
        let verdict = match posix_op {
            // An operation that is invalid as well may be refused for either reason.
            _ if expected.is_err() => Verdict::Uncertain,
            _ => {
                let takes_snapshot =
                    matches!(posix_op, PosixOp::Snapshot { .. } | PosixOp::RestoreSnapshot { .. });
                self.state.judge_change(&after, takes_snapshot)
            }
        };
        let moves = match posix_op {
            PosixOp::Move { from, to, .. }
            | PosixOp::Rename { from, to, .. }
            | PosixOp::Link { file: from, to }
            | PosixOp::Exchange { first: from, second: to } => !self.state.is_same_node(from, to),
            _ => false,
        };
        let (outcome, status) = self.ask(client, posix_op).await?;
        let what = || format!("{posix_session}: {}", posix_op.brief());
        match (expected, &outcome) {
            (_, Outcome::Failed(error)) if is_over_quota(error) && verdict == Verdict::Fits => {
                return broken(&what(), format!("it fits, but was refused: {error}"));
            }
            (_, Outcome::Done | Outcome::Stored { .. }) if verdict == Verdict::Exceeds => {
                return broken(&what(), "it succeeded, but exceeds a quota");
            }
            (Ok(()), Outcome::Done | Outcome::Stored { .. }) => self.state = after,
            (Err(why), Outcome::Done | Outcome::Stored { .. }) => {
                return broken(&what(), format!("it succeeded, but had to be rejected: {why}"));
            }
            (Ok(()), Outcome::Refused(refusal)) => {
                return broken(&what(), format!("it was rejected: {refusal}"));
            }
            (Err(_), Outcome::Refused(_)) => return Ok(outcome),
            (expected, Outcome::Unknown(_)) => {
                self.leave(expected.ok().map(|()| after));
                return Ok(outcome);
            }
            (_, Outcome::Broken(text)) => return broken(&what(), text),
            _ => return Ok(outcome),
        }
        let made = match posix_op {
            PosixOp::Store { path, .. }
            | PosixOp::Make { path, .. }
            | PosixOp::Restore { path }
            | PosixOp::Mode { path, .. }
            | PosixOp::Touch { path, .. }
            | PosixOp::Unlink { path, .. }
            | PosixOp::Delete { path, .. } => path,
            PosixOp::Link { to, .. }
            | PosixOp::Concat { to, .. }
            | PosixOp::Move { to, .. }
            | PosixOp::Rename { to, .. } => to,
            PosixOp::Exchange { first, second } => {
                if moves {
                    ignore_transient(self.check_change_time(client, first).await)?;
                }
                second
            }
            // The remaining snapshots must be unchanged.
            PosixOp::DropSnapshot { .. }
            | PosixOp::RenameSnapshot { .. }
            | PosixOp::DeleteWithSnapshots { .. } => {
                return self.look(client, true).await.map(|()| outcome);
            }
            PosixOp::RestoreSnapshot { directory, name, .. } => {
                // A directory with its own snapshots or limits survives a restore, even if it was moved there
                // later.
                let is_below = |path: &str| path.starts_with(&format!("{directory}/"));
                if !self.state.snapshots().any(|(path, _)| is_below(path))
                    && !self.state.quotas().any(|(path, _)| is_below(path))
                {
                    ignore_transient(
                        compare_names(client, &format!("{posix_session}{directory}"), name).await,
                    )?;
                }
                return self.look(client, true).await.map(|()| outcome);
            }
            _ => return Ok(outcome),
        };
        if status.as_ref().is_some_and(|status| status.growing) {
            // The length of a growing file needs a separate `stat`.
            ignore_transient(self.stat(client, made).await.map(drop))?;
        } else if let Some(status) = status {
            let judged = self.state.judge(made, &status, false);
            judged.or_else(|text| broken(&format!("{posix_session}{made}"), text))?;
        }
        if moves {
            ignore_transient(self.check_change_time(client, made).await)?;
        }
        self.maybe_read_back(client, made).await?;
        Ok(outcome)
    }

    /// Checks that a node got a new change time with its new name. The same record has set the modification
    /// time of the directory, so the two must be equal, whatever the clocks show.
    async fn check_change_time(&self, client: &impl Caller, name: &str) -> Tried<()> {
        if !self.has_latest_level || self.state.may_have_tail(name) {
            return Ok(());
        }
        let Some(status) = self.stat(client, name).await? else { return Ok(()) };
        let path = status.path.rsplit_once('/').map_or("", |(directory, _)| directory);
        let request = MasterRequest::Stat { path: path.to_owned() };
        let (changed, expected) =
            (status.changed_at(), must(path, perform::status(client, "Stat", request).await)?.modified_at());
        // As documented, a directory's change time of whole milliseconds is never shown before its modification time.
        let is_raised = status.directory && status.changed_ns.is_none() && changed == status.modified_at();
        if changed == expected || is_raised && expected == status.changed.into() {
            return Ok(());
        }
        broken(&status.path, format!("it got this name at {expected:?}, but its change time is {changed:?}"))
    }

    /// Sends the request for such a change. Also returns the attributes in the response, if any.
    async fn ask(&self, client: &impl Caller, posix_op: &PosixOp) -> Tried<(Outcome, Option<FileStatus>)> {
        let posix_session = self.posix_session();
        let at = |path: &str| format!("{posix_session}{path}");
        // Some requests identify files by id, so look the id up first.
        let node = match posix_op {
            PosixOp::Link { file: path, .. }
            | PosixOp::Touch { path, .. }
            | PosixOp::Mode { path, .. }
            | PosixOp::Xattr { path, .. } => match self.stat(client, path).await? {
                Some(status) => status.node,
                None => return Ok((Outcome::Refused(MasterError::NotFound(at(path))), None)),
            },
            _ => Default::default(),
        };
        let is_directory = |path: &str| self.state.node(path).is_some_and(|node| node.is_directory());
        let keep_ms =
            |kept: bool| kept.then_some(if self.has_open { OPEN_FILE_RETENTION_MS } else { SOON_MS });
        let request = match posix_op {
            PosixOp::Store { path, content, replace } => {
                let (path, storage) = (&at(path), self.storage);
                let outcome =
                    put(client, NewFile { path, content: *content, replace: *replace, storage }, PIECE).await;
                if let Outcome::Stored { length, crc } = outcome
                    && (length, crc) != (content.length.into(), content.crc())
                {
                    return broken(path, format!("{length} bytes were stored, not {}", content.brief()));
                }
                return Ok((outcome, None));
            }
            PosixOp::Make { path, what: Blank::Directory } => {
                MasterRequest::Mkdir { path: at(path), parents: false, mode: 0o755 }
            }
            PosixOp::Make { path, what } => {
                let (kind, mode, target) = match what {
                    Blank::Link(target) => (FileKind::Link, 0o777, target.clone()),
                    _ => (FileKind::Regular, 0o644, String::new()),
                };
                MasterRequest::MakeNode {
                    path: at(path),
                    mode,
                    kind,
                    target,
                    options: self.storage.options(),
                }
            }
            PosixOp::Link { to, .. } => MasterRequest::Link { file: node, to: at(to) },
            PosixOp::Unlink { path, kept, mistaken } => {
                let directory = is_directory(path) != *mistaken;
                MasterRequest::Unlink { path: at(path), directory, keep_ms: keep_ms(*kept) }
            }
            PosixOp::Delete { path, recursive } => {
                MasterRequest::Delete { path: at(path), recursive: *recursive }
            }
            PosixOp::Move { from, to, replace, kept } => {
                MasterRequest::Move { from: at(from), to: at(to), replace: *replace, keep_ms: keep_ms(*kept) }
            }
            PosixOp::Rename { from, to, replace } => {
                MasterRequest::Rename { from: at(from), to: at(to), replace: *replace }
            }
            PosixOp::Concat { sources, to, replace, .. } => {
                let sources = sources.iter().map(|source| at(source)).collect();
                MasterRequest::Concat { sources, to: at(to), replace: *replace, mode: 0o644 }
            }
            PosixOp::Restore { path } => MasterRequest::Restore { entry: None, path: at(path), to: None },
            PosixOp::Mode { mode, .. } => MasterRequest::SetAttributes {
                file: node,
                mode: Some(*mode),
                owner: None,
                group: None,
                modified: None,
            },
            PosixOp::Xattr { name, value, exists, .. } => {
                let value = value.as_ref().map(|value| value.as_bytes().to_vec());
                MasterRequest::SetXattr { file: node, name: name.clone(), value, exists: *exists }
            }
            PosixOp::Snapshot { directory, name } => {
                MasterRequest::CreateSnapshot { path: at(directory), name: name.clone() }
            }
            PosixOp::DropSnapshot { directory, name } => {
                MasterRequest::DeleteSnapshot { path: at(directory), name: name.clone() }
            }
            PosixOp::RenameSnapshot { directory, name, to } => {
                MasterRequest::RenameSnapshot { path: at(directory), from: name.clone(), to: to.clone() }
            }
            PosixOp::RestoreSnapshot { directory, name, keep_as } => MasterRequest::RestoreSnapshot {
                path: at(directory),
                name: name.clone(),
                keep_as: keep_as.clone(),
            },
            PosixOp::DeleteWithSnapshots { path, recursive } => {
                MasterRequest::DeleteWithSnapshots { path: at(path), recursive: *recursive, dry_run: false }
            }
            PosixOp::Exchange { first, second } => {
                MasterRequest::Exchange { first: at(first), second: at(second) }
            }
            PosixOp::Touch { seconds, nanos, .. } => {
                let modified = UnixNs { seconds: *seconds, nanos: *nanos };
                MasterRequest::SetAttributesNs { file: node, mode: None, owner: None, group: None, modified }
            }
            PosixOp::Quota { directory, bytes, inodes, snapshots } => {
                let limits = self.state.limits_with(directory, [*bytes, *inodes, *snapshots]).to_protocol();
                let request = MasterRequest::SetQuota { path: at(directory), limits, merge: false };
                let answer = master(&Acting::root(client), request).await;
                return Ok((answer.map_or_else(changing, |_| Outcome::Done), None));
            }
            other => unreachable!("{other:?} changes no name and no attribute"),
        };
        Ok(match master(client, request).await {
            Ok(MasterReply::Status(status)) => (Outcome::Done, Some(status)),
            Ok(_) => (Outcome::Done, None),
            Err(error) => (changing(error), None),
        })
    }
}
