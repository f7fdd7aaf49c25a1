//! Resolves the storage class that applies to a file or directory from its names, the directories above them,
//! and their floors.

use alloc::vec::Vec;

use super::floors::Floor;
use super::{max_setting, target_if_in_snapshot};
use crate::Catalog;
use crate::names::namespace::{NOWHERE, ROOT};
use crate::names::node::Node;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{ClassSetting, StorageClass, Versioning};

/// A class, and the file or directory that it comes from.
pub(crate) type Source = (FileId, ClassSetting);

pub(crate) struct ResolvedClass {
    /// `None` is the default class.
    pub(crate) class: Option<Source>,
    /// Whether a path leads to the node.
    pub(crate) is_reachable: bool,
}

/// What the path of one name contributes.
#[derive(Clone, Copy)]
pub(super) struct NameClass {
    /// The nearest class that is set on the path.
    pub(super) nearest: Option<Source>,
    /// All floors between the name and that class, combined.
    pub(super) floor: Floor,
    /// The node that has the nearest of those floors.
    floor_at: FileId,
    /// False if the name is in the trash.
    is_reachable: bool,
    /// The state of the versioned bucket on the path.
    bucket: Option<Versioning>,
}

/// The default class of a file that was stored with this number of replicas.
pub(super) fn default_class(replicas: u8) -> ClassSetting {
    ClassSetting { class: StorageClass::Standard, replicas }
}

impl Catalog {
    /// The class that applies to a file or directory. The default class has `default_replicas`. Callers that
    /// need only the medium may pass 0.
    pub(crate) fn resolve_class(&self, id: FileId, default_replicas: u8) -> ResolvedClass {
        let default = default_class(default_replicas);
        if self.namespace.links_of(id).next().is_none() {
            let name = self.name_class(id, id);
            return ResolvedClass { class: self.with_floor(name, default), is_reachable: name.is_reachable };
        }
        let names = self.name_classes(id);
        let is_reachable = names.iter().any(|name| name.is_reachable);
        let classes = names.iter().map(|name| self.with_floor(*name, default));
        let rank = |keeping: ClassSetting| (keeping.class, keeping.replicas);
        if self.rules.level < levels::CLASS_INHERITANCE {
            // Records of earlier levels chose one name, and ranked the default class as if it had no
            // replicas.
            let chosen =
                classes.max_by_key(|class| rank(class.map_or(default_class(0), |(_, keeping)| keeping)));
            return ResolvedClass { class: chosen.flatten(), is_reachable };
        }
        let combined =
            classes.clone().map(|class| class.map_or(default, |(_, keeping)| keeping)).reduce(max_setting);
        if combined == Some(default) && classes.clone().any(|class| class.is_none()) {
            return ResolvedClass { class: None, is_reachable };
        }
        let source = classes.flatten().max_by_key(|(_, keeping)| rank(*keeping));
        ResolvedClass { class: source.map(|(source, _)| source).zip(combined), is_reachable }
    }

    /// The files and directories whose `cold` settings decide when the chunks of a cold file are
    /// erasure-coded.
    pub(super) fn cold_sources(&self, id: FileId) -> Vec<FileId> {
        if self.rules.level < levels::CLASS_INHERITANCE {
            return self.resolve_class(id, 0).class.into_iter().map(|(source, _)| source).collect();
        }
        let classes = self.name_classes(id).into_iter().filter_map(|name| name.nearest);
        classes.filter(|(_, keeping)| keeping.class == StorageClass::Cold).map(|(source, _)| source).collect()
    }

    /// The number of replicas that a file has while no class applies to it; 0 for anything else.
    pub fn default_replicas(&self, id: FileId) -> u8 {
        let id = self.namespace.link_target(id);
        let node = self.namespace.node(id);
        node.as_ref()
            .and_then(Node::file)
            .map_or(0, |file| self.classes.original_options(id, file).replication)
    }

    /// One entry for each name that counts: names in the trash count only if the file has no others.
    fn name_classes(&self, id: FileId) -> Vec<NameClass> {
        let mut names: Vec<NameClass> =
            self.namespace.links_of(id).map(|name| self.name_class(id, name)).collect();
        if names.is_empty() {
            names.push(self.name_class(id, id));
        }
        if names.iter().any(|name| name.is_reachable) {
            names.retain(|name| name.is_reachable);
        }
        names
    }

    /// Walks from one name of a file up to the root. A file with a single name is its own name.
    pub(super) fn name_class(&self, file: FileId, name: FileId) -> NameClass {
        let mut resolved = NameClass {
            nearest: None,
            floor: Floor::NONE,
            floor_at: NOWHERE,
            is_reachable: false,
            bucket: None,
        };
        if file != name {
            self.visit(file, &mut resolved);
        }
        let mut ancestor = name;
        loop {
            self.visit(ancestor, &mut resolved);
            resolved.bucket = resolved.bucket.or_else(|| self.bucket_state(ancestor));
            match self.namespace.node(ancestor) {
                _ if ancestor == ROOT => return NameClass { is_reachable: true, ..resolved },
                Some(node) if node.parent != NOWHERE => ancestor = node.parent,
                _ => return resolved,
            }
        }
    }

    /// A class that is set on a node hides the node's own floor and everything above it.
    fn visit(&self, id: FileId, resolved: &mut NameClass) {
        resolved.nearest =
            resolved.nearest.or_else(|| self.classes.assigned.get(&id).map(|keeping| (id, *keeping)));
        if resolved.nearest.is_none()
            && let Some(floor) = self.classes.floors.get(id)
        {
            if resolved.floor == Floor::NONE {
                resolved.floor_at = id;
            }
            resolved.floor = resolved.floor.and(floor);
        }
    }

    /// The class of one name, raised to its floor and to what its bucket requires.
    fn with_floor(&self, name: NameClass, default: ClassSetting) -> Option<Source> {
        let (source, keeping) = self.with_floor_of_moves(name, default)?;
        match name.bucket {
            Some(_) if keeping.class == StorageClass::Scratch => None,
            Some(bucket) if bucket.has_object_lock => {
                Some((source, ClassSetting { replicas: keeping.replicas.max(default.replicas), ..keeping }))
            }
            _ => Some((source, keeping)),
        }
    }

    fn with_floor_of_moves(&self, name: NameClass, default: ClassSetting) -> Option<Source> {
        let root_class = || self.classes.assigned.get(&ROOT).copied().unwrap_or(default);
        let floors = name.floor.class.into_iter().chain(name.floor.includes_default.then(root_class));
        let Some(minimum) = floors.reduce(max_setting) else { return name.nearest };
        match name.nearest {
            Some((source, keeping)) => Some((source, target_if_in_snapshot(keeping, minimum))),
            None => Some((name.floor_at, max_setting(default, minimum)))
                .filter(|(_, keeping)| *keeping != default),
        }
    }
}
