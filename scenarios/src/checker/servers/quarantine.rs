//! Checks that files stay in the quarantine for the configured time unless the master says that their space
//! is needed, and that `.keep` files are never removed (invariant 27).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::disk::{DiskPath, DiskRequest};
use cairn_core::id::ChunkId;
use cairn_core::message::{DropReason, Message, ToServer};
use cairn_core::time::{Span, Time};

use crate::cluster::{Cluster, chunk_of_any, is_quarantined, lock};
use crate::violation::Violations;

pub(crate) const NAME: &str = "quarantine";

/// Fast clocks reach a deadline early, by less than one part in this number.
const DRIFT: u64 = 20;

/// A purge is due by the state machine's clock, which it reads at the start of an input.
const TOLERANCE: Span = Span::from_ms(10);

/// What a server was told to free immediately.
#[derive(Default)]
struct PurgeOrders {
    /// Everything that was in its quarantine at this time.
    all_until: Option<Time>,
    chunks: BTreeSet<ChunkId>,
}

impl PurgeOrders {
    /// Returns whether this covers the file that was moved to `path` at `moved`.
    fn covers(&self, moved: Time, path: &str) -> bool {
        self.all_until.is_some_and(|until| moved <= until)
            || chunk_of_any(path).is_some_and(|chunk| self.chunks.contains(&chunk))
    }
}

/// Tracks every move into the quarantine and every removal from it.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let min_retention = Span::from_ms(cluster.shape.chunkserver.quarantine_ms);
    let min_retention = Span((min_retention.0 - min_retention.0 / DRIFT).saturating_sub(TOLERANCE.0));
    let mut moved: BTreeMap<(String, DiskPath), Time> = BTreeMap::new();
    let purge_orders: Arc<Mutex<BTreeMap<String, PurgeOrders>>> = Arc::default();
    let purge_orders_handle = purge_orders.clone();
    cluster.world.observe_messages(move |now, _, to, message| match message {
        Message::ToServer(ToServer::EmptyQuarantine) => {
            lock(&purge_orders_handle).entry(to.to_owned()).or_default().all_until = Some(now);
        }
        Message::ToServer(ToServer::Drop { chunk, reason: DropReason::SpaceNeeded, .. }) => {
            lock(&purge_orders_handle).entry(to.to_owned()).or_default().chunks.insert(*chunk);
        }
        _ => {}
    });
    cluster.world.observe_disks(move |now, node, request| match request {
        DiskRequest::Rename { to, .. } if is_quarantined(&to.name) => {
            moved.insert((node.to_owned(), to.clone()), now);
        }
        DiskRequest::Remove(path) if is_quarantined(&path.name) => {
            if path.name.ends_with(".keep") {
                violations.add(NAME, format!("{node} removes {}, which must be retained", path.name));
            }
            let quarantined_at = moved.remove(&(node.to_owned(), path.clone()));
            let purge_orders = lock(&purge_orders);
            let is_ordered =
                |at| purge_orders.get(node).is_some_and(|purge_orders| purge_orders.covers(at, &path.name));
            if let Some(at) = quarantined_at.filter(|at| {
                now.since(*at) < min_retention && !is_ordered(*at) && !cluster_handle.clock_jumped(node, *at)
            }) {
                let ms = now.since(at).as_ms();
                violations.add(NAME, format!("{node} removes {} after {ms} ms", path.name));
            }
        }
        _ => {}
    });
}
