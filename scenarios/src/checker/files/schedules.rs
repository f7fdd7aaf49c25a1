//! Checks scheduled snapshots, whatever the masters' wall clocks showed earlier (invariant 60). While the
//! clocks are correct, each new hour, day and week gets a snapshot, and the requested number of the newest of
//! each kind is retained. A clock jump evicts none, and a deleted snapshot is not recreated.

use std::collections::BTreeSet;

use cairn_core::master::MasterCall;
use cairn_core::message::{MasterReply, MasterRequest, Schedule, SnapshotStatus};
use cairn_core::time::{Span, UnixMs, WallClock};
use runtime_sim::ClientHandle;

use crate::cluster::Cluster;
use crate::plan::{Fault, Plan};
use crate::violation::Violations;
use crate::workload::perform::master;

const NAME: &str = "schedules";
/// The directory that has the schedule.
pub(crate) const PATH: &str = "/";

const HOUR_MS: u64 = 60 * 60 * 1000;
/// The master evaluates schedules every ten seconds, and deletes surplus snapshots when it creates a new one.
const WITHIN: Span = Span::from_ms(45_000);
const STEP: Span = Span::from_ms(1_000);
/// Long enough for the master to evaluate the schedules twice.
const TWO_EVALUATIONS: Span = Span::from_ms(22_000);
const YEAR_HOURS: u64 = 365 * 24;
/// The number of hours to simulate. The master sees the start of all but the first.
const HOURS: u64 = 3;
const RETENTION: Schedule = Schedule { hourly: 2, daily: 1, weekly: 1 };

/// Offsets the wall clocks of all masters by `ahead_hours`.
pub(crate) fn set_clocks(cluster: &Cluster, ahead_hours: i64) {
    cluster.record_wall_clock_step();
    for name in cluster.masters() {
        let UnixMs(correct) = cluster.world.wall_clock(&name).at_zero;
        let at_zero = UnixMs(correct.saturating_add_signed(ahead_hours * HOUR_MS as i64));
        cluster.world.call_without_reply(&name, MasterCall::Clock(WallClock { at_zero }));
    }
}

/// If the plan has a schedule, advances the clocks by a few hours and checks the snapshots. Then removes the
/// schedule.
pub(super) async fn check(cluster: &Cluster, plan: &Plan, violations: &Violations) {
    if !plan.injections.iter().any(|injection| matches!(injection.fault, Fault::KeepSnapshots { .. })) {
        return;
    }
    let client = &cluster.clients[0];
    let result = simulate_hours(cluster).await;
    set_clocks(cluster, 0);
    violations.add_err(NAME, result.and(set_schedule(client, Schedule::default()).await));
}

async fn simulate_hours(cluster: &Cluster) -> Result<(), String> {
    let client = &cluster.clients[0];
    let preexisting = list(client).await?;
    // Clear the schedule first: an identical one may exist, whose snapshots were deleted when the cluster was
    // full.
    set_schedule(client, Schedule::default()).await?;
    set_schedule(client, RETENTION).await?;
    for hour in 0..HOURS {
        set_clocks(cluster, hour as i64);
        wait_for_retention(cluster, hour, &preexisting).await?;
    }
    let mut scheduled = list(client).await?;
    scheduled.retain(|snapshot| snapshot.by_schedule && !is_among(snapshot, &preexisting));
    if let Some(SnapshotStatus { path, name, period, .. }) = scheduled.pop() {
        let request = MasterRequest::DeleteSnapshot { path, name: name.clone() };
        master(client, request).await.map_err(|error| format!("{name} can't be deleted: {error}"))?;
        cluster.world.sleep(TWO_EVALUATIONS).await;
        let current = list(client).await?;
        if current.iter().any(|snapshot| snapshot.period == period && !is_among(snapshot, &preexisting)) {
            return Err(format!("{name} was deleted, but has been recreated"));
        }
        scheduled.retain(|snapshot| is_among(snapshot, &current));
    }
    set_clocks(cluster, YEAR_HOURS as i64);
    cluster.world.sleep(TWO_EVALUATIONS).await;
    let current = list(client).await?;
    match scheduled.iter().find(|snapshot| !is_among(snapshot, &current)) {
        Some(deleted) => Err(format!("{} was deleted after the clocks jumped a year ahead", deleted.name)),
        None => Ok(()),
    }
}

fn is_among(snapshot: &SnapshotStatus, snapshots: &[SnapshotStatus]) -> bool {
    snapshots
        .iter()
        .any(|other| (&other.path, &other.name, other.at) == (&snapshot.path, &snapshot.name, snapshot.at))
}

async fn set_schedule(client: &ClientHandle, schedule: Schedule) -> Result<(), String> {
    let request = MasterRequest::KeepSnapshots { path: PATH.to_owned(), schedule };
    master(client, request).await.map(drop).map_err(|error| format!("cannot set a schedule: {error}"))
}

/// Lists all snapshots.
pub(super) async fn list(client: &ClientHandle) -> Result<Vec<SnapshotStatus>, String> {
    match master(client, MasterRequest::ListSnapshots { path: None }).await {
        Ok(MasterReply::Snapshots { snapshots, .. }) => Ok(snapshots),
        other => Err(format!("snapshots can't be listed: {other:?}")),
    }
}

async fn wait_for_retention(
    cluster: &Cluster,
    elapsed_hours: u64,
    preexisting: &[SnapshotStatus],
) -> Result<(), String> {
    let world = &cluster.world;
    let until = cluster.world.now() + WITHIN;
    loop {
        let snapshots = list(&cluster.clients[0]).await?;
        let leader = cluster.leader();
        let now = world.wall_clock(&leader).at(world.clock(&leader)).0 + elapsed_hours * HOUR_MS;
        let result = check_retention(&snapshots, preexisting, now, elapsed_hours);
        if result.is_ok() || world.now() > until {
            return result;
        }
        world.sleep(STEP).await;
    }
}

/// Checks that the snapshots of the current hour, day and week exist, and those of as many earlier hours as
/// are retained. There may be additional `preexisting` ones, which wrong clocks may have created.
fn check_retention(
    snapshots: &[SnapshotStatus],
    preexisting: &[SnapshotStatus],
    now: u64,
    elapsed_hours: u64,
) -> Result<(), String> {
    // Weeks begin on Monday; 1970 began on a Thursday.
    for (kind, keep, period_ms, shift) in [
        ("hourly", RETENTION.hourly, HOUR_MS, 0),
        ("daily", RETENTION.daily, 24 * HOUR_MS, 0),
        ("weekly", RETENTION.weekly, 168 * HOUR_MS, 72 * HOUR_MS),
    ] {
        let scheduled =
            || snapshots.iter().filter(|snapshot| snapshot.by_schedule && snapshot.name.starts_with(kind));
        let periods: BTreeSet<u64> =
            scheduled().map(|snapshot| (snapshot.at.0 + shift) / period_ms).collect();
        let last = (now + shift) / period_ms;
        let first = last - if period_ms == HOUR_MS { elapsed_hours.min(u64::from(keep) - 1) } else { 0 };
        if (first..=last).any(|period| !periods.contains(&period))
            || scheduled().filter(|snapshot| !is_among(snapshot, preexisting)).count() > usize::from(keep)
        {
            let names: Vec<&str> = scheduled().map(|snapshot| snapshot.name.as_str()).collect();
            return Err(format!(
                "{elapsed_hours} h after a schedule was set for {keep} {kind} snapshots there are {names:?}"
            ));
        }
    }
    Ok(())
}
