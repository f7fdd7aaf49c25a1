//! What most checkers of chunkservers look at seldom changes: they are called when it may have, not after every input.

use std::sync::{Arc, Mutex, Weak};

use cairn_core::chunkserver::{Chunkserver, Glance};
use cairn_core::time::Time;
use runtime_sim::World;

use crate::cluster::lock;
use crate::per_node::PerNode;

type Watch = Box<dyn FnMut(Time, &str, &Chunkserver) + Send>;

/// Those who want to be called. The world has them: most of them have a handle to this again.
#[derive(Clone)]
pub(crate) struct Changes(Weak<Mutex<Vec<Watch>>>);

impl Changes {
    /// Looks at all chunkservers from now on.
    pub(crate) fn watch(world: &World) -> Changes {
        let watches: Arc<Mutex<Vec<Watch>>> = Arc::default();
        let changes = Changes(Arc::downgrade(&watches));
        let mut last: PerNode<Glance> = PerNode::default();
        world.observe_chunkserver(move |now, node, machine| {
            let (glance, last) = (machine.glance(), last.of(node));
            if glance != *last {
                *last = glance;
                lock(&watches).iter_mut().for_each(|watch| watch(now, node, machine));
            }
        });
        changes
    }

    /// Shows a chunkserver to `watch` after each input that changed its [`Glance`], which says what that covers.
    pub(crate) fn observe(&self, watch: impl FnMut(Time, &str, &Chunkserver) + Send + 'static) {
        if let Some(watches) = self.0.upgrade() {
            lock(&watches).push(Box::new(watch));
        }
    }
}
