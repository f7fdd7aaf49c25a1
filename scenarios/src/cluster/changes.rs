//! Notifies checkers only when a chunkserver's relevant state may have changed, which is much rarer than
//! every input.

use std::sync::{Arc, Mutex, Weak};

use cairn_core::chunkserver::{Chunkserver, StateSummary};
use cairn_core::time::Time;
use runtime_sim::World;

use crate::cluster::lock;
use crate::cluster::per_node::PerNode;

type Observer = Box<dyn FnMut(Time, &str, &Chunkserver) + Send>;

/// A handle to the registered observers. It is weak, and the world owns them, because most observers hold
/// this handle in turn.
#[derive(Clone)]
pub(crate) struct ServerChanges(Weak<Mutex<Vec<Observer>>>);

impl ServerChanges {
    /// Starts observing all chunkservers.
    pub(crate) fn watch(world: &World) -> ServerChanges {
        let observers: Arc<Mutex<Vec<Observer>>> = Arc::default();
        let changes = ServerChanges(Arc::downgrade(&observers));
        let mut last: PerNode<StateSummary> = PerNode::default();
        world.observe_chunkserver(move |now, node, machine| {
            let summary = machine.state_summary();
            let last = last.of(node);
            if summary != *last {
                *last = summary;
                machine.check_invariants();
                lock(&observers).iter_mut().for_each(|watch| watch(now, node, machine));
            }
        });
        changes
    }

    /// Calls `observer` after each input that changed a chunkserver's [`StateSummary`], which defines the
    /// state that is covered.
    pub(crate) fn observe(&self, observer: impl FnMut(Time, &str, &Chunkserver) + Send + 'static) {
        if let Some(observers) = self.0.upgrade() {
            lock(&observers).push(Box::new(observer));
        }
    }
}
