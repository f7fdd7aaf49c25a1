//! Chooses the pack for an edit. Most edits share one pack per storage class. Zeros have their own pack, and
//! so does each large file: small edits then do not wait behind its data, and its chunks are freed with the
//! file, without compaction.

use alloc::vec::Vec;

use super::{Job, Pack, PackEnv, PackScope, PackSettings, Packs};
use crate::FileEdit;
use crate::action::Origin;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{MasterRequest, PackKey};
use cairn_core_types::time::Time;
use cairn_core_types::violation;

/// A file counts as large if one edit writes this much: a full batch of 8 MiB, minus a write that did not
/// fit.
const LARGE_EDIT_BYTES: Limit<u64> = Limit::new("edits.large_bytes", 7 << 20, 4_096);
const MAX_IDLE_PACKS: Limit<usize> = Limit::new("edits.idle_packs", 2, 1);

fn is_large(job: &Job) -> bool {
    job.changes.iter().any(|change| {
        matches!(change, FileEdit::Write { data, .. } | FileEdit::Append { data } if data.len() as u64 >= LARGE_EDIT_BYTES.get())
    })
}

impl Packs {
    pub(super) fn enqueue(&mut self, env: &mut PackEnv<'_>, settings: &PackSettings, job: Job) {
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
        let own_scope = PackScope { only_file: Some(job.file), only_zeros: false };
        let has_own_pack = self.find_pack(settings, Some(job.key), own_scope).is_some();
        let is_separate =
            env.cx.now < self.separate_packs_until || !is_zeros && (has_own_pack || is_large(&job));
        let scope = PackScope { only_file: is_separate.then_some(job.file), only_zeros: is_zeros };
        let existing = self.find_pack(settings, Some(job.key), scope);
        let number = existing.unwrap_or_else(|| self.add_pack(env.cx.now, settings, scope));
        let Some(pack) = self.packs.get_mut(&number) else {
            let error = env.cx.raise_alarm(violation!("the chosen pack {number} does not exist"));
            return env.cx.reply(job.call, Err(error));
        };
        // Keep the edits of a file in order, including those retried from another pack.
        let unsent = pack.jobs.iter().skip(pack.jobs_in_flight);
        let index = pack.jobs.len() - unsent.rev().take_while(|other| other.number > job.number).count();
        pack.key = Some(job.key);
        pack.jobs.insert(index, job);
        pack.last_used = env.cx.now;
        if existing.is_some() {
            self.pump_pack(env, number);
        } else {
            begin_pack(env, number, settings);
            self.end_idle_packs(env);
        }
    }

    /// Ends the idle packs of large files, except the latest few, because each one reserves space for a whole
    /// chunk.
    fn end_idle_packs(&mut self, env: &mut PackEnv<'_>) {
        let is_idle = |pack: &Pack| {
            pack.scope.only_file.is_some()
                && pack.jobs.is_empty()
                && pack.open.is_some_and(|open| open.appended >= LARGE_EDIT_BYTES.get())
        };
        let idle_packs = self.packs.iter().rev().filter(|(_, pack)| is_idle(pack));
        for number in idle_packs.skip(MAX_IDLE_PACKS.get()).map(|(number, _)| *number).collect::<Vec<u64>>() {
            self.packs.entry(number).and_modify(|pack| pack.is_full = true);
            self.maintain_pack(env, number);
        }
    }

    /// Finds a pack that accepts jobs. Without a `key`, any storage class matches.
    pub(super) fn find_pack(
        &self,
        settings: &PackSettings,
        key: Option<PackKey>,
        scope: PackScope,
    ) -> Option<u64> {
        let fits = |pack: &Pack| {
            let has_key = key.is_none() || pack.key.is_none() || pack.key == key;
            !pack.is_full && has_key && pack.scope == scope && pack.settings == *settings
        };
        self.packs.iter().find(|(_, pack)| fits(pack)).map(|(number, _)| *number)
    }

    fn add_pack(&mut self, now: Time, settings: &PackSettings, scope: PackScope) -> u64 {
        let number = self.next_number();
        let pack = Pack {
            settings: settings.clone(),
            scope,
            last_request_at: now,
            last_used: now,
            ..Pack::default()
        };
        self.packs.insert(number, pack);
        number
    }

    /// Returns whether a small file can be packed now. If not, opens a pack for later files, unless this is
    /// the first file: most programs store only one.
    pub(super) fn ensure_shared_pack(&mut self, env: &mut PackEnv<'_>, settings: &PackSettings) -> bool {
        if env.cx.now < self.separate_packs_until.max(self.unsupported_until) {
            return false;
        }
        if let Some(number) = self.find_pack(settings, None, PackScope::default()) {
            let Some(pack) = self.packs.get_mut(&number).filter(|pack| pack.open.is_some()) else {
                return false;
            };
            pack.last_used = env.cx.now;
            return true;
        }
        self.unpacked_files += 1;
        if self.unpacked_files > 1 {
            let number = self.add_pack(env.cx.now, settings, PackScope::default());
            begin_pack(env, number, settings);
        }
        false
    }
}

fn begin_pack(env: &mut PackEnv<'_>, number: u64, settings: &PackSettings) {
    let body = MasterRequest::BeginPack { options: settings.options };
    env.cx.request_as(settings.identity.clone(), body, Origin::BeginPack(number));
}
