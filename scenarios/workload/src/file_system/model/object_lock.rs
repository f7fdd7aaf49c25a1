//! The rules for retentions and legal holds (V7 of `docs/internals/versioning.md`).

use cairn_core::message::{ObjectVersion, Retention, RetentionMode};
use cairn_core::time::UnixMs;

use super::versions::Version;
use super::{Allowed, NodeId, Refusal, State, require};
use crate::file_system::call::DAY_MS;
use crate::file_system::environment::Accuracy;
use crate::file_system::{Protection, Term};

/// No call lasts this long, and neither slow clocks nor restarts under a wrong one add up to it.
const MARGIN_MS: u64 = DAY_MS / 2;
/// Exact clocks differ by less than this.
const TOLERANCE_MS: u64 = 200;

impl State {
    /// Returns whether a retention binds a request, unless that depends on a master's clock.
    pub(super) fn is_retained(&self, version: &Version, bypasses_governance: bool) -> Option<bool> {
        let binds =
            |retention: &Retention| !bypasses_governance || retention.mode == RetentionMode::Compliance;
        let Some(Retention { until, .. }) = version.lock.retention.filter(binds) else { return Some(false) };
        let now = self.wall_time.now.0;
        if until.0 > now + MARGIN_MS && !version.is_doubtful {
            Some(true)
        } else {
            (self.wall_time.accuracy == Accuracy::Exact && until.0 + TOLERANCE_MS < now).then_some(false)
        }
    }

    pub(super) fn check_not_retained(&mut self, version: &Version, bypasses_governance: bool) -> Allowed {
        let is_retained = self.is_retained(version, bypasses_governance);
        self.may_be_refused |= is_retained.is_none();
        require(is_retained != Some(true), Refusal::Locked)
    }

    fn check_lockable(&mut self, path: &str) -> Allowed<NodeId> {
        require(self.is_under_object_lock(path), Refusal::PreconditionFails)?;
        let id = self.names[path];
        let node = &self.nodes[&id];
        require(
            node.file().is_some() && !node.version.is_marker && self.names_of(id).count() == 1,
            Refusal::PreconditionFails,
        )?;
        // A name in the trash counts too.
        self.may_be_refused |= node.was_linked;
        Ok(id)
    }

    /// Stores a retention that a request has named.
    fn store_retention(&mut self, bucket: &str, id: NodeId, term: Option<Term>) -> Allowed {
        let is_doubtful = self.wall_time.accuracy == Accuracy::Stepped;
        if let Some(Term { is_compliance, days }) = term {
            let is_too_long =
                is_compliance && u64::from(days) * DAY_MS > self.bucket(bucket).max_compliance_ms;
            require(is_doubtful || !is_too_long, Refusal::PreconditionFails)?;
            self.may_be_refused |= is_doubtful && is_compliance;
        }
        let retention = term.map(|term| term.beginning(self.wall_time.now));
        let version = &mut self.node_mut(id).version;
        version.lock.retention = retention;
        version.is_doubtful = is_doubtful;
        Ok(())
    }

    pub(super) fn lock_new_version(&mut self, bucket: &str, id: NodeId, lock: Option<Protection>) -> Allowed {
        self.node_mut(id).version.lock.has_legal_hold = lock.is_some_and(|lock| lock.has_legal_hold);
        if let Some(term) = lock.and_then(|lock| lock.term) {
            return self.store_retention(bucket, id, Some(term));
        }
        if let Some(default) = self.bucket(bucket).default_retention {
            let until = UnixMs(self.wall_time.now.0 + default.duration_ms());
            self.node_mut(id).version.lock.retention = Some(Retention { mode: default.mode, until });
            self.estimated.insert(id);
        }
        Ok(())
    }

    /// Learns the end of a default retention, which the master's clock has decided.
    pub(super) fn adopt_default_retention(&mut self, id: NodeId, seen: &ObjectVersion) -> Result<(), String> {
        let is_exact = self.wall_time.accuracy == Accuracy::Exact;
        if self.estimated.remove(&id)
            && let Some(actual) = seen.lock.retention
            && let Some(retention) = &mut self.node_mut(id).version.lock.retention
        {
            if is_exact && actual.until.0.abs_diff(retention.until.0) > MARGIN_MS {
                return Err(format!("its default retention is {actual:?}, expected about {retention:?}"));
            }
            retention.until = actual.until;
        }
        Ok(())
    }

    pub(super) fn set_retention(
        &mut self,
        bucket: &str,
        path: &str,
        term: Option<Term>,
        bypasses_governance: bool,
    ) -> Allowed {
        let id = self.check_lockable(path)?;
        let old = self.nodes[&id].version;
        self.store_retention(bucket, id, term)?;
        let both = old.lock.retention.zip(self.nodes[&id].version.lock.retention);
        if both.is_some_and(|(old, new)| old.mode == new.mode && old.until <= new.until) {
            Ok(())
        } else {
            self.check_not_retained(&old, bypasses_governance)
        }
    }

    pub(super) fn set_legal_hold(&mut self, path: &str, is_on: bool) -> Allowed {
        let id = self.check_lockable(path)?;
        self.node_mut(id).version.lock.has_legal_hold = is_on;
        Ok(())
    }
}
