//! Finds the small files of a directory for a client that prefetches them.

use alloc::vec::Vec;

use cairn_core_catalog::Catalog;
use cairn_core_types::error::MasterError;
use cairn_core_types::message::{FileKind, Identity, SmallFiles};
use cairn_core_types::page::EntryPage;

/// Returns the small files that `identity` may read among the entries after the name `after`. The plan has no
/// replicas yet.
pub(crate) fn find(
    catalog: &Catalog,
    identity: &Identity,
    path: &str,
    after: Option<&str>,
) -> Result<SmallFiles, MasterError> {
    let EntryPage { entries, .. } = catalog.list(identity, path, after, SmallFiles::MAX_ENTRIES)?;
    let mut located = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        let is_regular = !entry.directory && entry.kind == FileKind::Regular;
        if !is_regular || entry.growing || !(1..=SmallFiles::MAX_FILE_BYTES).contains(&entry.length) {
            continue;
        }
        // This checks the permission to read.
        let Ok(mut plan) = catalog.plan_by_content_id(identity, entry.id, 0, entry.length, 1) else {
            continue;
        };
        let Some(extent) = plan.extents.pop().filter(|extent| extent.length == plan.length) else { continue };
        bytes += extent.length;
        if bytes > SmallFiles::MAX_BYTES {
            break;
        }
        located.push((plan.file, extent));
    }
    located.sort_by_key(|(_, extent)| (extent.chunk.chunk, extent.chunk_offset));
    Ok(SmallFiles::from_extents(located))
}
