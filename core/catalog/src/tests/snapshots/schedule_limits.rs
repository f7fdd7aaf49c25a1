//! Tests of the limits, names and boundaries of snapshot schedules.

use super::*;
use cairn_core_types::message::{Period, PeriodKind, Schedule};

const HOUR: u64 = 3_600_000;
const ONE_HOURLY: Schedule = Schedule { hourly: 1, daily: 0, weekly: 0 };

fn set_schedule(user: &str, path: &str, schedule: Schedule) -> Change {
    Change::KeepSnapshots { identity: caller(user), path: path.into(), schedule }
}

/// Returns a catalog with a schedule on `/d`, at the start of hour 10.
fn scheduled(level: u32, schedule: Schedule) -> Fixture {
    let mut fixture = Fixture::at_level(level);
    fixture.directories(&["/d"]);
    fixture.ok(set_schedule("ann", "/d", schedule));
    fixture.now = 10 * HOUR;
    fixture
}

fn due(fixture: &Fixture) -> Vec<Change> {
    fixture.catalog.due_snapshots(UnixMs(fixture.now))
}

fn apply_due(fixture: &mut Fixture) {
    due(fixture).into_iter().for_each(|change| drop(fixture.ok(change)));
}

fn drop_as_root(name: &str) -> Change {
    Change::DropSnapshot { identity: as_root(), path: "/d".into(), name: name.into() }
}

#[test]
fn a_schedule_needs_an_own_directory_and_room_for_new_snapshots() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    fixture.empty_file("/f");
    fixture.refused_for("not a directory", set_schedule("ann", "/f", ONE_HOURLY));
    fixture.refused_for("permission denied", set_schedule("bob", "/d", ONE_HOURLY));
    fixture.refused_for(
        "at most 253",
        set_schedule("ann", "/d", Schedule { hourly: 200, daily: 50, weekly: 4 }),
    );
    fixture.ok(set_schedule("ann", "/d", Schedule { hourly: 200, daily: 50, weekly: 3 }));
    assert_eq!(due(&fixture).len(), 3);
    fixture.ok(set_schedule("ann", "/d", Schedule::default()));
    assert!(fixture.catalog.snapshots.is_empty());
}

#[test]
fn a_snapshot_is_due_once_per_period_and_the_old_one_is_deleted_afterwards() {
    for level in [levels::MOUNTS, levels::LATEST] {
        let mut fixture = scheduled(level, ONE_HOURLY);
        let [first] = due(&fixture).try_into().unwrap();
        assert_eq!(matches!(first, Change::ScheduledSnapshot { .. }), level == levels::LATEST);
        fixture.ok(first);
        fixture.now = 11 * HOUR - 1;
        assert_eq!(due(&fixture), []);
        fixture.now += 1;
        assert_eq!(due(&fixture).len(), 1);
        apply_due(&mut fixture);
        assert_eq!(due(&fixture), [drop_as_root("hourly-1970-01-01T10Z")]);
    }
}

#[test]
fn a_late_or_repeated_record_creates_no_snapshot() {
    let period = Period { kind: PeriodKind::Hourly, number: 10 };
    let obstacles = |directory| {
        [
            Change::ScheduledSnapshot { directory, period },
            set_schedule("ann", "/d", Schedule::default()),
            delete("ann", "/d", true),
        ]
    };
    for (case, count) in [1, 0, 0].into_iter().enumerate() {
        let mut fixture = scheduled(levels::LATEST, ONE_HOURLY);
        let directory = fixture.id_of("/d");
        fixture.ok(obstacles(directory)[case].clone());
        assert_eq!(due(&fixture), []);
        fixture.ok(Change::ScheduledSnapshot { directory, period });
        assert_eq!(fixture.catalog.snapshot_count(), count);
    }
}

#[test]
fn setting_the_same_schedule_again_does_not_recreate_a_deleted_snapshot() {
    let mut fixture = scheduled(levels::LATEST, ONE_HOURLY);
    apply_due(&mut fixture);
    fixture.ok(drop_as_root("hourly-1970-01-01T10Z"));
    fixture.ok(set_schedule("ann", "/d", ONE_HOURLY));
    assert_eq!(due(&fixture), []);
}

#[test]
fn only_a_scheduled_snapshot_can_be_deleted_early() {
    let mut fixture = scheduled(levels::LATEST, Schedule { hourly: 5, ..ONE_HOURLY });
    let name = "hourly-1970-01-01T10Z".into();
    fixture.ok(Change::Snapshot { identity: caller("ann"), path: "/d".into(), name, by_schedule: false });
    assert!(!fixture.catalog.has_restorable(true));
    for _ in 0..2 {
        apply_due(&mut fixture);
        fixture.now += HOUR;
    }
    assert!(fixture.catalog.has_restorable(true) && !fixture.catalog.has_restorable(false));
    // The user's snapshot has taken the usual name.
    fixture.ok(drop_as_root("hourly-1970-01-01T10Z-2"));
}

#[test]
fn after_a_jump_of_the_clock_a_snapshot_is_retained_for_its_normal_time() {
    let weekly = Schedule { weekly: 9, ..ONE_HOURLY };
    for (schedule, by_ms, is_jump) in [
        (ONE_HOURLY, 2 * DAY, false),
        (ONE_HOURLY, 2 * DAY + 1, true),
        (weekly, 14 * DAY, false),
        (weekly, 14 * DAY + 1, true),
    ] {
        let mut fixture = scheduled(levels::LATEST, schedule);
        apply_due(&mut fixture);
        let expiry = 10 * HOUR + 1 + HOUR + by_ms;
        fixture.now += by_ms;
        fixture.ok(Change::StepClock { forward: true, by_ms });
        apply_due(&mut fixture);
        let is_deleted =
            |at| fixture.catalog.due_snapshots(UnixMs(at)).contains(&drop_as_root("hourly-1970-01-01T10Z"));
        assert_eq!([expiry - 1, expiry].map(is_deleted), [!is_jump, true], "{by_ms}");
    }
}

#[test]
fn a_small_correction_of_the_clock_does_not_repeat_a_snapshot() {
    // The snapshot is taken 1 ms into its hour.
    for (by_ms, is_repeated) in [(HOUR / 2 + 1, false), (HOUR / 2 + 2, true)] {
        let mut fixture = scheduled(levels::LATEST, ONE_HOURLY);
        apply_due(&mut fixture);
        fixture.ok(Change::StepClock { forward: false, by_ms });
        let is_due = due(&fixture).iter().any(|change| matches!(change, Change::ScheduledSnapshot { .. }));
        assert_eq!(is_due, is_repeated);
    }
}
