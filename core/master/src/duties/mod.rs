//! Watches the background duties of the whole cluster, and reports those that have work and make no progress
//! (docs/internals/duties.md). It only observes: no other decision depends on it.

mod lifecycle;
mod samples;
mod subject;
mod watch;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

pub(crate) use self::lifecycle::LifecycleReport;
use self::lifecycle::Lifecycles;
pub(crate) use self::samples::Performers;
use self::samples::Sampler;
use self::subject::{DUTIES, Subject};
use self::watch::{Sample, Watch, Work};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use cairn_core_catalog::command::Change;
use cairn_core_types::config::ms;
use cairn_core_types::id::ServerId;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{DutyStatus, ScrubProgress};
use cairn_core_types::stats::{Metric, MetricKind, Metrics};
use cairn_core_types::time::{Span, Time};

/// Work may go without progress for this multiple of `heartbeat_ms`, beyond its performer's own pause.
const TIMEOUT_HEARTBEATS: u64 = 60;
const MIN_TIMEOUT: Span = Span::from_ms(5_000);
/// The interval at which performers that no longer exist are forgotten.
const EXPIRY_INTERVAL: Span = Span::from_ms(2_000);
const MAX_LISTED_STALLS: usize = 10;

#[derive(Clone, Debug, Default)]
pub(crate) struct Duties {
    watches: BTreeMap<Subject, Watch>,
    sampler: Sampler,
    pub(crate) lifecycles: Lifecycles,
    next_expiry: Time,
}

/// Hashes nothing, because only reports for operators depend on this state.
impl Hash for Duties {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Duties {
    /// Observes the masters and the gateways. The leader calls this in every background step.
    pub(crate) fn step(&mut self, performers: &Performers<'_>, out: &mut Outbox) {
        let Performers { cx, cluster, .. } = *performers;
        for (subject, sample) in self.sampler.samples(performers) {
            self.observe(cx, cluster, subject, sample, out);
        }
        for (directory, sample) in self.lifecycles.samples(cx) {
            self.observe(cx, cluster, Subject::Lifecycle(directory), sample, out);
        }
        if cx.now >= self.next_expiry {
            self.next_expiry = cx.now + EXPIRY_INTERVAL;
            // The status reports a dead chunkserver or a failed volume as such.
            self.watches.retain(|_, watch| cx.now <= watch.observed_at + ms(cx.config.dead_after_ms));
        }
    }

    /// Observes a chunkserver.
    pub(crate) fn on_heartbeat(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        server: ServerId,
        scrubs: &[ScrubProgress],
        out: &mut Outbox,
    ) {
        // Only the leader's background steps remove watches.
        if !cx.is_ready() {
            return;
        }
        for scrub in scrubs {
            let pause = Span(scrub.pause_ms.saturating_mul(1_000_000));
            let sample = Sample { work: Work::Due, progress: scrub.steps, pause };
            self.observe(cx, cluster, Subject::Scrubber(server, scrub.volume), sample, out);
        }
        self.observe(cx, cluster, Subject::Drops(server), self.sampler.drops_on(cx, cluster, server), out);
    }

    /// Counts a change that was applied successfully.
    pub(crate) fn on_applied(&mut self, change: &Change) {
        self.sampler.on_applied(change);
    }

    pub(crate) fn on_drop_done(&mut self, now: Time, server: ServerId, is_dropped: bool) {
        self.sampler.on_drop_done(now, server, is_dropped);
    }

    fn observe(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        subject: Subject,
        sample: Sample,
        out: &mut Outbox,
    ) {
        let watch = self.watches.entry(subject).or_insert_with(|| Watch::new(cx.now, sample.progress));
        let was_stalled = watch.is_stalled;
        watch.observe(cx.now, sample, ms(cx.config.heartbeat_ms * TIMEOUT_HEARTBEATS).max(MIN_TIMEOUT));
        match (was_stalled, watch.is_stalled) {
            (false, true) => out.note(Level::Warn, subject.stall_message(cx, cluster, watch.waited)),
            (true, false) => {
                out.note(Level::Info, format!("{} is no longer stalled", subject.name(cx, cluster)))
            }
            _ => {}
        }
    }

    pub(crate) fn status(&self, cx: &Context, cluster: &Cluster) -> Vec<DutyStatus> {
        let mut duties = DUTIES.map(|name| DutyStatus { name: name.into(), ..DutyStatus::default() });
        for (subject, watch) in &self.watches {
            let Some(duty) = duties.iter_mut().find(|duty| duty.name == subject.duty()) else { continue };
            duty.has_work |= watch.work != Work::Idle;
            duty.waited_ms = duty.waited_ms.max(watch.waited.as_ms());
            duty.last_progress = duty.last_progress.max(watch.progressed_at.map(|at| cx.wall.at(at)));
            if watch.is_stalled && duty.stalls.len() < MAX_LISTED_STALLS {
                duty.stalls.push(subject.stall_message(cx, cluster, watch.waited));
            }
        }
        duties.into()
    }
}

pub(crate) fn put_duty_metrics(metrics: &mut Metrics, duties: &[DutyStatus]) {
    let mut put = |name: &str, help: &str, value: fn(&DutyStatus) -> u64| {
        metrics.extend(duties.iter().map(|duty| Metric {
            name: name.into(),
            label: Some(("duty".into(), duty.name.clone())),
            kind: MetricKind::Gauge,
            help: help.into(),
            value: value(duty) as f64,
        }));
    };
    put(
        "cairn_master_duty_stalled",
        "1 if the duty has work and has made no progress for too long.",
        |duty| duty.is_stalled().into(),
    );
    put("cairn_master_duty_waited_seconds", "How long the duty has had work without progress.", |duty| {
        duty.waited_ms / 1_000
    });
    put(
        "cairn_master_duty_last_progress_timestamp_seconds",
        "The Unix time at which this leader last saw the duty make progress, or 0.",
        |duty| duty.last_progress.map_or(0, |at| at.0 / 1_000),
    );
}
