//! Files and directories of which programs were told something that never reached the log.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::error::{ClientError, MasterError};
use crate::id::FileId;
use crate::time::{Span, Time};

/// Of so many it is remembered that nobody was told: as many as ten full queues name.
const MOST: usize = 300_000;

/// Several programs may have changed a directory, and each syncs it right after: all hear of its loss who do so within this time of the first.
const SHARED: Span = Span::from_ms(10_000);

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The mount has not heard of these, and has just heard of those. What programs write on would be the end of a story without its beginning.
    new: BTreeSet<FileId>,
    handed_over: BTreeSet<FileId>,
    /// No sync of these has failed yet, and whether none of everything has.
    untold: BTreeSet<FileId>,
    is_untold: bool,
    /// Which of these are directories, and until when syncs fail of those that were told of.
    directories: BTreeSet<FileId>,
    shared: BTreeMap<Option<FileId>, Time>,
    pub(super) count: u64,
}

/// What programs hear of it: the same as of locks that have ended.
pub(super) fn lost() -> ClientError {
    let path = "a loan, with changes that were not sent,".into();
    ClientError::Master(MasterError::Taken { path, term: 0 })
}

impl Losses {
    pub(super) fn add(&mut self, files: BTreeSet<FileId>, is_directory: impl Fn(FileId) -> bool) {
        self.untold.extend(&files);
        while self.untold.len() > MOST {
            self.untold.pop_first();
        }
        self.directories.extend(files.iter().filter(|file| is_directory(**file)));
        self.directories.retain(|directory| self.untold.contains(directory));
        self.new.extend(files);
        (self.is_untold, self.count) = (true, self.count + 1);
    }

    pub(super) fn is_fenced(&self, file: FileId) -> bool {
        self.new.contains(&file) || self.handed_over.contains(&file)
    }

    pub(super) fn hand_over(&mut self) -> Vec<FileId> {
        self.handed_over = core::mem::take(&mut self.new);
        self.handed_over.iter().copied().collect()
    }

    pub(super) fn check(&self, file: FileId) -> Result<(), ClientError> {
        if self.is_fenced(file) || self.untold.contains(&file) { Err(lost()) } else { Ok(()) }
    }

    /// What comes of a sync of a file, or of everything.
    pub(super) fn tell(&mut self, now: Time, file: Option<FileId>) -> Result<(), ClientError> {
        let is_lost = match file {
            Some(file) => self.untold.remove(&file) || self.is_fenced(file),
            None => core::mem::take(&mut self.is_untold),
        };
        self.shared.retain(|_, until| now < *until);
        if is_lost && file.is_none_or(|file| self.directories.remove(&file)) {
            self.shared.insert(file, now + SHARED);
        }
        let is_lost = is_lost || self.shared.contains_key(&file);
        if is_lost { Err(lost()) } else { Ok(()) }
    }
}
