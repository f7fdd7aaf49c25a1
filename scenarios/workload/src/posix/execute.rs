//! Executes the POSIX workload's operations against any client, and checks their results against the model.

mod changes;
pub mod held;
mod usage;
mod writes;

use std::collections::BTreeMap;

use cairn_core::client::ClientRequest;
use cairn_core::client::compaction::{Cleaned, clean, gather};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::message::{FileStatus, MasterReply, MasterRequest};

use self::held::Released;
use super::compare::{
    CheckError, CheckResult, compare, compare_all, expect_exists, ignore_transient, read_file, violation,
};
use super::state::{SNAPSHOTS, State};
use super::{EmptyNode, PosixOp};
use crate::content::Content;
use crate::operation::{Outcome, Storage};
use crate::perform::{
    self, Caller, NewFile, has_latest_level, master, open, put, read, read_bytes, read_bytes_by_id,
    unexpected,
};

/// The whole tree is compared after this many operations.
const COMPARE_EVERY: u32 = 10;
/// One in this many operations is followed by a read of what it changed.
const READ_EVERY: u32 = 3;
/// The number of attempts to compare two stats of a file that background work keeps changing.
const STAT_ATTEMPTS: u32 = 4;
/// Bytes per write call.
const PIECE: u32 = 16 << 10;
/// Chunks with at least this percentage of dead bytes are compacted.
const DEAD_PERCENT: u8 = 10;

/// One user of the POSIX workload, with a private working directory. A namespace change with an unknown
/// outcome may still take effect later, so the user then abandons the directory and starts a new one.
#[derive(Clone, Debug, Default)]
pub struct PosixUser {
    home: String,
    generation: u32,
    storage: Storage,
    /// Whether deleted files stay in the trash for the whole run.
    keeps_trash: bool,
    has_open_file: bool,
    /// The template file whose copies populate each new working directory.
    template: Option<(String, Content)>,
    is_created: bool,
    state: State,
    /// The abandoned directories, each with its possible states in chronological order.
    abandoned: Vec<(String, Vec<State>)>,
    operation_count: u32,
    /// Whether the masters are known to have the log level of this release.
    has_latest_level: bool,
    /// The pack whose lifetime is the lease on the held files.
    holder: Option<FileId>,
    /// The held files, by handle.
    held: BTreeMap<String, FileId>,
    released: Vec<Released>,
}

impl PosixUser {
    /// Creates a user whose working directories have the prefix `home`, and whose files use `storage`.
    pub fn new(home: String, storage: Storage, keeps_trash: bool) -> PosixUser {
        PosixUser { home, storage, keeps_trash, ..PosixUser::default() }
    }

    fn working_directory(&self) -> String {
        format!("{}-{}", self.home, self.generation)
    }

    /// Performs an operation, adapted to the current state if necessary. A violation is returned as
    /// [`Outcome::Broken`].
    pub async fn perform(&mut self, client: &impl Caller, posix_op: &PosixOp) -> Outcome {
        self.operation_count += 1;
        match self.try_perform(client, posix_op).await {
            Ok(outcome) => outcome,
            Err(CheckError::Broken(text)) => Outcome::Broken(text),
            Err(CheckError::Failed(error)) => Outcome::Failed(error),
        }
    }

    async fn try_perform(&mut self, client: &impl Caller, posix_op: &PosixOp) -> CheckResult<Outcome> {
        if !self.is_created {
            self.create_working_directory(client).await?;
        }
        self.renew(client).await;
        self.read_uncertain_file(client).await?;
        let posix_op = self.state.adapt(posix_op);
        if posix_op.needs_latest_level() && !self.has_latest_level {
            self.has_latest_level = has_latest_level(client).await.map_err(CheckError::Failed)?;
            if !self.has_latest_level {
                return Ok(Outcome::Done);
            }
        }
        let outcome = match &posix_op {
            PosixOp::Edit { file, .. } | PosixOp::Link { file, .. } | PosixOp::ReadHeld { file, .. } => {
                let result = self.execute(client, &posix_op).await;
                self.excuse_if_lease_expired(client, file, result).await?
            }
            PosixOp::Open { file, then } => self.with_open_file(client, file, then).await?,
            posix_op => self.execute(client, posix_op).await?,
        };
        // If the directory was just abandoned, its successor does not exist yet.
        if self.is_created && self.operation_count.is_multiple_of(COMPARE_EVERY) {
            self.compare_with_model(client, false).await?;
        }
        Ok(outcome)
    }

    /// Reads the file whose content is uncertain, if there is one. The model cannot copy such a file or take a
    /// snapshot of it, so this precedes every operation.
    async fn read_uncertain_file(&mut self, client: &impl Caller) -> CheckResult<()> {
        let Some(file) = self.state.uncertain_file() else { return Ok(()) };
        let read = self.read_and_learn(client, &file).await;
        self.excuse_if_lease_expired(client, &file, read).await.map(drop)
    }

    /// Reads a file by its path or handle, which settles any doubt about its content.
    async fn read_and_learn(&mut self, client: &impl Caller, name: &str) -> CheckResult<()> {
        let path = format!("{}{name}", self.working_directory());
        let read = match self.held.get(name) {
            Some(&file) => {
                let status = expect_exists(
                    &path,
                    perform::status(client, "StatFile", MasterRequest::StatFile { file }).await,
                )?;
                read_bytes_by_id(client, status.id).await
            }
            None => read_bytes(client, &path).await,
        };
        let bytes = expect_exists(&path, read)?;
        let result = self.state.contents_mut(name).map_or(Ok(()), |contents| contents.record_read(&bytes));
        result.or_else(|text| violation(&path, text))
    }

    /// Creates a working directory, populated with cheap copies of the template file.
    async fn create_working_directory(&mut self, client: &impl Caller) -> CheckResult<()> {
        let mkdir = |path: &str| MasterRequest::Mkdir { path: path.to_owned(), parents: true, mode: 0o755 };
        // This request is harmless if it takes effect late.
        master(client, mkdir(&self.working_directory())).await.map_err(CheckError::Failed)?;
        if self.template.is_none() {
            let path = format!("{}-form{}", self.home, self.operation_count);
            let number = crc32fast::hash(self.home.as_bytes());
            let template = Content { number, length: 500 + number % 3_000 };
            let file = NewFile { path: &path, content: template, replace: false, storage: self.storage };
            match put(client, file, PIECE).await {
                Outcome::Stored { .. } => self.template = Some((path, template)),
                outcome => {
                    return Err(CheckError::Failed(unexpected("the put of the template file", &outcome)));
                }
            }
        }
        self.is_created = true;
        let Some((template, content)) = self.template.clone() else { return Ok(()) };
        for path in ["/d0", "/d1", "/f0", "/f1", "/d0/f0", "/d1/f1"] {
            let to = format!("{}{path}", self.working_directory());
            let (posix_op, request) = if path.contains('f') {
                let sources = vec![template.clone()];
                let request = MasterRequest::Concat { sources, to, replace: false, mode: 0o644 };
                (PosixOp::Store { path: path.into(), content, replace: false }, request)
            } else {
                (PosixOp::Make { path: path.into(), what: EmptyNode::Directory }, mkdir(&to))
            };
            let mut after = self.state.clone();
            // This cannot fail, because the directory is new.
            let _ = after.apply(&posix_op);
            if let Err(error) = master(client, request).await {
                self.abandon_directory(Some(after));
                return Err(CheckError::Failed(error));
            }
            self.state = after;
        }
        Ok(())
    }

    async fn execute(&mut self, client: &impl Caller, posix_op: &PosixOp) -> CheckResult<Outcome> {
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
            PosixOp::Look => self.compare_with_model(client, true).await.map(|()| Outcome::Done),
            PosixOp::Hold { file } => self.hold(client, file).await,
            PosixOp::MakeUnnamed { directory } => self.make_unnamed(client, directory).await,
            PosixOp::ReadHeld { file, release } => self.read_held(client, file, *release).await,
            PosixOp::EndLease { politely } => {
                self.end_lease(client, *politely).await;
                Ok(Outcome::Done)
            }
            PosixOp::Usage { directory } => self.compare_usage(client, directory).await,
            PosixOp::RestoreSnapshot { .. } => {
                // The model cannot tell which of the held files a restore replaces.
                self.end_lease(client, true).await;
                self.change(client, posix_op).await
            }
            posix_op => self.change(client, posix_op).await,
        }
    }

    /// Opens a file, performs `then`, and checks that the handle still reads the original content.
    async fn with_open_file(
        &mut self,
        client: &impl Caller,
        file: &str,
        then: &[PosixOp],
    ) -> CheckResult<Outcome> {
        let path = format!("{}{file}", self.working_directory());
        let Some(original) = self.known_content(file) else {
            return Ok(Outcome::Refused(MasterError::NotFound(path)));
        };
        let (handle, length) = expect_exists(&path, open(client, &path).await)?;
        let may_have_tail = self.state.may_have_tail(file);
        self.has_open_file = true;
        let mut outcome = Ok(Outcome::Done);
        for posix_op in then {
            outcome = match self.read_uncertain_file(client).await {
                Ok(()) => self.execute(client, posix_op).await,
                Err(error) => Err(error),
            };
            if matches!(outcome, Err(_) | Ok(Outcome::Unknown(_))) {
                break;
            }
        }
        self.has_open_file = false;
        let read = read(client, handle, 0, original.len() as u32 + 1).await;
        // A failed release only costs the client memory.
        let _ = client.call(ClientRequest::Release { handle }).await;
        let outcome = outcome?;
        // While the end of a tail is unknown, the reported length is an upper bound, and reading beyond the
        // true end fails. Any other length must be exact.
        let is_upper_bound = may_have_tail && length > original.len() as u64 && read.is_err();
        if length != original.len() as u64 && !is_upper_bound {
            return violation(
                &path,
                format!("it was opened with {length} bytes, but has {}", original.len()),
            );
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
            Ok(bytes) if bytes.concat() != original => {
                violation(&path, format!("the open handle read different bytes after {then:?}"))
            }
            Err(error @ ClientError::Stale(_)) if !may_be_gone => {
                violation(&path, format!("reading the open handle failed after {then:?}: {error}"))
            }
            _ => Ok(outcome),
        }
    }

    fn known_content(&self, file: &str) -> Option<Vec<u8>> {
        Some(self.state.node(file)?.contents()?.known()?.to_vec())
    }

    /// Fetches and checks the attributes of a path or handle. Returns `None` if it correctly does not exist.
    async fn stat(&self, client: &impl Caller, name: &str) -> CheckResult<Option<FileStatus>> {
        let path = format!("{}{name}", self.working_directory());
        let held = self.held.get(name).map(|&file| MasterRequest::StatFile { file });
        let is_held = held.is_some();
        let response =
            master(client, held.unwrap_or_else(|| MasterRequest::Stat { path: path.clone() })).await;
        if self.state.node(name).is_none() {
            return match response {
                Ok(_) => violation(&path, "it exists but should not"),
                Err(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_))) => {
                    Ok(None)
                }
                Err(error) => Err(CheckError::Failed(error)),
            };
        }
        match expect_exists(&path, response)? {
            MasterReply::Status(status) => {
                self.state.check_status(name, &status, false).or_else(|text| violation(&path, text))?;
                if !is_held {
                    self.compare_stat_by_id(client, &status).await?;
                }
                Ok(Some(status))
            }
            other => Err(CheckError::Failed(unexpected("Stat", &other))),
        }
    }

    /// Occasionally checks that a stat by file id returns the same attributes.
    ///
    /// Background work can change some attributes between two requests. If only those differ, the stat by path
    /// is repeated: while it returns the same attributes as before, the stat by id must do so too.
    async fn compare_stat_by_id(&self, client: &impl Caller, status: &FileStatus) -> CheckResult<()> {
        if !self.operation_count.is_multiple_of(READ_EVERY) {
            return Ok(());
        }
        let path = &status.path;
        let mut by_path = status.clone();
        let mut mismatches = 0;
        for _ in 0..STAT_ATTEMPTS {
            let request = MasterRequest::StatFile { file: status.node };
            let mut by_id = expect_exists(path, perform::status(client, "StatFile", request).await)?;
            by_id.path.clone_from(path);
            if by_id == by_path {
                break;
            }
            let mismatch = format!("stat by id returned {by_id:?}, but stat by path {by_path:?}");
            if !differs_only_by_background_work(&by_path, &by_id) {
                return violation(path, mismatch);
            }
            let request = MasterRequest::Stat { path: path.clone() };
            let repeated = expect_exists(path, perform::status(client, "Stat", request).await)?;
            if !differs_only_by_background_work(&by_path, &repeated) {
                return violation(path, format!("its attributes changed from {by_path:?} to {repeated:?}"));
            }
            // A single mismatch is possible: compaction can split an extent and join it again.
            mismatches = if repeated == by_path { mismatches + 1 } else { 0 };
            if mismatches == 2 {
                return violation(path, mismatch);
            }
            by_path = repeated;
        }
        Ok(())
    }

    /// Abandons the working directory, which is in its current state or in `after`.
    fn abandon_directory(&mut self, after: Option<State>) {
        let working_directory = self.working_directory();
        let before = std::mem::take(&mut self.state);
        // The lease expires. Which files that frees depends on the change that is in doubt.
        self.holder = None;
        self.held.clear();
        self.abandoned.push((working_directory, std::iter::once(before).chain(after).collect()));
        self.generation += 1;
        self.is_created = false;
    }

    /// Occasionally reads back what was just changed.
    async fn maybe_read_back(&self, client: &impl Caller, name: &str) -> CheckResult<()> {
        if !self.operation_count.is_multiple_of(READ_EVERY) {
            return Ok(());
        }
        let result = match self.stat(client, name).await {
            Ok(Some(status)) if !status.directory && !self.held.contains_key(name) => {
                read_file(client, &self.state, name, &format!("{}{name}", self.working_directory())).await
            }
            result => result.map(drop),
        };
        ignore_transient(result)
    }

    /// Compares the tree and one of its snapshots with the model, or all snapshots if `all_snapshots` is set.
    async fn compare_with_model(&self, client: &impl Caller, all_snapshots: bool) -> CheckResult<()> {
        let sample = if all_snapshots { None } else { Some(self.operation_count / COMPARE_EVERY) };
        ignore_transient(compare(client, &self.working_directory(), &self.state, sample).await)
    }

    /// Compares all working directories with their possible states. No operation may be in flight.
    pub async fn settle(&mut self, client: &impl Caller) -> Result<(), String> {
        if self.is_created {
            compare_all(client, &self.working_directory(), &self.state).await?;
        }
        for (working_directory, states) in &mut self.abandoned {
            let mut first = Ok(());
            let mut found = None;
            for (number, state) in states.iter().enumerate() {
                match compare_all(client, working_directory, state).await {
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
        let working_directory = self.working_directory();
        let all = self.abandoned.iter_mut().flat_map(|(working_directory, states)| {
            states.iter_mut().map(|state| (&*working_directory, state))
        });
        for (working_directory, state) in all.chain([(&working_directory, &mut self.state)]) {
            let names_of = |(path, all): (&str, &BTreeMap<String, _>)| {
                all.keys().map(|name| (path.to_owned(), name.clone())).collect::<Vec<_>>()
            };
            for (directory, name) in state.snapshots().flat_map(names_of).collect::<Vec<_>>() {
                let request = MasterRequest::DeleteSnapshot {
                    path: format!("{working_directory}{directory}"),
                    name: name.clone(),
                };
                match master(client, request).await {
                    // It may never have been created, or may have been deleted for another state of the same
                    // directory.
                    Ok(_) | Err(ClientError::Master(MasterError::NotFound(_))) => {}
                    Err(error) => {
                        return Err(format!(
                            "cannot delete {working_directory}{directory}{SNAPSHOTS}{name}: {error}"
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
fn differs_only_by_background_work(before: &FileStatus, after: &FileStatus) -> bool {
    let mut after = after.clone();
    // Other clients may change storage classes and defragment files.
    after.replication = before.replication;
    after.pack_key = before.pack_key;
    after.extents = before.extents;
    // Compaction recognizes the holes of earlier feature levels.
    after.holes = after.holes.min(before.holes);
    if before.growing {
        // Until its tail is sealed, the file has no checksum, and its times are the primary's estimates.
        after.growing = true;
        after.crc = before.crc;
        after.unsummed = false;
        after.set_times(before.modified_at(), Some(before.changed_at()));
        let mut before = before.clone();
        before.set_times(before.modified_at(), Some(before.changed_at()));
        return after == before;
    }
    after == *before
}

#[cfg(test)]
mod tests;
