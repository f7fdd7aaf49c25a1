//! What a mirror or a promotion must know about a tree: which files have lost data, and which paths have
//! settings.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::Catalog;
use crate::files::chunks::Chunk;
use crate::files::file::Extent;
use crate::names::namespace::Namespace;
use crate::names::path::Path;
use crate::snapshots::lookup::Located;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::message::{Identity, MasterReply};

/// The most paths in one page.
const MAX_PATHS: usize = 200;

/// Returns the name after `current` in a depth-first walk of `top`.
fn next_name(namespace: &Namespace, top: FileId, mut current: FileId) -> Option<FileId> {
    let mut next = namespace.named_entries(current, "").next();
    while next.is_none() && current != top {
        let node = namespace.node(current)?;
        next = namespace.named_entries(node.parent, &format!("{}\0", node.name)).next();
        current = node.parent;
    }
    next.map(|(_, name)| name)
}

impl Catalog {
    /// Returns a page of the names at or below `path` whose files have lost data, and the cursor of the next
    /// page. It examines about `budget` names and extents.
    pub fn lost_files(
        &self,
        identity: &Identity,
        path: &str,
        (after, budget): (Option<FileId>, usize),
        is_available: impl Fn(ChunkId, &Chunk) -> bool,
    ) -> Result<(Vec<String>, Option<FileId>), MasterError> {
        let Located { namespace, id: top, .. } = self.locate(identity, &Path::parse(path)?)?;
        let is_lost = |extent: Extent| {
            self.chunk(extent.chunk).is_none_or(|chunk| {
                let end = u64::from(extent.offset) + u64::from(extent.length);
                !is_available(extent.chunk, &chunk)
                    || chunk.sealed(extent.chunk).is_some_and(|sealed| sealed.length < end)
            })
        };
        // If the cursor's name has been removed, its successor is unknown, so start over.
        let mut next = match after.filter(|after| namespace.is_below(*after, top)) {
            Some(after) => next_name(namespace, top, after),
            None => Some(top),
        };
        let mut paths = Vec::new();
        let mut examined = 0;
        while let Some(name) = next {
            let id = namespace.link_target(name);
            examined += 1;
            if let Some(file) = namespace.existing_node(id).file() {
                let mut extents = namespace.extents.from(id, file, 0).inspect(|_| examined += 1);
                if extents.any(|(.., extent)| is_lost(extent)) {
                    paths.extend(namespace.path_below(top, name));
                }
            }
            next = next_name(namespace, top, name);
            if examined >= budget || paths.len() >= MAX_PATHS {
                return Ok((paths, next.map(|_| name)));
            }
        }
        Ok((paths, None))
    }

    /// See [`cairn_core_types::message::MasterRequest::ListSettings`].
    pub fn settings_below(&self, identity: &Identity, path: &str) -> Result<MasterReply, MasterError> {
        self.require_root(identity)?;
        let top = self.live_directory(identity, path)?;
        let paths = |ids: &mut dyn Iterator<Item = FileId>| {
            ids.filter(|id| *id != top && self.is_below(*id, top)).filter_map(|id| self.path_of(id)).collect()
        };
        Ok(MasterReply::SettingPaths {
            quotas: paths(&mut self.quota_limits().map(|(directory, _)| directory)),
            classes: paths(&mut self.classes.assigned.keys().copied()),
            schedules: paths(&mut self.snapshots.scheduled_directories()),
            feeds: paths(&mut self.feeds.directories()),
        })
    }
}
