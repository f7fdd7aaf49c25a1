//! The calls of an immutable mount: what each takes from the caches, and what it requests.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::{DerefMut, Range};

use cairn_core_client::{Caller, ClientRequest, ClientResponse};
use cairn_core_types::access::acl::{EXECUTE, READ};
use cairn_core_types::error::ClientError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileStatus, MasterReply, MasterRequest};
use cairn_core_types::path::numbered;
use cairn_core_types::time::Time;

use super::pages::{PAGE_ENTRIES, Page, PageId};
use super::small_files::BatchId;
use super::{Cache, Epoch, Node};
use crate::calls::{Failure, Response, Result, is_gone, is_missing, unexpected};
use crate::prefetch::{locate_batch, read_batch};
use crate::{ContentVersion, DOT_ENTRIES, ROOT};

/// Something that only one call should fetch at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fetch {
    /// Entries of a directory.
    Page(PageId),
    /// Small files.
    Batch(BatchId),
}

/// What the calls need from their surroundings. Requests have the mount's own identity.
pub trait Runtime: Caller {
    /// Locks the caches.
    fn cache(&self) -> impl DerefMut<Target = Cache>;

    /// Returns the monotonic time.
    fn now(&self) -> Time;

    /// Waits until no other call has a guard for `fetch`, and returns one.
    fn exclusive(&self, fetch: Fetch) -> impl Future<Output = impl Sized>;

    /// Returns the local uid and gid of a file's owner and group.
    fn owner_ids(&self, status: &FileStatus) -> impl Future<Output = (u32, u32)>;

    /// Reads a range of a small file, wherever its data is now.
    fn read_small(&self, version: ContentVersion, range: Range<u64>)
    -> impl Future<Output = Response<Bytes>>;

    /// Reads from any other file.
    fn read_large(&self, file: FileId, offset: u64, size: usize) -> impl Future<Output = Response<Bytes>>;
}

/// An entry of a listing.
#[derive(Clone, Copy, Debug)]
pub struct Listed<'a> {
    /// The offset at which the listing continues after this entry.
    pub next_offset: u64,
    /// The name, in its escaped form.
    pub name: &'a str,
    /// The file.
    pub node: &'a Node,
    /// Whether the kernel gets the inode too, as from a lookup.
    pub is_lookup: bool,
}

/// One call on the mounted tree. Once the mount has lost its access, a call in flight fails too.
#[derive(Debug)]
pub struct Tree<'a, R> {
    runtime: &'a R,
    epoch: Epoch,
}

/// The kernel has the inode, so a file that the master cannot find has gone with its snapshot.
fn failure(error: ClientError) -> Failure {
    if is_missing(&error) { Failure::Stale } else { Failure::Cluster(error) }
}

impl<'a, R: Runtime> Tree<'a, R> {
    /// Begins a call.
    pub fn new(runtime: &'a R) -> Tree<'a, R> {
        let epoch = runtime.cache().epoch;
        Tree { runtime, epoch }
    }

    /// Uses the caches, unless the mount has lost its access since the call began.
    pub fn with_cache<T>(&self, work: impl FnOnce(&mut Cache) -> T) -> Result<T> {
        let mut cache = self.runtime.cache();
        cache.confirm(self.epoch)?;
        Ok(work(&mut cache))
    }

    async fn request(&self, request: MasterRequest) -> Response<MasterReply> {
        match self.runtime.call(ClientRequest::Master(request)).await? {
            ClientResponse::Master(reply) => Ok(reply),
            _ => Err(unexpected()),
        }
    }

    async fn status(&self, request: MasterRequest) -> Response<FileStatus> {
        match self.request(request).await? {
            MasterReply::Status(status) => Ok(status),
            _ => Err(unexpected()),
        }
    }

    async fn node_of(&self, status: &FileStatus) -> Node {
        let owner = self.runtime.owner_ids(status).await;
        let cache = self.runtime.cache();
        let number = if status.node == cache.root { ROOT } else { status.node.0 };
        Node::new(number, status, owner, &cache.identity)
    }

    /// Asks the master whether the snapshot still exists and the mount may still read it. If not, other calls
    /// fail from now on, and [`Cache::take_invalidation`] returns what the kernel must drop.
    pub async fn check(self) -> Response<()> {
        let file = self.runtime.cache().root;
        let checking =
            async { Ok((self.status(MasterRequest::StatFile { file }).await?, self.groups().await?)) };
        let checked: Response<_> = checking.await;
        let (status, groups) = checked.inspect_err(|error| self.runtime.cache().on_check_failed(error))?;
        self.runtime.cache().on_granted(groups);
        let root = self.node_of(&status).await;
        self.runtime.cache().pages.add_directory(&root);
        Ok(())
    }

    /// Returns the groups that the master applies to the mount's requests.
    async fn groups(&self) -> Response<Vec<String>> {
        if !self.runtime.cache().has_remote_groups {
            return Ok(self.runtime.cache().identity.groups.clone());
        }
        // A user other than root sees only their own entry.
        match self.request(MasterRequest::ListMembers { after: None, limit: 1 }).await? {
            MasterReply::Members { members, .. } => {
                Ok(members.into_iter().next().map(|member| member.groups).unwrap_or_default())
            }
            _ => Err(unexpected()),
        }
    }

    /// Returns a file or directory that the kernel has.
    pub async fn node(&self, number: u64) -> Result<Node> {
        let cached = self.with_cache(|cache| {
            if let Some(directory) = cache.pages.directory(number) {
                return Ok(directory.clone());
            }
            let page = cache.inodes.get(number).and_then(|inode| cache.pages.get(inode.page()));
            let node = page.and_then(|page| Some(page.entries[page.position(number)?].1.clone()));
            node.ok_or(cache.file(number))
        })?;
        match cached {
            Ok(node) => Ok(node),
            Err(file) => {
                let status = self.status(MasterRequest::StatFile { file }).await.map_err(failure)?;
                let node = self.node_of(&status).await;
                self.with_cache(|_| node)
            }
        }
    }

    /// Returns a directory on which the mount's identity has the permission bits `needs`.
    async fn directory(&self, number: u64, needs: u16) -> Result<Node> {
        let directory = self.node(number).await?;
        self.with_cache(|cache| cache.pages.add_directory(&directory))?;
        if directory.allows(needs) { Ok(directory) } else { Err(Failure::Denied) }
    }

    /// Looks up a name, which counts as a lookup of its inode. Returns `None` for a missing name that the
    /// kernel may cache.
    pub async fn lookup(&self, directory: u64, name: &str) -> Result<Option<Node>> {
        let may_list = self.directory(directory, EXECUTE).await?.allows(READ);
        let id = self.with_cache(|cache| cache.pages.page_of(directory, name))?;
        let page = if may_list { self.page_if_worthwhile(id).await? } else { None };
        // In a large directory, the name may lie beyond the pages that are known so far.
        let covers = |page: &Arc<Page>| page.is_last || page.name_before(page.entries.len()) >= Some(name);
        let found = match page.filter(covers) {
            Some(page) => page.find(name).cloned(),
            None => self.stat_entry(directory, name).await?,
        };
        self.with_cache(|cache| match found {
            Some(node) => {
                record(cache, cache.pages.page_of(directory, name), name, &node);
                Ok(Some(node))
            }
            None if cache.inodes.missing(directory, name) => Ok(None),
            None => Err(Failure::NotFound),
        })?
    }

    async fn stat_entry(&self, directory: u64, name: &str) -> Result<Option<Node>> {
        let directory = self.with_cache(|cache| cache.file(directory))?;
        match self.status(MasterRequest::Stat { path: format!("{}/{name}", numbered(directory)) }).await {
            Ok(status) => Ok(Some(self.node_of(&status).await)),
            Err(error) if is_missing(&error) && !is_gone(&error, directory) => Ok(None),
            Err(error) => Err(failure(error)),
        }
    }

    /// Returns a page for the sake of one entry, unless that entry is cheaper alone.
    async fn page_if_worthwhile(&self, id: PageId) -> Result<Option<Arc<Page>>> {
        match self.with_cache(|cache| cache.pages.get(id).ok_or_else(|| cache.pages.on_miss(id)))? {
            Ok(page) => Ok(Some(page)),
            Err(is_due) if is_due => self.page(id).await.map(Some),
            Err(_) => Ok(None),
        }
    }

    async fn page(&self, id: PageId) -> Result<Arc<Page>> {
        let _guard = self.runtime.exclusive(Fetch::Page(id)).await;
        if let Some(page) = self.with_cache(|cache| cache.pages.get(id))? {
            return Ok(page);
        }
        let path = numbered(self.with_cache(|cache| cache.file(id.directory))?);
        let after = self.with_cache(|cache| cache.pages.beginning(id))?.ok_or(Failure::Stale)?;
        let mut page = Page { after, entries: Vec::new(), is_last: false };
        // A master may return fewer entries than were requested.
        while !page.is_last && page.entries.len() < PAGE_ENTRIES {
            let after = page.name_before(page.entries.len()).map(String::from);
            let limit = PAGE_ENTRIES - page.entries.len();
            let request = MasterRequest::List { path: path.clone(), after, limit: limit as u32 };
            let (entries, more) = match self.request(request).await.map_err(failure)? {
                MasterReply::Entries { entries, more }
                    if entries.len() <= limit && !(more && entries.is_empty()) =>
                {
                    (entries, more)
                }
                _ => return Err(Failure::Cluster(unexpected())),
            };
            page.is_last = !more;
            page.entries.reserve_exact(entries.len());
            for status in entries {
                let mut node = self.node_of(&status).await;
                // Files that have inherited one ACL share a copy of it.
                if let Some((_, previous)) = page.entries.last().filter(|(_, other)| other.acls == node.acls)
                {
                    node.acls = previous.acls.clone();
                }
                page.entries.push((Box::from(status.path), node));
            }
        }
        let page = Arc::new(page);
        self.with_cache(|cache| cache.pages.insert(id, page.clone()))?;
        Ok(page)
    }

    /// Returns the inode number of a directory's parent.
    pub fn parent(&self, directory: u64) -> Result<u64> {
        self.with_cache(|cache| cache.inodes.get(directory).map_or(ROOT, |inode| inode.page().directory))
    }

    /// Passes the entries from `offset` to `add`, until that returns false or their page ends. The offsets
    /// below [`DOT_ENTRIES`] belong to the caller. `add` runs while the caches are locked.
    pub async fn list(
        &self,
        number: u64,
        offset: u64,
        mut add: impl FnMut(Listed<'_>) -> bool,
    ) -> Result<()> {
        let is_lookup = self.directory(number, READ).await?.allows(EXECUTE);
        let position = offset.saturating_sub(DOT_ENTRIES);
        let index = position / PAGE_ENTRIES as u64;
        let (id, page) = loop {
            let id = self.with_cache(|cache| cache.pages.nearest(number, index))?;
            let page = self.page(id).await?;
            match u64::from(id.index) == index {
                true => break (id, page),
                false if page.is_last => return Ok(()),
                false => {}
            }
        };
        self.with_cache(|cache| {
            let remaining = page.entries.iter().skip(position as usize % PAGE_ENTRIES);
            for (next_offset, (name, node)) in (position + DOT_ENTRIES + 1..).zip(remaining) {
                if !add(Listed { next_offset, name, node, is_lookup }) {
                    break;
                }
                if is_lookup {
                    record(cache, id, name, node);
                }
            }
        })
    }

    /// Reads `size` bytes, or fewer at the end of the file.
    pub async fn read(&self, number: u64, offset: u64, size: usize) -> Result<Bytes> {
        let inode = self.with_cache(|cache| cache.inodes.get(number))?.ok_or(Failure::Stale)?;
        let read = match inode.small_version() {
            None => self.runtime.read_large(FileId(number), offset, size).await,
            Some((_, length)) if offset >= length => Ok(Bytes::new()),
            Some(version) => {
                let range = offset..version.1.min(offset + size as u64);
                let cached = || {
                    let now = self.runtime.now();
                    self.with_cache(|cache| cache.small_files.read(now, version, range.clone()))
                };
                if let Some(data) = cached()? {
                    return Ok(data);
                }
                self.prefetch(inode.page(), number).await?;
                match cached()? {
                    Some(data) => Ok(data),
                    None => self.runtime.read_small(version, range).await,
                }
            }
        };
        self.with_cache(|_| read.map_err(failure))?
    }

    /// Fetches the batch of a small file if that is due, or waits for the call that does.
    async fn prefetch(&self, id: PageId, number: u64) -> Result<()> {
        let now = self.runtime.now();
        let is_possible = self.with_cache(|cache| {
            let may_list = cache.pages.directory(id.directory).is_some_and(|node| node.allows(READ));
            may_list && cache.small_files.make_room(now)
        })?;
        let page = if is_possible { self.page_if_worthwhile(id).await? } else { None };
        let Some((position, page)) = page.and_then(|page| Some((page.position(number)?, page))) else {
            return Ok(());
        };
        let (entries, bytes) = page.batch_around(position);
        let batch = BatchId { page: id, start: entries.start };
        let _guard = self.runtime.exclusive(Fetch::Batch(batch)).await;
        let now = self.runtime.now();
        if !self.with_cache(|cache| cache.small_files.on_miss(now, batch, entries.len(), bytes))? {
            return Ok(());
        }
        let path = numbered(self.with_cache(|cache| cache.file(id.directory))?);
        let after = page.name_before(entries.start).map(String::from);
        let wanted: BTreeSet<_> = page.entries[entries].iter().map(|(_, node)| node.known.content).collect();
        let fetching = async {
            let located = locate_batch(self.runtime, path, after).await?;
            read_batch(self.runtime, located.retain(|content| wanted.contains(&content))).await
        };
        // A batch cannot follow data that has just moved. Its files are then read one by one, which can.
        let fetched = fetching.await.unwrap_or_default();
        self.with_cache(|cache| cache.small_files.finish(batch, fetched))
    }
}

/// Records that the kernel is getting an inode.
fn record(cache: &mut Cache, page: PageId, name: &str, node: &Node) {
    cache.inodes.found(page, name, node);
    if node.known.directory {
        cache.pages.add_directory(node);
    }
}
