//! The paths that a cycle must visit: those that differ between the base and the next snapshot, and their
//! ancestors.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use super::{Result, Versions};
use crate::Caller;
use cairn_core_types::message::{ChangedNode, MasterReply, MasterRequest};

/// Where the node at a path of the next snapshot was in the base.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Origin {
    /// `None` for a node that is new to the tree.
    pub(super) path: Option<String>,
    /// The file has at most grown since.
    pub(super) keeps_content: bool,
}

/// The names to visit, by directory. A name has an origin if its node has changed.
#[derive(Debug, Default)]
pub(super) struct Changes {
    directories: BTreeMap<String, BTreeMap<String, Option<Origin>>>,
    includes_all: bool,
}

impl Changes {
    pub(super) fn all() -> Changes {
        Changes { includes_all: true, ..Changes::default() }
    }

    pub(super) async fn read<S: Caller, T>(versions: Versions<'_, S, T>) -> Result<Changes> {
        let source = &versions.mirror.source;
        let mut changes = Changes { includes_all: versions.base.is_none(), ..Changes::default() };
        let mut remaining = versions.base.map(|base| (base, Vec::new()));
        while let Some((base, position)) = remaining {
            let path = source.path.into();
            let from = base.into();
            let to = versions.next.into();
            let (nodes, next) =
                match source.master(MasterRequest::ListChangedNodes { path, from, to, position }).await? {
                    MasterReply::ChangedNodes { nodes, next } => (nodes, next),
                    other => return Err(source.unexpected(&other)),
                };
            for ChangedNode { old_path, new_path, linked_file, keeps_content, .. } in nodes {
                let new_paths = match linked_file {
                    Some(file) => source.hard_links(file).await?,
                    None => Vec::from_iter(new_path),
                };
                old_path.iter().for_each(|path| changes.insert(path, None));
                let origin = Origin { path: old_path, keeps_content };
                new_paths.iter().for_each(|path| changes.insert(path, Some(origin.clone())));
            }
            remaining = next.map(|position| (base, position));
        }
        Ok(changes)
    }

    fn insert(&mut self, mut path: &str, mut origin: Option<Origin>) {
        while let Some((parent, name)) = path.rsplit_once('/') {
            let names = self.directories.entry(parent.into()).or_default();
            let is_known = !names.is_empty();
            let entry = names.entry(name.into()).or_default();
            *entry = origin.take().or(entry.take());
            if is_known {
                break;
            }
            path = parent;
        }
    }

    fn get(&self, path: &str) -> Option<&Option<Origin>> {
        let (parent, name) = path.rsplit_once('/')?;
        self.directories.get(parent)?.get(name)
    }

    /// Returns the origin of the top directory.
    pub(super) fn top_origin(&self) -> Origin {
        Origin { path: (!self.includes_all).then(String::new), keeps_content: false }
    }

    /// Returns the origin of the entry at `path`. An unchanged node has moved with its directory.
    pub(super) fn origin_of(&self, path: &str, directory: &Origin) -> Origin {
        self.get(path).cloned().flatten().unwrap_or_else(|| {
            let name = path.rfind('/').map_or("", |start| &path[start..]);
            let path = directory.path.as_ref().map(|directory| [directory, name].concat());
            Origin { keeps_content: path.is_some(), path }
        })
    }

    /// Returns up to `limit` names to visit in a directory that has stayed in place.
    pub(super) fn names_after(&self, directory: &str, after: Option<&str>, limit: usize) -> Vec<String> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let names =
            self.directories.get(directory).into_iter().flat_map(|names| names.range::<str, _>(range));
        names.take(limit).map(|(name, _)| name.clone()).collect()
    }

    /// Whether the cycle leaves the name at `path` as it is in the base.
    pub(super) fn is_untouched(&self, path: &str) -> bool {
        let has_moved = |directory: &str| {
            self.get(directory)
                .and_then(Option::as_ref)
                .is_some_and(|origin| origin.path.as_deref() != Some(directory))
        };
        let mut ancestors = path.match_indices('/').map(|(end, _)| &path[..end]);
        !self.includes_all && self.get(path).is_none() && !ancestors.any(has_moved)
    }
}
