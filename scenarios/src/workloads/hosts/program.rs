//! Generates the programs' calls and checks their results.

mod locks;
mod names;
mod paths;
mod renames;
mod sharing;
mod stop;
mod trees;

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::mount::ROOT;
use cairn_core::mount::calls::{Entry, EntryName};
use cairn_core::mount::write_path::Target;
use cairn_core::time::Time;

use super::delegations::Changes;
use super::model::{Call, CallResult, TOP, Tag, Write};
use super::mount::{Mount, Page};
use super::quotas::is_over_quota;
use super::{Hosts, to_call_result};
use crate::workload::perform::RequestResult;

/// Only a few names, so that hosts collide.
pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];
/// The same, with a name that is not UTF-8.
pub(super) const NAMES_WITH_ESCAPE: [&str; 3] = ["a", "b", "c\u{91}FF"];

/// The permission bits cannot encode more.
const MAX_TAGS: u16 = 127;

/// Maximum number of open files per host, and of open directories.
const MAX_OPEN: usize = 4;

/// A host's inode number for a file or directory, and its tag.
#[derive(Clone, Copy)]
pub(super) struct Node {
    pub(super) number: u64,
    pub(super) tag: Tag,
}

pub(super) const ROOT_NODE: Node = Node { number: ROOT, tag: TOP };

impl Node {
    fn of(entry: &Entry) -> Node {
        Node { number: entry.number, tag: Tag::of_attributes(&entry.known) }
    }

    fn is_directory(self) -> bool {
        matches!(self.tag, Tag::Directory(_))
    }

    fn entry(self, name: &'static str) -> EntryName<'static> {
        EntryName { parent: self.number, name }
    }
}

/// An open file.
#[derive(Clone, Copy)]
struct Handle {
    id: u64,
    number: u64,
    tag: Tag,
}

impl Handle {
    fn node(self) -> Node {
        Node { number: self.number, tag: self.tag }
    }

    fn target(self) -> Target {
        Target { file: FileId(self.number), handle: self.id, thread: 0 }
    }
}

/// A lock that the master may consider held.
pub(super) struct Claim {
    file: Tag,
    handle: u64,
    /// Whether the lock was granted to its program and has not been released.
    is_granted: bool,
    /// Whether another host has acquired it since.
    is_taken_over: bool,
    /// Whether the request went unanswered, so that it may arrive after the release.
    is_doubtful: bool,
}

pub(super) struct Host {
    pub(super) mount: Mount,
    pub(super) away_until: Time,
    pub(super) changes: Changes,
    /// The programs' working directories, most recent last.
    directories: Vec<Node>,
    handles: Vec<Handle>,
    /// Writes that have not been sent.
    unsent_writes: BTreeMap<Tag, Vec<Write>>,
    /// Files that no other host has changed since they were opened or locked here.
    fresh: BTreeSet<Tag>,
    /// A directory that has been opened and will be read later.
    listing: Option<Page>,
}

impl Host {
    pub(super) fn new(mount: Mount) -> Host {
        let (away_until, changes, directories, handles, unsent_writes, fresh, listing) = Default::default();
        Host { mount, away_until, changes, directories, handles, unsent_writes, fresh, listing }
    }

    pub(super) fn changed_everywhere(&mut self) {
        self.fresh.clear();
    }

    pub(super) fn changed_elsewhere(&mut self, file: Tag) {
        self.fresh.remove(&file);
    }
}

/// Returns whether a file is append-only.
fn is_log(tag: Tag) -> bool {
    matches!(tag, Tag::File(number) if number % 3 == 0)
}

/// Removes and returns the first writes, which have `size` bytes together.
fn take_batch(writes: &mut Vec<Write>, mut size: usize) -> Vec<Write> {
    let is_in_batch = |(_, bytes, _): &&Write| {
        let is_in_batch = size > 0;
        size = size.saturating_sub(bytes.len());
        is_in_batch
    };
    let count = writes.iter().take_while(is_in_batch).count();
    writes.drain(..count).collect()
}

impl Hosts {
    /// Makes one call, including the calls that the kernel makes for it.
    pub(super) async fn take_turn(&mut self, host: usize) -> Result<(), String> {
        self.hosts[host].mount.catch_up();
        self.maintain_delegations(host).await?;
        self.abandon_stale(host).await;
        self.acknowledge_loss(host).await;
        if self.rng.chance(1, 8) {
            self.hosts[host].mount.renew_locks();
            return Ok(());
        }
        if self.shares_files {
            return self.use_shared_file(host).await;
        }
        if self.rng.chance(1, 12) {
            return self.unpack(host).await;
        }
        if self.rng.chance(1, 16) {
            return self.rebuild(host).await;
        }
        if self.rng.chance(1, 12) {
            return self.read_by_path(host).await;
        }
        if self.options.is_shared && self.rng.chance(1, 12) {
            return self.visit(host).await;
        }
        let handles = &self.hosts[host].handles;
        let handle = if self.rng.chance(1, 2) { handles.last() } else { self.rng.pick(handles) };
        match handle.copied() {
            Some(handle) if self.rng.chance(3, 5) => self.use_file(host, handle).await,
            _ => self.use_names(host).await,
        }
    }

    fn unsent_writes(&self, host: usize, file: Tag) -> Vec<Write> {
        self.hosts[host].unsent_writes.get(&file).cloned().unwrap_or_default()
    }

    fn is_fresh(&self, host: usize, file: Tag) -> bool {
        self.hosts[host].fresh.contains(&file) && !self.unsettled.contains(&file)
    }

    async fn use_file(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        let tag = handle.tag;
        let now = self.hosts[host].mount.wall();
        match self.cluster.shape.mix.roll(&mut self.rng, 20) {
            0 if !is_log(tag) => self.write_mapped(host, handle).await,
            0..=5 => self.write(host, handle).await.map(drop),
            6..=9 => self.read(host, handle).await,
            10 => self.check_attributes(host, handle).await.map(drop),
            11 => self.flush(host, handle.node()).await.map(drop),
            12 if self.flush(host, handle.node()).await? => self.sync(host, handle.target(), tag).await,
            13 if !is_log(tag) && self.flush_all(host).await? => {
                let length = [0, self.rng.below(300)][self.rng.below(2) as usize];
                let outcome = self.hosts[host].mount.resize(handle.target(), length, now).await;
                self.record_change(host, handle.node(), Call::Resize(tag, length, now), outcome)
                    .await
                    .map(drop)
            }
            14 => self.touch(host, handle).await,
            12 | 13 => Ok(()),
            15 if self.rng.chance(1, 4) => self.contend(host, handle).await,
            15 => self.hand_over_lock(host, handle).await,
            16 => self.lock(host, handle).await,
            _ => self.close(host, handle).await,
        }
    }

    async fn touch(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        let now = self.hosts[host].mount.wall();
        if !self.flush(host, handle.node()).await? {
            return Ok(());
        }
        // Shortly before now, or around 1970.
        let base = if self.rng.chance(1, 2) { now.as_nanos() } else { 20_000_000_000 };
        let at = self.hosts[host].mount.storable(base - i128::from(self.rng.below(100_000_000_000)));
        let outcome = self.hosts[host].mount.touch(handle.number, at).await;
        self.record_call(host, Call::Touch(handle.tag, at), to_call_result(&outcome, |()| CallResult::Done))
    }

    /// Returns whether the file is still usable.
    async fn write(&mut self, host: usize, handle: Handle) -> Result<bool, String> {
        let tag = handle.tag;
        let offset = (!is_log(tag)).then(|| [0, 0, self.rng.below(300)][self.rng.below(3) as usize]);
        let bytes = vec![1 + self.rng.below(255) as u8; 1 + self.rng.below(100) as usize];
        let write = (offset, bytes, self.hosts[host].mount.wall());
        if self.hosts[host].mount.try_write(handle.target(), &write) {
            self.hosts[host].unsent_writes.entry(tag).or_default().push(write);
            return Ok(true);
        }
        if !self.flush_all(host).await? || self.hosts[host].mount.is_stale(handle.target()) {
            return Ok(false);
        }
        let sent = self.hosts[host].mount.write_through(handle.target(), &write).await;
        self.record_change(host, handle.node(), Call::Store(tag, vec![write]), sent.map(drop)).await
    }

    /// Changes a byte through a shared mapping, perhaps looks at the file while the page is dirty, and syncs
    /// it.
    async fn write_mapped(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        if !self.dirty_page(host, handle).await? {
            return Ok(());
        }
        if self.rng.chance(1, 2) {
            let _ = self.hosts[host].mount.stat(handle.number).await;
        }
        self.flush(host, handle.node()).await.map(drop)
    }

    /// Changes a byte through a shared mapping. Returns whether it did. The caller must have the page written
    /// back before the host makes another change to the file.
    async fn dirty_page(&mut self, host: usize, handle: Handle) -> Result<bool, String> {
        if !self.flush_all(host).await? {
            return Ok(false);
        }
        let mount = &self.hosts[host].mount;
        let Ok(bytes) = mount.read(handle.target()).await else { return Ok(false) };
        let offset = self.rng.below(bytes.len() as u64 + 1);
        let Some(write) = mount.store_mapped(handle.number, offset, self.rng.below(256) as u8) else {
            return Ok(false);
        };
        self.hosts[host].unsent_writes.entry(handle.tag).or_default().push(write);
        Ok(true)
    }

    /// Sends all buffers of a host, before a call that may make the mount do so. Returns whether that
    /// succeeded.
    async fn flush_all(&mut self, host: usize) -> Result<bool, String> {
        for handle in self.hosts[host].handles.clone() {
            if !self.flush(host, handle.node()).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes to a file if it is open, and sends the write. Returns whether that succeeded.
    pub(super) async fn write_and_flush(&mut self, host: usize, file: Tag) -> Result<bool, String> {
        let handle = self.hosts[host].handles.iter().copied().find(|handle| handle.tag == file);
        let Some(handle) = handle else { return Ok(false) };
        Ok(self.write(host, handle).await? && self.flush(host, handle.node()).await?)
    }

    /// Fetches and checks a file's attributes. Returns whether the request succeeded.
    async fn check_attributes(&mut self, host: usize, handle: Handle) -> Result<bool, String> {
        let attributes = self.hosts[host].mount.stat(handle.number).await;
        let call = Call::Look(handle.tag, self.unsent_writes(host, handle.tag));
        self.record_call(
            host,
            call,
            to_call_result(&attributes, |attributes| {
                CallResult::Attributes(attributes.length, Some(attributes.modified))
            }),
        )?;
        Ok(attributes.is_ok())
    }

    /// Reads a file. A log must show everything that `fstat` reports. Other files are guaranteed only as of
    /// their opening.
    async fn read(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        let tag = handle.tag;
        if is_log(tag)
            && !(self.flush(host, handle.node()).await? && self.check_attributes(host, handle).await?)
        {
            return Ok(());
        }
        let read = self.hosts[host].mount.read(handle.target()).await;
        if self.is_fresh(host, tag) || is_log(tag) && !self.unsettled.contains(&tag) {
            let call = Call::Read(tag, self.unsent_writes(host, tag));
            self.record_call(host, call, to_call_result(&read, |bytes| CallResult::Bytes(bytes.clone())))?;
        }
        Ok(())
    }

    /// Sends a file's buffered writes. Returns whether the file is still usable.
    async fn flush(&mut self, host: usize, node: Node) -> Result<bool, String> {
        if !self.hosts[host].unsent_writes.contains_key(&node.tag) {
            return Ok(true);
        }
        let mount = &self.hosts[host].mount;
        let sent = mount.flush(node.number).await;
        self.record_flush(host, node, sent).await
    }

    /// Records the outcome of a flush. One that fails may have stored its first batches.
    async fn record_flush(
        &mut self,
        host: usize,
        node: Node,
        sent: RequestResult<()>,
    ) -> Result<bool, String> {
        let Some(mut writes) = self.hosts[host].unsent_writes.remove(&node.tag) else { return Ok(true) };
        let progress = self.hosts[host].mount.take_progress(node.number);
        if sent.is_err() && progress.is_torn {
            // After another host's truncation, the first attempt has ended within a batch.
            self.torn.insert(node.tag);
        } else if sent.is_err() {
            // Every batch has the time of the last write.
            let modified = writes.last().map(|(.., modified)| *modified);
            writes.iter_mut().for_each(|write| write.2 = modified.unwrap_or(write.2));
            let stored = take_batch(&mut writes, progress.stored_bytes);
            if !stored.is_empty() {
                self.record_change(host, node, Call::Store(node.tag, stored), Ok(())).await?;
            }
            if let Some((_, size)) = progress.unanswered {
                writes = take_batch(&mut writes, size);
            }
        }
        self.record_change(host, node, Call::Store(node.tag, writes), sent).await
    }

    /// Records a change of a file's contents. On an error, the host's programs close the file.
    async fn record_change(
        &mut self,
        host: usize,
        node: Node,
        call: Call,
        outcome: RequestResult<()>,
    ) -> Result<bool, String> {
        let tag = node.tag;
        // The next flush counts from here.
        self.hosts[host].mount.take_progress(node.number);
        let is_on_host =
            |claim: &&Claim| self.hosts[host].handles.iter().any(|handle| handle.id == claim.handle);
        if outcome.is_ok()
            && self.claims.iter().filter(is_on_host).any(|claim| claim.file == tag && claim.is_taken_over)
        {
            return Err(format!("{tag:?} was changed under a lock that another host has acquired since"));
        }
        // A quota rejects each edit by itself, so the earlier ones of this call may have been applied.
        if outcome.as_ref().is_err_and(is_over_quota) {
            self.torn.insert(tag);
        }
        // A write that is rejected because its locks have expired changes nothing.
        if !matches!(outcome, Err(ClientError::Master(MasterError::Taken { .. }))) {
            if outcome.is_ok() && !self.torn.contains(&tag) {
                self.note_change(host, tag);
            }
            self.record_call(host, call, to_call_result(&outcome, |()| CallResult::Done))?;
        }
        if outcome.is_err() {
            self.abandon(host, &[node.number]).await;
        }
        Ok(outcome.is_ok())
    }

    /// Closes the files that have lost their locks or their delegation.
    async fn abandon_stale(&mut self, host: usize) {
        let Host { handles, mount, .. } = &self.hosts[host];
        let stale = handles.iter().filter(|handle| mount.is_stale(handle.target()));
        let numbers: Vec<u64> = stale.map(|handle| handle.number).collect();
        self.abandon(host, &numbers).await;
    }

    /// Closes the handles of files that have failed.
    async fn abandon(&mut self, host: usize, numbers: &[u64]) {
        let mut handles = self.hosts[host].handles.clone();
        handles.retain(|handle| numbers.contains(&handle.number));
        numbers.iter().for_each(|number| self.hosts[host].mount.stop_file(*number));
        for handle in handles {
            self.hosts[host].unsent_writes.remove(&handle.tag);
            self.release(host, handle, false).await;
        }
    }

    async fn close(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        if self.flush(host, handle.node()).await? {
            // Nothing is left to store, and the release shows whether the locks have ended.
            let _ = self.hosts[host].mount.close(handle.target()).await;
            self.release(host, handle, true).await;
        }
        Ok(())
    }

    /// Releases a handle. `has_locks` means that the mount still has its locks, so they are released with the
    /// handle.
    async fn release(&mut self, host: usize, handle: Handle, has_locks: bool) {
        self.hosts[host].handles.retain(|other| other.id != handle.id);
        let mount = &self.hosts[host].mount;
        let has_locks = has_locks && !mount.is_stale(handle.target());
        let is_freed = mount.release(handle.target()).await.is_ok();
        self.release_claim(handle, is_freed && has_locks);
        if self.hosts[host].handles.iter().all(|other| other.tag != handle.tag) {
            self.hosts[host].changes.closed(handle.tag);
        }
        if self.rng.chance(1, 4) {
            self.hosts[host].mount.forget(handle.number);
        }
    }
}
