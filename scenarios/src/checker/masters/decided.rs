//! What the masters have decided is one history: each record of it is the same on all of their disks, and one of the disks at least has the
//! last one (invariant 52). Who has it is also asked by what sets disks back, which must leave a chance.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cairn_core::id::ClusterId;
use cairn_core::master::{Master, checkpoint, segment_index};
use cairn_core::time::Span;
use runtime_sim::World;

use crate::checker::health;
use crate::cluster::{ANSWER_WITHIN, Cluster, lock, log_segments};
use crate::masters::{Records, read_records};
use crate::violation::Violations;

/// What its violations are called.
pub const NAME: &str = "decided";

/// Within so long after the end of all faults.
const SETTLES_WITHIN: Span = Span::from_ms(60_000);
const LOOK_EVERY: Span = Span::from_ms(200);

/// What masters have applied so far.
#[derive(Clone, Default)]
pub(crate) struct Decided(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    /// Whose log it is. A blank master may begin another one.
    cluster: Option<ClusterId>,
    records: Records,
    /// Up to which record each master's were looked at.
    seen: BTreeMap<String, u64>,
    /// Another history may rightly begin: what is known must not go, and nothing is added.
    is_closed: bool,
}

impl Decided {
    /// The last record that any master has applied.
    pub(crate) fn last(&self) -> u64 {
        lock(&self.0).records.last_key_value().map_or(0, |(last, _)| *last)
    }

    /// Whether a log is the cluster's.
    pub(crate) fn is_of(&self, cluster: ClusterId) -> bool {
        lock(&self.0).cluster.is_none_or(|known| known == cluster)
    }

    /// Nobody who is there may remember what was decided until now. It must stay on a disk all the same.
    pub(crate) fn close(&self) {
        lock(&self.0).is_closed = true;
    }

    /// Looks at what masters have applied since it was last asked.
    ///
    /// # Errors
    /// Two masters have applied different records as the same one.
    pub(crate) fn learn(&self, cluster: &Cluster) -> Result<(), String> {
        let known = &mut *lock(&self.0);
        if known.is_closed {
            return Ok(());
        }
        if known.cluster.is_none() {
            known.cluster = cluster.catalog(|catalog| catalog.cluster());
        }
        for name in cluster.masters() {
            let look = |master: &Master| (master.applied_index(), Some(master.catalog().cluster()));
            let Some((applied, of)) = cluster.master_called(&name, look) else { continue };
            // One that starts has applied less than before, and may have another disk.
            let seen = known.seen.get(&name).copied().unwrap_or(0).min(applied);
            known.seen.insert(name.clone(), applied);
            if of != known.cluster || seen == applied {
                continue;
            }
            for (index, record) in log_after(&cluster.world, &name, seen).range(..=applied) {
                let first = known.records.entry(*index).or_insert_with(|| record.clone());
                if first != record {
                    return Err(format!(
                        "record {index} that {name} has applied is another one than another master has"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Whether a master's disk has all that was decided, after the harshest power cut too.
    pub(crate) fn is_on(&self, world: &World, master: &str) -> bool {
        let known = lock(&self.0);
        let Some((last, record)) = known.records.last_key_value() else { return true };
        let log = log_after(world, master, last - 1);
        match log.get(last) {
            Some(found) => found == record,
            // A checkpoint that came from another master has no log before it.
            None => {
                let covers = |(path, _): &(String, u64)| checkpoint::index(path) >= Some(*last);
                world.files(master, 0).iter().any(covers)
            }
        }
    }
}

/// A master's durable log after a record.
fn log_after(world: &World, master: &str, after: u64) -> Records {
    let segments = log_segments(world, master);
    let mut records = Records::new();
    for (i, (path, _)) in segments.iter().enumerate() {
        let next = segments.get(i + 1).and_then(|(path, _)| segment_index(path)).unwrap_or(u64::MAX);
        if next > after + 1 {
            world.with_durable(master, 0, path, |segment| read_records(segment, &mut records));
        }
    }
    records.split_off(&(after + 1))
}

/// Looks again and again.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.masters == 1 {
        return;
    }
    let (cluster, violations) = (cluster.clone(), violations.clone());
    cluster.world.clone().spawn(async move {
        loop {
            if let Err(text) = check(&cluster) {
                return violations.add(NAME, text);
            }
            cluster.world.sleep(LOOK_EVERY).await;
        }
    });
}

/// Where chunkservers forget, too, masters may find two histories, and nobody can tell which one is right. Then they say so.
pub async fn settles(cluster: &Cluster, violations: &Violations) {
    let (world, since) = (&cluster.world, cluster.world.now());
    while world.now().since(since) < SETTLES_WITHIN {
        let status = match cluster.clients.first() {
            Some(client) => world.within(ANSWER_WITHIN, health::status(client)).await,
            None => return,
        };
        if let Some(Ok(status)) = status
            && (!status.starting || status.outdated.is_some())
        {
            return;
        }
        world.sleep(LOOK_EVERY).await;
    }
    violations.add(NAME, "when all are back nobody serves, and nobody says why");
}

fn check(cluster: &Cluster) -> Result<(), String> {
    cluster.decided.learn(cluster)?;
    if cluster.masters().iter().any(|master| cluster.decided.is_on(&cluster.world, master)) {
        return Ok(());
    }
    Err(format!("record {} was decided, and no master's disk has it any more", cluster.decided.last()))
}
