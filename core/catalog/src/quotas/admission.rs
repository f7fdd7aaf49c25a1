//! Reports to mounts which writes they may buffer, and admits each of their batches as a whole.

use super::growth::Resize;
use crate::Catalog;
use crate::files::edits::EditFiles;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Edited, MasterReply, WriteAccess};

/// A response does not visit more hard links than this. A file with more has no room, so it grows
/// synchronously.
const MAX_LINKS: usize = 16;

impl Catalog {
    /// Applies [`Edit::Admit`](cairn_core_types::message::Edit::Admit).
    pub(crate) fn admit_batch(
        &mut self,
        plan: &EditFiles<'_>,
        file: FileId,
        end: u64,
        appended: u64,
    ) -> Result<Edited, MasterError> {
        let node = self.editable_node(plan.identity, file)?;
        let old_length = node.file().map_or(0, |file| file.length);
        let new_length = old_length.max(end).saturating_add(appended);
        if new_length > old_length {
            self.admit_length(
                plan.identity,
                &plan.links,
                Resize { id: file, node: &node, length: new_length },
            )?;
        }
        Ok(Edited::Admitted { file, access: WriteAccess::default() })
    }

    /// Adds the current restrictions on writing to a reply. They are not logged.
    pub fn fill_write_access(&self, reply: &mut MasterReply, is_cluster_full: bool) {
        let fill = |file: FileId, access: &mut WriteAccess| {
            let is_exclusive = self.exclusive_writer(file).is_some();
            access.is_read_only = self.is_versioned(file);
            access.is_blocked = is_cluster_full || is_exclusive || access.is_read_only;
            access.has_exclusive_writer = is_exclusive || self.has_abandoned_tail(file);
            (access.quota, access.room) = self.room_of(file).unwrap_or_default();
            access.has_writer = self.has_writer(file);
        };
        match reply {
            MasterReply::Entries { entries, .. } => {
                for status in entries {
                    status.write_access.has_writer = self.has_writer(status.node);
                }
            }
            MasterReply::LocatedEntries(page) => {
                for entry in &mut page.entries {
                    entry.status.write_access.has_writer = self.has_writer(entry.status.node);
                }
            }
            MasterReply::Status(status) if !status.directory => fill(status.node, &mut status.write_access),
            MasterReply::Edited { edits } => {
                for edit in edits {
                    if let Edited::Admitted { file, access } = edit {
                        fill(*file, access);
                    }
                }
            }
            _ => {}
        }
    }

    /// Returns the outermost directory with a byte limit above a file, and the bytes by which the file may
    /// grow.
    fn room_of(&self, file: FileId) -> Option<(FileId, u64)> {
        if self.quotas.is_empty() {
            return None;
        }
        let node = self.namespace.node(file)?;
        if self.namespace.links_of(file).nth(MAX_LINKS).is_some() {
            return Some((file, 0));
        }
        let parents = self.namespace.parents_of(file, &node);
        let link_count = parents.values().sum::<u64>().max(1);
        let former = self.former_directory(file);
        let uncharged = former.and(node.file()).map_or(0, |file| file.length);
        let quotas = parents.keys().copied().chain(former).flat_map(|parent| self.quotas_above(parent));
        let rooms = quotas.filter_map(|(directory, limits)| {
            let used = self.counters(directory)?.bytes.saturating_add(uncharged);
            Some((directory, limits.bytes?.saturating_sub(used) / link_count))
        });
        rooms.reduce(|inner, outer| (outer.0, inner.1.min(outer.1)))
    }
}
