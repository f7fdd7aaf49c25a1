//! Snapshot diffs, which clients read page by page. Each request advances the comparison by one step, so no
//! work is done for a client that has left.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::context::{Context, MAX_PAGE};
use cairn_core_catalog::Diff;
use cairn_core_types::error::MasterError;
use cairn_core_types::invariant;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{DiffPlace, Difference, Identity, MasterReply};
use cairn_core_types::time::{Span, Time};

/// The number of entries that one step compares, as a multiple of `step_budget`.
const ENTRIES_PER_BUDGET_UNIT: Limit<usize> = Limit::new("diffs.entries_per_budget", 16, 1);
const MIN_ENTRIES: Limit<usize> = Limit::new("diffs.min_entries_per_step", 1_000, 1);
/// The maximum number of cached diffs. `MAX_DIFFERENCES` limits their total number of differences.
const MAX_DIFFS: usize = 32;
const MAX_DIFFERENCES: usize = 4_000_000;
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
    last_requested: Time,
    /// The running comparison. `None` once it has finished.
    diff: Option<Diff>,
    differences_found: Vec<Difference>,
    /// Whether the last page was sent. It may have been lost, so the diff stays cached.
    is_fully_sent: bool,
}

/// See [`cairn_core_types::message::MasterRequest::DiffSnapshots`].
pub(crate) struct DiffArgs {
    pub(crate) path: String,
    pub(crate) from: String,
    pub(crate) to: Option<String>,
    pub(crate) after: Option<DiffPlace>,
}

/// The cache of diffs that clients are reading.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Diffs {
    by_id: BTreeMap<u64, CachedDiff>,
    last_id: u32,
}

impl Diffs {
    pub(crate) fn expire(&mut self, now: Time) {
        self.by_id.retain(|_, cached| {
            now < cached.last_requested + if cached.is_fully_sent { IDLE_TTL } else { DIFF_TTL }
        });
    }

    fn total_differences(&self) -> usize {
        self.by_id
            .values()
            .map(|cached| cached.diff.as_ref().map_or(cached.differences_found.len(), Diff::entry_count))
            .sum()
    }

    /// Evicts finished and idle diffs if the cache is over its limits. Returns whether it is within them
    /// afterwards.
    fn make_room(&mut self, now: Time, max: usize) -> bool {
        let fits = |diffs: &Diffs| diffs.by_id.len() <= max && diffs.total_differences() <= MAX_DIFFERENCES;
        if !fits(self) {
            self.by_id.retain(|_, cached| !cached.is_fully_sent && now < cached.last_requested + IDLE_TTL);
        }
        fits(self)
    }

    pub(crate) fn diff_page(
        &mut self,
        cx: &Context,
        identity: &Identity,
        args: DiffArgs,
    ) -> Result<MasterReply, MasterError> {
        let DiffArgs { path, from, to, after } = args;
        let DiffPlace { diff: id, line } = match after {
            Some(place) => place,
            None => {
                let diff = Some(cx.catalog.diff(identity, &path, &from, to.as_deref())?);
                if !self.make_room(cx.now, MAX_DIFFS - 1) {
                    return Err(MasterError::Busy("too many snapshot comparisons are in progress".into()));
                }
                // The epoch makes the number unique across leaders.
                self.last_id = self.last_id.wrapping_add(1);
                let id = u64::from(cx.catalog.epoch()) << 32 | u64::from(self.last_id);
                let cached = CachedDiff {
                    identity: identity.clone(),
                    last_requested: cx.now,
                    diff,
                    differences_found: Vec::new(),
                    is_fully_sent: false,
                };
                self.by_id.insert(id, cached);
                DiffPlace { diff: id, line: 0 }
            }
        };
        let Some((_, mut cached)) =
            self.by_id.extract_if(id..=id, |_, cached| cached.identity == *identity).next()
        else {
            return Err(MasterError::Changed(format!(
                "the comparison of {path}, which has expired on the master"
            )));
        };
        let budget = (cx.config.step_budget as usize)
            .saturating_mul(ENTRIES_PER_BUDGET_UNIT.get())
            .max(MIN_ENTRIES.get());
        if let Some(mut diff) = cached.diff.take() {
            if diff.step(budget)? {
                cached.differences_found = diff.finish()
            } else {
                cached.diff = Some(diff)
            }
        }
        let first = usize::try_from(line).unwrap_or(usize::MAX);
        let mut bytes = 0;
        let fits = |difference: &&Difference| {
            bytes += difference.path.len() + difference.from.as_ref().map_or(0, String::len);
            bytes <= PAGE_BYTES
        };
        let rest = cached.differences_found.get(first..).unwrap_or_default();
        let differences: Vec<Difference> =
            rest.iter().take(MAX_PAGE.get() as usize).take_while(fits).cloned().collect();
        cached.last_requested = cx.now;
        cached.is_fully_sent = cached.diff.is_none() && differences.len() == rest.len();
        let next = if cached.is_fully_sent {
            None
        } else {
            Some(DiffPlace { diff: id, line: line + differences.len() as u64 })
        };
        // A single page need not be cached: a client that misses it starts over.
        if after.is_some() || next.is_some() {
            self.by_id.insert(id, cached);
        }
        if next.is_some() && !self.make_room(cx.now, MAX_DIFFS) {
            self.by_id.remove(&id);
            return Err(MasterError::InvalidArgument(format!(
                "the master holds at most {MAX_DIFFERENCES} differences; compare snapshots of {path} that \
            are closer in time"
            )));
        }
        invariant!(self.by_id.len() <= MAX_DIFFS, "{} diffs are cached", self.by_id.len());
        Ok(MasterReply::Differences { differences, next })
    }
}
