//! An operator runs `--accept-backup` on the minority side of a partition, and users on that side delete
//! everything. In half of the runs, blank masters join the accepted one. The majority must keep serving,
//! overrule the accepted side when the partition heals, and lose nothing. The caller verifies the users'
//! files afterwards.

use cairn_core::id::Address;
use cairn_core::master::Master;
use cairn_core::message::{MasterReply, MasterRequest};
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::{ClientHandle, NodeState};

use crate::checker::{classes, committed, namespace};
use crate::cluster::masters::{finish_restore, master_name, readd_abandoned_masters};
use crate::cluster::{Cluster, Exemption, root};
use crate::violation::Violations;
use crate::workload::checker::logs;
use crate::workload::content::Content;
use crate::workload::file_system;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::{PAGE, RequestResult, list, master, perform};

/// The checkers that judge what the majority stores and returns. The others follow a single log across all
/// masters, and there are two from the acceptance on.
const CHECKERS: &[&str] = &[
    committed::NAME,
    namespace::NAME,
    file_system::NAME,
    logs::NAME,
    "ack-durability",
    "durability",
    "halts",
    "hosts",
    "identical",
    "no-wrong-bytes",
];

/// The time limit for each step.
const WITHIN: Span = Span::from_ms(60_000);
const RETRY_INTERVAL: Span = Span::from_ms(500);

/// The file that the majority stores during the partition. Its number selects a plain upload.
const PATH: &str = "/majority-file";
const CONTENT: Content = Content { number: u32::MAX - 4_095, length: 20_000 };

pub(crate) async fn run(cluster: &Cluster, seed: u64, violations: &Violations) {
    cluster.restrict_checkers(Exemption::AcceptedBackup, CHECKERS);
    violations.add_err(committed::NAME, cluster.committed_log.update(cluster));
    cluster.committed_log.close();
    cluster.record_injection();
    let blanks = [0, 0, 1, 2][Rng::stream(seed, "blank masters").below(4) as usize];
    violations.add_err(
        committed::NAME,
        run_partition(cluster, &mut Rng::stream(seed, "split brain"), blanks).await,
    );
}

async fn run_partition(cluster: &Cluster, rng: &mut Rng, blanks: usize) -> Result<(), String> {
    let world = &cluster.world;
    let majority_client = &cluster.clients[0];
    let mut majority = cluster.masters();
    let mut servers = cluster.server_names();
    let (storage, _) = classes::effective_storage(cluster);
    rng.shuffle(&mut majority);
    rng.shuffle(&mut servers);
    let minority = majority.split_off(majority.len() - 1 - rng.below(majority.len() as u64 / 2) as usize);
    let minority_servers = servers.split_off(rng.below(servers.len() as u64 + 1) as usize);
    let accepted = &minority[0];
    let minority_client =
        world.start_client("minority-client", cluster.shape.client.clone(), root(), &minority);
    let minority_side = [&minority[..], &minority_servers, &[minority_client.name().to_owned()]].concat();
    let majority_side: Vec<String> =
        world.nodes().into_iter().filter(|node| !minority_side.contains(node)).collect();
    // Until a leader has confirmed them, restarted masters also need half of the chunkservers.
    let is_confirmed =
        |name: &String| cluster.inspect_master(name, |master| master.raft_status().is_state_current);
    if !world.eventually(WITHIN, || majority.iter().all(|name| is_confirmed(name) == Some(true))).await {
        return Err("the leader does not confirm the other masters".into());
    }
    world.partition(&minority_side, &majority_side);
    world.sleep(Span::from_ms(3_000 + rng.below(3_000))).await;

    world.kill(accepted);
    world.accept_backup(accepted);
    if !world.eventually(WITHIN, || !world.is_up(accepted)).await {
        return Err(format!("{accepted} was started with --accept-backup, and does not exit"));
    }
    if let NodeState::Halted { reason, failed: true } = world.state(accepted) {
        return Err(format!("{accepted} reaches no majority, and rejects --accept-backup: {reason}"));
    }
    cluster.injected.record("accept-backup");
    world.restart(accepted);
    delete_everything(&minority_client).await;
    // An accepted master that does not serve adds none.
    let (blanks, _) = cluster.add_blank_masters(&minority_client, blanks, &majority_side).await;
    world.sleep(Span::from_ms(rng.below(5_000))).await;

    // A change after the acceptance is what entitles the majority to win.
    retry(cluster, majority_client, &Operation::Mkdir { path: "/majority".to_owned(), parents: true })
        .await?;
    let put = Operation::put(PATH, CONTENT, true, 65_536, cluster.shape.storage());
    let can_store = servers.len() >= usize::from(storage.replication);
    if can_store {
        retry(cluster, majority_client, &put).await?;
    }
    world.kill(minority_client.name());
    if rng.chance(1, 2) {
        for name in &majority {
            world.sleep(Span::from_ms(rng.below(3_000))).await;
            world.kill_and_restart(name);
        }
    }
    let joined: Vec<&String> = blanks.iter().filter(|name| has_joined(cluster, name)).collect();
    world.heal_all();
    for name in [accepted].into_iter().chain(joined) {
        if !world.eventually(WITHIN, || !world.is_up(name)).await {
            return Err(format!("the majority served after the acceptance, but {name} keeps running"));
        }
    }
    // A master that had not joined yet may never hear of the verdict.
    blanks.iter().filter(|name| world.is_up(name)).for_each(|name| world.kill(name));
    if rng.chance(1, 2) {
        cluster.record_abandoned_masters(std::slice::from_ref(accepted));
        readd_abandoned_masters(cluster).await;
    }
    if !cluster.until_ready(WITHIN).await {
        return Err(format!("{accepted} has stopped, but the majority does not get all chunkservers back"));
    }
    world.spawn(finish_restore(cluster.clone()));
    if let Some(name) = majority.iter().chain(&minority[1..]).find(|name| !world.is_up(name)) {
        return Err(format!("{name} belongs to the winning history, but is {:?}", world.state(name)));
    }
    world.sleep(Span::from_ms(cluster.shape.master.block_report_ms)).await;
    if !can_store {
        retry(cluster, majority_client, &put).await?;
    }
    match retry(cluster, majority_client, &Operation::Get { path: PATH.to_owned() }).await? {
        Outcome::Read { content: Some(CONTENT), .. } => Ok(()),
        other => Err(format!("the majority stored {PATH}, which now reads as {}", other.brief())),
    }
}

impl Cluster {
    /// Starts up to `count` blank masters that reach none of `hidden`, and has `client` add them. Returns the
    /// masters that were started, and the error if the last one could not be added.
    pub async fn add_blank_masters(
        &self,
        client: &ClientHandle,
        count: usize,
        hidden: &[String],
    ) -> (Vec<String>, RequestResult<()>) {
        let mut started = Vec::new();
        for name in (self.shape.masters..).take(count).map(master_name) {
            self.world.start_joining_master(&name, self.shape.master.clone());
            self.world.partition(&[&name], hidden);
            let add = MasterRequest::AddMaster { address: Address::new(&name), votes: true };
            started.push(name);
            if let Err(error) = master(client, add).await {
                return (started, Err(error));
            }
            // It needs a moment to catch up and become a voter.
            self.world.sleep(Span::from_ms(1_000)).await;
        }
        (started, Ok(()))
    }
}

/// Returns whether a master's own catalog lists it as a member.
fn has_joined(cluster: &Cluster, name: &str) -> bool {
    let address = Address::new(name);
    let is_listed = |master: &Master| master.catalog().masters().values().any(|seat| seat.address == address);
    cluster.inspect_master(name, is_listed) == Some(true)
}

/// Deletes and purges whatever the accepted master allows. Without chunkservers, it may not serve at all.
async fn delete_everything(client: &ClientHandle) {
    for (name, ..) in list(client, "/", PAGE).await.unwrap_or_default() {
        let delete = MasterRequest::Delete { path: format!("/{name}"), recursive: true };
        if let Ok(MasterReply::Trashed(entry)) = master(client, delete).await {
            let _ = master(client, MasterRequest::PurgeTrash { entries: vec![entry] }).await;
        }
    }
}

/// Repeats an idempotent operation until the majority has executed it.
async fn retry(cluster: &Cluster, client: &ClientHandle, operation: &Operation) -> Result<Outcome, String> {
    let until = cluster.world.now() + WITHIN;
    loop {
        match perform(client, operation).await {
            outcome @ (Outcome::Done | Outcome::Stored { .. } | Outcome::Read { .. }) => return Ok(outcome),
            Outcome::Failed(_) | Outcome::Unknown(_) if cluster.world.now() < until => {
                cluster.world.sleep(RETRY_INTERVAL).await;
            }
            outcome => {
                return Err(format!(
                    "the majority does not serve {}: {}",
                    operation.brief(),
                    outcome.brief()
                ));
            }
        }
    }
}
