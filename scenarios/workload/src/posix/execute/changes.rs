//! Changes names and attributes, and checks the results against the model.

use cairn_core::access::Privilege;
use cairn_core::error::MasterError;
use cairn_core::message::{FileKind, FileStatus, Identity, MasterReply, MasterRequest, Xattr};
use cairn_core::time::UnixNs;

use super::{PIECE, PosixUser};
use crate::operation::Outcome;
use crate::perform::{self, Caller, ClientAsUser, NewFile, failed_change, master, put};
use crate::posix::compare::{CheckResult, compare_names, expect_exists, ignore_transient, violation};
use crate::posix::state::QuotaVerdict;
use crate::posix::{EmptyNode, PosixOp};
use crate::quotas::is_over_quota;

/// How long a permanently deleted file stays readable while it is open but not held. Otherwise `SHORT_RETENTION_MS`
/// applies, after which only holds and snapshots retain it.
const OPEN_FILE_RETENTION_MS: u64 = 600_000;
const SHORT_RETENTION_MS: u64 = 100;

impl PosixUser {
    /// Performs a change of names or attributes, and checks it against the model.
    pub(super) async fn change(&mut self, client: &impl Caller, posix_op: &PosixOp) -> CheckResult<Outcome> {
        let working_directory = self.working_directory();
        if let PosixOp::Unlink { path, kept: true, .. } | PosixOp::Move { to: path, kept: true, .. } =
            posix_op
            && self.has_open_file
        {
            self.state.retain(path);
        }
        let mut after = self.state.clone();
        let expected = after.apply(posix_op);
        let verdict = match posix_op {
            // An operation that is invalid as well may be refused for either reason.
            _ if expected.is_err() => QuotaVerdict::Uncertain,
            _ => {
                let takes_snapshot =
                    matches!(posix_op, PosixOp::Snapshot { .. } | PosixOp::RestoreSnapshot { .. });
                self.state.quota_verdict_for_change(&after, takes_snapshot)
            }
        };
        let gets_new_name = match posix_op {
            PosixOp::Move { from, to, .. }
            | PosixOp::Rename { from, to, .. }
            | PosixOp::Link { file: from, to }
            | PosixOp::Exchange { first: from, second: to } => !self.state.is_same_node(from, to),
            _ => false,
        };
        let (outcome, status) = self.send_change(client, posix_op).await?;
        let context = || format!("{working_directory}: {}", posix_op.brief());
        match (expected, &outcome) {
            (_, Outcome::Failed(error)) if is_over_quota(error) && verdict == QuotaVerdict::Fits => {
                return violation(&context(), format!("it fits, but was refused: {error}"));
            }
            (_, Outcome::Done | Outcome::Stored { .. }) if verdict == QuotaVerdict::Exceeds => {
                return violation(&context(), "it succeeded, but exceeds a quota");
            }
            (Ok(()), Outcome::Done | Outcome::Stored { .. }) => self.state = after,
            (Err(reason), Outcome::Done | Outcome::Stored { .. }) => {
                return violation(&context(), format!("it succeeded, but had to be rejected: {reason}"));
            }
            (Ok(()), Outcome::Refused(refusal)) => {
                return violation(&context(), format!("it was rejected: {refusal}"));
            }
            (Err(_), Outcome::Refused(_)) => return Ok(outcome),
            (expected, Outcome::Unknown(_)) => {
                self.abandon_directory(expected.ok().map(|()| after));
                return Ok(outcome);
            }
            (_, Outcome::Broken(text)) => return violation(&context(), text),
            _ => return Ok(outcome),
        }
        let changed_path = match posix_op {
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
                if gets_new_name {
                    ignore_transient(self.check_change_time(client, first).await)?;
                }
                second
            }
            // The remaining snapshots must be unchanged.
            PosixOp::DropSnapshot { .. }
            | PosixOp::RenameSnapshot { .. }
            | PosixOp::DeleteWithSnapshots { .. } => {
                return self.compare_with_model(client, true).await.map(|()| outcome);
            }
            PosixOp::RestoreSnapshot { directory, name, .. } => {
                // A directory with its own snapshots or limits survives a restore, even if it was moved there
                // later.
                let is_below = |path: &str| path.starts_with(&format!("{directory}/"));
                if !self.state.snapshots().any(|(path, _)| is_below(path))
                    && !self.state.quotas().any(|(path, _)| is_below(path))
                {
                    ignore_transient(
                        compare_names(client, &format!("{working_directory}{directory}"), name).await,
                    )?;
                }
                return self.compare_with_model(client, true).await.map(|()| outcome);
            }
            _ => return Ok(outcome),
        };
        if status.as_ref().is_some_and(|status| status.growing) {
            // The length of a growing file needs a separate `stat`.
            ignore_transient(self.stat(client, changed_path).await.map(drop))?;
        } else if let Some(status) = status {
            let result = self.state.check_status(changed_path, &status, false);
            result.or_else(|text| violation(&format!("{working_directory}{changed_path}"), text))?;
        }
        if gets_new_name {
            ignore_transient(self.check_change_time(client, changed_path).await)?;
        }
        self.maybe_read_back(client, changed_path).await?;
        Ok(outcome)
    }

    /// Checks that a node got a new change time with its new name. The same record has set the modification
    /// time of the directory, so the two must be equal, whatever the clocks show.
    async fn check_change_time(&self, client: &impl Caller, name: &str) -> CheckResult<()> {
        if !self.has_latest_level || self.state.may_have_tail(name) {
            return Ok(());
        }
        let Some(status) = self.stat(client, name).await? else { return Ok(()) };
        let path = status.path.rsplit_once('/').map_or("", |(directory, _)| directory);
        let request = MasterRequest::Stat { path: path.to_owned() };
        let changed = status.changed_at();
        let expected = expect_exists(path, perform::status(client, "Stat", request).await)?.modified_at();
        // As documented, a directory's change time of whole milliseconds is never shown before its modification time.
        let is_raised = status.directory && status.changed_ns.is_none() && changed == status.modified_at();
        if changed == expected || is_raised && expected == status.changed.into() {
            return Ok(());
        }
        violation(
            &status.path,
            format!("it got this name at {expected:?}, but its change time is {changed:?}"),
        )
    }

    /// Sends the request for such a change. Also returns the attributes in the response, if any.
    async fn send_change(
        &self,
        client: &impl Caller,
        posix_op: &PosixOp,
    ) -> CheckResult<(Outcome, Option<FileStatus>)> {
        let working_directory = self.working_directory();
        let absolute = |path: &str| format!("{working_directory}{path}");
        // Some requests identify files by id, so look the id up first.
        let node = match posix_op {
            PosixOp::Link { file: path, .. }
            | PosixOp::Touch { path, .. }
            | PosixOp::Mode { path, .. }
            | PosixOp::Xattr { path, .. } => match self.stat(client, path).await? {
                Some(status) => status.node,
                None => return Ok((Outcome::Refused(MasterError::NotFound(absolute(path))), None)),
            },
            _ => Default::default(),
        };
        let is_directory = |path: &str| self.state.node(path).is_some_and(|node| node.is_directory());
        let keep_ms = |kept: bool| {
            kept.then_some(if self.has_open_file { OPEN_FILE_RETENTION_MS } else { SHORT_RETENTION_MS })
        };
        let request = match posix_op {
            PosixOp::Store { path, content, replace } => {
                let (path, storage) = (&absolute(path), self.storage);
                let outcome =
                    put(client, NewFile { path, content: *content, replace: *replace, storage }, PIECE).await;
                if let Outcome::Stored { length, crc } = outcome
                    && (length, crc) != (content.length.into(), content.crc())
                {
                    return violation(path, format!("{length} bytes were stored, not {}", content.brief()));
                }
                return Ok((outcome, None));
            }
            PosixOp::Make { path, what: EmptyNode::Directory } => {
                MasterRequest::Mkdir { path: absolute(path), parents: false, mode: 0o755 }
            }
            PosixOp::Make { path, what } => {
                let (kind, mode, target) = match what {
                    EmptyNode::Link(target) => (FileKind::Link, 0o777, target.clone()),
                    _ => (FileKind::Regular, 0o644, String::new()),
                };
                MasterRequest::MakeNode {
                    path: absolute(path),
                    mode,
                    kind,
                    target,
                    options: self.storage.options(),
                }
            }
            PosixOp::Link { to, .. } => MasterRequest::Link { file: node, to: absolute(to) },
            PosixOp::Unlink { path, kept, mistaken } => {
                let directory = is_directory(path) != *mistaken;
                MasterRequest::Unlink { path: absolute(path), directory, keep_ms: keep_ms(*kept) }
            }
            PosixOp::Delete { path, recursive } => {
                MasterRequest::Delete { path: absolute(path), recursive: *recursive }
            }
            PosixOp::Move { from, to, replace, kept, whiteout: true } => MasterRequest::MoveWithWhiteout {
                from: absolute(from),
                to: absolute(to),
                replace: *replace,
                keep_ms: keep_ms(*kept),
            },
            PosixOp::Move { from, to, replace, kept, .. } => MasterRequest::Move {
                from: absolute(from),
                to: absolute(to),
                replace: *replace,
                keep_ms: keep_ms(*kept),
            },
            PosixOp::Rename { from, to, replace } => {
                MasterRequest::Rename { from: absolute(from), to: absolute(to), replace: *replace }
            }
            PosixOp::Concat { sources, to, replace, .. } => {
                let sources = sources.iter().map(|source| absolute(source)).collect();
                MasterRequest::Concat { sources, to: absolute(to), replace: *replace, mode: 0o644 }
            }
            PosixOp::Restore { path } => {
                MasterRequest::Restore { entry: None, path: absolute(path), to: None }
            }
            PosixOp::Mode { mode, .. } => MasterRequest::SetAttributes {
                file: node,
                mode: Some(*mode),
                owner: None,
                group: None,
                modified: None,
            },
            PosixOp::Xattr { name, value, exists, .. } => {
                let value = value.as_ref().map(|value| value.as_bytes().to_vec());
                let request =
                    MasterRequest::SetXattr { file: node, name: name.clone(), value, exists: *exists };
                if name.starts_with(Xattr::SECURITY) {
                    // As a shared mount does for a process with `CAP_SYS_ADMIN`.
                    let identity = Identity { user: "labeler".into(), groups: vec!["labelers".into()] };
                    let labeler = ClientAsUser { client, identity: Privilege::Ownership.grant(identity) };
                    let answer = master(&labeler, request).await;
                    return Ok((answer.map_or_else(failed_change, |_| Outcome::Done), None));
                }
                request
            }
            PosixOp::Snapshot { directory, name } => {
                MasterRequest::CreateSnapshot { path: absolute(directory), name: name.clone() }
            }
            PosixOp::DropSnapshot { directory, name } => {
                MasterRequest::DeleteSnapshot { path: absolute(directory), name: name.clone() }
            }
            PosixOp::RenameSnapshot { directory, name, to } => MasterRequest::RenameSnapshot {
                path: absolute(directory),
                from: name.clone(),
                to: to.clone(),
            },
            PosixOp::RestoreSnapshot { directory, name, keep_as } => MasterRequest::RestoreSnapshot {
                path: absolute(directory),
                name: name.clone(),
                keep_as: keep_as.clone(),
            },
            PosixOp::DeleteWithSnapshots { path, recursive } => MasterRequest::DeleteWithSnapshots {
                path: absolute(path),
                recursive: *recursive,
                dry_run: false,
            },
            PosixOp::Exchange { first, second } => {
                MasterRequest::Exchange { first: absolute(first), second: absolute(second) }
            }
            PosixOp::Touch { seconds, nanos, .. } => {
                let modified = UnixNs { seconds: *seconds, nanos: *nanos };
                MasterRequest::SetAttributesNs { file: node, mode: None, owner: None, group: None, modified }
            }
            PosixOp::Quota { directory, bytes, inodes, snapshots } => {
                let limits =
                    self.state.limits_with_headroom(directory, [*bytes, *inodes, *snapshots]).to_protocol();
                let request = MasterRequest::SetQuota { path: absolute(directory), limits, merge: false };
                let answer = master(&ClientAsUser::root(client), request).await;
                return Ok((answer.map_or_else(failed_change, |_| Outcome::Done), None));
            }
            other => unreachable!("{other:?} changes no name and no attribute"),
        };
        Ok(match master(client, request).await {
            Ok(MasterReply::Status(status)) => (Outcome::Done, Some(status)),
            Ok(_) => (Outcome::Done, None),
            Err(error) => (failed_change(error), None),
        })
    }
}
