//! The in-memory copy of the delegated trees, which produces the responses that the master would give. If
//! there is any doubt that the master would agree, it produces none and the call goes to the master.

mod contents;
mod entries;
mod names;
mod routes;
mod trees;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Bound;

use self::contents::NewAttributes;
use self::entries::{NewEntry, Rename};
use super::clock::Moment;
use super::queue::Entry;
use crate::{ClientRequest, ClientResponse, ClientResult};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{
    DelegatedChange, Delegation, FileStatus, Identity, MasterReply, MasterRequest, Step, StepTimes,
    StorageOptions,
};
use cairn_core_types::name;
use cairn_core_types::path::split_numbered;
use cairn_core_types::time::UnixNs;

/// The delegations are returned when either limit is reached.
const MAX_NODES: Limit<usize> = Limit::new("delegation.nodes", 100_000, 4);
const MAX_DELEGATIONS: Limit<usize> = Limit::new("delegation.directories", 256, 2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listings {
    MayBeOutdated,
    MustBeCurrent,
}

#[derive(Debug)]
struct Node {
    /// `path` holds only the name.
    status: FileStatus,
    /// False once the file was changed through the master. Only its name is then valid.
    is_status_current: bool,
    parent: FileId,
    names: BTreeMap<String, FileId>,
    /// For a directory, how many more bytes a path below it may have. For a file, how many more edits it
    /// accepts.
    room: usize,
}

#[derive(Debug)]
pub(super) struct Memory {
    /// The owner and the group of new files. The user's other groups are unknown.
    creator: Identity,
    requested_options: StorageOptions,
    /// With the master's defaults filled in.
    resolved_options: StorageOptions,
    nodes: BTreeMap<FileId, Node>,
    /// The delegated top directories, by parent and name.
    delegations: BTreeMap<FileId, BTreeMap<String, FileId>>,
    /// For each top directory, a numbered path that is known to lead to it.
    routes: BTreeMap<FileId, String>,
    /// A lower bound for the ids created under these delegations.
    first_new_id: FileId,
    /// The ids of files and contents that existed before their delegation.
    preexisting: BTreeSet<FileId>,
}

pub(super) enum LocalOutcome {
    /// The result of a call that changes nothing.
    Known(ClientResult),
    Applied {
        response: ClientResponse,
        entry: Entry,
        /// The change removes permissions, which must not reappear after a crash, so the caller waits for the
        /// commit.
        removes_permissions: bool,
    },
    QueueFull,
}

/// What a call must wait for if it cannot be served from memory.
pub(super) enum Dependency {
    Independent,
    /// The commit of all earlier changes.
    EarlierChanges,
    /// The return of the delegations.
    DelegationReturn,
}

/// Whether a call may change something.
pub(super) fn is_change(request: &ClientRequest) -> bool {
    match request {
        ClientRequest::Master(request) => request.rules().changes,
        ClientRequest::Edit { .. } => true,
        _ => false,
    }
}

/// Whether a call may depend on earlier changes. Locks, holds and their packs must still be taken and
/// released after a loss.
pub(super) fn depends_on_earlier_changes(request: &ClientRequest) -> bool {
    use MasterRequest::{AcquireLock, BeginPack, EndPack, HoldFiles, SetLock};
    is_change(request)
        && !matches!(
            request,
            ClientRequest::Master(
                SetLock { .. } | AcquireLock { .. } | HoldFiles { .. } | BeginPack { .. } | EndPack { .. }
            )
        )
}

/// The file or content that a call reads by its id.
pub(super) fn file_read_by(request: &ClientRequest) -> Option<FileId> {
    match request {
        ClientRequest::OpenFile { file }
        | ClientRequest::Master(
            MasterRequest::StatFile { file }
            | MasterRequest::StatFileSystem { file }
            | MasterRequest::Xattrs { file }
            | MasterRequest::ListExtents { file, .. }
            | MasterRequest::LocateFile { file, .. },
        ) => Some(*file),
        _ => None,
    }
}

/// Returns the file whose data or attributes a call changes.
pub(super) fn file_changed_by(request: &ClientRequest) -> Option<FileId> {
    match request {
        ClientRequest::Edit { file, .. }
        | ClientRequest::Master(
            MasterRequest::SetAttributes { file, .. }
            | MasterRequest::SetAttributesNs { file, .. }
            | MasterRequest::SetXattr { file, .. },
        ) => Some(*file),
        _ => None,
    }
}

/// Splits a numbered path with exactly one ordinary name into its directory and that name.
fn split_entry_path(path: &str) -> Option<(FileId, &str)> {
    let (directory, rest) = split_numbered(path)?;
    let name = rest.strip_prefix('/')?;
    is_plain_name(name).then_some((directory, name))
}

fn is_plain_name(name: &str) -> bool {
    name != ".snapshot" && name::is_valid(name)
}

fn rejected(error: MasterError) -> Option<LocalOutcome> {
    Some(LocalOutcome::Known(Err(ClientError::Master(error))))
}

/// The position of the next step in the queue.
#[derive(Clone, Copy)]
struct NextStep {
    /// The first id that it may allocate.
    first_id: FileId,
    at: Moment,
}

impl NextStep {
    fn with(self, change: DelegatedChange) -> Step {
        let Moment { time, is_log_upgraded } = self.at;
        let precise = is_log_upgraded.then_some(StepTimes { at: time, modified: None });
        Step { number: self.first_id, at: time.to_ms(), change, precise }
    }
}

/// The change time as the master stores it: `None` if the last change was a write.
fn stored_change_time(status: &FileStatus) -> Option<UnixNs> {
    (status.changed.0 != 0).then(|| status.changed_ns.unwrap_or(status.changed.into()))
}

fn applied(
    response: ClientResponse,
    next_step: NextStep,
    change: DelegatedChange,
    files: &[FileId],
) -> Option<LocalOutcome> {
    let entry = Entry {
        numbers: change.numbers(),
        step: next_step.with(change),
        bytes: Vec::new(),
        files: files.into(),
    };
    Some(LocalOutcome::Applied { response, entry, removes_permissions: false })
}

impl Memory {
    pub(super) fn new(delegation: &Delegation, requested_options: StorageOptions) -> Memory {
        let creator =
            Identity { user: delegation.user.clone(), groups: Vec::from([delegation.group.clone()]) };

        Memory {
            creator,
            requested_options,
            resolved_options: delegation.options,
            nodes: BTreeMap::new(),
            delegations: BTreeMap::new(),
            routes: BTreeMap::new(),
            first_new_id: delegation.holder,
            preexisting: BTreeSet::new(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.nodes.len().max(self.preexisting.len()) >= MAX_NODES.get()
            || self.delegations.values().map(BTreeMap::len).sum::<usize>() >= MAX_DELEGATIONS.get()
    }

    /// Returns whether a step may refer to the file or content with this id.
    pub(super) fn may_contain(&self, number: FileId) -> bool {
        number >= self.first_new_id || self.preexisting.contains(&number)
    }

    /// Invalidates a file's attributes because it is being changed through the master.
    pub(super) fn invalidate_status(&mut self, file: FileId) {
        if let Some(node) = self.nodes.get_mut(&file) {
            node.is_status_current = false;
        }
    }

    /// Undoes [`Memory::invalidate_status`] for a file whose change was never sent.
    pub(super) fn revalidate_status(&mut self, file: FileId) {
        self.nodes.entry(file).and_modify(|node| node.is_status_current = true);
    }

    fn is_root(&self) -> bool {
        self.creator.user == "root"
    }

    /// Whether the master is known to let the user keep a set-group-ID bit on a file of this group.
    fn may_set_group_id(&self, group: &String) -> bool {
        self.is_root() || self.creator.groups.contains(group)
    }

    /// Returns a node if the user can reach it. Directories that do not give their owner full permissions are
    /// left to the master.
    fn reachable(&self, id: FileId) -> Option<&Node> {
        let node = self.nodes.get(&id)?;
        let mut ancestors =
            core::iter::successors(self.nodes.get(&node.parent), |node| self.nodes.get(&node.parent));
        (self.is_root() || ancestors.all(|directory| directory.status.mode & 0o700 == 0o700)).then_some(node)
    }

    /// Returns a directory if the user has full permissions on it.
    fn directory(&self, id: FileId) -> Option<&Node> {
        self.reachable(id).filter(|node| self.is_accessible_directory(node))
    }

    fn is_accessible_directory(&self, node: &Node) -> bool {
        node.status.directory && (self.is_root() || node.status.mode & 0o700 == 0o700)
    }

    /// Resolves a path in such a directory to the directory's id, the name and the existing node, if any.
    fn entry_at<'a>(&self, path: &'a str) -> Option<(FileId, &'a str, Option<&Node>)> {
        let (id, name) = split_entry_path(path)?;
        let directory = self.directory(id).filter(|directory| name.len() < directory.room)?;
        Some((id, name, directory.names.get(name).and_then(|id| self.nodes.get(id))))
    }

    /// Returns the delegated top directory at a path.
    fn delegation_at(&self, path: &str) -> Option<&Node> {
        let (parent, name) = split_entry_path(path)?;
        self.nodes.get(self.delegations.get(&parent)?.get(name)?)
    }

    /// Serves a call from memory if possible. A change allocates ids from `number` onwards, and has to wait
    /// if that is `None`.
    pub(super) fn execute(
        &mut self,
        request: &ClientRequest,
        number: Option<FileId>,
        at: Moment,
    ) -> Option<LocalOutcome> {
        if !is_change(request) {
            return self.read(request, Listings::MustBeCurrent);
        }
        let Some(next_step) = number.map(|first_id| NextStep { first_id, at }) else {
            return self.is_addressed_by(request).then_some(LocalOutcome::QueueFull);
        };
        match request {
            ClientRequest::Edit { file, storage: (replication, quorum), edits, .. }
                if *replication <= self.resolved_options.replication
                    && *quorum <= self.resolved_options.quorum =>
            {
                self.edit(next_step, *file, edits)
            }
            ClientRequest::Master(MasterRequest::MakeNode { path, mode, kind, target, options })
                if *options == self.requested_options =>
            {
                self.create(next_step, NewEntry { path, mode: *mode, kind: *kind, target })
            }
            ClientRequest::Master(MasterRequest::Unlink { path, directory, keep_ms }) => {
                self.unlink(next_step, path, *directory, *keep_ms)
            }
            ClientRequest::Master(MasterRequest::Move { from, to, replace, keep_ms }) => {
                self.rename(next_step, Rename { from, to, replace: *replace, keep_ms: *keep_ms })
            }
            ClientRequest::Master(MasterRequest::SetAttributes { file, mode, owner, group, modified }) => {
                let modified = modified.map(UnixNs::from);
                self.set_attributes(next_step, *file, NewAttributes { mode: *mode, owner, group, modified })
            }
            ClientRequest::Master(MasterRequest::SetAttributesNs { file, mode, owner, group, modified })
                if at.is_log_upgraded =>
            {
                self.set_attributes(
                    next_step,
                    *file,
                    NewAttributes { mode: *mode, owner, group, modified: Some(*modified) },
                )
            }
            _ => None,
        }
    }

    /// With `Listings::MayBeOutdated`, a listing shows forgotten files with their last known attributes,
    /// because the master's would lack queued names.
    pub(super) fn read(&self, request: &ClientRequest, listings: Listings) -> Option<LocalOutcome> {
        let is_lenient = listings == Listings::MayBeOutdated
            && matches!(request, ClientRequest::Master(MasterRequest::List { .. }));
        let status = |node: &Node, path: String| {
            (node.is_status_current || is_lenient).then(|| node.status.clone().with_path(path))
        };
        let ClientRequest::Master(request) = request else { return None };
        let reply = match request {
            MasterRequest::Stat { path } => {
                let tree_root = self.delegation_at(path).map(|tree_root| Some(tree_root.status.node));
                match tree_root.or_else(|| self.resolve(path))? {
                    Some(id) => MasterReply::Status(status(self.nodes.get(&id)?, path.clone())?),
                    None => {
                        return rejected(MasterError::NotFound(
                            self.routed_path(path).unwrap_or_else(|| path.clone()),
                        ));
                    }
                }
            }
            MasterRequest::StatFile { file } => {
                MasterReply::Status(status(self.reachable(*file)?, file.to_string())?)
            }
            MasterRequest::List { path, after, limit } => {
                let (id, _) = split_numbered(path).filter(|(_, rest)| rest.is_empty())?;
                let from = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
                let mut rest = self.directory(id)?.names.range::<String, _>((from, Bound::Unbounded));
                let page = rest.by_ref().take((*limit).clamp(1, 1_000) as usize);
                let entries = page
                    .map(|(name, id)| status(self.nodes.get(id)?, name.clone()))
                    .collect::<Option<_>>()?;
                MasterReply::Entries { entries, more: rest.next().is_some() }
            }
            _ => return None,
        };
        Some(LocalOutcome::Known(Ok(ClientResponse::Master(reply))))
    }

    pub(super) fn is_delegation_removed_by(&self, request: &ClientRequest) -> bool {
        matches!(request, ClientRequest::Master(MasterRequest::Unlink { path, .. }) if self.delegation_at(path).is_some())
    }

    /// Returns whether a change refers to anything in the delegated trees.
    fn is_addressed_by(&self, request: &ClientRequest) -> bool {
        let has = |id: &FileId| self.nodes.contains_key(id);
        let is_inside = |path: &str| {
            split_numbered(path).is_some_and(|(id, _)| has(&id)) || self.delegation_at(path).is_some()
        };
        match request {
            ClientRequest::Master(
                MasterRequest::MakeNode { path, .. }
                | MasterRequest::Unlink { path, .. }
                | MasterRequest::MakeUnnamed { directory: path, .. },
            ) => is_inside(path.trim_end_matches('/')),
            ClientRequest::Master(
                MasterRequest::Move { from, to, .. }
                | MasterRequest::MoveWithWhiteout { from, to, .. }
                | MasterRequest::Exchange { first: from, second: to },
            ) => is_inside(from) || is_inside(to),
            ClientRequest::Master(MasterRequest::SetAcl { file, .. }) => has(file),
            ClientRequest::Master(MasterRequest::Link { file, to }) => has(file) || is_inside(to),
            _ => file_changed_by(request).is_some_and(|file| has(&file)),
        }
    }

    /// Returns what a call must wait for before it goes to the master, and invalidates a file that it may
    /// change. The master detects any other conflict, such as moving an ancestor directory, and recalls the
    /// delegations.
    pub(super) fn dependency(&mut self, request: &ClientRequest) -> Dependency {
        let behind_queue_if = |is_delegated: bool| {
            if is_delegated { Dependency::EarlierChanges } else { Dependency::Independent }
        };
        match request {
            request
                if let Some(file) = file_changed_by(request)
                    && self.nodes.get(&file).is_some_and(|node| !node.status.directory) =>
            {
                self.invalidate_status(file);
                Dependency::EarlierChanges
            }
            request if self.is_addressed_by(request) => Dependency::DelegationReturn,
            request if let Some(file) = file_read_by(request) => behind_queue_if(self.may_contain(file)),
            ClientRequest::Master(MasterRequest::Stat { path } | MasterRequest::List { path, .. }) => {
                let is_delegated = |(id, rest): (FileId, &str)| {
                    let shows_delegations = rest.is_empty() && self.delegations.contains_key(&id)
                        || self.delegation_at(path).is_some();
                    self.may_contain(id) || shows_delegations || self.may_enter(path)
                };
                behind_queue_if(split_numbered(path).is_none_or(is_delegated))
            }
            ClientRequest::Master(MasterRequest::HoldFiles { hold, .. }) => {
                behind_queue_if(hold.iter().any(|hold| self.may_contain(hold.file)))
            }
            // Prefetched bytes are used only if their content id turns out to be current.
            ClientRequest::Master(MasterRequest::LocateSmallFiles { .. }) | ClientRequest::Fetch(_) => {
                Dependency::Independent
            }
            // Keep-alives must not wait.
            ClientRequest::Master(
                MasterRequest::TestLock { .. }
                | MasterRequest::AwaitLock { .. }
                | MasterRequest::ClusterStatus
                | MasterRequest::Masters
                | MasterRequest::FeatureLevel,
            )
            | ClientRequest::Read { .. }
            | ClientRequest::Release { .. }
            | ClientRequest::SetClock { .. }
            | ClientRequest::SetHost(_)
            | ClientRequest::Age => Dependency::Independent,
            _ => Dependency::EarlierChanges,
        }
    }
}
