//! Formats a summary of a plan.

use std::collections::BTreeMap;

use super::{Feature, Plan};
use crate::plan::Fault;

impl Plan {
    /// Summarizes the cluster, its settings and the faults in a few lines.
    pub fn summary_text(&self) -> String {
        let shape = &self.shape;
        let volumes: u32 = shape.servers.iter().map(|s| u32::from(s.volumes)).sum();
        let storages: Vec<String> = shape
            .storages
            .iter()
            .map(|s| {
                format!(
                    "{} replicas, write quorum {} {}, chunks of {} bytes",
                    s.replication,
                    s.quorum,
                    if s.relaxed { "in memory" } else { "on disk" },
                    s.chunk_bytes
                )
            })
            .collect();
        let mut faults: BTreeMap<String, u32> = BTreeMap::new();
        for injection in &self.injections {
            *faults.entry(injection.fault.kind()).or_default() += 1;
        }
        let faults: Vec<String> = faults.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        let used = self.features();
        let features = Feature::EACH.into_iter().filter(|(feature, _)| used.contains(feature));
        format!(
            "cluster   {}, {} with {}, {}; {}, {}\n\
             features  {}\n\
             files     {}\n\
             network   {} to {} µs per message, clock drift up to {} ppm, disk slowdown {}x\n\
             settings  heartbeat {} ms, dead after {} ms, lease {} ms, frames of {} bytes\n\
             faults    {}, {} s: {}\n\
             users     {} operations\n",
            count(shape.masters, "master"),
            count(shape.servers.len(), "chunkserver"),
            count(volumes as usize, "volume"),
            count(shape.racks().len(), "rack"),
            count(shape.clients, "client"),
            count(self.users.len(), "user"),
            features.map(|(_, name)| name).collect::<Vec<_>>().join(", "),
            storages.join("; "),
            shape.latency_us,
            shape.latency_us + shape.jitter_us,
            shape.drift_ppm,
            shape.disk_slow_factor,
            shape.master.heartbeat_ms,
            shape.master.dead_after_ms,
            shape.master.lease_ms,
            shape.client.frame_bytes,
            self.profile,
            self.chaos_ms as f64 / 1e3,
            if faults.is_empty() { "none".to_owned() } else { faults.join(", ") },
            self.steps() - self.injections.len(),
        )
    }
}

impl Fault {
    /// Returns the fault's kind, as spelled in plan files.
    pub fn kind(&self) -> String {
        match serde_json::to_value(self) {
            Ok(serde_json::Value::Object(fields)) => fields.keys().next().cloned().unwrap_or_default(),
            Ok(serde_json::Value::String(kind)) => kind,
            // Unreachable: a fault is serialized as an object or a string.
            _ => String::new(),
        }
    }
}

fn count(n: usize, noun: &str) -> String {
    if n == 1 { format!("1 {noun}") } else { format!("{n} {noun}s") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Target;

    #[test]
    fn plan_summary_describes_cluster_and_faults() {
        let summary = Plan::tiny(1).summary_text();
        assert!(
            summary
                .starts_with("cluster   1 master, 3 chunkservers with 3 volumes, 1 rack; 1 client, 1 user\n"),
            "{summary}"
        );
        assert!(summary.contains("faults    calm, 2 s: none\nusers     5 operations\n"), "{summary}");
        assert_eq!(Fault::PowerCut { target: Target::Master }.kind(), "power-cut");
    }
}
