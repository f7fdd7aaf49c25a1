//! Detects chunkservers that are much slower than the others, for example because of a failing disk or
//! swapping. New chunks and readers prefer other servers, and seals do not wait for their optional votes.
//!
//! Slowness is relative: if all servers are slow, as on a busy machine, none counts as slow.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::{Server, Servers};
use crate::context::Context;
use crate::context::outbox::Outbox;
use cairn_core_types::config::ms;
use cairn_core_types::id::ServerId;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{MAX_HEARTBEAT_INTERVAL, MIN_SLOW_SYNC_PERMILLE, Pace};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// A server is slow if its latency is at least this multiple of the median.
const SLOW_FACTOR: u64 = 10;
/// The minimum response latency of a slow server, in thousandths of the heartbeat interval (20 ms by
/// default). [`MIN_SLOW_SYNC_PERMILLE`] is the same for syncs (40 ms).
const MIN_SLOW_RESPONSE: u64 = 7;
/// After this many missed heartbeats, a server's silence counts as its response latency.
const MAX_MISSED_HEARTBEATS: u64 = 3;
/// The number of heartbeat intervals for which a server counts as slow. The period doubles each time it
/// relapses soon afterwards.
const MIN_SLOW_HEARTBEATS: u64 = 10;
/// The upper limit of that period.
const MAX_SLOW_HEARTBEATS: u64 = 1_000;

/// A server became slow or recovered.
struct SpeedChange {
    server: ServerId,
    is_slow: bool,
    /// For the log.
    latency_text: String,
}

/// A chunkserver's reported latency, and whether it counts as slow.
#[derive(Clone, Debug, Default)]
pub(crate) struct Speed {
    pub(crate) reported_pace: Option<Pace>,
    slow_until: Time,
    slow_period: Span,
    is_slow: bool,
}

impl Speed {
    pub(super) fn is_slow(&self) -> bool {
        self.is_slow
    }
}

impl Hash for Speed {
    /// Hashes nothing: model checking does not model latency.
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Servers {
    /// Returns whether a chunkserver is much slower than the others.
    pub(crate) fn is_slow(&self, server: ServerId) -> bool {
        self.by_id(server).is_some_and(Server::is_slow)
    }

    /// Compares all reachable servers. Returns those that became slow or recovered.
    fn compare(&mut self, now: Time, heartbeat: Span) -> Vec<SpeedChange> {
        let interval = heartbeat.min(MAX_HEARTBEAT_INTERVAL);
        let pace = |server: &Server| {
            if !server.is_usable() {
                return None;
            }
            let reported = server.speed.reported_pace?;
            // A nearly stalled server may not even manage to report its latency.
            let silent = Some(now.since(server.last_heard))
                .filter(|silence| silence.0 > interval.0 * MAX_MISSED_HEARTBEATS);
            let answer_us = reported.answer_us.max(silent.map_or(0, |silence| silence.0 / 1_000));
            Some(Pace { answer_us, ..reported })
        };
        let median = |latency_of: fn(&Pace) -> u64| {
            let reported = self.iter().filter_map(|(_, server)| pace(server));
            let mut all: Vec<u64> = reported.map(|pace| latency_of(&pace)).filter(|us| *us > 0).collect();
            all.sort_unstable();
            // The lower median: of two servers, the faster one.
            all.get(all.len().saturating_sub(1) / 2).copied().unwrap_or(0)
        };
        let median_response = median(|pace| pace.answer_us);
        let median_sync = median(|pace| pace.sync_us);
        let min = |thousandths: u64| heartbeat.0 / 1_000_000 * thousandths;
        let mut changed = Vec::new();
        for (id, server) in &mut self.map {
            let pace = pace(server).unwrap_or_default();
            let responds_slowly =
                pace.answer_us >= (median_response * SLOW_FACTOR).max(min(MIN_SLOW_RESPONSE)).max(1);
            let syncs_slowly =
                pace.sync_us >= (median_sync * SLOW_FACTOR).max(min(MIN_SLOW_SYNC_PERMILLE)).max(1);
            let speed = &mut server.speed;
            let was_slow = speed.is_slow;
            if responds_slowly || syncs_slowly {
                if !was_slow {
                    let has_relapsed = now < speed.slow_until + speed.slow_period + speed.slow_period;
                    let doubled = if has_relapsed { speed.slow_period.0.saturating_mul(2) } else { 0 };
                    speed.slow_period = Span(
                        doubled.clamp(heartbeat.0 * MIN_SLOW_HEARTBEATS, heartbeat.0 * MAX_SLOW_HEARTBEATS),
                    );
                }
                speed.is_slow = true;
                speed.slow_until = now + speed.slow_period;
            } else if now >= speed.slow_until {
                speed.is_slow = false;
            }
            if speed.is_slow != was_slow {
                let latency_text = if responds_slowly {
                    format!("{} to respond, others {}", format_ms(pace.answer_us), format_ms(median_response))
                } else {
                    format!("{} for a sync, others {}", format_ms(pace.sync_us), format_ms(median_sync))
                };
                changed.push(SpeedChange { server: *id, is_slow: speed.is_slow, latency_text });
            }
        }
        changed
    }

    /// Detects slow chunkservers. Returns whether one has become slow.
    pub(crate) fn detect_slow_servers(&mut self, cx: &Context, out: &mut Outbox) -> bool {
        let mut any_slow = false;
        for SpeedChange { server, is_slow, latency_text } in self.compare(cx.now, ms(cx.config.heartbeat_ms))
        {
            let Some(known) = self.by_id(server) else { continue };
            let name = format!("{server} at {}", known.address);
            if is_slow {
                reached!("servers.slow");
                out.note(
                    Level::Warn,
                    format!("{name} is slow: it takes {latency_text}. Other chunkservers are preferred"),
                );
                any_slow = true;
            } else {
                out.note(Level::Info, format!("{name} is no longer slow"));
            }
        }
        any_slow
    }
}

/// Formats microseconds as milliseconds.
fn format_ms(us: u64) -> String {
    if us < 10_000 { format!("{}.{} ms", us / 1_000, us % 1_000 / 100) } else { format!("{} ms", us / 1_000) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::tests::register;

    const MAX_HEARTBEAT_INTERVAL: Span = Span::from_ms(3_000);

    fn report_paces(servers: &mut Servers, now: Time, paces: &[(u64, u64)]) {
        for (n, (answer_ms, sync_ms)) in (1..).zip(paces) {
            let pace = Pace { answer_us: answer_ms * 1_000, sync_us: sync_ms * 1_000 };
            let server = servers.map.get_mut(&ServerId(n)).unwrap();
            server.speed.reported_pace = Some(pace);
            server.last_heard = now;
        }
    }

    #[test]
    fn server_much_slower_than_the_median_is_marked_slow() {
        type Case = (&'static [(u64, u64)], &'static [u64]);
        let cases: [Case; 8] = [
            (&[(1, 2), (1, 2), (1, 2)], &[]),
            (&[(1, 2), (100, 2), (1, 2)], &[2]),
            (&[(1, 2), (1, 2), (1, 200)], &[3]),
            // An idle server with a slow disk shows only in its response latency, if at all.
            (&[(1, 0), (100, 0), (1, 0)], &[2]),
            (&[(100, 200), (120, 300), (100, 200)], &[]),
            (&[(1, 2), (100, 200)], &[2]),
            (&[(100, 200)], &[]),
            // Ten times a negligible latency is still fast.
            (&[(0, 0), (0, 0), (15, 30)], &[]),
        ];
        for (paces, slow) in cases {
            let mut servers = Servers::default();
            for n in 1..=paces.len() as u64 {
                register(&mut servers, 0, n, &format!("a:{n}"));
            }
            report_paces(&mut servers, Time(1), paces);
            servers.compare(Time(1), MAX_HEARTBEAT_INTERVAL);
            let found: Vec<u64> =
                (1..=paces.len() as u64).filter(|n| servers.is_slow(ServerId(*n))).collect();
            assert_eq!(found, slow, "{paces:?}");
        }
    }

    #[test]
    fn server_silent_for_several_heartbeats_is_marked_slow() {
        let mut servers = Servers::default();
        (1..=3).for_each(|n| register(&mut servers, 0, n, &format!("a:{n}")));
        report_paces(&mut servers, Time(1), &[(1, 2), (1, 2), (1, 2)]);
        let later = Time(1) + Span::from_ms(3_500);
        for n in [1, 3] {
            servers.map.get_mut(&ServerId(n)).unwrap().last_heard = later;
        }
        servers.compare(later, MAX_HEARTBEAT_INTERVAL);
        let found: Vec<u64> = (1..=3).filter(|n| servers.is_slow(ServerId(*n))).collect();
        assert_eq!(found, [2]);
    }

    #[test]
    fn slow_period_doubles_when_a_server_relapses() {
        let mut servers = Servers::default();
        (1..=3).for_each(|n| register(&mut servers, 0, n, &format!("a:{n}")));
        let mut now = Time::ZERO;
        let mut periods = Vec::new();
        for _ in 0..3 {
            report_paces(&mut servers, now, &[(1, 2), (100, 2), (1, 2)]);
            assert_eq!(servers.compare(now, MAX_HEARTBEAT_INTERVAL).len(), 1);
            let began = now;
            while servers.is_slow(ServerId(2)) {
                now = now + MAX_HEARTBEAT_INTERVAL;
                report_paces(&mut servers, now, &[(1, 2), (1, 2), (1, 2)]);
                servers.compare(now, MAX_HEARTBEAT_INTERVAL);
            }
            periods.push(now.since(began).as_ms() / 1_000);
        }
        assert_eq!(periods, [30, 60, 120]);
    }
}
