//! Opens and lists directories.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_client::{ClientError, FileStatus, MasterReply, MasterRequest};
use cairn_core_mount::calls::{Entry, PageAge};
use cairn_core_mount::{DOT_ENTRIES, Listing, ROOT, Seek, SeenAttributes, Sought, Step};
use cairn_core_types::name;
use fuser::asynchronous::{OpenResponse, RequestContext, Result};
use fuser::{Errno, FileHandle, FopenFlags, INodeNo};

use super::FileSystem;
use super::errno::{errno, errno_of};
use super::requests::ClientResult;
use crate::files::is_missing;
use crate::{CommitMode, locked};

/// The number of entries per page.
const PAGE: u32 = 1_000;
/// How long the page that `opendir` has fetched can serve the first read. Most programs read at once.
const FIRST_READ_TIME: Duration = Duration::from_millis(10);

pub(super) type Directory = Arc<tokio::sync::Mutex<OpenDirectory>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReaddirMode {
    Plus,
    Plain,
}

#[derive(Default)]
pub(super) struct OpenDirectory {
    pub(super) listing: Listing,
    /// When the open received the first page, if that has not been read yet.
    unread_since: Option<Instant>,
    as_of: Option<AsOf>,
}

impl OpenDirectory {
    /// Continues a predecessor's listing.
    pub(super) fn resumed(listing: Listing) -> OpenDirectory {
        OpenDirectory { listing, ..OpenDirectory::default() }
    }
}

/// When a page was requested.
#[derive(Clone, Copy)]
struct AsOf {
    at: Instant,
    /// The mount's count of namespace changes.
    changes: u64,
    /// The version of the kernel's cached names.
    names: u64,
}

/// One name of a listing.
pub(super) struct Listed<'a> {
    /// The offset at which the listing continues after this name.
    pub(super) offset: u64,
    pub(super) name: &'a OsStr,
    pub(super) number: u64,
    pub(super) known: SeenAttributes,
    /// Whether it may be out of date.
    pub(super) is_old: bool,
}

/// No errno makes an NFS server report a bad cookie, and `ENOENT` would pass for the end of the directory.
fn unknown_offset(number: INodeNo) -> Errno {
    tracing::warn!(
        "a program resumed a listing of inode {} at a position that this mount does not know; it must list the directory again",
        number.0
    );
    Errno::ESTALE
}

impl FileSystem {
    /// Fetches the entries of a directory after a name.
    async fn page(
        &self,
        context: &RequestContext,
        number: INodeNo,
        open: &mut OpenDirectory,
        after: Option<String>,
    ) -> Result<ClientResult<()>> {
        self.fetch_page(context, open, MasterRequest::List { path: self.path(number)?, after, limit: PAGE })
            .await
    }

    async fn fetch_page(
        &self,
        context: &RequestContext,
        open: &mut OpenDirectory,
        request: MasterRequest,
    ) -> Result<ClientResult<()>> {
        // A page that takes several requests is as old as the first of them.
        let as_of = if open.listing.is_partly_reloaded() {
            open.as_of
        } else {
            Some(AsOf {
                at: Instant::now(),
                changes: self.changes.load(Ordering::Relaxed),
                names: locked(&self.nodes).version(),
            })
        };
        Ok(self.master_request(context, request).await?.map(|reply| match reply {
            MasterReply::Entries { entries, more } => {
                open.listing.take(entries, more);
                open.as_of = as_of;
            }
            other => unreachable!("unexpected response to List: {other:?}"),
        }))
    }

    /// Whether a page may be out of date.
    fn is_old(&self, as_of: Option<AsOf>) -> bool {
        as_of.is_none_or(|AsOf { at, changes, .. }| {
            at.elapsed() >= self.timeouts.entries.min(self.timeouts.attributes)
                || changes != self.changes.load(Ordering::Relaxed)
        })
    }

    /// Checks a directory's cached path and fetches its first page, in one request. Returns false if the
    /// master refuses, in which case separate requests find out why.
    async fn open_by_cached_path(
        &self,
        context: &RequestContext,
        number: INodeNo,
        open: &mut OpenDirectory,
    ) -> Result<bool> {
        // A write-back mount answers the separate requests from its delegations.
        let is_supported = self.masters.support_containers() && self.mode != CommitMode::WriteBack;
        let Some(path) = self.call(context).unambiguous_path(number.0).filter(|_| is_supported) else {
            return Ok(false);
        };
        let request = MasterRequest::OpenDirectory { path, directory: self.file(number), limit: PAGE };
        match self.fetch_page(context, open, request).await? {
            Ok(()) => open.unread_since = Some(Instant::now()),
            Err(ClientError::Master(_)) => {}
            Err(error) => return Err(errno(&error)),
        }
        Ok(open.unread_since.is_some())
    }

    pub(super) async fn open_directory(
        &self,
        context: &RequestContext,
        number: INodeNo,
    ) -> Result<OpenResponse> {
        let mut open = OpenDirectory::default();
        // `df` opens the mount's root and must not block.
        if number.0 != ROOT && !self.open_by_cached_path(context, number, &mut open).await? {
            if !self.masters.support_file_numbers() {
                // Its path may refer to another directory by now.
                self.fetch_attributes(context, number, None).await?;
            }
            // Fetch the first page now: it checks read permission, and most callers go on to read it.
            let call = self.call(context);
            let (checked, page) =
                tokio::join!(call.check_route(number.0), self.page(context, number, &mut open, None));
            checked.map_err(errno_of)?;
            match page? {
                Ok(()) => open.unread_since = Some(Instant::now()),
                Err(error) if !is_missing(&error) => {
                    call.on_call_finished();
                    return Err(errno(&error));
                }
                // A deleted directory can still be opened as a working directory.
                Err(_) => {
                    call.check_deleted_handle(number.0).map_err(errno_of)?;
                    call.require_fresh_walk(number.0).map_err(errno_of)?;
                }
            }
        }
        self.call(context).on_call_finished();
        self.check_moved_out(context, number).await?;
        let handle = self.files.handle();
        locked(&self.directories).insert(handle, Arc::new(tokio::sync::Mutex::new(open)));
        locked(&self.nodes).opened(number.0);
        Ok(OpenResponse::new(FileHandle(handle), FopenFlags::empty()))
    }

    pub(super) fn close_directory(&self, number: INodeNo, handle: FileHandle) {
        if locked(&self.directories).remove(&handle.0).is_some() {
            locked(&self.nodes).closed(number.0);
            self.forget_now(number, 0);
        }
    }

    /// Returns the position in this listing of an offset, which any listing may have handed out.
    async fn position_of(
        &self,
        context: &RequestContext,
        number: INodeNo,
        open: &mut OpenDirectory,
        offset: u64,
    ) -> Result<u64> {
        let mut seek = Seek::new(number.0, offset);
        loop {
            let sought = open.listing.seek(&mut seek, &locked(&self.recent_names));
            match sought {
                Sought::Position(position) => return Ok(position),
                Sought::Ask(after) => {
                    self.page(context, number, open, after).await?.map_err(|error| errno(&error))?
                }
                Sought::Unknown => return Err(unknown_offset(number)),
            }
        }
    }

    /// Passes one entry to `add`, and returns false if the buffer is full. With `plus`, which has the age of
    /// the entry's page, the kernel counts the entry as a lookup.
    async fn list_entry(
        &self,
        context: &RequestContext,
        directory: INodeNo,
        status: &FileStatus,
        plus: Option<Option<AsOf>>,
        add: impl FnOnce(Entry) -> bool + Send,
    ) -> Result<bool> {
        let Some(as_of) = plus else {
            let known = self.caches().attributes_of(status).await;
            return Ok(add(Entry { number: status.node.0, known, is_old: true }));
        };
        let age = PageAge { names: as_of.map_or(0, |as_of| as_of.names), is_old: self.is_old(as_of) };
        self.call(context).add_listed(directory.0, status, age, add).await.map_err(errno_of)
    }

    /// Calls `add` with each entry from `offset` onwards, until it reports that the buffer is full. The first
    /// two entries are `.` and `..`. With `ReaddirMode::Plus`, the kernel counts each entry as a lookup.
    pub(super) async fn list(
        &self,
        context: &RequestContext,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        mode: ReaddirMode,
        mut add: impl FnMut(Listed<'_>) -> bool + Send,
    ) -> Result<()> {
        let directory = locked(&self.directories).get(&handle.0).cloned().ok_or(Errno::ESTALE)?;
        let (known, parent) = {
            let nodes = locked(&self.nodes);
            (
                nodes.known(number.0).ok_or(Errno::ESTALE)?,
                nodes.place(number.0).map_or(number.0, |(parent, _)| parent),
            )
        };
        let mut open = directory.lock().await;
        // A rewind must show the current entries. A `rewinddir` before the first read cannot be detected.
        let is_just_opened = open.unread_since.take().is_some_and(|since| since.elapsed() < FIRST_READ_TIME);
        if offset == 0 && (!is_just_opened || self.is_old(open.as_of)) {
            open.listing.rewind();
        }
        let dots = (1..=DOT_ENTRIES).zip([(".", number.0), ("..", parent)]);
        for (next, (name, number)) in dots.filter(|(next, _)| *next > offset) {
            if !add(Listed { offset: next, name: name.as_ref(), number, known, is_old: false }) {
                return Ok(());
            }
        }
        let mut cursor = self.position_of(context, number, &mut open, offset).await?;
        let mut has_entries = false;
        loop {
            let as_of = open.as_of;
            let offsets = open.listing.offsets();
            let after = match open.listing.at(cursor) {
                Step::End => return Ok(()),
                Step::Expired => return Err(unknown_offset(number)),
                // Return the entries already added instead of waiting for the next page.
                Step::Ask(_) if has_entries => return Ok(()),
                Step::Ask(after) => after,
                Step::Entries(entries) => {
                    for (position, status) in entries {
                        let name = name::unescape(&status.path);
                        let offset = offsets.after(*position, &status.path);
                        let add_entry = |Entry { number, known, is_old }| {
                            has_entries = true;
                            add(Listed { offset, name: OsStr::from_bytes(&name), number, known, is_old })
                        };
                        let plus = (mode == ReaddirMode::Plus).then_some(as_of);
                        if !self.list_entry(context, number, status, plus, add_entry).await? {
                            return Ok(());
                        }
                        locked(&self.recent_names).record(number.0, offset, &status.path);
                        cursor = *position;
                    }
                    continue;
                }
            };
            self.page(context, number, &mut open, after).await?.map_err(|error| errno(&error))?;
        }
    }
}
