//! Checks whether a plan can be executed, and whether the cluster can be expected to survive it.

use super::{Phase, Plan, limits};
use crate::plan::{Fault, Target};

impl Plan {
    /// Checks that the plan can be executed: all targets exist, and the faults are ordered by time.
    ///
    /// # Errors
    /// Returns the first invalid field and the reason.
    pub fn check(&self) -> Result<(), (String, String)> {
        let invalid = |field: &str, reason: String| Err((field.to_owned(), reason));
        if self.shape.servers.is_empty() {
            return invalid("shape.servers", "a cluster needs a chunkserver; add one".into());
        }
        if let Some(i) = self.shape.servers.iter().position(|s| s.volumes == 0) {
            return invalid(
                &format!("shape.servers[{i}].volumes"),
                "a chunkserver needs at least 1 volume".into(),
            );
        }
        if self.shape.clients == 0 {
            return invalid("shape.clients", "users need at least 1 client".into());
        }
        for (i, storage) in self.shape.storages.iter().enumerate() {
            if usize::from(storage.replication) > self.shape.servers.len() {
                let reason = format!(
                    "{} replicas need as many chunkservers; there are {}",
                    storage.replication,
                    self.shape.servers.len()
                );
                return invalid(&format!("shape.storages[{i}].replication"), reason);
            }
        }
        for (name, value) in &self.shape.limits {
            if let Some(reason) = limits::find_problem(name, *value) {
                return invalid(&format!("shape.limits.{name}"), reason);
            }
        }
        if self.has_phase(Phase::SplitBrain) && self.shape.masters < 3 {
            return invalid("phases", "`split-brain` needs at least 3 masters".into());
        }
        let mut last = 0;
        for (i, injection) in self.injections.iter().enumerate() {
            if injection.at_ms < last {
                let reason = format!(
                    "{} ms is earlier than the previous fault; order the faults by time",
                    injection.at_ms
                );
                return invalid(&format!("strikes[{i}].at_ms"), reason);
            }
            last = injection.at_ms;
            if matches!(&injection.fault, Fault::Stop { target } if !target.is_master()) {
                return invalid(
                    &format!("strikes[{i}].fault"),
                    "only a master can be stopped gracefully".into(),
                );
            }
            if matches!(&injection.fault, Fault::LoseServer { target, .. } | Fault::ChangeRack { target, .. }
                if !matches!(target, Target::Server(_)))
            {
                return invalid(&format!("strikes[{i}].fault"), "its target must be a `server`".into());
            }
            if matches!(&injection.fault, Fault::Mounts { write_back } if write_back.len() < 2) {
                return invalid(&format!("strikes[{i}].fault"), "it needs at least 2 hosts".into());
            }
            if (injection.fault.replaces_disks() || injection.fault == Fault::RemoveMaster)
                && self.shape.masters < 3
            {
                return invalid(&format!("strikes[{i}].fault"), "it needs at least 3 masters".into());
            }
            for target in injection.fault.targets() {
                if let Err(reason) = self.exists(target) {
                    return invalid(&format!("strikes[{i}].fault"), reason);
                }
            }
            if *injection.fault.target() == Target::Cued && injection.cue.is_none() {
                return invalid(
                    &format!("strikes[{i}].cue"),
                    "a target `cued` needs a cue to wait for".into(),
                );
            }
        }
        Ok(())
    }

    fn exists(&self, target: &Target) -> Result<(), String> {
        let (role, i, count) = match target {
            Target::MasterAt(i) => ("master", *i, self.shape.masters),
            Target::Server(i) => ("server", *i, self.shape.servers.len()),
            Target::Client(i) => ("client", *i, self.shape.clients),
            _ => return Ok(()),
        };
        if i < count {
            Ok(())
        } else {
            Err(format!("there is no {role} {i}; the last one is {role} {}", count.saturating_sub(1)))
        }
    }

    /// Returns whether redundancy covers everything that the faults can destroy, so that all invariants must
    /// hold.
    pub fn is_survivable(&self) -> bool {
        let mut victims: Vec<&Target> = self
            .injections
            .iter()
            // The target of a cue for masters is a master, whose log is on stable storage.
            .filter(|injection| !injection.hits_cued_master())
            .map(|injection| &injection.fault)
            .filter(|fault: &&Fault| fault.loses_data(self.shape.is_relaxed()))
            .map(Fault::target)
            .collect();
        victims.sort();
        victims.dedup();
        let (masters, servers): (Vec<&Target>, Vec<&Target>) =
            victims.into_iter().partition(|target| target.is_master());
        // `Target::Master` may resolve to a different master each time.
        let masters_stay_available =
            !masters.contains(&&Target::Master) && masters.len() * 2 < self.shape.masters;
        // Another master must have what one disk lacks, and a second such fault might hit exactly that
        // master.
        let disk_replacements =
            self.injections.iter().filter(|injection| injection.fault.replaces_disks()).count();
        let masters_stay_available = masters_stay_available
            && (disk_replacements == 0 || disk_replacements == 1 && masters.is_empty());
        let is_power_outage = |fault: &Fault| matches!(fault, Fault::Outage { power: true, .. });
        let all_lose_power = self.shape.is_relaxed()
            && self.injections.iter().any(|injection| is_power_outage(&injection.fault));
        servers.len() <= self.shape.max_victims()
            && masters_stay_available
            && !all_lose_power
            && self.has_enough_replicas_and_servers()
    }

    /// Returns whether all files survive the final phases, and fit on the servers that are never lost.
    fn has_enough_replicas_and_servers(&self) -> bool {
        let faults = || self.injections.iter().map(|injection| &injection.fault);
        let classes = faults().filter_map(|fault| match fault {
            Fault::SetClass { replicas, .. } => Some(*replicas),
            _ => None,
        });
        let mut targets = self.shape.storages.iter().map(|storage| storage.replication).chain(classes);
        let max = targets.clone().map(usize::from).fold(self.shape.max_replication(), usize::max);
        let loses_one = faults().any(|fault| matches!(fault, Fault::LoseServer { .. }));
        let loses_two = self.has_phase(Phase::StripeLosses) || self.has_phase(Phase::Shrinking);
        (!loses_one || self.shape.servers.len() > max)
            && (!loses_two || targets.all(|replicas| replicas >= 3))
    }

    /// Returns the number of steps: operations plus faults.
    pub fn steps(&self) -> usize {
        self.injections.len() + self.users.iter().map(Vec::len).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::profile::Profile;
    use crate::plan::{Cue, Injection, Moment};

    fn injection(at_ms: u64, target: Target) -> Injection {
        Injection { at_ms, cue: None, for_ms: 1, fault: Fault::Kill { target } }
    }

    #[test]
    fn every_generated_plan_is_valid_and_survivable() {
        for seed in 0..300 {
            for profile in Profile::EACH {
                let plan = Plan::draw(seed, profile);
                assert_eq!(plan.check(), Ok(()), "seed {seed}, profile {profile}");
                assert!(plan.is_survivable(), "seed {seed}, profile {profile}");
            }
        }
    }

    #[test]
    fn invalid_plan_reports_the_offending_field() {
        let with = |injections: Vec<Injection>| Plan { injections, ..Plan::tiny(1) };
        let (field, reason) = with(vec![injection(1, Target::Server(3))]).check().unwrap_err();
        assert_eq!(
            (field.as_str(), reason.as_str()),
            ("strikes[0].fault", "there is no server 3; the last one is server 2")
        );
        let (field, _) =
            with(vec![injection(5, Target::Master), injection(4, Target::Master)]).check().unwrap_err();
        assert_eq!(field, "strikes[1].at_ms");
        let (field, _) = with(vec![injection(5, Target::Cued)]).check().unwrap_err();
        assert_eq!(field, "strikes[0].cue");
        let cue = Some(Moment { what: Cue::Open, at: None, after_us: 1 });
        assert_eq!(with(vec![Injection { cue, ..injection(5, Target::Cued) }]).check(), Ok(()));
        let mut plan = Plan::tiny(1);
        plan.shape.servers.truncate(2);
        assert_eq!(plan.check().unwrap_err().0, "shape.storages[0].replication");
    }

    #[test]
    fn losing_a_server_is_survivable_only_with_a_spare_one() {
        let fault = Fault::LoseServer { target: Target::Server(0), power: false };
        let mut plan =
            Plan { injections: vec![Injection { fault, ..injection(1, Target::Master) }], ..Plan::tiny(1) };
        assert!(!plan.is_survivable());
        plan.shape.servers.push(plan.shape.servers[0].clone());
        assert!(plan.is_survivable());
    }

    #[test]
    fn plan_that_wipes_two_servers_is_not_survivable() {
        let wipe = |i| Injection {
            fault: Fault::Wipe { target: Target::Server(i), volume: 0, power: false },
            ..injection(1, Target::Master)
        };
        assert!(Plan { injections: vec![wipe(0), wipe(0)], ..Plan::tiny(1) }.is_survivable());
        assert!(!Plan { injections: vec![wipe(0), wipe(1)], ..Plan::tiny(1) }.is_survivable());
    }
}
