//! What can be asked of the catalog without changing it.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::files::chunks::{Chunk, OpenChunk, Owner};
use super::files::file::{Extent, File};
use super::names::namespace::{Namespace, ROOT};
use super::names::node::{Kind, Node};
use super::names::path::Path;
use super::names::permission::{self, READ};
use super::names::search_rights::conceal;
use super::snapshots::past::Past;
use super::{Catalog, GroupRole};
use crate::access::Tokens;
use crate::error::MasterError;
use crate::id::{ChunkId, FileId, TrashId};
use crate::message::{ExtentPlan, FilePlan, FileStatus, Grant, Identity, SealedChunk, TrashEntry};
use crate::mount::MAX_LINKS;
use crate::time::UnixMs;

/// Entries of one page at most.
const PAGE: u32 = 1_000;

/// For so long mounts keep what is deleted for programs on other machines.
const ELSEWHERE_MS: u64 = 60_000;

impl Catalog {
    /// A file's or directory's attributes.
    pub fn stat(&self, identity: &Identity, path: &str) -> Result<FileStatus, MasterError> {
        if let Some(past) = self.numbered_past(identity, path)? {
            return Ok(self.past_status(identity, &past, path));
        }
        let status = self.by_path(identity, path, |path| self.stat_from_root(identity, path))?;
        Ok(FileStatus { path: path.into(), ..status })
    }

    /// The status as `identity` may see it.
    pub(super) fn status_for(&self, identity: &Identity, id: FileId, node: &Node, path: &str) -> FileStatus {
        let mut status = self.status(id, node, path);
        conceal(identity, &mut status);
        status
    }

    fn stat_from_root(&self, identity: &Identity, path: &str) -> Result<FileStatus, MasterError> {
        let path = Path::parse(path)?;
        if let Some(past) = self.past_at(identity, &path)? {
            return Ok(self.past_status(identity, &past, path.text()));
        }
        let (id, node) = self.namespace.find(identity, &path)?;
        Ok(self.status_for(identity, id, &node, path.text()))
    }

    /// One page of a directory after the name `after`, at most 1,000 entries, and whether there is more. Of a file,
    /// the file itself.
    pub fn list(
        &self,
        identity: &Identity,
        path: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<(Vec<FileStatus>, bool), MasterError> {
        let limit = limit.clamp(1, PAGE) as usize;
        match self.numbered_past(identity, path)? {
            Some(past) => self.past_page(identity, past, path.trim_start_matches('\0'), after, limit),
            None => self.by_path(identity, path, |path| self.list_from_root(identity, path, after, limit)),
        }
    }

    fn list_from_root(
        &self,
        identity: &Identity,
        path: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<(Vec<FileStatus>, bool), MasterError> {
        let path = Path::parse(path)?;
        if let Some(past) = self.past_at(identity, &path)? {
            return self.past_page(identity, past, path.text(), after, limit);
        }
        let (id, node) = self.namespace.find(identity, &path)?;
        match &node.kind {
            Kind::Directory(_) => {
                self.namespace.require(identity, &node, READ, path.text())?;
                let (mut page, more) = self.namespace.page(id, after, limit);
                for status in &mut page {
                    conceal(identity, status);
                    status.grows_if(self.tails.chunk(status.node).is_some());
                }
                Ok((page, more))
            }
            Kind::File(_) | Kind::Special(..) | Kind::Name(_)
                if after.is_some_and(|after| *node.name <= *after) =>
            {
                Ok((Vec::new(), false))
            }
            Kind::File(_) | Kind::Special(..) | Kind::Name(_) => {
                Ok((Vec::from([self.status_for(identity, id, &node, &node.name)]), false))
            }
        }
    }

    /// One page of the trash after the entry `after`, at most 1,000 entries, oldest first, and whether there is more.
    /// Users see what they deleted or own, root sees all. What was deleted under a longer `undelete_ms` than the present one has the
    /// present one's time.
    pub fn list_trash(
        &self,
        identity: &Identity,
        after: Option<TrashId>,
        limit: u32,
        undelete_ms: u64,
    ) -> (Vec<TrashEntry>, bool) {
        let names = &self.namespace.names;
        let user = match names.find(&identity.user) {
            _ if permission::is_root(identity) => None,
            Some(user) => Some(user),
            None => return (Vec::new(), false),
        };
        let (page, more) = self.trash.page(user, after, limit.clamp(1, PAGE) as usize);
        let entry = |(id, deleted): (TrashId, &super::names::trash::Deleted)| TrashEntry {
            id,
            path: String::from(&*deleted.path),
            deleted: deleted.deleted,
            expires: self
                .trash
                .wall(deleted.expires.min(UnixMs(deleted.since.0.saturating_add(undelete_ms)))),
            directory: self.namespace.node(deleted.node).is_some_and(|node| node.directory().is_some()),
            by: names.text(deleted.by).into(),
            bytes: deleted.bytes,
        };
        (page.into_iter().map(entry).collect(), more)
    }

    /// At most `limit` entries of the trash whose time is over, for
    /// [`Change::ReclaimTrash`](crate::master::command::Change::ReclaimTrash): the time that it was given when it was deleted, or the
    /// present `undelete_ms` if that is shorter.
    pub fn expired_trash(&self, now: UnixMs, undelete_ms: u64, limit: usize) -> Vec<TrashId> {
        let now = self.trash.time(now);
        let expired = self.trash.by_expiry().take_while(|(expires, _)| *expires <= now);
        // What a pack's last chunk has is known once that is sealed.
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

    /// The oldest entries of the trash that can still be restored, until they take `bytes` on disks, at most `limit`.
    pub fn oldest_trash(&self, bytes: u64, limit: usize) -> Vec<TrashId> {
        let mut sum = 0_u64;
        let (page, _) = self.trash.page(None, None, limit);
        let enough = page.iter().take_while(|(_, deleted)| {
            let goes_on = sum < bytes;
            sum = sum.saturating_add(deleted.bytes);
            goes_on
        });
        enough.map(|(id, _)| *id).collect()
    }

    /// What nobody can restore, and only programs on other machines may have open: mounts keep it for a minute. That many entries which were deleted
    /// before `until`.
    pub(in crate::master) fn open_elsewhere(&self, until: UnixMs, limit: usize) -> Vec<TrashId> {
        let until = self.trash.time(until);
        let soon = self.trash.by_expiry().take_while(|(at, _)| at.0 <= until.0.saturating_add(ELSEWHERE_MS));
        let is_it = |id: &TrashId| {
            let entry = self.trash.entry(*id);
            entry.is_some_and(|deleted| {
                let kept = deleted.expires.0.saturating_sub(deleted.since.0);
                deleted.is_unlinked() && kept <= ELSEWHERE_MS && deleted.since <= until
            })
        };
        soon.map(|(_, id)| id).filter(is_it).take(limit).collect()
    }

    /// Whether freeing an entry of the trash has begun.
    pub fn is_being_freed(&self, entry: TrashId) -> bool {
        self.trash.entry(entry).is_some_and(|deleted| deleted.reclaiming.is_some())
    }

    /// When the last entry of the trash expires.
    pub fn last_trash_expiry(&self, undelete_ms: u64) -> Option<UnixMs> {
        let (expires, since) = (self.trash.last_expiry()?, self.trash.youngest()?);
        Some(self.trash.wall(expires.min(UnixMs(since.0.saturating_add(undelete_ms)))))
    }

    /// When the next entry of the trash expires.
    pub fn next_trash_expiry(&self) -> Option<UnixMs> {
        self.trash.by_expiry().next().map(|(expires, _)| self.trash.wall(expires))
    }

    /// Which extents cover a part of a file, at most `max`; `replicas` are left empty for the caller.
    pub fn plan(
        &self,
        identity: &Identity,
        path: &str,
        offset: u64,
        length: u64,
        max: usize,
    ) -> Result<FilePlan, MasterError> {
        let mut path = String::from(path);
        for _ in 0..=MAX_LINKS {
            let parsed = Path::parse(&path)?;
            let (names, id, node, snapshot) = self.found(identity, &parsed)?;
            let Some(next) = node.leads_to(&path) else {
                let file = node.bytes_at(|| parsed.text().into())?;
                names.require(identity, &node, READ, parsed.text())?;
                return Ok(self.plan_within((names, id, snapshot), file, (offset, length), max));
            };
            path = next;
        }
        Err(MasterError::InvalidArgument(format!("{path} is one of too many links that lead to each other")))
    }

    /// The same for a file that is known by its number: also one that was moved since, or lies in the trash and can still be restored.
    pub fn plan_of(
        &self,
        identity: &Identity,
        id: FileId,
        offset: u64,
        length: u64,
        max: usize,
    ) -> Result<FilePlan, MasterError> {
        let missing = || MasterError::NotFound(id.to_string());
        if let Some((names, found, node, snapshot)) = self.past_of(identity, id)? {
            let file = node.bytes_at(|| id.to_string())?;
            names.require(identity, &node, READ, &id.to_string())?;
            return Ok(self.plan_within((names, found, snapshot), file, (offset, length), max));
        }
        let id = self.namespace.of_content(id).ok_or_else(missing)?;
        let node = self.namespace.node(id).ok_or_else(missing)?;
        if self.check_way(identity, id)? {
            crate::reached!("catalog.located_in_trash");
        }
        let file = node.bytes_at(|| self.name_for(identity, id))?;
        self.require_of(identity, (id, &node), READ)?;
        Ok(self.plan_within((&self.namespace, id, 0), file, (offset, length), max))
    }

    /// Of a file of a snapshot, or of the present with 0.
    fn plan_within(
        &self,
        (names, id, snapshot): (&Namespace, FileId, u16),
        file: &File,
        (offset, length): (u64, u64),
        max: usize,
    ) -> FilePlan {
        let end = offset.saturating_add(length).min(file.length);
        let covering =
            names.extents.from(id, file, offset).take_while(|(_, start, _)| *start < end).take(max);
        let extents = covering.filter_map(|(index, file_offset, extent)| {
            Some(ExtentPlan {
                index,
                file_offset,
                chunk_offset: u64::from(extent.offset),
                length: u64::from(extent.length),
                chunk: self.whole(&extent).or_else(|| self.unsealed(&extent))?,
                replicas: Vec::new(),
                group: None,
                corrupt: 0,
                decode: None,
            })
        });
        let number = self.marked(snapshot, file.content.unwrap_or(id));
        FilePlan { file: number, length: file.length, extents: extents.collect(), tail: None }
    }

    /// The chunk of an extent, if it was sealed with all that the extent has of it.
    fn whole(&self, extent: &Extent) -> Option<SealedChunk> {
        let end = u64::from(extent.offset) + u64::from(extent.length);
        self.sealed(extent.chunk).filter(|chunk| chunk.length >= end)
    }

    /// The chunk of an extent to which its pack is still appended: what the extent has of it is committed. Or one that was sealed without
    /// it, since its disks are lost or a backup is older than what became of it: whoever reads it is told that nobody has it.
    fn unsealed(&self, extent: &Extent) -> Option<SealedChunk> {
        let version = self.chunk(extent.chunk).filter(|chunk| chunk.in_parts)?.version;
        let length = u64::from(extent.offset) + u64::from(extent.length);
        Some(SealedChunk { chunk: extent.chunk, version, length, crc: 0 })
    }

    /// The attributes of a file that was looked at before.
    pub fn stat_file(&self, identity: &Identity, id: FileId) -> Result<FileStatus, MasterError> {
        let missing = || MasterError::NotFound(id.to_string());
        if let Some(list) = self.list_of_snapshots(identity, id)? {
            return Ok(self.past_status(identity, &list, &id.to_string()));
        }
        if let Some((names, found, node, snapshot)) = self.past_of(identity, id)? {
            let past = Past::Found { number: snapshot, names, id: found, node };
            return Ok(self.past_status(identity, &past, &id.to_string()));
        }
        let node = self.namespace.node(id).filter(|_| !self.packs.contains(&id)).ok_or_else(missing)?;
        if self.check_way(identity, id)? && !self.is_unlinked(id) {
            return Err(missing());
        }
        Ok(self.status_for(identity, id, &node, &self.name_for(identity, id)))
    }

    /// An entry of the chunk table.
    pub fn chunk(&self, chunk: ChunkId) -> Option<Chunk> {
        self.chunks.chunk(chunk)
    }

    /// The chunk table from the chunk after `after` on, in order.
    pub fn chunks_after(&self, after: Option<ChunkId>) -> impl Iterator<Item = (ChunkId, Chunk)> + '_ {
        self.chunks.after(after)
    }

    /// The grant of a chunk that is open.
    pub fn open_chunk(&self, chunk: ChunkId) -> Option<&OpenChunk> {
        self.chunks.granted(chunk)
    }

    /// The id that the next chunk will get: no id from here on was ever given out.
    pub fn next_chunk(&self) -> ChunkId {
        self.chunks.next()
    }

    /// What to draw so that this log goes on behind a chunk of another one: see [`Change::Accept`].
    pub(in crate::master) fn leap_behind(&self, chunk: ChunkId, random: u64) -> u64 {
        super::id_leap::behind(self.next_chunk().0, chunk.0, random)
    }

    /// Whether this log gave a chunk's id out, and may have it removed. If not, it is above [`Catalog::next_chunk`], or from a longer log
    /// in whose place this one goes on.
    pub fn gave_out(&self, chunk: ChunkId) -> bool {
        self.chunks.gave_out(chunk)
    }

    /// Whether a chunk was there when an operator last accepted this log in place of a longer one, which may have gone on with it.
    pub fn is_of_backup(&self, chunk: ChunkId) -> bool {
        self.chunks.is_of_backup(chunk)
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

    /// A sealed chunk.
    pub fn sealed(&self, chunk: ChunkId) -> Option<SealedChunk> {
        self.chunks.chunk(chunk)?.sealed(chunk)
    }

    /// The path of the file that a chunk belongs to; what is in the trash or an upload says so.
    pub fn chunk_path(&self, chunk: ChunkId) -> Option<String> {
        if self.is_kept(chunk) {
            return Some("only snapshots".into());
        }
        let entry = self.chunks.chunk(chunk)?;
        match entry.group {
            Some((_, GroupRole::Parity)) => return Some("parity of cold data".into()),
            Some((_, GroupRole::Dead)) => return Some("deleted; only its group needs it".into()),
            _ => {}
        }
        match entry.owner {
            Owner::File(file) if self.packs.contains(&file) => {
                Some(format!("a pack of {}", self.owner_of(file)))
            }
            // Its pack has ended, and which files have parts of it only they know.
            Owner::File(file) if self.is_shared_by_files(chunk, file) => Some("shared by files".into()),
            Owner::File(file) => self.path_of(file),
            Owner::Upload(id) => self.upload(id).map(|upload| format!("{} ({id})", upload.path)),
        }
    }

    fn is_shared_by_files(&self, chunk: ChunkId, owner: FileId) -> bool {
        let is_named = |node: Node| !node.name.is_empty();
        self.chunks.chunk(chunk).is_some_and(|chunk| chunk.in_parts)
            && !self.namespace.node(owner).is_some_and(is_named)
    }

    fn owner_of(&self, file: FileId) -> &str {
        self.namespace.node(file).map_or("", |node| self.namespace.names.text(node.owner))
    }

    /// What is at a path, whoever may see it.
    pub fn file_at(&self, path: &str) -> Option<FileId> {
        let root = permission::as_root();
        self.namespace.find(&root, &Path::parse(path).ok()?).ok().map(|(id, _)| id)
    }

    /// The path of a file or directory; what is in the trash says so.
    pub fn path_of(&self, file: FileId) -> Option<String> {
        let (top, path) = self.namespace.path_from_top(file)?;
        if top == ROOT {
            return Some(if path.is_empty() { "/".into() } else { path });
        }
        let (id, deleted) = self.trash.of_node(top)?;
        Some(format!("{}{path} ({id})", deleted.path))
    }
}
