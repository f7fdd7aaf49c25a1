//! Limits how often each kind of warning is logged. A program can provoke the same one with every call.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// How many warnings one statement may log in a row.
const BURST: u32 = 20;
/// After those, it may log one per interval.
const INTERVAL: Duration = Duration::from_secs(60);

/// A text format that omits frequent warnings. It omits no error, because those say where lost data was
/// saved.
#[derive(Debug)]
pub struct RateLimited<F> {
    format: F,
    budgets: Mutex<HashMap<Identifier, Budget>>,
}

impl<F> RateLimited<F> {
    /// Wraps a format.
    pub fn new(format: F) -> RateLimited<F> {
        RateLimited { format, budgets: Mutex::default() }
    }
}

#[derive(Debug)]
struct Budget {
    /// Each logged warning adds an interval, and time pays them off.
    full_at: Instant,
    omitted: u64,
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Log { omitted: u64 },
    Omit { is_first: bool },
}

impl Budget {
    fn spend(&mut self, now: Instant) -> Verdict {
        if self.full_at > now + INTERVAL * (BURST - 1) {
            self.omitted += 1;
            return Verdict::Omit { is_first: self.omitted == 1 };
        }
        self.full_at = self.full_at.max(now) + INTERVAL;
        Verdict::Log { omitted: std::mem::take(&mut self.omitted) }
    }
}

impl<S, N, F> FormatEvent<S, N> for RateLimited<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if *event.metadata().level() != Level::WARN {
            return self.format.format_event(context, writer, event);
        }
        let now = Instant::now();
        let verdict = self
            .budgets
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(event.metadata().callsite())
            .or_insert(Budget { full_at: now, omitted: 0 })
            .spend(now);
        match verdict {
            Verdict::Log { omitted: 0 } => self.format.format_event(context, writer, event),
            Verdict::Log { omitted } => {
                self.format.format_event(context, writer.by_ref(), event)?;
                writeln!(writer, "  ({omitted} similar warnings were omitted)")
            }
            Verdict::Omit { is_first: true } => {
                writeln!(writer, "  (omitting frequent warnings for up to a minute)")
            }
            Verdict::Omit { is_first: false } => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_followed_by_one_warning_per_interval_until_it_is_quiet() {
        let start = Instant::now();
        let mut budget = Budget { full_at: start, omitted: 0 };
        let mut logged = |now| {
            let verdicts = (0..100).map(|_| budget.spend(now));
            verdicts.filter(|verdict| matches!(verdict, Verdict::Log { .. })).collect::<Vec<_>>()
        };
        assert_eq!(logged(start).len(), 20);
        assert_eq!(logged(start + INTERVAL), [Verdict::Log { omitted: 80 }]);
        assert_eq!(logged(start + INTERVAL * 500).len(), 20);
    }
}
