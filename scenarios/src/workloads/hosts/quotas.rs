//! An operator changes the quotas of the hosts' directories while programs work in them, and the network
//! loses the master's replies to the hosts.
//!
//! The limits are either tight, so that programs hit them, or just above a delegation's allowance, so that
//! the master grants delegations and soon recalls them. No acknowledged change may be lost to a quota: see
//! [`Revocations`](super::revocations::Revocations).

use cairn_core::error::{ClientError, Reason};
use cairn_core::message::{ALLOWANCE_BYTES, ALLOWANCE_INODES, Identity, MasterRequest, QuotaLimits};
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time};
use runtime_sim::ClientHandle;

use super::MOUNTED;
use crate::cluster::Cluster;
use crate::workload::perform::master;

/// Far below the time after which the master revokes a silent holder's delegations.
const MAX_STALL_MS: u64 = 600;

pub(super) fn is_over_quota(error: &ClientError) -> bool {
    error.reason() == Some(Reason::QuotaExceeded)
}

pub(super) struct Operator {
    client: ClientHandle,
    rng: Rng,
}

impl Operator {
    /// Starts an operator in a third of the runs.
    pub(super) fn start(cluster: &Cluster, seed: u64) -> Option<Operator> {
        let mut rng = Rng::stream(seed, "quotas of hosts");
        let root = Identity { user: "root".into(), groups: vec!["root".into()] };
        rng.chance(1, 3).then(|| Operator { client: cluster.start_host("host-operator", root), rng })
    }

    /// Works until `until`. `names` are those that the programs use.
    pub(super) async fn work(mut self, cluster: Cluster, hosts: Vec<String>, names: [&str; 3], until: Time) {
        let world = cluster.world.clone();
        let reply_losses = world.spawn(lose_replies(cluster.clone(), hosts, until));
        let mut path = MOUNTED.to_owned();
        while world.now() < until {
            let request = MasterRequest::SetQuota { path, limits: self.limits(), merge: false };
            if master(&self.client, request).await.is_ok() {
                cluster.injected.record("quota-of-mounts");
            }
            path = match self.rng.pick(&names) {
                Some(name) if self.rng.chance(1, 3) => format!("{MOUNTED}/{name}"),
                _ => MOUNTED.to_owned(),
            };
            world.sleep(Span::from_ms(self.rng.between(100, 5_000)).min(until.since(world.now()))).await;
        }
        let _ = reply_losses.await;
    }

    fn limits(&mut self) -> QuotaLimits {
        let (bytes, inodes) = match self.rng.below(8) {
            0 => return QuotaLimits::default(),
            1 => (0, 0),
            _ => (ALLOWANCE_BYTES, ALLOWANCE_INODES),
        };
        let bytes = bytes + 1 + self.rng.below(1_000);
        let inodes = inodes + 1 + self.rng.below(16);
        let kind = self.rng.below(3);
        QuotaLimits {
            bytes: (kind != 0).then_some(bytes),
            inodes: (kind != 1).then_some(inodes),
            ..QuotaLimits::default()
        }
    }
}

/// Repeatedly holds back what the masters send to one host, recalls included, and then drops it.
async fn lose_replies(cluster: Cluster, hosts: Vec<String>, until: Time) {
    let world = &cluster.world;
    let mut rng = cluster.world.rng("lost replies of hosts");
    loop {
        let pause = Span::from_ms(rng.between(100, 2_000));
        let duration = Span::from_ms(rng.below(MAX_STALL_MS));
        let Some(host) = rng.pick(&hosts).filter(|_| world.now() + pause + duration < until) else { return };
        world.sleep(pause).await;
        let masters = cluster.masters();
        masters.iter().for_each(|master| world.stall(master, host));
        world.sleep(duration).await;
        for master in &masters {
            world.reset_connections(master, host);
            world.end_stall(master, host);
        }
    }
}
