//! Retentions and legal holds.

use super::*;
use cairn_core_types::message::{DefaultRetention, Retention, RetentionMode, RetentionUnit};

const LOCKED: Option<Reason> = Some(Reason::VersionLocked);

fn lock_by_default(mode: RetentionMode, count: u32) -> Change {
    let default_retention = Some(DefaultRetention { mode, count, unit: RetentionUnit::Days });
    set_versioning("/b", VersioningAction::SetObjectLock { default_retention })
}

pub(super) fn locked_bucket() -> Fixture {
    let mut fixture = bucket();
    fixture.ok(lock_by_default(RetentionMode::Compliance, 1));
    fixture
}

fn retain(version: VersionId, mode: RetentionMode, until: u64, bypasses_governance: bool) -> VersionAction {
    VersionAction::SetRetention {
        version,
        retention: Some(Retention { mode, until: UnixMs(until) }),
        bypasses_governance,
    }
}

fn forced_removal(version: VersionId) -> VersionAction {
    VersionAction::Remove { version, condition: RemoveIf::Always, bypasses_governance: true }
}

#[test]
fn compliance_retention_binds_root_until_it_ends() {
    let mut fixture = locked_bucket();
    let version = fixture.put_version("k", 1);
    let marker = fixture.mark_deleted("k");
    for action in [
        forced_removal(version),
        retain(version, RetentionMode::Compliance, DAY, true),
        retain(version, RetentionMode::Governance, 9 * DAY, true),
        VersionAction::SetRetention { version, retention: None, bypasses_governance: true },
    ] {
        assert_eq!(reason_of(fixture.change_key("root", "k", action)), LOCKED, "{action:?}");
    }
    fixture.change_version_ok("k", removal(marker));
    fixture.change_version_ok("k", retain(version, RetentionMode::Compliance, 2 * DAY, false));
    fixture.now = 2 * DAY - 2;
    assert_eq!(reason_of(fixture.change_key("root", "k", removal(version))), LOCKED);
    fixture.change_version_ok("k", removal(version));
}

#[test]
fn governance_yields_to_a_bypass_but_a_legal_hold_does_not() {
    let mut fixture = bucket();
    fixture.ok(lock_by_default(RetentionMode::Governance, 1));
    let publish = fixture.staged("k", 1, Some(ObjectLock { retention: None, has_legal_hold: true }));
    let version = fixture.status_of(publish).version.unwrap().id();
    assert_eq!(reason_of(fixture.change_key("root", "k", forced_removal(version))), LOCKED);
    fixture.change_version_ok("k", VersionAction::SetLegalHold { version, is_on: false });
    for action in [removal(version), retain(version, RetentionMode::Compliance, 9 * DAY, false)] {
        assert_eq!(reason_of(fixture.change_key("root", "k", action)), LOCKED);
    }
    fixture.change_version_ok("k", forced_removal(version));
    fixture.ok(restore("root", None, "/b/k", Some("/staging/restored")));
    assert_eq!(fixture.status_at("/staging/restored").version, None);
}

#[test]
fn a_clock_that_jumps_ahead_unlocks_nothing() {
    let mut fixture = locked_bucket();
    let version = fixture.put_version("k", 1);
    fixture.now += 10 * DAY;
    fixture.ok(Change::StepClock { forward: true, by_ms: 10 * DAY });
    // Neither derives the deadline anew.
    fixture.change_version_ok("k", retain(version, RetentionMode::Compliance, 2 * DAY, false));
    fixture.change_version_ok("k", VersionAction::SetLegalHold { version, is_on: false });
    fixture.catalog = fixture.checkpointed();
    assert_eq!(reason_of(fixture.change_key("root", "k", removal(version))), LOCKED);
    fixture.now += DAY;
    fixture.change_version_ok("k", removal(version));
}

#[test]
fn object_lock_is_permanent_and_its_retentions_are_bounded() {
    let mut fixture = bucket();
    let held = fixture.staged("k", 1, Some(ObjectLock { retention: None, has_legal_hold: true }));
    fixture.refused_for("no object lock", held);
    fixture.refused_for("at most 400 days", lock_by_default(RetentionMode::Compliance, 401));
    fixture.refused_for("from 1 day", lock_by_default(RetentionMode::Governance, 0));
    fixture.ok(lock_by_default(RetentionMode::Compliance, 400));
    for action in [VersioningAction::Suspend, VersioningAction::TurnOff] {
        fixture.refused_for("must stay enabled", set_versioning("/b", action));
    }
    let retention = Some(Retention { mode: RetentionMode::Compliance, until: UnixMs(500 * DAY) });
    let long = fixture.staged("k", 1, Some(ObjectLock { retention, has_legal_hold: false }));
    fixture.refused_for("at most 400 days", long.clone());
    fixture.ok(set_versioning("/b", VersioningAction::LimitCompliance { max_ms: 500 * DAY }));
    assert_eq!(fixture.status_of(long).version.unwrap().lock.retention, retention);
}
