//! Interns user and group names, so that nodes store small ids instead of strings.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// An interned user or group name. Ids are assigned in order of first use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct NameId(pub(crate) u32);

/// All interned names. Names are never removed.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Names {
    texts: Vec<Arc<str>>,
    ids: BTreeMap<Arc<str>, NameId>,
}

impl Names {
    /// Returns the id of `text`, assigning a new one if necessary.
    pub(crate) fn intern(&mut self, text: &str) -> NameId {
        if let Some(id) = self.ids.get(text) {
            return *id;
        }
        let id = NameId(self.texts.len() as u32);
        let text: Arc<str> = Arc::from(text);
        self.texts.push(text.clone());
        self.ids.insert(text, id);
        id
    }

    pub(crate) fn find(&self, text: &str) -> Option<NameId> {
        self.ids.get(text).copied()
    }

    pub(crate) fn text(&self, id: NameId) -> &str {
        &self.texts[id.0 as usize]
    }
}
