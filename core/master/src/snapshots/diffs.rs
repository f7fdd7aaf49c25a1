//! Snapshot diffs, which clients read page by page. Each request advances the comparison by one step, so no
//! work is done for a client that has left.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::context::{Context, MAX_PAGE};
use cairn_core_catalog::Diff;
use cairn_core_types::error::MasterError;
use cairn_core_types::message::{DiffPlace, Difference, Identity, MasterReply};
use cairn_core_types::time::{Span, Time};

/// The number of entries that one step compares, as a multiple of `step_budget`.
const ENTRIES: usize = 16;
const MIN_ENTRIES: usize = 1_000;
/// The maximum number of cached diffs. `MAX_LINES` limits their total number of differences.
const MAX_DIFFS: usize = 32;
const MAX_LINES: usize = 4_000_000;
/// The maximum bytes of paths in one page.
const PAGE_BYTES: usize = 512 * 1024;
/// How long an unfinished diff is cached after its last request. A person may still be reading the first
/// lines.
const DIFF_TTL: Span = Span::from_ms(600_000);
/// The shorter lifetime that applies if the cache is full or the diff was sent completely.
const IDLE_TTL: Span = Span::from_ms(20_000);

#[derive(Clone, Debug, Hash)]
struct CachedDiff {
    /// The caller, whose permissions determine the result.
    identity: Identity,
    asked: Time,
    /// The running comparison. `None` once it has finished.
    diff: Option<Diff>,
    lines: Vec<Difference>,
    /// Whether the last page was sent. It may have been lost, so the diff stays cached.
    is_fully_sent: bool,
}

/// The cache of diffs that clients are reading.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Diffs {
    all: BTreeMap<u64, CachedDiff>,
    last: u32,
}

impl Diffs {
    pub(crate) fn forget(&mut self, now: Time) {
        self.all.retain(|_, reading| {
            now < reading.asked + if reading.is_fully_sent { IDLE_TTL } else { DIFF_TTL }
        });
    }

    fn lines(&self) -> usize {
        self.all
            .values()
            .map(|reading| reading.diff.as_ref().map_or(reading.lines.len(), Diff::entry_count))
            .sum()
    }

    /// Evicts finished and idle diffs if the cache is over its limits. Returns whether it is within them
    /// afterwards.
    fn make_room(&mut self, now: Time, max: usize) -> bool {
        let fits = |diffs: &Diffs| diffs.all.len() <= max && diffs.lines() <= MAX_LINES;
        if !fits(self) {
            self.all.retain(|_, reading| !reading.is_fully_sent && now < reading.asked + IDLE_TTL);
        }
        fits(self)
    }

    /// Handles [`cairn_core_types::message::MasterRequest::DiffSnapshots`].
    pub(crate) fn diff_page(
        &mut self,
        cx: &Context,
        identity: &Identity,
        path: String,
        (from, to): (&str, Option<&str>),
        after: Option<DiffPlace>,
    ) -> Result<MasterReply, MasterError> {
        let DiffPlace { diff: number, line } = match after {
            Some(place) => place,
            None => {
                let diff = Some(cx.catalog.diff(identity, &path, from, to)?);
                if !self.make_room(cx.now, MAX_DIFFS - 1) {
                    return Err(MasterError::Busy("too many snapshot comparisons are in progress".into()));
                }
                // The epoch makes the number unique across leaders.
                self.last = self.last.wrapping_add(1);
                let number = u64::from(cx.catalog.epoch()) << 32 | u64::from(self.last);
                let reading = CachedDiff {
                    identity: identity.clone(),
                    asked: cx.now,
                    diff,
                    lines: Vec::new(),
                    is_fully_sent: false,
                };
                self.all.insert(number, reading);
                DiffPlace { diff: number, line: 0 }
            }
        };
        let is_own = self.all.get(&number).is_some_and(|reading| reading.identity == *identity);
        let Some(mut reading) = is_own.then(|| self.all.remove(&number)).flatten() else {
            return Err(MasterError::Changed(format!(
                "the comparison of {path}, which has expired on the master"
            )));
        };
        let budget = (cx.config.step_budget as usize).saturating_mul(ENTRIES).max(MIN_ENTRIES);
        if let Some(mut diff) = reading.diff.take() {
            match diff.step(budget)? {
                true => reading.lines = diff.finish(),
                false => reading.diff = Some(diff),
            }
        }
        let (first, mut bytes) = (usize::try_from(line).unwrap_or(usize::MAX), 0);
        let fits = |told: &&Difference| {
            bytes += told.path.len() + told.from.as_ref().map_or(0, String::len);
            bytes <= PAGE_BYTES
        };
        let rest = reading.lines.get(first..).unwrap_or_default();
        let differences: Vec<Difference> =
            rest.iter().take(MAX_PAGE as usize).take_while(fits).cloned().collect();
        (reading.asked, reading.is_fully_sent) =
            (cx.now, reading.diff.is_none() && differences.len() == rest.len());
        let next = (!reading.is_fully_sent)
            .then(|| DiffPlace { diff: number, line: line + differences.len() as u64 });
        // A single page need not be cached: a client that misses it starts over.
        if after.is_some() || next.is_some() {
            self.all.insert(number, reading);
        }
        if next.is_some() && !self.make_room(cx.now, MAX_DIFFS) {
            self.all.remove(&number);
            return Err(MasterError::InvalidArgument(format!(
                "the master holds at most {MAX_LINES} differences; compare snapshots of {path} that \
            are closer in time"
            )));
        }
        Ok(MasterReply::Differences { differences, next })
    }
}
