//! Chooses the pack for an edit. Most edits share one pack per storage class. Zeros have their own pack, and
//! so does each large file: small edits then do not wait behind its data, and its chunks are freed with the
//! file, without compaction.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Job, Pack};
use crate::FileEdit;
use crate::action::Origin;
use crate::machine::{Client, Fx};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Identity, MasterRequest, PackKey, StorageOptions};
use cairn_core_types::time::Time;

/// A file counts as large if one edit writes this much: a full batch of 8 MiB, minus a write that did not
/// fit.
const LARGE: u64 = 7 << 20;
const MAX_IDLE_PACKS: usize = 2;

fn is_large(job: &Job) -> bool {
    job.changes.iter().any(|change| {
        matches!(change, FileEdit::Write { data, .. } | FileEdit::Append { data } if data.len() as u64 >= LARGE)
    })
}

impl Client {
    pub(super) fn enqueue(
        &mut self,
        now: Time,
        identity: Arc<Identity>,
        options: StorageOptions,
        job: Job,
        fx: &mut Fx,
    ) {
        let is_zeros =
            job.changes.iter().any(|change| matches!(change, FileEdit::Grow { .. } | FileEdit::Hole { .. }))
                && job.changes.iter().all(|change| {
                    matches!(
                        change,
                        FileEdit::Grow { .. }
                            | FileEdit::Hole { .. }
                            | FileEdit::Guard { .. }
                            | FileEdit::Batch { .. }
                            | FileEdit::Stamp { .. }
                            | FileEdit::StampNs { .. }
                    )
                });
        let has_own = self.find_pack(&identity, options, Some(job.key), (Some(job.file), false)).is_some();
        let is_apart = now < self.packs.separate_packs_until || !is_zeros && (has_own || is_large(&job));
        let only = is_apart.then_some(job.file);
        let found = self.find_pack(&identity, options, Some(job.key), (only, is_zeros));
        let number = found.unwrap_or_else(|| self.add_pack(now, identity, options, (only, is_zeros)));
        if let Some(pack) = self.packs.packs.get_mut(&number) {
            // Keep the edits of a file in order, including those retried from another pack.
            let place = pack.jobs.partition_point(|other| other.number < job.number).max(pack.asked);
            pack.key = Some(job.key);
            pack.jobs.insert(place, job);
            pack.used = now;
        }
        match found {
            Some(_) => self.pump_pack(now, number, fx),
            None => {
                self.begin_pack(now, number, fx);
                self.end_idle_packs(now, fx);
            }
        }
    }

    /// Ends the idle packs of large files, except the latest few, because each one reserves space for a whole
    /// chunk.
    fn end_idle_packs(&mut self, now: Time, fx: &mut Fx) {
        let rests = |pack: &Pack| {
            pack.only.is_some()
                && pack.jobs.is_empty()
                && pack.open.is_some_and(|open| open.appended >= LARGE)
        };
        let resting = self.packs.packs.iter().rev().filter(|(_, pack)| rests(pack));
        for number in resting.skip(MAX_IDLE_PACKS).map(|(number, _)| *number).collect::<Vec<u64>>() {
            self.packs.packs.entry(number).and_modify(|pack| pack.is_full = true);
            self.maintain_pack(now, number, fx);
        }
    }

    /// Finds a pack that accepts jobs and matches `kind`: restricted to one file, or to zeros. Without a
    /// `key`, any storage class matches.
    pub(super) fn find_pack(
        &self,
        identity: &Identity,
        options: StorageOptions,
        key: Option<PackKey>,
        kind: (Option<FileId>, bool),
    ) -> Option<u64> {
        let fits = |pack: &Pack| {
            let its = (pack.options, (pack.only, pack.is_zeros), pack.is_full);
            let has_key = key.zip(pack.key).is_none_or(|(wanted, its)| wanted == its);
            its == (options, kind, false) && has_key && *pack.identity == *identity
        };
        self.packs.packs.iter().find(|(_, pack)| fits(pack)).map(|(number, _)| *number)
    }

    fn add_pack(
        &mut self,
        now: Time,
        identity: Arc<Identity>,
        options: StorageOptions,
        (only, is_zeros): (Option<FileId>, bool),
    ) -> u64 {
        let number = self.packs.next();
        let pack = Pack { identity, options, only, is_zeros, told: now, used: now, ..Pack::default() };
        self.packs.packs.insert(number, pack);
        number
    }

    /// Returns whether a small file can be packed now. If not, opens a pack for later files, unless this is
    /// the first file: most programs store only one.
    pub(super) fn has_pack(
        &mut self,
        now: Time,
        identity: &Arc<Identity>,
        options: StorageOptions,
        fx: &mut Fx,
    ) -> bool {
        if now < self.packs.separate_packs_until.max(self.packs.unknown_until) {
            return false;
        }
        if let Some(number) = self.find_pack(identity, options, None, (None, false)) {
            let pack = self.packs.packs.get_mut(&number);
            return pack.filter(|pack| pack.open.is_some()).is_some_and(|pack| {
                pack.used = now;
                true
            });
        }
        self.packs.missed += 1;
        if self.packs.missed > 1 {
            let number = self.add_pack(now, identity.clone(), options, (None, false));
            self.begin_pack(now, number, fx);
        }
        false
    }

    fn begin_pack(&mut self, now: Time, number: u64, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.get(&number) else { return };
        let (identity, options) = (pack.identity.clone(), pack.options);
        self.ask(now, identity, MasterRequest::BeginPack { options }, Origin::BeginPack(number), fx);
    }
}
