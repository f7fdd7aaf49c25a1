//! Forgets quarantined files that were removed from outside, so that their bytes are not reported until they
//! are due.
//!
//! Each round probes a few files, one at a time, and continues for as long as it finds missing ones. Most
//! cleanups remove all files or the oldest, so every other round starts at the oldest. The rounds between
//! work through the rest.

use alloc::format;

use super::{Quarantine, purge_due};
use crate::context::Context;
use crate::out::Continuation;
use crate::store::Store;
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::machine::Level;
use cairn_core_types::time::{Span, Time};

/// The pause between rounds, and the age at which a file is first probed.
const PROBE_INTERVAL: Span = Span::from_ms(5_000);
/// A round ends after this many files in a row that exist, for each volume.
const MAX_FOUND_PER_VOLUME: usize = 4;

/// The search for missing files.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct MissingFiles {
    round: Option<Round>,
    next_round: Time,
    /// The position up to which the rounds have got since they last reached the end.
    furthest: usize,
    resumes_next: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct Round {
    /// The position in the queue of purges.
    position: usize,
    found_in_a_row: usize,
    missing: u64,
}

impl Quarantine {
    /// Starts a round if one is due.
    pub(crate) fn probe_files(&mut self, cx: &mut Context) {
        if self.missing.round.is_none() && self.missing.next_round <= cx.now {
            let position = if self.missing.resumes_next { self.missing.furthest } else { 0 };
            self.missing.resumes_next ^= true;
            self.probe_next(cx, Round { position, ..Round::default() });
        }
    }

    fn probe_next(&mut self, cx: &mut Context, round: Round) {
        let may_continue = round.found_in_a_row < MAX_FOUND_PER_VOLUME * usize::from(cx.setup.volumes);
        let next = self.purges.get(round.position);
        let next = next.filter(|purge| purge.due + PROBE_INTERVAL <= purge_due(cx));
        self.missing.furthest = next.map_or(0, |_| self.missing.furthest.max(round.position));
        if let Some(purge) = next.filter(|_| may_continue) {
            self.missing.round = Some(round);
            self.missing.next_round = cx.now + PROBE_INTERVAL;
            let read = DiskRequest::Read { path: purge.path.clone(), offset: 0, length: 1 };
            cx.out.disk(read, Continuation::QuarantineProbed(purge.path.clone()));
        } else if round.missing > 0 {
            let text = format!("{} files in the quarantine were removed from outside", round.missing);
            cx.out.note(Level::Info, text);
        }
    }

    pub(crate) fn on_probed(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        path: &DiskPath,
        result: &DiskResult,
    ) {
        let Some(mut round) = self.missing.round.take() else { return };
        let is_missing = *result == Err(DiskError::NotFound) && store.volumes[path.volume].is_ready();
        // A purge may have changed the queue meanwhile.
        match self.purges.get(round.position).filter(|purge| is_missing && purge.path == *path) {
            Some(purge) => {
                store.volumes[path.volume].remove_quarantined(purge.bytes);
                self.purges.remove(round.position);
                round.missing += 1;
                round.found_in_a_row = 0;
            }
            None => {
                round.position += 1;
                round.found_in_a_row += 1;
            }
        }
        self.probe_next(cx, round);
    }
}
