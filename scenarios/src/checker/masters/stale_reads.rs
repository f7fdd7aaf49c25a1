//! Checks that a stale read meets its bound and includes the client's own changes, unless the client reports
//! that it reached no leader (invariant 84).

use cairn_core::client::{ClientRequest, ClientResponse};
use cairn_core::config::ClientConfig;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::MasterRequest;
use cairn_core::time::{Span, Time};
use runtime_sim::{ClientHandle, DiskFaults};

use crate::cluster::masters::master_name;
use crate::cluster::{Cluster, Exemption, root};
use crate::violation::Violations;
use crate::workload::operation::is_definite;
use crate::workload::perform::{PAGE, list, master};

const NAME: &str = "stale-reads";
const DIRECTORY: &str = "/stale";
const ROUNDS: u64 = 16;

/// Creates directories through the leader until `until`, and lists them through a follower.
pub(crate) async fn run(cluster: Cluster, until: Time, violations: Violations) {
    let world = &cluster.world;
    let mut rng = cluster.world.rng(NAME);
    let stale_ms = rng.between(1_500, 3_000);
    let follower = master_name(cluster.shape.masters - 1);
    let mut others = cluster.masters();
    others.pop();
    let config = ClientConfig { stale_ms, ..cluster.shape.client.clone() };
    let reader = world.start_client("stale-reader", config, root(), &[&follower]);
    let pause_ms = until.since(world.now()).as_ms() * 2 / ROUNDS;
    let isolated_from = rng.below(ROUNDS / 2);
    let returns_at = isolated_from + rng.between(3, ROUNDS / 2);
    let restarts = rng.chance(1, 2);
    // Each acknowledged name, with the time from which the reader must see it.
    let mut names: Vec<(String, Time)> = Vec::new();
    let reader_writes = rng.chance(1, 3);
    let set_slowness = |slow_factor| {
        world.set_disk_faults(&follower, 0, DiskFaults { slow_factor, ..world.disk_faults(&follower, 0) });
    };
    for round in 0..ROUNDS {
        if world.now() >= until {
            break;
        }
        if round == isolated_from {
            world.partition(&[&follower], &others);
        }
        if round == returns_at {
            // The follower hears the leader long before it has caught up.
            set_slowness(400);
            if restarts && world.is_up(&follower) {
                cluster.record_injection();
                world.kill_and_restart(&follower);
            }
            world.heal(&[&follower], &others);
        }
        let is_own = reader_writes && rng.chance(1, 4);
        let (writer, delay_ms) = if is_own { (&reader, 0) } else { (&cluster.clients[0], stale_ms) };
        let mkdir = MasterRequest::Mkdir { path: format!("{DIRECTORY}/{round}"), parents: true, mode: 0o755 };
        if master(writer, mkdir).await.is_ok() {
            // The follower measures the bound with its own clock, which may be 5% slow.
            names.push((round.to_string(), world.now() + Span::from_ms(delay_ms + delay_ms / 20)));
        }
        violations.add_err(NAME, check(&cluster, &reader, &mut names).await);
        world.sleep(Span::from_ms(rng.below(pause_ms + 1))).await;
    }
    set_slowness(cluster.shape.disk_slow_factor);
    world.kill(reader.name());
}

async fn check(
    cluster: &Cluster,
    reader: &ClientHandle,
    names: &mut Vec<(String, Time)>,
) -> Result<(), String> {
    let started = cluster.world.now();
    let listed = match list(reader, DIRECTORY, PAGE).await {
        Ok(listed) => listed,
        Err(ClientError::Master(MasterError::NotFound(_))) => Vec::new(),
        Err(ClientError::Master(error)) if is_definite(&error) => {
            return Err(format!("cannot list {DIRECTORY}: {error}"));
        }
        Err(_) => {
            cluster.count_exemption(Exemption::FailedListing);
            return Ok(());
        }
    };
    let is_missing = |(name, visible_from): &&(String, Time)| {
        *visible_from <= started && listed.iter().all(|entry| entry.0 != *name)
    };
    let Some((name, visible_from)) = names.iter().find(is_missing) else { return Ok(()) };
    let reports_age = matches!(reader.call(ClientRequest::Age).await, Ok(ClientResponse::Age(Some(_))));
    if cluster.exempts(Exemption::NoLeader, reports_age) {
        // A client keeps reporting that, which would excuse all later reads.
        cluster.world.kill_and_restart(reader.name());
        names.clear();
        return Ok(());
    }
    Err(format!("a listing at {started} lacks {DIRECTORY}/{name}, which it must show from {visible_from} on"))
}
