//! Notes what one change does to the namespace, so that the catalog can derive the events of its feeds.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use cairn_core_types::id::FileId;

/// A name in a directory.
#[derive(Clone, Debug)]
pub(crate) struct Name {
    pub(crate) parent: FileId,
    pub(crate) name: Arc<str>,
}

#[derive(Clone, Debug)]
pub(crate) enum NodeChange {
    Attached { to: Name, has_entries: bool },
    Detached { from: Name },
    Written,
    AttributesSet,
}

/// It is `None` between changes and without feeds, so it is not part of the replicated state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Journal(pub(crate) Option<Vec<(FileId, NodeChange)>>);

impl Hash for Journal {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Journal {
    pub(crate) fn note(&mut self, node: FileId, change: NodeChange) {
        if let Some(changes) = &mut self.0 {
            changes.push((node, change));
        }
    }
}
