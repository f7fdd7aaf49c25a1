//! Keeps the positions of a listing after its handle is closed.
//!
//! An NFS server opens a directory anew for each part of a listing, and seeks to a position of an earlier handle.
//! Reaching that position by counting would skip an entry for each one that was deleted meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::directories::Directory;

/// A shorter listing fits in one NFS reply, so it need not displace the others.
pub(super) const MIN_ENTRIES: u64 = 16;
const MAX_DIRECTORIES: usize = 64;
/// For this long after a listing was interrupted or resumed, new listings of the directory share its positions, so that
/// a position means the same in all of them. Otherwise each has its own, because distant readers replace each
/// other's page.
const SHARING_TIME: Duration = Duration::from_secs(60);

struct Recent {
    number: u64,
    directory: Directory,
    shared_since: Option<Instant>,
}

/// The latest listing of each directory, least recently read first.
#[derive(Default)]
pub(super) struct RecentListings(VecDeque<Recent>);

impl RecentListings {
    /// Records that `directory`, a listing of the inode `number`, has handed out positions.
    pub(super) fn record(&mut self, number: u64, directory: &Directory) {
        let index = self.0.iter().position(|recent| recent.number == number);
        let earlier = index.and_then(|index| self.0.remove(index));
        let same = earlier.filter(|earlier| Arc::ptr_eq(&earlier.directory, directory));
        if self.0.len() == MAX_DIRECTORIES {
            self.0.pop_front();
        }
        self.0.push_back(same.unwrap_or(Recent { number, directory: directory.clone(), shared_since: None }));
    }

    /// Records that a handle was closed before the end of its listing, which another handle may therefore resume.
    pub(super) fn on_interrupted(&mut self, directory: &Directory) {
        if let Some(recent) = self.0.iter_mut().find(|recent| Arc::ptr_eq(&recent.directory, directory)) {
            recent.shared_since = Some(Instant::now());
        }
    }

    /// Returns the listing that a new handle must use instead of its own.
    pub(super) fn join(&mut self, number: u64, is_resuming: bool) -> Option<Directory> {
        let recent = self.0.iter_mut().find(|recent| recent.number == number)?;
        if is_resuming {
            recent.shared_since = Some(Instant::now());
        }
        recent.shared_since.filter(|at| at.elapsed() < SHARING_TIME).map(|_| recent.directory.clone())
    }
}
