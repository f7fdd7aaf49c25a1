//! Keeps the length reported to the kernel, the results of reads and the page cache consistent with each
//! other. See [`Cached`].

use alloc::vec::Vec;

use bytes::Bytes;
use cairn_core_types::id::FileId;
use cairn_core_types::time::{Span, UnixNs};

use super::{Caches, Notification, OpenHandle, Response, Runtime};
use crate::write_path::{FileCall, Reply, Target, Write, WriteKind};
use crate::{Cached, ContentVersion, SeenAttributes};

/// How long an attribute request waits for a file's last byte.
const LAST_BYTE_TIMEOUT: Span = Span::from_ms(1_000);
/// How many ranges of one write-back wait in the write path at a time. Each of its steps visits them all.
const MAX_WAITING_RANGES: usize = 256;

/// Why the kernel gets a file's attributes. An open and a lock must see all that other clients have stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// A lookup, a listing or a request for attributes.
    Stat,
    /// A program has opened the file.
    Open,
    /// A program has acquired a lock on it.
    Lock,
}

/// The cached pages that contradict a file's attributes.
struct OutdatedPages {
    offset: u64,
    has_grown: bool,
    /// A program could read the file at this moment.
    is_in_use: bool,
}

/// Whether a read is about to follow, which would flush the buffered appends anyway.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Appends {
    MayFlush,
    KeepBuffered,
}

/// Waits for all calls, and returns the first error.
async fn await_all(calls: Vec<impl Future<Output = Response<Reply>>>) -> Response<()> {
    let mut result = Ok(());
    for call in calls {
        result = result.and(call.await.map(drop));
    }
    result
}

impl<R: Runtime> Caches<'_, R> {
    /// Returns whether a program may have a writable shared mapping of the file, whose dirty pages only the
    /// kernel knows.
    pub fn may_be_mapped(&self, number: u64) -> bool {
        self.0.find_handle(number, |handle| handle.mode().reads && handle.mode().writes).is_some()
    }

    /// Returns a file's attributes including local writes. No later read ends before that length.
    pub fn with_written(&self, number: u64, seen: SeenAttributes) -> SeenAttributes {
        let file = FileId(number);
        let may_be_mapped = seen.holes > 0 && self.may_be_mapped(number);
        let mut nodes = self.0.nodes();
        self.0.query_write_path(|path| {
            let mut known = nodes.with_written(number, seen, |version| path.open_file_view(file, version));
            path.show_deferred(file, &mut known);
            if path.has_deferred(file) {
                nodes.on_permissions_deferred(number, &known);
            }
            // The count of holes predates local writes, and `tar` skips the contents of a file without
            // blocks.
            if known.version() != seen.version() || path.is_dirty(file) || may_be_mapped {
                known.holes = known.holes.min(known.length.saturating_sub(1));
            }
            known
        })
    }

    /// Like `with_written`, starting from the cached attributes.
    pub fn known(&self, number: u64) -> Option<SeenAttributes> {
        let known = self.0.nodes().known(number)?;
        Some(self.with_written(number, known))
    }

    /// Updates the record of a file's cached pages.
    pub fn update_cached(&self, number: u64, update: impl FnOnce(&mut Cached)) {
        self.0.nodes().cached(number).map(update);
    }

    /// Returns whether a length includes unsent appends. Another client may append first, and the length
    /// would then end inside its record.
    pub fn is_length_provisional(&self, number: u64, reported: &SeenAttributes) -> bool {
        let stored = self.0.nodes().known(number);
        stored.is_some_and(|stored| stored.length != reported.length) && self.is_appended_to(number)
    }

    fn is_appended_to(&self, number: u64) -> bool {
        self.0.find_handle(number, |handle| handle.mode().writes && handle.mode().is_direct).is_some()
    }

    /// Invalidates stale pages and returns the attributes to report to the kernel.
    ///
    /// This waits for locked pages, so it must not be called for requests during which the kernel holds some:
    /// reads, writes through the page cache, and size changes.
    pub async fn refresh(&self, number: u64, seen: SeenAttributes, occasion: Occasion) -> SeenAttributes {
        self.sync_page_cache(number, seen, occasion, Appends::MayFlush).await
    }

    /// Like `refresh`, but from cached attributes, so the kernel's next request still goes to the master.
    pub async fn refresh_from_cache(&self, number: u64) {
        let Some(known) = self.0.nodes().known(number) else { return };
        self.sync_page_cache(number, known, Occasion::Stat, Appends::KeepBuffered).await;
        self.0.nodes().take_ignored_reply(number);
    }

    fn outdated_pages(
        &self,
        number: u64,
        known: &SeenAttributes,
        occasion: Occasion,
    ) -> Option<OutdatedPages> {
        let mut nodes = self.0.nodes();
        let handles = nodes.handles(number);
        let cached = nodes.cached(number).filter(|_| !known.directory)?;
        // A file without handles needs nothing now, because its first open comes through here.
        if handles == 0 {
            cached.resized(cached.length().min(known.length));
            return None;
        }
        let has_grown = known.length > cached.length();
        let offset = cached.outdated(known.version(), occasion != Occasion::Stat)?;
        Some(OutdatedPages { offset, has_grown, is_in_use: handles > 1 || occasion != Occasion::Open })
    }

    async fn sync_page_cache(
        &self,
        number: u64,
        seen: SeenAttributes,
        occasion: Occasion,
        appends: Appends,
    ) -> SeenAttributes {
        let known = self.with_written(number, seen);
        // An open always takes its turn, so that its descriptor cannot read the wrong byte of an `Extend`.
        if occasion != Occasion::Open && self.outdated_pages(number, &known, occasion).is_none() {
            return known;
        }
        let _guard = self.0.lock_pages(number).await;
        let known = self.with_written(number, seen);
        let Some(outdated) = self.outdated_pages(number, &known, occasion) else { return known };
        let OutdatedPages { offset, has_grown, is_in_use } = outdated;
        self.0.await_idle_pages(number).await;
        // `sendfile` and `copy_file_range` stop at the kernel's length without asking for a new one.
        let notification = if has_grown && !is_in_use {
            Notification::Extend { offset, length: known.length }
        } else {
            Notification::InvalidatePages { offset, length: None }
        };
        self.notify(number, notification).await;
        if has_grown && is_in_use {
            let may_flush = appends == Appends::MayFlush && self.is_appended_to(number);
            self.extend_cached_length(number, known.version(), may_flush).await;
        }
        self.update_cached(number, |cached| cached.on_invalidated(offset, known.version(), seen.length));
        self.names().on_reply_ignored(number);
        known
    }

    /// Stores a file's last byte in the page cache, which updates the kernel's length. Applications do see
    /// the reply that the kernel ignores, and their reads would otherwise end early.
    async fn extend_cached_length(&self, number: u64, version: ContentVersion, may_flush: bool) {
        let (content, length) = version;
        let Some(handle) = self.0.find_handle(number, |handle| handle.mode().reads) else { return };
        let offset = length - 1;
        // The kernel already knows about local positioned writes.
        let is_unchanged = || {
            self.0.query_write_path(|path| {
                let Some(view) = path.open_file_view(FileId(number), Default::default()) else {
                    return false;
                };
                let is_last_byte_stored = view.held.is_none_or(|(_, end)| {
                    end == view.stored.1 && matches!(path.read(handle.target(0), offset, 1), Ok((_, Some(_))))
                });
                (may_flush || is_last_byte_stored) && view.stored.0 == content
            })
        };
        if !is_unchanged() {
            return;
        }
        let Some(Ok(last)) = self.within(LAST_BYTE_TIMEOUT, self.read_through(&handle, 0, offset, 1)).await
        else {
            return;
        };
        self.0.await_idle_pages(number).await;
        if is_unchanged() && !last.is_provisional && !last.data.is_empty() {
            self.notify(number, Notification::Store { offset, data: last.data }).await;
            if self.shares_pages(number) {
                // The kernel does not read a page that begins with this byte, so it would have no copy.
                self.invalidate_pages(number, offset, None).await;
            }
        }
    }

    /// Drops cached pages, up to the end of the file if there is no `length`. The kernel first writes back
    /// the dirty ones.
    pub async fn invalidate_pages(&self, number: u64, offset: u64, length: Option<u64>) {
        self.0.await_idle_pages(number).await;
        self.notify(number, Notification::InvalidatePages { offset, length }).await;
    }

    /// Returns whether the runtime must [invalidate](Caches::invalidate_pages) a file's pages in the
    /// background, after a read. Dirty pages outside of the locks would otherwise outlast their copies.
    pub fn is_write_back_due(&self, number: u64) -> bool {
        let file = FileId(number);
        self.0.query_write_path(|path| {
            path.locks().has_exclusive(file) && path.page_copies().take_due_write_back(file)
        })
    }

    /// Returns whether other hosts may be changing the pages of a mapped file too.
    pub fn shares_pages(&self, number: u64) -> bool {
        self.0.query_write_path(|path| path.page_copies().is_tracked(FileId(number)))
    }

    /// Resumes copying the pages of a file whose locks a predecessor took. Returns whether the runtime must
    /// invalidate them.
    pub fn resume_page_copies(&self, number: u64) -> bool {
        let file = FileId(number);
        let is_locked =
            self.may_be_mapped(number) && self.0.query_write_path(|path| path.locks().has_exclusive(file));
        if is_locked {
            self.0.query_write_path(|path| path.page_copies().begin(file));
        }
        is_locked
    }

    /// Accepts the dirty pages of a shared mapping, which the kernel is writing back.
    pub async fn write_mapped(
        &self,
        target: Target,
        offset: u64,
        data: &[u8],
        modified: UnixNs,
    ) -> Response<()> {
        let file = target.file;
        let Some(ranges) =
            self.0.query_write_path(|path| path.page_copies().on_written_back(file, offset, data))
        else {
            let pages = Bytes::copy_from_slice(data);
            return Err(self.0.step_write_path(|path| path.refuse_mapped_pages(file, offset, pages)));
        };
        let mut calls = Vec::new();
        let mut result = Ok(());
        for range in ranges {
            if calls.len() == MAX_WAITING_RANGES {
                result = result.and(await_all(core::mem::take(&mut calls)).await);
            }
            let write =
                Write { offset: Some(offset + range.start as u64), modified, kind: WriteKind::Mapped };
            let part = &data[range];
            if !self.0.step_write_path(|path| path.try_write(target, write, part)) {
                calls.push(
                    self.0.call_write_path(target, FileCall::Write(write, Bytes::copy_from_slice(part))),
                );
            }
        }
        result.and(await_all(calls).await)
    }

    /// Makes the kernel request a file's attributes and ACLs before it uses them again.
    pub async fn invalidate_attributes(&self, number: u64) {
        self.notify(number, Notification::InvalidateAttributes).await;
    }

    async fn notify(&self, number: u64, notification: Notification) {
        // Counted on both sides, because the kernel acts at some moment in between.
        self.0.nodes().on_invalidation(number);
        let dropped = match notification {
            Notification::InvalidatePages { offset, length: Some(length) } => {
                offset..offset.saturating_add(length)
            }
            Notification::InvalidatePages { offset, .. } | Notification::Extend { offset, .. } => {
                offset..u64::MAX
            }
            Notification::InvalidateAttributes | Notification::Store { .. } => 0..0,
        };
        let began = self.0.query_write_path(|path| path.page_copies().advance());
        self.0.notify(number, notification).await;
        self.0.query_write_path(|path| path.page_copies().on_invalidated(FileId(number), began, dropped));
        self.0.nodes().on_invalidation(number);
    }
}
