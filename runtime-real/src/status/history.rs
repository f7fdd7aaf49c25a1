//! The recent history of a cluster's throughput and space usage, kept only in the master's memory.
//!
//! Chunkservers report running totals in their heartbeats. The increase between two heartbeats is spread
//! evenly over the time between them. All times are the master's uptime, which is part of each status, so
//! this module reads no clock.
//!
//! Memory is bounded: 3 time spans of 180 steps for the cluster, and of 60 steps (2 KiB) for each known
//! chunkserver.

use std::collections::{BTreeMap, VecDeque};

use cairn_core::id::ServerId;
use cairn_core::message::{ClusterStatus, Traffic};
use serde_json::{Map, Value};

/// The time spans for which history is kept, in minutes.
pub const MINUTES: [u32; 3] = [15, 180, 1440];
/// The number of steps in each span, for the cluster and for each chunkserver.
const CLUSTER_STEPS: u32 = 180;
const SERVER_STEPS: u32 = 60;
/// A step is shown only this long after its end, by when the heartbeats that cover it have arrived.
const SETTLED_MS: u64 = 4_000;

/// Bytes read, written and copied, in this order, or their rates.
pub(super) type Amounts = [f32; 3];

/// The JSON keys for the rates of [`Amounts`].
const RATES: [&str; 3] = ["read_bytes_per_second", "written_bytes_per_second", "copied_bytes_per_second"];

/// A sliding window of values, one for each fixed-length time step.
#[derive(Clone, Debug)]
struct Steps<T> {
    step_ms: u64,
    max: usize,
    /// The number of the oldest retained step, counted from the master's start.
    first: u64,
    values: VecDeque<T>,
}

impl<T: Copy> Steps<T> {
    fn new(minutes: u32, steps: u32) -> Steps<T> {
        let step_ms = u64::from(minutes) * 60_000 / u64::from(steps);
        Steps { step_ms, max: steps as usize, first: 0, values: VecDeque::new() }
    }

    /// Advances the window to the step that contains `at_ms`, and fills new steps with `blank`.
    fn extend_to(&mut self, at_ms: u64, blank: T) {
        let last = at_ms / self.step_ms;
        // In addition to the visible steps, keep the current one and one that has not settled.
        let earliest = last.saturating_sub(self.max as u64 + 1);
        if self.values.is_empty() {
            self.first = last;
        } else if self.first + (self.values.len() as u64) < earliest {
            self.values.clear();
            self.first = earliest;
        }
        while self.first + self.values.len() as u64 <= last {
            self.values.push_back(blank);
        }
        while self.first < earliest {
            self.values.pop_front();
            self.first += 1;
        }
    }

    fn at(&mut self, step: u64) -> Option<&mut T> {
        step.checked_sub(self.first).and_then(|index| self.values.get_mut(index as usize))
    }

    /// Returns the steps that had ended by `until_ms`.
    fn completed(&self, until_ms: u64) -> impl Iterator<Item = &T> + Clone {
        let completed = (until_ms / self.step_ms).saturating_sub(self.first) as usize;
        let completed = completed.min(self.values.len());
        self.values.range(completed.saturating_sub(self.max)..completed)
    }
}

impl Steps<Amounts> {
    /// Spreads `amounts` evenly over the interval from `from_ms` to `to_ms`.
    fn add(&mut self, from_ms: u64, to_ms: u64, amounts: Amounts) {
        let from_ms = from_ms.min(to_ms.saturating_sub(1));
        let duration_ms = (to_ms - from_ms) as f32;
        for step in (from_ms / self.step_ms).max(self.first)..=to_ms / self.step_ms {
            let begin = step * self.step_ms;
            let end = (step + 1) * self.step_ms;
            let share = (to_ms.min(end) - from_ms.max(begin)) as f32 / duration_ms;
            let Some(sums) = self.at(step) else { continue };
            sums.iter_mut().zip(amounts).for_each(|(sum, amount)| *sum += amount * share);
        }
    }

    /// Returns the rates of the steps that had ended by `until_ms`, as JSON fields.
    fn rates(&self, until_ms: u64) -> Map<String, Value> {
        let seconds = self.step_ms as f32 / 1000.0;
        let series = |index: usize| -> Value {
            self.completed(until_ms).map(|amounts| (amounts[index] / seconds).round() as u64).collect()
        };
        let by_name = RATES.iter().enumerate().map(|(index, name)| ((*name).to_owned(), series(index)));
        by_name.chain([("step_ms".to_owned(), self.step_ms.into())]).collect()
    }
}

#[derive(Clone, Debug)]
struct Server {
    /// When the master received `totals`.
    received_at_ms: u64,
    totals: Traffic,
    /// The rates between the last two heartbeats.
    rates: Amounts,
    spans: [Steps<Amounts>; MINUTES.len()],
}

/// The throughput and space history of a cluster.
#[derive(Clone, Debug)]
pub(super) struct History {
    now_ms: u64,
    servers: BTreeMap<ServerId, Server>,
    traffic: [Steps<Amounts>; MINUTES.len()],
    /// Used bytes and capacity.
    space: [Steps<(u64, u64)>; MINUTES.len()],
}

/// Returns the increase of a counter. A lower value means that the process restarted and counts from 0.
fn increase(before: u64, now: u64) -> f32 {
    now.checked_sub(before).unwrap_or(now) as f32
}

impl History {
    pub(super) fn new() -> History {
        History {
            now_ms: 0,
            servers: BTreeMap::new(),
            traffic: MINUTES.map(|minutes| Steps::new(minutes, CLUSTER_STEPS)),
            space: MINUTES.map(|minutes| Steps::new(minutes, CLUSTER_STEPS)),
        }
    }

    pub(super) fn record(&mut self, status: &ClusterStatus) {
        let now = status.uptime_ms;
        self.now_ms = now;
        let (total, free) = status.space();
        let used = (total.saturating_sub(free), total);
        for span in &mut self.space {
            span.extend_to(now, used);
            span.at(now / span.step_ms).into_iter().for_each(|last| *last = used);
        }
        self.traffic.iter_mut().for_each(|span| span.extend_to(now, Amounts::default()));
        for server in &status.servers {
            let received_at_ms = now.saturating_sub(server.last_heartbeat_ms);
            if let Some(totals) = server.traffic {
                // The first totals are only a baseline: they may have accumulated over days.
                self.servers.entry(server.server).or_insert_with(|| Server {
                    received_at_ms,
                    totals,
                    rates: Amounts::default(),
                    spans: MINUTES.map(|minutes| Steps::new(minutes, SERVER_STEPS)),
                });
            }
            let Some(tracked) = self.servers.get_mut(&server.server) else { continue };
            tracked.spans.iter_mut().for_each(|span| span.extend_to(now, Amounts::default()));
            // Both times are rounded to milliseconds, so a difference of 1 ms is still the same heartbeat.
            if let Some(totals) = server.traffic
                && received_at_ms > tracked.received_at_ms + 1
            {
                let amounts = [
                    increase(tracked.totals.read_bytes, totals.read_bytes),
                    increase(tracked.totals.written_bytes, totals.written_bytes),
                    increase(tracked.totals.copied_bytes, totals.copied_bytes),
                ];
                for span in tracked.spans.iter_mut().chain(&mut self.traffic) {
                    span.add(tracked.received_at_ms, received_at_ms, amounts);
                }
                let seconds = (received_at_ms - tracked.received_at_ms) as f32 / 1000.0;
                tracked.received_at_ms = received_at_ms;
                tracked.totals = totals;
                tracked.rates = amounts.map(|amount| amount / seconds);
            }
            if !server.live || !server.connected {
                tracked.rates = Amounts::default();
            }
        }
        self.servers.retain(|id, _| status.servers.iter().any(|server| server.server == *id));
    }

    /// Adds the current rates, and the history of the span `MINUTES[span]`, to `state`. That JSON must list
    /// the servers in the same order as `status`.
    pub(super) fn add_to(&self, state: &mut Value, status: &ClusterStatus, span: usize) {
        let until_ms = self.now_ms.saturating_sub(SETTLED_MS);
        let mut sum = if self.servers.is_empty() { None } else { Some(Amounts::default()) };
        for (index, server) in status.servers.iter().enumerate() {
            let tracked = self.servers.get(&server.server);
            let rates = tracked.map(|tracked| tracked.rates);
            if let (Some(sum), Some(rates)) = (&mut sum, rates) {
                sum.iter_mut().zip(rates).for_each(|(sum, rate)| *sum += rate);
            }
            put_rates(&mut state["servers"][index], rates);
            state["servers"][index]["history"] =
                tracked.map_or(Value::Null, |tracked| tracked.spans[span].rates(until_ms).into());
        }
        put_rates(state, sum);
        let traffic = &self.traffic[span];
        let space = &self.space[span];
        let mut history = traffic.rates(until_ms);
        let samples = space.completed(until_ms);
        history.insert("used_bytes".into(), samples.clone().map(|(used, _)| *used).collect());
        history.insert("total_bytes".into(), samples.map(|(_, total)| *total).collect());
        history.insert("minutes".into(), MINUTES[span].into());
        // How long ago the last step ended.
        let ended = until_ms / traffic.step_ms * traffic.step_ms;
        history.insert("ended_ms_ago".into(), (self.now_ms - ended).into());
        state["history"] = history.into();
    }
}

fn put_rates(into: &mut Value, rates: Option<Amounts>) {
    for (index, name) in RATES.iter().enumerate() {
        into[*name] = rates.map(|rates| rates[index].round() as u64).into();
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::message::ServerStatus;

    use super::super::cluster_json;
    use super::super::health::tests::{cluster, server};
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns a status with one chunkserver, whose last heartbeat was `heartbeat_age_ms` ms ago and had
    /// these read and write totals.
    fn status(uptime_ms: u64, heartbeat_age_ms: u64, read_bytes: u64, written_bytes: u64) -> ClusterStatus {
        let traffic = Some(Traffic { read_bytes, written_bytes, copied_bytes: 0 });
        let server =
            ServerStatus { last_heartbeat_ms: heartbeat_age_ms, traffic, ..server(true, true, true) };
        ClusterStatus { uptime_ms, ..cluster(vec![server]) }
    }

    fn shown(history: &History, status: &ClusterStatus, span: usize) -> Value {
        let mut state = cluster_json(status);
        history.add_to(&mut state, status, span);
        state
    }

    fn sum(values: &Value) -> u64 {
        values.as_array().unwrap().iter().map(|value| value.as_u64().unwrap()).sum()
    }

    #[test]
    fn traffic_is_spread_evenly_between_heartbeats() {
        let mut history = History::new();
        // Traffic from before the master started does not count toward the first step.
        history.record(&status(1_000, 0, 900 * MIB, 0));
        history.record(&status(9_000, 1_000, 970 * MIB, 0));
        // The same heartbeat again, a millisecond off.
        let last = status(20_000, 11_999, 970 * MIB, 0);
        history.record(&last);
        let state = shown(&history, &last, 0);
        let read = &state["history"]["read_bytes_per_second"];
        let mib = |value: &Value| (value.as_u64().unwrap() + MIB / 2) / MIB;
        let steps: Vec<u64> = read.as_array().unwrap().iter().map(mib).collect();
        assert_eq!(steps, [8, 6, 0], "10 MiB/s from second 1 to second 8, in steps of 5 s");
        assert_eq!(state["history"]["ended_ms_ago"], 5_000);
        assert_eq!(state["read_bytes_per_second"], 10 * MIB);
        assert_eq!(state["servers"][0]["read_bytes_per_second"], 10 * MIB);
        assert_eq!(sum(&state["servers"][0]["history"]["read_bytes_per_second"]), (70 * MIB).div_ceil(15));
        assert_eq!(sum(&state["history"]["written_bytes_per_second"]), 0);
    }

    #[test]
    fn restarted_server_counts_from_zero_and_disconnected_server_has_zero_rate() {
        let mut history = History::new();
        history.record(&status(0, 0, 0, 500));
        history.record(&status(10_000, 0, 0, 20_000));
        let mut last = status(20_000, 0, 0, 5_000);
        history.record(&last);
        assert_eq!(shown(&history, &last, 0)["written_bytes_per_second"], 500);
        last.uptime_ms = 40_000;
        last.servers[0].last_heartbeat_ms = 20_000;
        last.servers[0].connected = false;
        history.record(&last);
        let state = shown(&history, &last, 0);
        assert_eq!(state["written_bytes_per_second"], 0);
        assert_eq!(sum(&state["history"]["written_bytes_per_second"]) * 5, 24_500);
    }

    #[test]
    fn memory_is_bounded_and_holes_are_empty() {
        let mut history = History::new();
        let day = 24 * 3_600_000;
        let mut last = status(0, 0, 0, 0);
        for minute in 0..3 * 1440 {
            last = status(minute * 60_000, 0, 0, minute * 60_000);
            history.record(&last);
        }
        for (span, minutes) in MINUTES.iter().enumerate() {
            let state = shown(&history, &last, span);
            let cluster_history = &state["history"];
            let server_history = &state["servers"][0]["history"];
            assert_eq!(cluster_history["minutes"], *minutes);
            for (values, max) in
                [(&cluster_history["written_bytes_per_second"], 180), (&cluster_history["used_bytes"], 180)]
            {
                assert_eq!(values.as_array().unwrap().len(), max);
            }
            let steps = server_history["written_bytes_per_second"].as_array().unwrap();
            assert!(steps.len() == 60 && steps.iter().all(|rate| *rate == 1000), "{steps:?}");
        }
        // The host was suspended for a week, and the next heartbeat covers the whole gap.
        let later = last.uptime_ms + 7 * day;
        let late = status(later, 0, 0, 0);
        history.record(&late);
        let state = shown(&history, &late, 0);
        assert_eq!(state["history"]["written_bytes_per_second"].as_array().unwrap().len(), 180);
        history.record(&ClusterStatus { servers: Vec::new(), ..late });
        assert!(history.servers.is_empty(), "the history of a removed server is dropped");
    }

    #[test]
    fn chunkservers_without_traffic_reports_have_no_rates() {
        let mut history = History::new();
        let silent = cluster(vec![server(true, true, true)]);
        history.record(&silent);
        let state = shown(&history, &silent, 1);
        assert_eq!(state["read_bytes_per_second"], Value::Null);
        assert_eq!(state["servers"][0]["history"], Value::Null);
        assert_eq!(state["servers"][0]["written_bytes_per_second"], Value::Null);
    }
}
