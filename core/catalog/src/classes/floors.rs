//! Only the owner of a file or directory, or root, may set its storage class. Moving it must not get around
//! that rule, although a move needs permissions on the two directories only. When another user moves a node,
//! the class that applied to it until then stays with it as a *floor*: classes above the node can raise its
//! redundancy, but not lower it. The floor ends when the owner or root moves the node or sets its class.

use super::max_setting;
use super::resolve::{NameClass, default_class};
use crate::Catalog;
use crate::apply::Plan;
use crate::changes::{Rename, Restore};
use crate::command::Change;
use crate::names::namespace::ROOT;
use crate::names::node::{Kind, Node};
use crate::names::permission::ROOT_USER;
use crate::tree::Tree;
use crate::tree::number::key;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{ClassSetting, StorageClass};

/// A row stores a class as its index in this list.
const CLASSES: [StorageClass; 4] =
    [StorageClass::Scratch, StorageClass::Standard, StorageClass::Hot, StorageClass::Cold];

/// The minimum redundancy of a node and of everything below it that has no nearer class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Floor {
    /// The class of the former location.
    pub(super) class: Option<ClassSetting>,
    /// The former location had the cluster-wide class: that of the root directory, or else the default. It is
    /// resolved on each use, so that root can still change it for all files.
    pub(super) includes_default: bool,
}

impl Floor {
    pub(super) const NONE: Floor = Floor { class: None, includes_default: false };
    const DEFAULT: Floor = Floor { class: None, includes_default: true };

    /// The floor that satisfies both.
    pub(super) fn and(self, other: Floor) -> Floor {
        Floor {
            class: self.class.into_iter().chain(other.class).reduce(max_setting),
            includes_default: self.includes_default || other.includes_default,
        }
    }

    /// The floor that preserves the current class of a name.
    fn preserving(name: NameClass) -> Floor {
        name.floor.and(match name.nearest {
            Some((source, keeping)) if source != ROOT => Floor { class: Some(keeping), ..Floor::NONE },
            _ => Floor::DEFAULT,
        })
    }
}

/// All floors, by node. A row has one byte for `includes_default`, followed by class and replicas if the
/// floor has a class.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Floors(pub(crate) Tree);

impl Floors {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, id: FileId) -> Option<Floor> {
        if self.is_empty() {
            return None;
        }
        let (includes_default, rest) = self.0.get(&key(id.0))?.split_first()?;
        let class = match *rest {
            [class, replicas] => Some(ClassSetting { class: *CLASSES.get(usize::from(class))?, replicas }),
            _ => None,
        };
        Some(Floor { class, includes_default: *includes_default != 0 })
    }

    fn set(&mut self, id: FileId, floor: Floor) {
        let includes_default = u8::from(floor.includes_default);
        match floor.class {
            Some(ClassSetting { class, replicas }) => {
                let index = CLASSES.iter().take_while(|other| **other != class).count() as u8;
                self.0.insert(&key(id.0), &[includes_default, index, replicas])
            }
            None => self.0.insert(&key(id.0), &[includes_default]),
        };
    }

    pub(super) fn remove(&mut self, id: FileId) {
        if !self.is_empty() {
            self.0.remove(&key(id.0));
        }
    }
}

impl Catalog {
    /// Sets or removes the floor of the node that `plan`, the plan of `change`, is about to move.
    pub(crate) fn update_floor(&mut self, change: &Change, plan: &Plan<'_>) {
        if self.rules.level < levels::CLASS_INHERITANCE {
            return;
        }
        let user = || Catalog::user_of(change);
        match plan {
            Plan::Rename(rename) | Plan::Move(rename) => self.update_floor_on_rename(user(), rename),
            Plan::Exchange(renames) => {
                renames.iter().for_each(|rename| self.update_floor_on_rename(user(), rename))
            }
            Plan::Publish(publish) => {
                publish.rename().into_iter().for_each(|rename| self.update_floor_on_rename(user(), rename));
            }
            Plan::Restore(restore) => self.update_floor_on_restore(user(), restore),
            _ => {}
        }
    }

    fn update_floor_on_rename(&mut self, user: &str, rename: &Rename<'_>) {
        let id = rename.node;
        let node = self.namespace.existing_node(rename.node);
        if node.parent == rename.to.parent || matches!(node.kind, Kind::Special(..)) {
            return;
        }
        if self.may_set_class(user, id) {
            return self.remove_floors(id);
        }
        let floor = Floor::preserving(self.name_class(id, id));
        self.classes.floors.set(id, floor);
    }

    fn update_floor_on_restore(&mut self, user: &str, restore: &Restore) {
        let Some(deleted) = self.trash.entry(restore.entry) else { return };
        let id = deleted.node;
        let former = self.directory_for(&deleted.path).unwrap_or(ROOT);
        if self.may_set_class(user, id) {
            return self.remove_floors(id);
        }
        let former = self.name_class(former, former);
        let mut floor = Floor::preserving(former).and(self.classes.floors.get(id).unwrap_or(Floor::NONE));
        // The trash remembers only a path, at which the user may have put a directory of their own since.
        if former.nearest.is_some_and(|(source, _)| self.may_set_class(user, source)) {
            floor = floor.and(Floor::DEFAULT);
        }
        self.classes.floors.set(id, floor);
    }

    /// A link followed by an unlink is a move. So if `user` removes a name of another user's file from a
    /// directory whose class `user` does not control, the class of that name becomes a floor for the
    /// remaining names.
    pub(crate) fn update_floor_on_unlink(&mut self, user: &str, name: FileId) {
        let Node { kind: Kind::HardLink(file), parent, .. } = self.namespace.existing_node(name) else {
            return;
        };
        if self.rules.level >= levels::CLASS_INHERITANCE
            && !self.may_set_class(user, file)
            && !self.may_set_class(user, parent)
        {
            let floor = Floor::preserving(self.name_class(file, name));
            self.classes.floors.set(file, floor);
        }
    }

    /// Adds the floor of `from` to that of `to`, which a snapshot restore has created in its place.
    pub(crate) fn inherit_floor(&mut self, from: FileId, to: FileId) {
        let floors = &mut self.classes.floors;
        if let Some(floor) = floors.get(from) {
            floors.set(to, floor.and(floors.get(to).unwrap_or(Floor::NONE)));
        }
    }

    /// Removes the floor of a name, and the one that its file got while it had a single name.
    fn remove_floors(&mut self, name: FileId) {
        self.classes.floors.remove(name);
        self.classes.floors.remove(self.namespace.link_target(name));
    }

    /// Removes the floors of a node and of all its names.
    pub(super) fn remove_all_floors(&mut self, id: FileId) {
        for name in self.namespace.links_of(id).chain([id]) {
            self.classes.floors.remove(name);
        }
    }

    fn owner_name(&self, id: FileId) -> Option<&str> {
        let node = self.namespace.node(self.namespace.link_target(id))?;
        Some(self.namespace.names.text(node.owner))
    }

    pub(crate) fn may_set_class(&self, user: &str, id: FileId) -> bool {
        user == ROOT_USER || self.owner_name(id) == Some(user)
    }

    /// Whether the file `to`, which has replaced another, takes over that file's class. A class that lowers
    /// its redundancy is taken over only if its owner or root both chose the class and did the replacing.
    pub(super) fn may_inherit(
        &self,
        from: FileId,
        keeping: ClassSetting,
        to: FileId,
        is_by_owner: bool,
    ) -> bool {
        let is_own_choice = self.owner_name(from).is_some_and(|owner| self.may_set_class(owner, to));
        if self.rules.level < levels::CLASS_INHERITANCE || is_by_owner && is_own_choice {
            return true;
        }
        // The files below a directory may have any number of replicas.
        if self.is_directory(to) {
            return false;
        }
        let replicas = self.default_replicas(to);
        let current =
            self.resolve_class(to, replicas).class.map_or(default_class(replicas), |(_, current)| current);
        max_setting(keeping, current) == keeping
    }
}
