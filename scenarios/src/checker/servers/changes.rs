//! Notifies checkers only when a chunkserver's relevant state may have changed, which is much rarer than
//! every input.

use std::sync::{Arc, Mutex, Weak};

use cairn_core::chunkserver::{Chunkserver, StateSummary};
use cairn_core::time::Time;
use runtime_sim::World;

use crate::cluster::lock;
use crate::per_node::PerNode;

type Watch = Box<dyn FnMut(Time, &str, &Chunkserver) + Send>;

/// A handle to the registered observers. It is weak, and the world owns them, because most observers hold
/// this handle in turn.
#[derive(Clone)]
pub(crate) struct Changes(Weak<Mutex<Vec<Watch>>>);

impl Changes {
    /// Starts observing all chunkservers.
    pub(crate) fn watch(world: &World) -> Changes {
        let watches: Arc<Mutex<Vec<Watch>>> = Arc::default();
        let changes = Changes(Arc::downgrade(&watches));
        let mut last: PerNode<StateSummary> = PerNode::default();
        world.observe_chunkserver(move |now, node, machine| {
            let (glance, last) = (machine.glance(), last.of(node));
            if glance != *last {
                *last = glance;
                lock(&watches).iter_mut().for_each(|watch| watch(now, node, machine));
            }
        });
        changes
    }

    /// Calls `watch` after each input that changed a chunkserver's [`StateSummary`], which defines the state that
    /// is covered.
    pub(crate) fn observe(&self, watch: impl FnMut(Time, &str, &Chunkserver) + Send + 'static) {
        if let Some(watches) = self.0.upgrade() {
            lock(&watches).push(Box::new(watch));
        }
    }
}
