//! Bounds the work of a record that changes the lengths of files with many hard links.
//!
//! Such a change affects the totals above every link. Consecutive edits of one file visit the links once, and
//! are never separated, because they may be the parts of one append.

use core::cell::Cell;

use super::growth::Resize;
use crate::Catalog;
use crate::names::namespace::{NOWHERE, ROOT};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{BUFFERED_OVERSHOOT_BYTES, Identity};

/// Once a record has visited this many links, it starts on no further file that has any.
const MAX_LINKS_VISITED: u64 = 20_000;

/// The state of one record of edits.
#[derive(Debug, Default)]
pub(crate) struct LinkBudget {
    visited: Cell<u64>,
    /// A length up to which the file that is being edited is known to fit its quotas.
    max_length: Cell<u64>,
    /// The file whose edits are marked as buffered.
    pub(crate) buffered_file: Cell<Option<FileId>>,
}

impl Catalog {
    /// Decides whether an edit may change a file's length.
    pub(crate) fn admit_length(
        &mut self,
        identity: &Identity,
        budget: &LinkBudget,
        resize: Resize<'_>,
    ) -> Result<(), MasterError> {
        let Resize { id, node, length } = resize;
        let overshoot = if budget.buffered_file.get() == Some(id) { BUFFERED_OVERSHOOT_BYTES } else { 0 };
        if !self.supports_quotas_and_acls()
            || node.parent != NOWHERE
            || self.namespace.links_of(id).next().is_none()
        {
            return self.check_length_quota(identity, resize, overshoot);
        }
        let old_length = node.file().map_or(0, |file| file.length);
        let is_deferred = self.namespace.deferred_file() == Some(id);
        if is_deferred && length <= budget.max_length.get().max(old_length) {
            return Ok(());
        }
        if !is_deferred && budget.visited.get() >= MAX_LINKS_VISITED {
            return Err(MasterError::Busy(
                "too many hard links in one request; send the rest in the next".into(),
            ));
        }
        let parents = self.namespace.defer_lengths(id, node);
        budget.visited.set(budget.visited.get() + parents.values().sum::<u64>());
        let ancestors = self.namespace.sum_upwards((*parents).clone(), u64::saturating_add);
        let max_length = ancestors.iter().filter_map(|(id, directory, link_count)| {
            let free = self
                .limits_of(*id)?
                .bytes?
                .saturating_add(overshoot)
                .checked_sub(directory.directory()?.below.length);
            Some(free.map_or(0, |free| old_length.saturating_add(free / link_count)))
        });
        // A file whose names are all deleted has another rule.
        let is_live = ancestors.iter().any(|(id, ..)| *id == ROOT);
        budget.max_length.set(if is_live { max_length.min().unwrap_or(0) } else { 0 });
        if length <= budget.max_length.get() {
            Ok(())
        } else {
            self.check_length_quota(identity, resize, overshoot)
        }
    }
}
