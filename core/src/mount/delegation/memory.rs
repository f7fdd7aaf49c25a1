//! The in-memory copy of the delegated trees, which produces the responses that the master would give. If
//! there is any doubt that the master would agree, it produces none and the call goes to the master.

mod contents;
mod names;
mod routes;
mod trees;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Bound;

use super::queue::Entry;
use crate::client::{ClientRequest, ClientResponse, ClientResult};
use crate::config::{MAX_NAME_BYTES, MAX_PATH_BYTES};
use crate::error::{ClientError, MasterError};
use crate::id::{FileId, TrashId};
use crate::message::{
    DelegatedChange, Delegation, FileKind, FileStatus, MasterReply, MasterRequest, Step, StorageOptions,
};
use crate::mount::split_numbered;
use crate::time::UnixMs;

/// The delegations are returned when either limit is reached.
const MAX_NODES: usize = 100_000;
const MAX_DELEGATIONS: usize = 256;

/// A longer retention means that the deleted file is open. Closing it needs its trash id, which only the
/// master can assign.
const MAX_KEEP_MS: u64 = 60_000;

const SETGID_BIT: u16 = 0o2000;

#[derive(Debug)]
struct Node {
    /// `path` holds only the name.
    status: FileStatus,
    /// False once the file was changed through the master. Only its name is then valid.
    is_known: bool,
    parent: FileId,
    names: BTreeMap<String, FileId>,
    /// For a directory, how many more bytes a path below it may have. For a file, how many more edits it
    /// accepts.
    room: usize,
}

#[derive(Debug)]
pub(super) struct Memory {
    /// The owner of new files. Only root may change ownership.
    user: String,
    group: String,
    /// The storage options as requested by the mount, and as resolved by the master.
    options: (StorageOptions, StorageOptions),
    nodes: BTreeMap<FileId, Node>,
    /// The delegated top directories, by parent and name.
    delegations: BTreeMap<FileId, BTreeMap<String, FileId>>,
    /// For each top directory, a numbered path that is known to lead to it.
    routes: BTreeMap<FileId, String>,
    /// A lower bound for the ids created under these delegations.
    first: FileId,
    /// The ids of files and contents that existed before their delegation.
    old: BTreeSet<FileId>,
}

pub(super) enum Answer {
    /// The result of a call that changes nothing.
    Known(ClientResult),
    Done {
        response: ClientResponse,
        entry: Entry,
        /// The change removes permissions, which must not reappear after a crash, so the caller waits for the
        /// commit.
        removes_permissions: bool,
    },
    NoRoom,
}

/// What a call must wait for if it cannot be served from memory.
pub(super) enum Reach {
    Apart,
    /// The commit of all earlier changes.
    Behind,
    /// The return of the delegations.
    Names,
}

/// Whether a call may change something.
pub(super) fn changes(request: &ClientRequest) -> bool {
    match request {
        ClientRequest::Master(request) => request.rules().changes,
        ClientRequest::Edit { .. } => true,
        _ => false,
    }
}

/// Whether a call may depend on earlier changes. Locks and their packs must still be taken and released after a loss.
pub(super) fn depends_on_earlier_changes(request: &ClientRequest) -> bool {
    use MasterRequest::{BeginPack, EndPack, SetLock};
    changes(request)
        && !matches!(request, ClientRequest::Master(SetLock { .. } | BeginPack { .. } | EndPack { .. }))
}

/// The file or content that a call reads by its id.
pub(super) fn read_file(request: &ClientRequest) -> Option<FileId> {
    match request {
        ClientRequest::OpenFile { file }
        | ClientRequest::Master(
            MasterRequest::StatFile { file }
            | MasterRequest::Xattrs { file }
            | MasterRequest::LocateFile { file, .. },
        ) => Some(*file),
        _ => None,
    }
}

/// Returns the file whose data or attributes a call changes.
pub(super) fn changed_file(request: &ClientRequest) -> Option<FileId> {
    match request {
        ClientRequest::Edit { file, .. }
        | ClientRequest::Master(
            MasterRequest::SetAttributes { file, .. } | MasterRequest::SetXattr { file, .. },
        ) => Some(*file),
        _ => None,
    }
}

/// Splits a numbered path with exactly one ordinary name into its directory and that name.
fn place(path: &str) -> Option<(FileId, &str)> {
    let (directory, rest) = split_numbered(path)?;
    let name = rest.strip_prefix('/')?;
    is_plain_name(name).then_some((directory, name))
}

fn is_plain_name(name: &str) -> bool {
    let is_odd = |c: char| c == '/' || c.is_control();
    !["", ".", "..", ".snapshot"].contains(&name) && name.len() <= MAX_NAME_BYTES && !name.contains(is_odd)
}

fn told(reply: MasterReply) -> ClientResponse {
    ClientResponse::Master(reply)
}

fn refused(error: MasterError) -> Option<Answer> {
    Some(Answer::Known(Err(ClientError::Master(error))))
}

/// The first id that a step may allocate, and its timestamp.
type Turn = (FileId, UnixMs);

fn done(
    response: ClientResponse,
    (number, at): Turn,
    change: DelegatedChange,
    files: &[FileId],
) -> Option<Answer> {
    let (numbers, step) = (change.numbers(), Step { number, at, change, precise: None });
    let entry = Entry { step, bytes: Vec::new(), numbers, files: files.into() };
    Some(Answer::Done { response, entry, removes_permissions: false })
}

impl Memory {
    pub(super) fn new(loan: &Delegation, asked: StorageOptions) -> Memory {
        let (user, group, first) = (loan.user.clone(), loan.group.clone(), loan.holder);
        let (nodes, delegations, routes, old) = Default::default();
        Memory { user, group, options: (asked, loan.options), nodes, delegations, routes, first, old }
    }

    pub(super) fn is_full(&self) -> bool {
        self.nodes.len().max(self.old.len()) >= MAX_NODES
            || self.delegations.values().map(BTreeMap::len).sum::<usize>() >= MAX_DELEGATIONS
    }

    /// Returns whether a step may refer to the file or content with this id.
    pub(super) fn may_have(&self, number: FileId) -> bool {
        number >= self.first || self.old.contains(&number)
    }

    /// Invalidates a file's attributes because it is being changed through the master.
    pub(super) fn forget(&mut self, file: FileId) {
        if let Some(node) = self.nodes.get_mut(&file) {
            node.is_known = false;
        }
    }

    /// Undoes [`Memory::forget`] for a file whose change was never sent.
    pub(super) fn remember(&mut self, file: FileId) {
        self.nodes.entry(file).and_modify(|node| node.is_known = true);
    }

    fn is_root(&self) -> bool {
        self.user == "root"
    }

    /// Returns a node if the user can reach it. Directories that do not give their owner full permissions are
    /// left to the master.
    fn reachable(&self, id: FileId) -> Option<&Node> {
        let node = self.nodes.get(&id)?;
        let mut above =
            core::iter::successors(self.nodes.get(&node.parent), |node| self.nodes.get(&node.parent));
        (self.is_root() || above.all(|directory| directory.status.mode & 0o700 == 0o700)).then_some(node)
    }

    /// Returns a directory if the user has full permissions on it.
    fn directory(&self, id: FileId) -> Option<&Node> {
        self.reachable(id).filter(|node| self.is_open_directory(node))
    }

    fn is_open_directory(&self, node: &Node) -> bool {
        node.status.directory && (self.is_root() || node.status.mode & 0o700 == 0o700)
    }

    /// Resolves a path in such a directory to the directory's id, the name and the existing node, if any.
    fn at<'a>(&self, path: &'a str) -> Option<(FileId, &'a str, Option<&Node>)> {
        let (id, name) = place(path)?;
        let directory = self.directory(id).filter(|directory| name.len() < directory.room)?;
        Some((id, name, directory.names.get(name).and_then(|id| self.nodes.get(id))))
    }

    /// Returns the delegated top directory at a path.
    fn delegation_at(&self, path: &str) -> Option<&Node> {
        let (parent, name) = place(path)?;
        self.nodes.get(self.delegations.get(&parent)?.get(name)?)
    }

    /// Serves a call from memory if possible. A change allocates ids from `number` onwards, and has to wait
    /// if that is `None`.
    pub(super) fn answer(
        &mut self,
        request: &ClientRequest,
        number: Option<FileId>,
        at: UnixMs,
    ) -> Option<Answer> {
        if !changes(request) {
            return self.read(request, false);
        }
        let Some(turn) = number.map(|number| (number, at)) else {
            return self.is_named_by(request).then_some(Answer::NoRoom);
        };
        match request {
            ClientRequest::Edit { file, storage, edits, .. } => self.edit(turn, *file, *storage, edits),
            ClientRequest::Master(MasterRequest::MakeNode { path, mode, kind, target, options })
                if *options == self.options.0 =>
            {
                self.make(turn, path, *mode, (*kind, target))
            }
            ClientRequest::Master(MasterRequest::Unlink { path, directory, keep_ms }) => {
                self.unlink(turn, path, *directory, *keep_ms)
            }
            ClientRequest::Master(MasterRequest::Move { from, to, replace, keep_ms }) => {
                self.rename(turn, (from, to), *replace, *keep_ms)
            }
            ClientRequest::Master(MasterRequest::SetAttributes { file, mode, owner, group, modified }) => {
                self.set_attributes(turn, *file, *mode, (owner, group), *modified)
            }
            _ => None,
        }
    }

    /// With `must_list`, a listing shows forgotten files with their last known attributes, because the master's would lack queued names.
    pub(super) fn read(&self, request: &ClientRequest, must_list: bool) -> Option<Answer> {
        let is_lenient = must_list && matches!(request, ClientRequest::Master(MasterRequest::List { .. }));
        let status = |node: &Node, path: String| {
            (node.is_known || is_lenient).then(|| FileStatus { path, ..node.status.clone() })
        };
        let ClientRequest::Master(request) = request else { return None };
        let reply = match request {
            MasterRequest::Stat { path } => {
                let top = self.delegation_at(path).map(|top| Some(top.status.node));
                match top.or_else(|| self.resolve(path))? {
                    Some(id) => MasterReply::Status(status(self.nodes.get(&id)?, path.clone())?),
                    None => {
                        return refused(MasterError::NotFound(
                            self.routed(path).unwrap_or_else(|| path.clone()),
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
        Some(Answer::Known(Ok(told(reply))))
    }

    fn make(
        &mut self,
        turn @ (number, at): Turn,
        path: &str,
        mode: u16,
        (kind, target): (FileKind, &str),
    ) -> Option<Answer> {
        let named = path.strip_suffix('/').filter(|_| kind == FileKind::Regular);
        let (parent, name, there) = self.at(named.unwrap_or(path))?;
        let is_plain = kind == FileKind::Regular && target.is_empty()
            || kind == FileKind::Link && (1..=MAX_PATH_BYTES).contains(&target.len());
        (is_plain && mode <= 0o7777).then_some(())?;
        if there.is_some() {
            return refused(MasterError::AlreadyExists(path.into()));
        }
        let (above, directory) = (self.nodes.get(&parent)?, named.is_some());
        let inherits = above.status.mode & SETGID_BIT != 0;
        let stored =
            if directory || kind != FileKind::Regular { StorageOptions::default() } else { self.options.1 };
        let status = FileStatus {
            path: name.into(),
            id: number,
            node: number,
            directory,
            kind,
            notes: target.into(),
            mode: if inherits && directory { mode | SETGID_BIT } else { mode },
            owner: self.user.clone(),
            group: if inherits { &above.status.group } else { &self.group }.clone(),
            modified: at,
            names: 1,
            replication: stored.replication,
            chunk_bytes: stored.chunk_bytes,
            pack_key: above.status.pack_key,
            ..FileStatus::default()
        };
        let room = if directory { above.room - name.len() - 1 } else { contents::MAX_EDITS };
        let response = told(MasterReply::Status(FileStatus { path: path.into(), ..status.clone() }));
        self.nodes.insert(number, Node { status, is_known: true, parent, names: BTreeMap::new(), room });
        self.put(parent, name, Some(number), at);
        done(
            response,
            turn,
            DelegatedChange::Make { path: path.into(), mode, kind, target: target.into() },
            &[number, parent],
        )
    }

    /// Points a name at a node, or removes it. Returns the node that it referred to before.
    fn put(&mut self, directory: FileId, name: &str, node: Option<FileId>, at: UnixMs) -> Option<FileId> {
        let Node { names, status, .. } = self.nodes.get_mut(&directory)?;
        let before = match node {
            Some(node) => names.insert(name.into(), node),
            None => names.remove(name),
        };
        (status.length, status.modified) = (names.len() as u64, at);
        before
    }

    fn unlink(&mut self, turn: Turn, path: &str, directory: bool, keep_ms: Option<u64>) -> Option<Answer> {
        let (parent, name, there) = self.at(path)?;
        let there =
            there.filter(|there| there.status.directory == directory && keep_ms <= Some(MAX_KEEP_MS))?;
        if !there.names.is_empty() {
            return refused(MasterError::NotEmpty(path.into()));
        }
        let gone = self.put(parent, name, None, turn.1)?;
        self.nodes.remove(&gone);
        let change = DelegatedChange::Unlink { path: path.into(), directory, keep_ms };
        done(told(MasterReply::Trashed(TrashId(0))), turn, change, &[parent])
    }

    /// Renames a file. Directories are left to the master, because paths below them could become too long.
    fn rename(
        &mut self,
        turn: Turn,
        (from, to): (&str, &str),
        replace: bool,
        keep_ms: Option<u64>,
    ) -> Option<Answer> {
        let ((old, name, moved), (new, new_name, there)) = (self.at(from)?, self.at(to)?);
        let moved = moved.filter(|moved| !moved.status.directory)?.status.node;
        let is_replaced = |there: &Node| {
            replace && !there.status.directory && there.status.node != moved && keep_ms <= Some(MAX_KEEP_MS)
        };
        there.is_none_or(is_replaced).then_some(())?;
        self.put(old, name, None, turn.1);
        let replaced = self.put(new, new_name, Some(moved), turn.1);
        replaced.iter().for_each(|replaced| drop(self.nodes.remove(replaced)));
        let node = self.nodes.get_mut(&moved)?;
        (node.parent, node.status.path) = (new, new_name.into());
        let change = DelegatedChange::Move { from: from.into(), to: to.into(), keep_ms };
        // Include the replaced file: if this step is lost, a sync of the new name refers to that one.
        let files: Vec<FileId> = [moved, old, new].into_iter().chain(replaced).collect();
        done(told(MasterReply::Trashed(TrashId(0))), turn, change, &files)
    }

    pub(super) fn is_delegation_removed_by(&self, request: &ClientRequest) -> bool {
        matches!(request, ClientRequest::Master(MasterRequest::Unlink { path, .. }) if self.delegation_at(path).is_some())
    }

    /// Returns whether a change refers to anything in the delegated trees.
    fn is_named_by(&self, request: &ClientRequest) -> bool {
        let has = |id: &FileId| self.nodes.contains_key(id);
        let enters = |path: &str| {
            split_numbered(path).is_some_and(|(id, _)| has(&id)) || self.delegation_at(path).is_some()
        };
        match request {
            ClientRequest::Master(
                MasterRequest::MakeNode { path, .. } | MasterRequest::Unlink { path, .. },
            ) => enters(path.trim_end_matches('/')),
            ClientRequest::Master(MasterRequest::Move { from, to, .. }) => enters(from) || enters(to),
            ClientRequest::Master(MasterRequest::Link { file, to }) => has(file) || enters(to),
            _ => changed_file(request).is_some_and(|file| has(&file)),
        }
    }

    /// Returns what a call must wait for before it goes to the master, and invalidates a file that it may
    /// change. The master detects any other conflict, such as moving an ancestor directory, and recalls the
    /// delegations.
    pub(super) fn reach(&mut self, request: &ClientRequest) -> Reach {
        let unless_apart = |is_near: bool| if is_near { Reach::Behind } else { Reach::Apart };
        match request {
            request
                if let Some(file) = changed_file(request)
                    && self.nodes.get(&file).is_some_and(|node| !node.status.directory) =>
            {
                self.forget(file);
                Reach::Behind
            }
            request if self.is_named_by(request) => Reach::Names,
            request if let Some(file) = read_file(request) => unless_apart(self.may_have(file)),
            ClientRequest::Master(MasterRequest::Stat { path } | MasterRequest::List { path, .. }) => {
                let is_near = |(id, rest): (FileId, &str)| {
                    let shows_delegations = rest.is_empty() && self.delegations.contains_key(&id)
                        || self.delegation_at(path).is_some();
                    self.may_have(id) || shows_delegations || self.may_enter(path)
                };
                unless_apart(split_numbered(path).is_none_or(is_near))
            }
            // Keep-alives must not wait.
            ClientRequest::Master(
                MasterRequest::TestLock { .. } | MasterRequest::ClusterStatus | MasterRequest::Masters,
            )
            | ClientRequest::Read { .. }
            | ClientRequest::Release { .. }
            | ClientRequest::Age => Reach::Apart,
            _ => Reach::Behind,
        }
    }
}
