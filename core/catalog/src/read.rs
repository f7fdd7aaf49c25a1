//! Read-only queries of the catalog: file status, listings, the trash and the chunk table.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::files::chunks::{Chunk, OpenChunk, Owner};
use super::names::namespace::{NOWHERE, ROOT};
use super::names::node::{Kind, Node};
use super::names::path::Path;
use super::names::permission::{self, READ};
use super::names::search_permission::redact_if_unreadable;
use super::snapshots::lookup::{Located, SnapshotTarget};
use super::{Catalog, ShardRole};
use cairn_core_types::access::Tokens;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, FileId, TrashId};
use cairn_core_types::message::{FileStatus, Grant, Identity, SealedChunk, TrashEntry};
use cairn_core_types::page::EntryPage;
use cairn_core_types::path::numbered;
use cairn_core_types::time::UnixMs;

/// The maximum number of entries in one page.
pub(super) const PAGE: u32 = 1_000;

/// How long a file that a mount unlinked is retained, in case programs on other hosts have it open.
pub(super) const REMOTE_OPEN_TTL_MS: u64 = 60_000;

/// The entries of a directory that one page of its listing is to contain.
#[derive(Clone, Copy)]
pub(crate) struct PageRange<'a> {
    pub(crate) after: Option<&'a str>,
    pub(crate) limit: usize,
}

impl Catalog {
    /// Returns the status of a file or directory.
    pub fn stat(&self, identity: &Identity, path: &str) -> Result<FileStatus, MasterError> {
        if let Some(target) = self.resolve_relative_in_snapshot(identity, path)? {
            return Ok(self.snapshot_node_status(identity, &target, path));
        }
        let status = self.with_absolute_path(identity, path, |path| self.stat_from_root(identity, path))?;
        Ok(FileStatus { path: path.into(), ..status })
    }

    /// The status as `identity` may see it.
    pub(super) fn status_for(&self, identity: &Identity, id: FileId, node: &Node, path: &str) -> FileStatus {
        let mut status = self.status(id, node, path);
        redact_if_unreadable(identity, &mut status);
        self.show_published(identity, &mut status);
        status
    }

    fn stat_from_root(&self, identity: &Identity, path: &str) -> Result<FileStatus, MasterError> {
        let path = Path::parse(path)?;
        let is_standby = self.standby_on(&path).is_some_and(|(_, depth)| depth == path.parts().len());
        if !is_standby && let Some(target) = self.resolve_in_snapshot(identity, &path)? {
            let mut status = self.snapshot_node_status(identity, &target, path.text());
            self.show_lasting_ids(identity, &path, core::slice::from_mut(&mut status));
            return Ok(status);
        }
        let (id, node) = self.namespace.find(identity, &path)?;
        Ok(self.status_for(identity, id, &node, path.text()))
    }

    /// Returns one page of a directory after the name `after`, with at most 1,000 entries. For a file,
    /// returns the file itself.
    pub fn list(
        &self,
        identity: &Identity,
        path: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<EntryPage<FileStatus>, MasterError> {
        let limit = limit.clamp(1, PAGE) as usize;
        match self.resolve_relative_in_snapshot(identity, path)? {
            Some(target) => self.snapshot_page(
                identity,
                target,
                path.trim_start_matches('\0'),
                PageRange { after, limit },
            ),
            None => self
                .with_absolute_path(identity, path, |path| self.list_from_root(identity, path, after, limit)),
        }
    }

    fn list_from_root(
        &self,
        identity: &Identity,
        path: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<EntryPage<FileStatus>, MasterError> {
        let path = Path::parse(path)?;
        if let Some(target) = self.resolve_in_snapshot(identity, &path)? {
            let EntryPage { entries: mut page, more } =
                self.snapshot_page(identity, target, path.text(), PageRange { after, limit })?;
            self.show_lasting_ids(identity, &path, &mut page);
            return Ok(EntryPage { entries: page, more });
        }
        let (id, node) = self.namespace.find(identity, &path)?;
        match &node.kind {
            Kind::Directory(_) => {
                self.namespace.require(identity, &node, READ, path.text())?;
                let EntryPage { entries: mut page, more } = self.namespace.page(identity, id, after, limit);
                for status in &mut page {
                    redact_if_unreadable(identity, status);
                    self.show_published(identity, status);
                    status.mark_growing_if(self.tails.chunk(status.node).is_some());
                }
                Ok(EntryPage { entries: page, more })
            }
            Kind::File(_) | Kind::Special(..) | Kind::HardLink(_)
                if after.is_some_and(|after| *node.name <= *after) =>
            {
                Ok(EntryPage::EMPTY)
            }
            Kind::File(_) | Kind::Special(..) | Kind::HardLink(_) => Ok(EntryPage {
                entries: Vec::from([self.status_for(identity, id, &node, &node.name)]),
                more: false,
            }),
        }
    }

    /// Returns one page of the trash after the entry `after`, with at most 1,000 entries, oldest first. Users
    /// see the entries that they deleted or own, and root sees all. Expiry times are capped by the current
    /// `undelete_ms`.
    pub fn list_trash(
        &self,
        identity: &Identity,
        after: Option<TrashId>,
        limit: u32,
        undelete_ms: u64,
    ) -> EntryPage<TrashEntry> {
        let names = &self.namespace.names;
        let user = match names.find(&identity.user) {
            _ if permission::is_root(identity) => None,
            Some(user) => Some(user),
            None => return EntryPage::EMPTY,
        };
        let EntryPage { entries: page, more } = self.trash.page(user, after, limit.clamp(1, PAGE) as usize);
        let entry = |(id, deleted): (TrashId, &super::names::trash::Deleted)| TrashEntry {
            id,
            path: String::from(&*deleted.path),
            deleted: deleted.deleted,
            expires: self
                .trash
                .to_wall_time(deleted.expires.min(UnixMs(deleted.since.0.saturating_add(undelete_ms)))),
            directory: self.namespace.node(deleted.node).is_some_and(|node| node.directory().is_some()),
            by: names.text(deleted.by).into(),
            bytes: deleted.bytes,
        };
        EntryPage { entries: page.into_iter().map(entry).collect(), more }
    }

    /// Returns up to `limit` expired trash entries, for
    /// [`Change::ReclaimTrash`](crate::command::Change::ReclaimTrash). An entry expires after the
    /// retention time that it got at deletion, or after the current `undelete_ms` if that is shorter.
    pub fn expired_trash(&self, now: UnixMs, undelete_ms: u64, limit: usize) -> Vec<TrashId> {
        let now = self.trash.time(now);
        let expired = self.trash.by_expiry().take_while(|(expires, _)| *expires <= now);
        // A pack cannot be freed until its last chunk is sealed, because that chunk's contents are unknown
        // until then.
        let is_sealed = |id: &TrashId| {
            self.trash
                .entry(*id)
                .is_none_or(|deleted| !self.is_unsealed_pack(deleted.reclaiming.unwrap_or(deleted.node)))
        };
        let ids: Vec<TrashId> = expired.map(|(_, id)| id).filter(is_sealed).take(limit).collect();
        if !ids.is_empty() {
            return ids;
        }
        let old = self.trash.by_age().take_while(|(since, _)| since.0.saturating_add(undelete_ms) <= now.0);
        old.map(|(_, id)| id).filter(is_sealed).take(limit).collect()
    }

    /// Returns up to `limit` unlinked files that were deleted by `until` and are retained, for a minute, only
    /// because programs on other hosts may have them open.
    pub fn unlinked_open_remotely(&self, until: UnixMs, limit: usize) -> Vec<TrashId> {
        let until = self.trash.time(until);
        let expiring =
            self.trash.by_expiry().take_while(|(at, _)| at.0 <= until.0.saturating_add(REMOTE_OPEN_TTL_MS));
        let is_open_remotely = |id: &TrashId| {
            let entry = self.trash.entry(*id);
            entry.is_some_and(|deleted| {
                let retention_ms = deleted.expires.0.saturating_sub(deleted.since.0);
                deleted.is_unlinked() && retention_ms <= REMOTE_OPEN_TTL_MS && deleted.since <= until
            })
        };
        expiring.map(|(_, id)| id).filter(is_open_remotely).take(limit).collect()
    }

    /// Whether reclaiming of a trash entry has begun.
    pub fn is_being_freed(&self, entry: TrashId) -> bool {
        self.trash.entry(entry).is_some_and(|deleted| deleted.reclaiming.is_some())
    }

    /// Returns when the last trash entry expires.
    pub fn last_trash_expiry(&self, undelete_ms: u64) -> Option<UnixMs> {
        let expires = self.trash.last_expiry()?;
        let since = self.trash.latest_deletion()?;
        Some(self.trash.to_wall_time(expires.min(UnixMs(since.0.saturating_add(undelete_ms)))))
    }

    /// Returns when the next trash entry expires.
    pub fn next_trash_expiry(&self) -> Option<UnixMs> {
        self.trash.by_expiry().next().map(|(expires, _)| self.trash.to_wall_time(expires))
    }

    /// Returns the status of a file by its id, or by its content id.
    pub fn stat_file(&self, identity: &Identity, id: FileId) -> Result<FileStatus, MasterError> {
        let missing = || MasterError::NotFound(id.to_string());
        if let Some(list) = self.list_of_snapshots(identity, id)? {
            return Ok(self.snapshot_node_status(identity, &list, &id.to_string()));
        }
        if let Some(Located { namespace, id: file_id, node, snapshot }) = self.snapshot_node(identity, id)? {
            let name = self.name_in_standby(identity, file_id, &node).unwrap_or_else(|| id.to_string());
            let target = SnapshotTarget::Found { number: snapshot, namespace, id: file_id, node };
            return Ok(self.snapshot_node_status(identity, &target, &name));
        }
        if self.published_directory(identity, id).is_some() {
            let status = self.stat(identity, &numbered(id))?;
            return Ok(FileStatus { path: self.visible_name_of(identity, id), ..status });
        }
        // A reader knows only the content id, and needs the file's id to hold it, even if it is deleted.
        let requested = id;
        let id = self.file_of(id);
        if self.packs.contains(&id) {
            return Err(missing());
        }
        let node = self.namespace.node(id).ok_or_else(missing)?;
        if self.check_ancestors(identity, id)? && !self.is_unlinked(id) && requested == id {
            return Err(missing());
        }
        let mut status = self.status_for(identity, id, &node, &self.visible_name_of(identity, id));
        // An open file outlives the directory that was deleted with it.
        if node.parent != NOWHERE && self.namespace.top_of(id) != Some(ROOT) {
            status.names = 0;
        }
        Ok(status)
    }

    /// Returns an entry of the chunk table.
    pub fn chunk(&self, chunk: ChunkId) -> Option<Chunk> {
        self.chunks.chunk(chunk)
    }

    /// Iterates over the chunk table in id order, starting after `after`.
    pub fn chunks_after(&self, after: Option<ChunkId>) -> impl Iterator<Item = (ChunkId, Chunk)> + '_ {
        self.chunks.after(after)
    }

    /// Returns the logged grant of an open chunk.
    pub fn open_chunk(&self, chunk: ChunkId) -> Option<&OpenChunk> {
        self.chunks.grant_of(chunk)
    }

    pub fn open_upload_chunks(&self) -> impl Iterator<Item = ChunkId> {
        let is_upload = |chunk: Chunk| matches!(chunk.owner, Owner::Upload(_));
        self.chunks.open().filter(move |chunk| self.chunk(*chunk).is_some_and(is_upload))
    }

    /// Returns the id that the next chunk will get. No id from there on was ever allocated.
    pub fn next_chunk(&self) -> ChunkId {
        self.chunks.next()
    }

    /// Returns a `drawn` value that makes this log skip past `chunk`, an id of another log. See
    /// [`Change::Accept`](crate::command::Change::Accept).
    pub fn skip_past(&self, chunk: ChunkId, random: u64) -> u64 {
        super::id_skip::draw_past(self.next_chunk().0, chunk.0, random)
    }

    /// Whether this log allocated a chunk's id, and may therefore delete its replicas. If not, the id is at
    /// or above [`Catalog::next_chunk`], or belongs to a longer log that this one superseded.
    pub fn has_allocated(&self, chunk: ChunkId) -> bool {
        self.chunks.has_allocated(chunk)
    }

    /// Whether a chunk existed when an operator last accepted this log in place of a longer one, which may
    /// have continued to use it.
    pub fn predates_accepted_backup(&self, chunk: ChunkId) -> bool {
        self.chunks.predates_accepted_backup(chunk)
    }

    /// The grant of an open chunk; `addresses` are left empty for the caller.
    pub fn grant(&self, chunk: ChunkId) -> Option<Grant> {
        let entry = self.chunks.chunk(chunk)?;
        let open = entry.open()?;
        Some(Grant {
            tokens: Tokens::default(),
            cluster: self.cluster,
            chunk,
            version: entry.version,
            members: open.members.clone(),
            addresses: Vec::new(),
            replication: entry.goal,
            quorum: open.quorum,
            durability: open.durability,
            capacity: open.capacity,
        })
    }

    /// Returns a chunk's identity, if it is sealed.
    pub fn sealed(&self, chunk: ChunkId) -> Option<SealedChunk> {
        self.chunks.chunk(chunk)?.sealed(chunk)
    }

    /// Describes a chunk's owner for display. This is normally a file's path, with the id of its trash entry
    /// or upload if it has one.
    pub fn chunk_path(&self, chunk: ChunkId) -> Option<String> {
        if self.is_snapshot_only(chunk) {
            return Some("only snapshots".into());
        }
        let entry = self.chunks.chunk(chunk)?;
        match entry.group {
            Some((_, ShardRole::Parity)) => return Some("parity of cold data".into()),
            Some((_, ShardRole::Dead)) => return Some("deleted; only its stripe needs it".into()),
            _ => {}
        }
        match entry.owner {
            Owner::File(file) if self.packs.contains(&file) => {
                Some(format!("a pack of {}", self.owner_of(file)))
            }
            // The chunk's pack has ended, and the table does not record which files refer to it.
            Owner::File(file) if self.is_shared_by_files(chunk, file) => Some("shared by files".into()),
            Owner::File(file) => self.path_of(file),
            Owner::Upload(id) => self.upload(id).map(|upload| format!("{} ({id})", upload.path)),
        }
    }

    fn is_shared_by_files(&self, chunk: ChunkId, owner: FileId) -> bool {
        let is_named = |node: Node| !node.name.is_empty();
        self.chunks.chunk(chunk).is_some_and(|chunk| chunk.is_partially_referenced)
            && !self.namespace.node(owner).is_some_and(is_named)
    }

    fn owner_of(&self, file: FileId) -> &str {
        self.namespace.node(file).map_or("", |node| self.namespace.names.text(node.owner))
    }

    /// Resolves `path`, ignoring permissions.
    pub fn file_at(&self, path: &str) -> Option<FileId> {
        let root = permission::as_root();
        self.namespace.find(&root, &Path::parse(path).ok()?).ok().map(|(id, _)| id)
    }

    /// Returns the path of a file or directory. For a deleted one, this is its former path followed by its
    /// trash id.
    pub fn path_of(&self, file: FileId) -> Option<String> {
        let (top, path) = self.namespace.path_from_top(file)?;
        if top == ROOT {
            return Some(if path.is_empty() { "/".into() } else { path });
        }
        let (id, deleted) = self.trash.of_node(top)?;
        Some(format!("{}{path} ({id})", deleted.path))
    }
}
