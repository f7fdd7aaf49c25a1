//! Executes the POSIX workload's operations against any client, and checks their results against the model.

use bytes::Bytes;
use cairn_core::client::compaction::{Cleaned, clean, gather};
use cairn_core::client::{AppendMode, ClientRequest, ClientResponse, FileEdit};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{FileKind, FileStatus, MasterReply, MasterRequest};

use super::compare::{
    CheckError, Tried, broken, compare, compare_all, compare_names, ignore_transient, must, read_file,
};
use super::state::{SNAPSHOTS, State};
use super::{Blank, PosixOp, Stroke};
use crate::content::Content;
use crate::contents::Change;
use crate::operation::{Outcome, Storage, is_definite};
use crate::perform::{self, Caller, NewFile, changing, master, open, put, read, read_bytes, unexpected};

/// The whole tree is compared after this many operations.
const COMPARE_EVERY: u32 = 10;
/// One in this many operations is followed by a read of what it changed.
const READ_EVERY: u32 = 3;
/// The number of attempts to compare two stats of a file that background work keeps changing.
const STAT_ATTEMPTS: u32 = 4;
/// How long a permanently deleted file stays readable while it is open. Otherwise `SOON_MS` applies, after
/// which only snapshots retain it.
const OPEN_FILE_RETENTION_MS: u64 = 600_000;
const SOON_MS: u64 = 100;
/// Bytes per write call.
const PIECE: u32 = 16 << 10;
/// Chunks with at least this percentage of dead bytes are compacted.
const DEAD_PERCENT: u8 = 10;

/// One user of the POSIX workload, with a private working directory. A namespace change with an unknown
/// outcome may still take effect later, so the user then abandons the directory and starts a new one.
#[derive(Clone, Debug, Default)]
pub struct Editor {
    home: String,
    number: u32,
    storage: Storage,
    /// Whether deleted files stay in the trash for the whole run.
    keeps_trash: bool,
    has_open: bool,
    /// The template file whose copies populate each new working directory.
    template: Option<(String, Content)>,
    is_made: bool,
    state: State,
    /// The abandoned directories, each with its possible states in chronological order.
    left: Vec<(String, Vec<State>)>,
    posix_ops: u32,
}

impl Editor {
    /// Creates a user whose working directories have the prefix `home`, and whose files use `storage`.
    pub fn new(home: String, storage: Storage, keeps_trash: bool) -> Editor {
        Editor { home, storage, keeps_trash, ..Editor::default() }
    }

    fn posix_session(&self) -> String {
        format!("{}-{}", self.home, self.number)
    }

    /// Performs an operation, adapted to the current state if necessary. A violation is returned as
    /// [`Outcome::Broken`].
    pub async fn act(&mut self, client: &impl Caller, posix_op: &PosixOp) -> Outcome {
        self.posix_ops += 1;
        match self.try_act(client, posix_op).await {
            Ok(outcome) => outcome,
            Err(CheckError::Broken(text)) => Outcome::Broken(text),
            Err(CheckError::Failed(error)) => Outcome::Failed(error),
        }
    }

    async fn try_act(&mut self, client: &impl Caller, posix_op: &PosixOp) -> Tried<Outcome> {
        if !self.is_made {
            self.begin(client).await?;
        }
        if let Some(file) = self.state.in_doubt() {
            let path = format!("{}{file}", self.posix_session());
            let bytes = must(&path, read_bytes(client, &path).await)?;
            let seen = self.state.contents_mut(&file).map_or(Ok(()), |contents| contents.see(&bytes));
            seen.or_else(|text| broken(&path, text))?;
        }
        let posix_op = self.state.suit(posix_op);
        let outcome = match &posix_op {
            PosixOp::Open { file, then } => self.with_open(client, file, then).await?,
            posix_op => self.carry_out(client, posix_op).await?,
        };
        // If the directory was just abandoned, its successor does not exist yet.
        if self.is_made && self.posix_ops.is_multiple_of(COMPARE_EVERY) {
            self.look(client, false).await?;
        }
        Ok(outcome)
    }

    /// Creates a working directory, populated with cheap copies of the template file.
    async fn begin(&mut self, client: &impl Caller) -> Tried<()> {
        let mkdir = |path: &str| MasterRequest::Mkdir { path: path.to_owned(), parents: true, mode: 0o755 };
        // This request is harmless if it takes effect late.
        master(client, mkdir(&self.posix_session())).await.map_err(CheckError::Failed)?;
        if self.template.is_none() {
            let (path, number) =
                (format!("{}-form{}", self.home, self.posix_ops), crc32fast::hash(self.home.as_bytes()));
            let template = Content { number, length: 500 + number % 3_000 };
            let file = NewFile { path: &path, content: template, replace: false, storage: self.storage };
            match put(client, file, PIECE).await {
                Outcome::Stored { .. } => self.template = Some((path, template)),
                outcome => {
                    return Err(CheckError::Failed(unexpected("the put of the template file", &outcome)));
                }
            }
        }
        self.is_made = true;
        let Some((template, content)) = self.template.clone() else { return Ok(()) };
        for path in ["/d0", "/d1", "/f0", "/f1", "/d0/f0", "/d1/f1"] {
            let to = format!("{}{path}", self.posix_session());
            let (posix_op, request) = if path.contains('f') {
                let sources = vec![template.clone()];
                let request = MasterRequest::Concat { sources, to, replace: false, mode: 0o644 };
                (PosixOp::Store { path: path.into(), content, replace: false }, request)
            } else {
                (PosixOp::Make { path: path.into(), what: Blank::Directory }, mkdir(&to))
            };
            let mut after = self.state.clone();
            // This cannot fail, because the directory is new.
            let _ = after.apply(&posix_op);
            if let Err(error) = master(client, request).await {
                self.leave(Some(after));
                return Err(CheckError::Failed(error));
            }
            self.state = after;
        }
        Ok(())
    }

    async fn carry_out(&mut self, client: &impl Caller, posix_op: &PosixOp) -> Tried<Outcome> {
        match posix_op {
            posix_op if !self.state.can_predict(posix_op) => Ok(Outcome::Done),
            PosixOp::Edit { file, strokes } => self.edit(client, file, strokes).await,
            PosixOp::Append { file, content, mistaken } => {
                self.append(client, file, *content, *mistaken).await
            }
            PosixOp::Clean { keep } => {
                // The amount that can be moved is not checked.
                let _ = gather(client, None, 0, *keep, &mut Cleaned::default()).await;
                let _ = clean(client, DEAD_PERCENT, u64::MAX, *keep).await;
                Ok(Outcome::Done)
            }
            PosixOp::Look => self.look(client, true).await.map(|()| Outcome::Done),
            posix_op => self.change(client, posix_op).await,
        }
    }

    /// Opens a file, performs `then`, and checks that the handle still reads the original content.
    async fn with_open(&mut self, client: &impl Caller, file: &str, then: &[PosixOp]) -> Tried<Outcome> {
        let path = format!("{}{file}", self.posix_session());
        let Some(was) = self.known(file) else { return Ok(Outcome::Refused(MasterError::NotFound(path))) };
        let (handle, length) = must(&path, open(client, &path).await)?;
        let may_have_tail = self.state.may_have_tail(file);
        self.has_open = true;
        let mut outcome = Ok(Outcome::Done);
        for posix_op in then {
            outcome = self.carry_out(client, posix_op).await;
            if matches!(outcome, Err(_) | Ok(Outcome::Unknown(_))) {
                break;
            }
        }
        self.has_open = false;
        let read = read(client, handle, 0, was.len() as u32 + 1).await;
        // A failed release only costs the client memory.
        let _ = client.call(ClientRequest::Release { handle }).await;
        let outcome = outcome?;
        // While the end of a tail is unknown, the reported length is an upper bound, and reading beyond the
        // true end fails. Any other length must be exact.
        let is_upper_bound = may_have_tail && length > was.len() as u64 && read.is_err();
        if length != was.len() as u64 && !is_upper_bound {
            return broken(&path, format!("it was opened with {length} bytes, but has {}", was.len()));
        }
        let may_be_gone = then.iter().any(|posix_op| match posix_op {
            PosixOp::Edit { .. } => true,
            PosixOp::Unlink { kept, .. } | PosixOp::Move { kept, .. } => !kept && !self.keeps_trash,
            PosixOp::Store { .. }
            | PosixOp::Delete { .. }
            | PosixOp::Rename { .. }
            | PosixOp::Concat { .. } => !self.keeps_trash,
            _ => false,
        });
        match read {
            Ok(bytes) if bytes.concat() != was => {
                broken(&path, format!("the open handle read different bytes after {then:?}"))
            }
            Err(error @ ClientError::Stale(_)) if !may_be_gone => {
                broken(&path, format!("reading the open handle failed after {then:?}: {error}"))
            }
            _ => Ok(outcome),
        }
    }

    fn known(&self, file: &str) -> Option<Vec<u8>> {
        Some(self.state.node(file)?.contents()?.known()?.to_vec())
    }

    /// Fetches and checks the attributes of a path. Returns `None` if it correctly does not exist.
    async fn stat(&self, client: &impl Caller, name: &str) -> Tried<Option<FileStatus>> {
        let path = format!("{}{name}", self.posix_session());
        let answer = master(client, MasterRequest::Stat { path: path.clone() }).await;
        if self.state.node(name).is_none() {
            return match answer {
                Ok(_) => broken(&path, "it exists but should not"),
                Err(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_))) => {
                    Ok(None)
                }
                Err(error) => Err(CheckError::Failed(error)),
            };
        }
        match must(&path, answer)? {
            MasterReply::Status(status) => {
                self.state.judge(name, &status, false).or_else(|text| broken(&path, text))?;
                self.stat_by_number(client, &status).await?;
                Ok(Some(status))
            }
            other => Err(CheckError::Failed(unexpected("Stat", &other))),
        }
    }

    /// Occasionally checks that a stat by file id returns the same attributes.
    ///
    /// Background work can change some attributes between two requests. If only those differ, the stat by path
    /// is repeated: while it returns the same attributes as before, the stat by id must do so too.
    async fn stat_by_number(&self, client: &impl Caller, status: &FileStatus) -> Tried<()> {
        if !self.posix_ops.is_multiple_of(READ_EVERY) {
            return Ok(());
        }
        let (path, mut by_path, mut mismatches) = (&status.path, status.clone(), 0);
        for _ in 0..STAT_ATTEMPTS {
            let request = MasterRequest::StatFile { file: status.node };
            let mut by_id = must(path, perform::status(client, "StatFile", request).await)?;
            by_id.path.clone_from(path);
            if by_id == by_path {
                break;
            }
            let differs = format!("stat by id returned {by_id:?}, but stat by path {by_path:?}");
            if !may_become(&by_path, &by_id) {
                return broken(path, differs);
            }
            let request = MasterRequest::Stat { path: path.clone() };
            let again = must(path, perform::status(client, "Stat", request).await)?;
            if !may_become(&by_path, &again) {
                return broken(path, format!("its attributes changed from {by_path:?} to {again:?}"));
            }
            // A single mismatch is possible: compaction can split an extent and join it again.
            mismatches = if again == by_path { mismatches + 1 } else { 0 };
            if mismatches == 2 {
                return broken(path, differs);
            }
            by_path = again;
        }
        Ok(())
    }

    /// Changes a file in place.
    async fn edit(&mut self, client: &impl Caller, file: &str, strokes: &[Stroke]) -> Tried<Outcome> {
        let path = format!("{}{file}", self.posix_session());
        let (Some(status), Some(was)) = (self.stat(client, file).await?, self.known(file)) else {
            return Ok(Outcome::Refused(MasterError::NotFound(path)));
        };
        let Some(contents) = self.state.contents_mut(file) else { return Ok(Outcome::Done) };
        let (edits, changes) = edits(strokes, was.len() as u64);
        let is_refused = changes.len() < edits.len();
        let begins = match &edits[..] {
            [FileEdit::Write { offset, .. }, ..] => *offset,
            [FileEdit::Cut { length }, ..] => *length,
            _ => was.len() as u64,
        };
        let before = contents.clone();
        changes.into_iter().for_each(|change| contents.ask(change));
        let request = ClientRequest::Edit {
            file: status.node,
            storage: (status.replication, 0),
            pack_key: status.pack_key,
            edits,
        };
        let outcome = match client.call(request).await {
            Ok(_) if is_refused => return broken(&path, "bytes were written beyond its end"),
            Ok(ClientResponse::Edited { offset, length, .. }) => {
                contents.done();
                let ends = contents.known().unwrap_or_default().len() as u64;
                if (offset, length) != (begins, ends) {
                    let text =
                        format!("an edit at {begins} was reported at {offset} with a new length of {length}");
                    return broken(&path, format!("{text}, not {ends}"));
                }
                Outcome::Done
            }
            Ok(other) => return broken(&path, format!("unexpected response to an edit: {other:?}")),
            Err(ClientError::Master(refusal)) if is_definite(&refusal) => {
                contents.done();
                if !is_refused {
                    return broken(&path, format!("a valid edit was rejected: {refusal}"));
                }
                Outcome::Refused(refusal)
            }
            Err(error @ (ClientError::Closed | ClientError::BadHandle)) => {
                // A dead client's request may still arrive.
                contents.done();
                let after = self.state.clone();
                self.state.contents_mut(file).into_iter().for_each(|contents| *contents = before.clone());
                self.leave(Some(after));
                return Ok(Outcome::Unknown(error));
            }
            Err(error) => {
                // The edit was either applied or not, and cannot take effect later.
                contents.mark_atomic_outcome_unknown();
                return Ok(Outcome::Unknown(error));
            }
        };
        self.state.set_growing(file, false);
        self.maybe_read_back(client, file).await?;
        Ok(outcome)
    }

    /// Appends a record conditionally at the expected end of the file.
    async fn append(
        &mut self,
        client: &impl Caller,
        file: &str,
        content: Content,
        mistaken: bool,
    ) -> Tried<Outcome> {
        let path = format!("{}{file}", self.posix_session());
        let Some(was) = self.known(file) else { return Ok(Outcome::Done) };
        let request = ClientRequest::OpenAppend { path: path.clone(), mode: AppendMode::default() };
        let (handle, length) = match must(&path, client.call(request).await)? {
            ClientResponse::Appending { handle, length, .. } => (handle, length),
            other => return Err(CheckError::Failed(unexpected("OpenAppend", &other))),
        };
        let end = was.len() as u64;
        let (expected, record) = (Some(end + u64::from(mistaken)), content.bytes(0, content.length.into()));
        self.state.set_growing(file, true);
        let answer = client.call(ClientRequest::Append { handle, record: record.clone(), expected }).await;
        // The outcome of the record is already known.
        let _ = client.call(ClientRequest::Close { handle }).await;
        if length != end {
            return broken(&path, format!("it has {end} bytes, but was opened for appending with {length}"));
        }
        match answer {
            Ok(ClientResponse::Appended { offset }) if !mistaken && offset == end => {
                self.add(file, record);
                self.maybe_read_back(client, file).await?;
                Ok(Outcome::Done)
            }
            Ok(answer) => {
                broken(&path, format!("it has {end} bytes, {expected:?} were expected: {answer:?}"))
            }
            Err(error @ ClientError::LengthDiffers { length, .. }) if !mistaken || length != end => {
                broken(&path, format!("it has {end} bytes, but: {error}"))
            }
            Err(ClientError::LengthDiffers { .. }) => Ok(Outcome::Refused(MasterError::Changed(path))),
            Err(error) => {
                let before = self.state.clone();
                self.add(file, record);
                let after = std::mem::replace(&mut self.state, before);
                self.leave((!mistaken).then_some(after));
                Ok(Outcome::Unknown(error))
            }
        }
    }

    fn add(&mut self, file: &str, record: Bytes) {
        if let Some(contents) = self.state.contents_mut(file) {
            contents.ask(Change::Add(record));
            contents.done();
        }
    }

    /// Performs a change of names or attributes, and checks it against the model.
    async fn change(&mut self, client: &impl Caller, posix_op: &PosixOp) -> Tried<Outcome> {
        let posix_session = self.posix_session();
        let mut after = self.state.clone();
        let expected = after.apply(posix_op);
        let (outcome, status) = self.ask(client, posix_op).await?;
        let what = || format!("{posix_session}: {}", posix_op.brief());
        match (expected, &outcome) {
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
            | PosixOp::Unlink { path, .. }
            | PosixOp::Delete { path, .. } => path,
            PosixOp::Link { to, .. }
            | PosixOp::Concat { to, .. }
            | PosixOp::Move { to, .. }
            | PosixOp::Rename { to, .. } => to,
            // The remaining snapshots must be unchanged.
            PosixOp::DropSnapshot { .. }
            | PosixOp::RenameSnapshot { .. }
            | PosixOp::DeleteWithSnapshots { .. } => {
                return self.look(client, true).await.map(|()| outcome);
            }
            PosixOp::RestoreSnapshot { directory, name, .. } => {
                // A directory with its own snapshots survives a restore, even if it was moved there later.
                if !self.state.snapshots().any(|(path, _)| path.starts_with(&format!("{directory}/"))) {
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
        self.maybe_read_back(client, made).await?;
        Ok(outcome)
    }

    /// Sends the request for such a change. Also returns the attributes in the response, if any.
    async fn ask(&self, client: &impl Caller, posix_op: &PosixOp) -> Tried<(Outcome, Option<FileStatus>)> {
        let posix_session = self.posix_session();
        let at = |path: &str| format!("{posix_session}{path}");
        // Some requests identify files by id, so look the id up first.
        let node = match posix_op {
            PosixOp::Link { file: path, .. } | PosixOp::Mode { path, .. } | PosixOp::Xattr { path, .. } => {
                match self.stat(client, path).await? {
                    Some(status) => status.node,
                    None => return Ok((Outcome::Refused(MasterError::NotFound(at(path))), None)),
                }
            }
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
            PosixOp::Edit { .. }
            | PosixOp::Append { .. }
            | PosixOp::Open { .. }
            | PosixOp::Clean { .. }
            | PosixOp::Look => {
                return Ok((Outcome::Done, None));
            }
        };
        Ok(match master(client, request).await {
            Ok(MasterReply::Status(status)) => (Outcome::Done, Some(status)),
            Ok(_) => (Outcome::Done, None),
            Err(error) => (changing(error), None),
        })
    }

    /// Abandons the working directory, which is in its current state or in `after`.
    fn leave(&mut self, after: Option<State>) {
        let posix_session = self.posix_session();
        let before = std::mem::take(&mut self.state);
        self.left.push((posix_session, std::iter::once(before).chain(after).collect()));
        self.number += 1;
        self.is_made = false;
    }

    /// Occasionally reads back what was just changed.
    async fn maybe_read_back(&self, client: &impl Caller, name: &str) -> Tried<()> {
        if !self.posix_ops.is_multiple_of(READ_EVERY) {
            return Ok(());
        }
        let seen = match self.stat(client, name).await {
            Ok(Some(status)) if !status.directory => {
                read_file(client, &self.state, name, &format!("{}{name}", self.posix_session())).await
            }
            seen => seen.map(drop),
        };
        ignore_transient(seen)
    }

    /// Compares the tree and one of its snapshots with the model, or all snapshots if `thoroughly` is set.
    async fn look(&self, client: &impl Caller, thoroughly: bool) -> Tried<()> {
        let turn = (!thoroughly).then_some(self.posix_ops / COMPARE_EVERY);
        ignore_transient(compare(client, &self.posix_session(), &self.state, turn).await)
    }

    /// Compares all working directories with their possible states. No operation may be in flight.
    pub async fn settle(&mut self, client: &impl Caller) -> Result<(), String> {
        if self.is_made {
            compare_all(client, &self.posix_session(), &self.state).await?;
        }
        for (posix_session, states) in &mut self.left {
            let mut first = Ok(());
            let mut found = None;
            for (number, state) in states.iter().enumerate() {
                match compare_all(client, posix_session, state).await {
                    Ok(()) => {
                        found = Some(number);
                        break;
                    }
                    Err(text) => first = first.and(Err(text)),
                }
            }
            match found {
                // A change that has taken effect cannot be undone, so drop the earlier states.
                Some(number) => drop(states.drain(..number)),
                None => return first,
            }
        }
        Ok(())
    }

    pub async fn drop_snapshots(&mut self, client: &impl Caller) -> Result<(), String> {
        let posix_session = self.posix_session();
        let all = self
            .left
            .iter_mut()
            .flat_map(|(posix_session, states)| states.iter_mut().map(|state| (&*posix_session, state)));
        for (posix_session, state) in all.chain([(&posix_session, &mut self.state)]) {
            let of = |(path, all): (&str, &std::collections::BTreeMap<String, _>)| {
                all.keys().map(|name| (path.to_owned(), name.clone())).collect::<Vec<_>>()
            };
            for (directory, name) in state.snapshots().flat_map(of).collect::<Vec<_>>() {
                let request = MasterRequest::DeleteSnapshot {
                    path: format!("{posix_session}{directory}"),
                    name: name.clone(),
                };
                match master(client, request).await {
                    // It may never have been created, or may have been deleted for another state of the same
                    // directory.
                    Ok(_) | Err(ClientError::Master(MasterError::NotFound(_))) => {}
                    Err(error) => {
                        return Err(format!(
                            "cannot delete {posix_session}{directory}{SNAPSHOTS}{name}: {error}"
                        ));
                    }
                }
                // This cannot fail, because the snapshot is in the state.
                let _ = state.apply(&PosixOp::DropSnapshot { directory, name });
            }
        }
        Ok(())
    }
}

/// Returns whether background work alone can change a file's attributes from `before` to `after`.
fn may_become(before: &FileStatus, after: &FileStatus) -> bool {
    let mut after = after.clone();
    // Other clients may change storage classes and defragment files.
    (after.replication, after.pack_key, after.extents) =
        (before.replication, before.pack_key, before.extents);
    if before.growing {
        // Until its tail is sealed, the file has no checksum, and its times are the primary's estimates.
        (after.growing, after.crc, after.unsummed) = (true, before.crc, false);
        (after.modified, after.changed) = (before.modified, before.changed);
    }
    after == *before
}

/// Returns the edits to send, and the corresponding model changes, which stop at the first edit that must be
/// rejected.
fn edits(strokes: &[Stroke], mut length: u64) -> (Vec<FileEdit>, Vec<Change>) {
    let (mut edits, mut changes, mut is_refused) = (Vec::new(), Vec::new(), false);
    let all = |content: &Content| content.bytes(0, content.length.into());
    for stroke in strokes {
        let (edit, change) = match stroke {
            Stroke::Write { at, content } => {
                let (offset, data) = (u64::from(*at) % (length + 1), all(content));
                (FileEdit::Write { offset, data: data.clone() }, Change::Write(offset, data))
            }
            Stroke::Beyond { content } => {
                is_refused = true;
                (FileEdit::Write { offset: length + 1, data: all(content) }, Change::Length(length))
            }
            Stroke::Append { content } => {
                (FileEdit::Append { data: all(content) }, Change::Add(all(content)))
            }
            Stroke::Grow { by } => {
                let to = length + u64::from(*by);
                (FileEdit::Grow { from: length, length: to }, Change::Length(to))
            }
            Stroke::Cut { to } => {
                let to = u64::from(*to) % (length + 1);
                (FileEdit::Cut { length: to }, Change::Length(to))
            }
        };
        edits.push(edit);
        if !is_refused {
            length = match &change {
                Change::Write(offset, data) => length.max(offset + data.len() as u64),
                Change::Add(data) => length + data.len() as u64,
                Change::Length(length) => *length,
            };
            changes.push(change);
        }
    }
    (edits, changes)
}

#[cfg(test)]
mod tests;
