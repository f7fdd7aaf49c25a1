//! Opens and lists directories.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use cairn_client::{ClientError, FileStatus, MasterReply, MasterRequest};
use cairn_core_mount::{Listing, ROOT, SeenAttributes, Step};
use cairn_core_types::name;
use fuser::asynchronous::{OpenResponse, RequestContext, Result};
use fuser::{Errno, FileHandle, FopenFlags, INodeNo};

use super::FileSystem;
use super::errno::errno;
use super::names::EntryName;
use super::pages::Occasion;
use super::recent_listings::MIN_ENTRIES;
use super::requests::ClientResult;
use crate::files::is_missing;
use crate::{CommitMode, locked};

/// The number of entries per page.
const PAGE: u32 = 1_000;

pub(super) type Directory = Arc<tokio::sync::Mutex<OpenDirectory>>;

#[derive(Default)]
pub(super) struct OpenDirectory {
    pub(super) listing: Listing,
    /// The first page was fetched on open and has not been read yet.
    unread: bool,
    /// Whether it has served a read.
    is_started: bool,
    /// The last read returned nothing, so the reader has seen the end.
    is_finished: bool,
    as_of: Option<AsOf>,
}

impl OpenDirectory {
    /// Continues a predecessor's listing.
    pub(super) fn resumed(listing: Listing) -> OpenDirectory {
        OpenDirectory { listing, is_started: true, ..OpenDirectory::default() }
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
        let as_of = match open.listing.is_partly_reloaded() {
            true => open.as_of,
            false => Some(AsOf {
                at: Instant::now(),
                changes: self.changes.load(Ordering::Relaxed),
                names: locked(&self.nodes).version(),
            }),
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

    /// Checks a directory's cached path and fetches its first page, in one request. Returns false if the master
    /// refuses, in which case separate requests find out why.
    async fn open_by_cached_path(
        &self,
        context: &RequestContext,
        number: INodeNo,
        open: &mut OpenDirectory,
    ) -> Result<bool> {
        // A write-back mount answers the separate requests from its delegations.
        let is_supported = self.masters.support_containers() && self.mode != CommitMode::WriteBack;
        let Some(path) = self.unambiguous_path(context, number).filter(|_| is_supported) else {
            return Ok(false);
        };
        let request = MasterRequest::OpenDirectory { path, directory: self.file(number), limit: PAGE };
        match self.fetch_page(context, open, request).await? {
            Ok(()) => open.unread = true,
            Err(ClientError::Master(_)) => {}
            Err(error) => return Err(errno(&error)),
        }
        Ok(open.unread)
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
            let (checked, page) = tokio::join!(
                self.check_directory(context, number),
                self.page(context, number, &mut open, None)
            );
            checked?;
            match page? {
                Ok(()) => open.unread = true,
                Err(error) if !is_missing(&error) => return Err(errno(&error)),
                // A deleted directory can still be opened as a working directory.
                Err(_) => {
                    self.check_deleted_handle(context, number)?;
                    self.require_fresh_walk(context, number)?;
                }
            }
        }
        self.stale.clear(context.pid());
        let handle = self.files.handle();
        locked(&self.directories).insert(handle, Arc::new(tokio::sync::Mutex::new(open)));
        locked(&self.nodes).opened(number.0);
        Ok(OpenResponse::new(FileHandle(handle), FopenFlags::empty()))
    }

    pub(super) fn close_directory(&self, number: INodeNo, handle: FileHandle) {
        let Some(directory) = locked(&self.directories).remove(&handle.0) else { return };
        locked(&self.nodes).closed(number.0);
        // A recent listing outlives its handle, and needs only its positions.
        if let Ok(mut open) = directory.try_lock() {
            open.listing.rewind();
            if !open.is_finished {
                locked(&self.recent_listings).on_interrupted(&directory);
            }
        }
    }

    /// Returns the listing that serves a read at `offset`. A handle's first read may join an earlier handle's.
    async fn listing_for(&self, number: INodeNo, handle: FileHandle, offset: u64) -> Result<Directory> {
        let own = locked(&self.directories).get(&handle.0).cloned().ok_or(Errno::ESTALE)?;
        if std::mem::replace(&mut own.lock().await.is_started, true) {
            return Ok(own);
        }
        // The positions of `.` and `..` are the same in all listings.
        let is_resuming = offset > 2;
        let Some(earlier) = locked(&self.recent_listings).join(number.0, is_resuming) else {
            if is_resuming {
                tracing::warn!(
                    "a program resumed a listing of inode {} that this mount does not remember; \
                    it may skip or repeat entries if the directory has changed",
                    number.0
                );
            }
            return Ok(own);
        };
        locked(&self.directories).insert(handle.0, earlier.clone());
        Ok(earlier)
    }

    /// Looks up a listed name again. Returns `None` if it has been removed.
    async fn current_entry(
        &self,
        context: &RequestContext,
        name: EntryName<'_>,
    ) -> Result<Option<FileStatus>> {
        match self.status(context, MasterRequest::Stat { path: self.child(name)? }).await? {
            Ok(status) => Ok(Some(status)),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => Err(errno(&error)),
        }
    }

    /// Calls `add` with each entry from `offset` onwards, until it reports that the buffer is full. The first
    /// two entries are `.` and `..`. With `is_plus`, the kernel counts each entry as a lookup.
    pub(super) async fn list(
        &self,
        context: &RequestContext,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        is_plus: bool,
        mut add: impl FnMut(Listed<'_>) -> bool,
    ) -> Result<()> {
        let directory = self.listing_for(number, handle, offset).await?;
        let (known, parent) = {
            let nodes = locked(&self.nodes);
            (
                nodes.known(number.0).ok_or(Errno::ESTALE)?,
                nodes.place(number.0).map_or(number.0, |(parent, _)| parent),
            )
        };
        let mut open = directory.lock().await;
        // A rewind must show the current entries. A `rewinddir` before the first read cannot be detected.
        if offset == 0 && (!std::mem::take(&mut open.unread) || self.is_old(open.as_of)) {
            open.listing.rewind();
        }
        open.is_finished = false;
        let mut cursor = offset;
        for (name, number) in [(".", number.0), ("..", parent)].into_iter().skip(offset as usize) {
            cursor += 1;
            if !add(Listed { offset: cursor, name: name.as_ref(), number, known, is_old: false }) {
                return Ok(());
            }
        }
        let (mut has_entries, mut is_recorded) = (false, false);
        loop {
            let as_of = open.as_of;
            let after = match open.listing.at(cursor - 2) {
                Step::End => {
                    open.is_finished = cursor == offset;
                    return Ok(());
                }
                Step::Expired => {
                    tracing::warn!(
                        "a program returned to a directory position that is too old to be remembered; it must rewind the directory"
                    );
                    return Err(Errno::ESTALE);
                }
                // Return the entries already added instead of waiting for the next page.
                Step::Ask(_) if has_entries => return Ok(()),
                Step::Ask(after) => after,
                Step::Entries(entries) => {
                    for (position, status) in entries {
                        let next = position + 2;
                        if *position >= MIN_ENTRIES && !std::mem::replace(&mut is_recorded, true) {
                            locked(&self.recent_listings).record(number.0, &directory);
                        }
                        let name = &*status.path;
                        let current;
                        let version = as_of.map_or(0, |as_of| as_of.names);
                        let is_contradicted = is_plus
                            && locked(&self.nodes).contradicts(status.node.0, (number.0, name), version);
                        let status = if is_contradicted {
                            current = self.current_entry(context, EntryName { parent: number, name }).await?;
                            let Some(current) = &current else {
                                cursor = next;
                                continue;
                            };
                            current
                        } else {
                            status
                        };
                        let entry_number = status.node.0;
                        self.acls.record(status, false);
                        let seen = SeenAttributes::of(status, self.owners.of(status).await);
                        let known = if is_plus {
                            self.refresh_cache(entry_number, seen, Occasion::Stat).await
                        } else {
                            seen
                        };
                        let is_old = self.is_length_provisional(entry_number, &known)
                            || !is_contradicted && self.is_old(as_of);
                        // The kernel authorizes calls with what it gets here, so an old page must not undo a `chown`.
                        let known = match self.known(entry_number).filter(|_| is_old) {
                            Some(SeenAttributes { mode, owner, .. }) => {
                                SeenAttributes { mode, owner, ..known }
                            }
                            None => known,
                        };
                        let bytes = name::unescape(name);
                        if !add(Listed {
                            offset: next,
                            name: OsStr::from_bytes(&bytes),
                            number: entry_number,
                            known,
                            is_old,
                        }) {
                            return Ok(());
                        }
                        match (is_plus, is_old) {
                            (true, true) => self.names().found_in_listing(entry_number, number.0, name, seen),
                            (true, false) => drop(self.names().found(entry_number, number.0, name, seen)),
                            (false, _) => {}
                        }
                        cursor = next;
                        has_entries = true;
                    }
                    continue;
                }
            };
            self.page(context, number, &mut open, after).await?.map_err(|error| errno(&error))?;
        }
    }
}
