//! Checks that all masters share one log (invariant 47). Masters with the same applied index have applied the
//! same records and have the same catalog. After the faults end, all of them catch up.

use std::collections::BTreeMap;

use cairn_core::id::ClusterId;
use cairn_core::master::Master;
use cairn_core::time::{Span, UnixMs};

use crate::cluster::Cluster;
use crate::cluster::masters::Records;
use crate::cluster::per_node::PerNode;
use crate::violation::Violations;

pub const NAME: &str = "one-log";

/// Catalogs are compared only at multiples of this index, because hashing a catalog is slow. A difference
/// normally persists.
const SAMPLE_INTERVAL: u64 = 16;

/// A restarted master must catch up within this time.
const WITHIN: Span = Span::from_ms(30_000);

/// Compares catalogs as records are applied.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let violations = violations.clone();
    let mut applied: PerNode<u64> = PerNode::default();
    // `--accept-backup` starts another history of the same cluster.
    let mut first_digests: BTreeMap<(ClusterId, Option<UnixMs>, u64), (u64, String)> = BTreeMap::new();
    cluster.world.observe(move |_, name, master: &Master| {
        let index = master.applied_index();
        if std::mem::replace(applied.of(name), index) == index || !index.is_multiple_of(SAMPLE_INTERVAL) {
            return;
        }
        let digest = master.catalog().digest();
        let position = (master.catalog().cluster(), master.catalog().adopted(), index);
        let (first_digest, first_master) =
            first_digests.entry(position).or_insert_with(|| (digest, name.to_owned()));
        if *first_digest != digest {
            violations.add(
                NAME,
                format!(
                    "after record {index} the state of {name} is {digest:016x}, \
                     that of {first_master} was {first_digest:016x}"
                ),
            );
        }
    });
}

/// Waits until all masters have the same state, and compares the logs on their disks.
pub async fn check(cluster: &Cluster, violations: &Violations) {
    let masters = cluster.masters();
    let state = |name: &String| {
        cluster.inspect_master(name, |master| (master.applied_index(), master.catalog().digest()))
    };
    let states = || masters.iter().map(state).collect::<Vec<_>>();
    let all_agree = || states().windows(2).all(|pair| pair[0].is_some() && pair[0] == pair[1]);
    if !cluster.world.eventually(WITHIN, all_agree).await {
        let seconds = WITHIN.as_ms() / 1000;
        return violations.add(NAME, format!("after {seconds} s {masters:?} have {:x?}", states()));
    }
    let Some((applied, _)) = state(&masters[0]) else {
        return violations.add(NAME, format!("{} is down", masters[0]));
    };
    // A master that received a checkpoint has no log before it.
    let mut all_records = Records::new();
    for name in &masters {
        let mut log = cluster.records(name);
        log.split_off(&(applied + 1));
        if let Some((index, _)) =
            log.iter().find(|(index, record)| all_records.get(index).is_some_and(|known| known != *record))
        {
            violations.add(NAME, format!("record {index} of {name} differs from that of the other masters"));
        }
        all_records.append(&mut log);
    }
}
