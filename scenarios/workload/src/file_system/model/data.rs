//! The rules for storing and changing the data of files.

use bytes::Bytes;
use cairn_core::message::{Identity, StreamOpening, Xattr};

use super::names::Removal;
use super::rights::{READ, SET_ID, WRITE, is_root};
use super::{Allowed, File, Kind, NodeId, Refusal, State, Time, is_in_snapshot, parent, require};
use crate::content::Content;
use crate::file_system::environment::DataChange;
use crate::file_system::{Attempt, EditStep};

/// The umask of an overwrite that finds no file.
const OVERWRITE_UMASK: u16 = 0o022;

impl Content {
    pub(in crate::file_system) fn all(self) -> Bytes {
        self.bytes(0, self.length.into())
    }
}

impl DataChange {
    /// Returns the length that a file of `length` bytes has afterwards.
    pub fn length_after(&self, length: u64) -> u64 {
        match self {
            DataChange::Write { offset, data } => length.max(offset + data.len() as u64),
            DataChange::Hole { offset, length: size } => length.max(offset + size),
            DataChange::Append(data) => length + data.len() as u64,
            DataChange::Resize(to) => *to,
        }
    }

    /// Returns the first offset that it affects in a file of `length` bytes.
    pub(in crate::file_system) fn start(&self, length: u64) -> u64 {
        match self {
            DataChange::Write { offset, .. } | DataChange::Hole { offset, .. } => *offset,
            DataChange::Append(_) => length,
            DataChange::Resize(to) => length.min(*to),
        }
    }
}

/// Resolves the offsets of an edit of a file that has `length` bytes.
pub(in crate::file_system) fn data_changes(
    attempt: &Attempt,
    steps: &[EditStep],
    mut length: u64,
) -> Vec<DataChange> {
    let mut changes = Vec::new();
    for step in steps {
        let wrap = |at: u32| u64::from(at) % (length + 1);
        let change = match *step {
            EditStep::Write { at, content } => DataChange::Write { offset: wrap(at), data: content.all() },
            EditStep::Beyond { content } => {
                DataChange::Write { offset: length + u64::from(content.length).pow(2), data: content.all() }
            }
            EditStep::Append { content } => DataChange::Append(content.all()),
            EditStep::Grow { by } => DataChange::Resize(length + u64::from(by)),
            EditStep::Cut { to } => DataChange::Resize(wrap(to)),
            EditStep::Hole { at, length: wanted, extends } => {
                let offset = wrap(at);
                let room = if extends || offset == length { u64::MAX } else { length - offset };
                DataChange::Hole { offset, length: room.min(wanted.into()) }
            }
        };
        // Whether a truncation to the same length counts as a write differs between kernels.
        if !attempt.is_native() || change != DataChange::Resize(length) {
            length = change.length_after(length);
            changes.push(change);
        }
    }
    changes
}

/// How a whole file treats one that has its name.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Existing {
    Refuse,
    Replace,
    Overwrite,
}

impl Existing {
    pub(super) fn of(replace: bool, overwrite: bool) -> Existing {
        match (replace, overwrite) {
            (false, _) => Existing::Refuse,
            (true, false) => Existing::Replace,
            (true, true) => Existing::Overwrite,
        }
    }
}

impl State {
    /// Creates a file with its data, and returns it.
    pub(super) fn store(
        &mut self,
        attempt: &Attempt,
        path: &str,
        file: File,
        existing: Existing,
    ) -> Allowed<NodeId> {
        let user = &attempt.identity();
        let replaced = self.id(path);
        replaced.into_iter().for_each(|replaced| self.pass_class_on(replaced));
        let id = match (existing, replaced) {
            (Existing::Overwrite, Some(_)) => self.overwrite(user, path, file)?,
            (Existing::Overwrite, None) => {
                self.check_free(user, path)?;
                self.add_new_node(
                    user,
                    parent(path),
                    Kind::File(file),
                    attempt.file_mode() & 0o777,
                    OVERWRITE_UMASK,
                )
            }
            _ => {
                if existing == Existing::Replace && replaced.is_some() {
                    require(!self.is_directory(path), Refusal::WrongType)?;
                    self.unlink(user, path, Removal::Trash)?;
                }
                self.check_free(user, path)?;
                self.add_new_node(user, parent(path), Kind::File(file), attempt.file_mode(), attempt.umask)
            }
        };
        self.attach_node(path, id);
        Ok(id)
    }

    /// Removes a file as `O_TRUNC` would empty it, and returns its successor.
    fn overwrite(&mut self, user: &Identity, path: &str, file: File) -> Allowed<NodeId> {
        let old = self.nodes[&self.changeable(user, path, false)?].clone();
        require(old.file().is_some(), Refusal::WrongType)?;
        require(old.rights.grants(user, WRITE), Refusal::Denied)?;
        self.discard(user, path, Removal::Trash);
        let id = self.add_node(Kind::File(file), old.rights.clone());
        let new = self.node_mut(id);
        new.rights.special &= !SET_ID;
        new.xattrs.clone_from(&old.xattrs);
        new.xattrs.remove(Xattr::CAPABILITY);
        Ok(id)
    }

    /// Returns the concatenation of files that a user may read. This seals their tails.
    pub(super) fn concatenate(&mut self, user: &Identity, sources: &[String]) -> Allowed<File> {
        let mut data = Vec::new();
        let mut holes = 0;
        for source in sources {
            let entry = self.look_up(user, source)?;
            let file = entry.node.file().ok_or(Refusal::WrongType)?;
            require(entry.node.rights.grants(user, READ), Refusal::Denied)?;
            data.extend_from_slice(&file.data);
            holes += file.holes;
        }
        Ok(File { data: data.into(), holes, may_have_tail: false })
    }

    pub(super) fn concat_into(&mut self, attempt: &Attempt, target: &str, sources: &[String]) -> Allowed {
        let user = &attempt.identity();
        let id = self.writable_file(user, target)?;
        let added = self.concatenate(user, sources)?;
        let mut files = vec![id];
        for source in sources {
            require(parent(source) == parent(target), Refusal::Invalid("it is in another directory"))?;
            let file = self.id(source).filter(|file| !files.contains(file));
            files.push(file.ok_or(Refusal::Invalid("a file is given twice"))?);
            self.unlink(user, source, Removal::Trash)?;
        }
        require(!files.iter().any(|file| self.leases.has_writer(*file)), Refusal::PreconditionFails)?;
        if added.data.is_empty() {
            Ok(())
        } else {
            self.change_data(attempt, id, &DataChange::Append(added.data))
        }
    }

    fn writable_file(&self, user: &Identity, path: &str) -> Allowed<NodeId> {
        let id = self.changeable(user, path, false)?;
        require(self.nodes[&id].file().is_some(), Refusal::WrongType)?;
        require(self.nodes[&id].rights.grants(user, WRITE), Refusal::Denied).map(|()| id)
    }

    pub(super) fn open_stream(&mut self, attempt: &Attempt, path: &str, opening: StreamOpening) -> Allowed {
        match opening {
            StreamOpening::Create => self.store(attempt, path, File::default(), Existing::Refuse),
            StreamOpening::Replace => self.store(attempt, path, File::default(), Existing::Replace),
            StreamOpening::Append => self.writable_file(&attempt.identity(), path),
        }
        .map(drop)
    }

    /// Records that a stream has opened a tail or stored `data`, or both.
    pub(in crate::file_system) fn extend_stream(&mut self, user: &Identity, id: NodeId, data: &[u8]) {
        if let Kind::File(file) = &mut self.node_mut(id).kind {
            file.data = [&file.data[..], data].concat().into();
            file.may_have_tail = true;
        }
        self.on_written(user, id);
        self.node_mut(id).modified = Time::Unknown;
    }

    /// Records that a stream is closed, which has sealed its file.
    pub(in crate::file_system) fn close_stream(&mut self, id: NodeId) {
        self.node_mut(id).seal();
        // That sets the change time again, after any rename during the stream.
        let names = Vec::from_iter(self.names_of(id).map(String::from));
        self.new_names.retain(|name| !names.contains(name));
    }

    /// Returns the file that an edit may change. In the library, the owner may do so regardless of the mode,
    /// because programs create read-only files and then write to them.
    pub(super) fn editable(&self, attempt: &Attempt, path: &str) -> Allowed<NodeId> {
        let user = &attempt.identity();
        let id = self.changeable(user, path, !attempt.is_native())?;
        let node = &self.nodes[&id];
        require(node.file().is_some(), Refusal::WrongType)?;
        let is_allowed = if attempt.is_native() {
            node.rights.grants(user, WRITE)
        } else {
            node.rights.is_owned_by(user) || self.grants_by_id(user, id, WRITE)
        };
        require(is_allowed, Refusal::Denied).map(|()| id)
    }

    /// Applies one change to an [editable](State::editable) file.
    pub(super) fn change_data(&mut self, attempt: &Attempt, id: NodeId, change: &DataChange) -> Allowed {
        let old = self.nodes[&id].file().ok_or(Refusal::WrongType)?;
        let length = old.data.len() as u64;
        let start = change.start(length);
        require(start <= length || attempt.is_native(), Refusal::Invalid("it writes beyond the end"))?;
        if *change == DataChange::Resize(length) {
            return Ok(());
        }
        let mut data = old.data.to_vec();
        data.resize(change.length_after(length) as usize, 0);
        let mut holes = if start < length { 0 } else { old.holes };
        match change {
            DataChange::Write { data: new, .. } | DataChange::Append(new) => {
                data[start as usize..][..new.len()].copy_from_slice(new);
            }
            DataChange::Hole { length: size, .. } => {
                data[start as usize..][..*size as usize].fill(0);
                holes += size;
            }
            DataChange::Resize(_) => {}
        }
        let node = self.node_mut(id);
        node.kind = Kind::File(File { data: data.into(), holes, may_have_tail: false });
        if start < length {
            // A mount may merge the change with others, so that no stored byte is replaced.
            node.metadata = (!attempt.is_native()).then(String::new);
        }
        self.on_written(&attempt.identity(), id);
        self.stamp(id);
        Ok(())
    }

    fn on_written(&mut self, user: &Identity, id: NodeId) {
        let node = self.node_mut(id);
        node.xattrs.remove(Xattr::CAPABILITY);
        // An id from a former bucket must not stand for other data.
        node.version = super::Version::default();
        if !is_root(user) {
            node.rights.clear_set_id(user);
        }
    }

    /// Opens the tail of a file, which counts as a write. Returns the file.
    pub(super) fn open_tail(&mut self, user: &Identity, path: &str) -> Allowed<NodeId> {
        require(!is_in_snapshot(path), Refusal::ReadOnly)?;
        let id = self.changeable(user, path, false)?;
        require(self.grants_by_id(user, id, WRITE), Refusal::Denied)?;
        let Kind::File(file) = &mut self.node_mut(id).kind else { return Err(Refusal::WrongType) };
        file.may_have_tail = true;
        self.node_mut(id).modified = Time::Unknown;
        self.on_written(user, id);
        Ok(id)
    }

    pub(super) fn append_record(&mut self, id: NodeId, record: Content) {
        if let Kind::File(file) = &mut self.node_mut(id).kind {
            file.data = [&file.data[..], &record.all()].concat().into();
        }
        self.stamp(id);
    }
}
