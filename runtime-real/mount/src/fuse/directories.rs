//! Opens and lists directories.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use cairn_client::{MasterReply, MasterRequest};
use cairn_core::mount::{Known, Listing, ROOT, Step};
use fuser::asynchronous::{OpenResponse, RequestContext, Result};
use fuser::{Errno, FileHandle, FopenFlags, INodeNo};

use super::Kernel;
use super::errno::{ATTR_TTL, errno};
use super::requests::Answer;
use crate::files::is_missing;
use crate::locked;

/// The number of entries per page.
const PAGE: u32 = 1_000;

pub(super) type Directory = Arc<tokio::sync::Mutex<OpenDirectory>>;

#[derive(Default)]
pub(super) struct OpenDirectory {
    listing: Listing,
    /// The first page was fetched on open and has not been read yet.
    unread: bool,
    /// When the current page was requested, and the mount's count of namespace changes at that time.
    as_of: Option<(Instant, u64)>,
}

/// One name of a listing.
pub(super) struct Listed<'a> {
    /// The offset at which the listing continues after this name.
    pub(super) offset: u64,
    pub(super) name: &'a str,
    pub(super) number: u64,
    pub(super) known: Known,
    /// Whether it may be out of date.
    pub(super) is_old: bool,
}

impl Kernel {
    /// Fetches the entries of a directory after a name.
    async fn page(
        &self,
        context: &RequestContext,
        (number, open): (INodeNo, &mut OpenDirectory),
        after: Option<String>,
    ) -> Result<Answer<()>> {
        // A page that takes several requests is as old as the first of them.
        let as_of = match open.listing.is_partly_reloaded() {
            true => open.as_of,
            false => Some((Instant::now(), self.changes.load(Ordering::Relaxed))),
        };
        let request = MasterRequest::List { path: self.path(number)?, after, limit: PAGE };
        Ok(self.ask(context, request).await?.map(|reply| match reply {
            MasterReply::Entries { entries, more } => {
                open.listing.take(entries, more);
                open.as_of = as_of;
            }
            other => unreachable!("unexpected response to List: {other:?}"),
        }))
    }

    /// Whether a page may be out of date.
    fn is_old(&self, as_of: Option<(Instant, u64)>) -> bool {
        as_of.is_none_or(|(at, changes)| {
            at.elapsed() >= ATTR_TTL || changes != self.changes.load(Ordering::Relaxed)
        })
    }

    pub(super) async fn open_directory(
        &self,
        context: &RequestContext,
        number: INodeNo,
    ) -> Result<OpenResponse> {
        let mut open = OpenDirectory::default();
        // `df` opens the mount's root and must not block.
        if number.0 != ROOT {
            if !self.masters.are_current() {
                // Its path may refer to another directory by now.
                self.look(context, number, None).await?;
            }
            // Fetch the first page now: it checks read permission, and most callers go on to read it.
            match self.page(context, (number, &mut open), None).await? {
                Ok(()) => open.unread = true,
                Err(error) if !is_missing(&error) => return Err(errno(&error)),
                // A deleted directory can still be opened as a working directory.
                Err(_) if self.stale.is_again(context.pid(), self.file(number)) => {}
                Err(_) => return Err(Errno::ESTALE),
            }
        }
        let handle = self.files.handle();
        locked(&self.directories).insert(handle, Arc::new(tokio::sync::Mutex::new(open)));
        locked(&self.nodes).opened(number.0);
        Ok(OpenResponse::new(FileHandle(handle), FopenFlags::empty()))
    }

    /// Calls `add` with each entry from `offset` onwards, until it reports that the buffer is full. The first
    /// two entries are `.` and `..`. With `is_plus`, the kernel counts each entry as a lookup.
    pub(super) async fn list(
        &self,
        context: &RequestContext,
        (number, handle, offset): (INodeNo, FileHandle, u64),
        is_plus: bool,
        mut add: impl FnMut(Listed<'_>) -> bool,
    ) -> Result<()> {
        let directory = locked(&self.directories).get(&handle.0).cloned().ok_or(Errno::EBADF)?;
        let (known, above) = {
            let nodes = locked(&self.nodes);
            (
                nodes.known(number.0).ok_or(Errno::ESTALE)?,
                nodes.place(number.0).map_or(number.0, |place| place.0),
            )
        };
        let mut open = directory.lock().await;
        // A rewind must show the current entries. A `rewinddir` before the first read cannot be detected.
        if offset == 0 && (!std::mem::take(&mut open.unread) || self.is_old(open.as_of)) {
            open.listing.rewind();
        }
        let mut place = offset;
        for (name, number) in [(".", number.0), ("..", above)].into_iter().skip(offset as usize) {
            place += 1;
            if !add(Listed { offset: place, name, number, known, is_old: false }) {
                return Ok(());
            }
        }
        let mut any = false;
        loop {
            let as_of = open.as_of;
            let after = match open.listing.at(place - 2) {
                Step::End => return Ok(()),
                Step::Expired => {
                    tracing::warn!(
                        "a program returned to a directory position that is too old to be remembered; it must rewind the directory"
                    );
                    return Err(Errno::ESTALE);
                }
                // Return the entries already added instead of waiting for the next page.
                Step::Ask(_) if any => return Ok(()),
                Step::Ask(after) => after,
                Step::Entries(entries) => {
                    for (position, status) in entries {
                        let next = position + 2;
                        let (name, found) = (&*status.path, status.node.0);
                        let seen = Known::of(status, self.owners.of(status).await);
                        let known = if is_plus { self.tell(found, seen, false).await } else { seen };
                        let is_old = self.is_guess(found, &known) || self.is_old(as_of);
                        if !add(Listed { offset: next, name, number: found, known, is_old }) {
                            return Ok(());
                        }
                        match (is_plus, is_old) {
                            (true, true) => locked(&self.nodes).met(found, number.0, name, seen),
                            (true, false) => drop(locked(&self.nodes).found(found, number.0, name, seen)),
                            (false, _) => {}
                        }
                        (place, any) = (next, true);
                    }
                    continue;
                }
            };
            self.page(context, (number, &mut open), after).await?.map_err(|error| errno(&error))?;
        }
    }
}
