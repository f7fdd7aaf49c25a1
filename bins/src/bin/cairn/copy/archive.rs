//! `cairn cp -a`: runs the library's tree copy, and reports its entries.

use anyhow::Result;
use cairn_common::exit::with_force_hint;
use runtime_real::client::{CopiedEntry, CopyError};
use serde_json::json;

use super::copier::Copier;

/// What to do when an entry fails.
#[derive(Clone, Copy)]
pub(super) enum OnFailure {
    /// Report it, and continue with the other entries.
    Continue,
    Stop,
}

impl Copier<'_> {
    /// Copies each source to its destination. They are copied together, so that hard links between them are
    /// kept. The caller has counted the sources themselves.
    pub(super) async fn archive(&self, trees: &[(&str, &str)], on_failure: OnFailure) -> Result<()> {
        let Some(((from, to), others)) = trees.split_first() else { return Ok(()) };
        let first = self.cluster.without_copy_waits().copy_tree(*from, *to).replace(self.options.force);
        let mut copy = others.iter().fold(first, |copy, (from, to)| copy.and(*from, *to));
        let mut already_counted = trees.len();
        while let Some(entry) = copy.next_entry().await {
            match already_counted {
                0 => self.tally.add_entry(),
                _ => already_counted -= 1,
            }
            let result = match entry {
                Ok(entry) => self.report(&entry),
                Err(CopyError { error, .. }) => Err(with_force_hint(self.options.force, error)),
            };
            match on_failure {
                OnFailure::Continue => self.record(result)?,
                OnFailure::Stop => result?,
            }
        }
        Ok(())
    }

    fn report(&self, entry: &CopiedEntry) -> Result<()> {
        let CopiedEntry { source, to, is_ownership_kept, are_xattrs_kept, .. } = entry;
        self.preserver.count_ownership(*is_ownership_kept);
        if !are_xattrs_kept {
            self.out.print_error(&format!(
                "warning: {to:?} may lack extended attributes that only root can copy"
            ));
        }
        if source.directory {
            return Ok(());
        }
        self.out.print_json(&json!({ "path": to, "from": source.path, "length": source.length }))
    }
}
