//! The rules for modes, owners, times, ACLs, extended attributes and storage classes.

use cairn_core::message::{FileKind, Identity, Keeping, Xattr};
use cairn_core::time::UnixNs;

use super::lookup::ancestors;
use super::rights::{Acl, READ, SET_ID, STICKY, WRITE, is_root};
use super::{Allowed, Entry, Kind, NodeId, Refusal, State, Time, require};
use crate::file_system::Attempt;

impl State {
    fn owned(&self, user: &Identity, path: &str, is_by_id: bool) -> Allowed<NodeId> {
        let id = self.changeable(user, path, is_by_id)?;
        require(self.nodes[&id].rights.is_owned_by(user), Refusal::Denied).map(|()| id)
    }

    pub(super) fn chmod(&mut self, attempt: &Attempt, path: &str, mode: u16) -> Allowed {
        let user = &attempt.identity();
        let id = self.changeable(user, path, attempt.is_by_id())?;
        let node = &self.nodes[&id];
        // A write clears the set-ID bits, so a request by id may do just that with a writer's permission.
        let changed = node.rights.mode() ^ mode;
        let only_clears_set_id =
            changed & !(node.rights.special & SET_ID) == 0 && (changed != 0 || mode & SET_ID == 0);
        if attempt.is_by_id() && node.file().is_some() && only_clears_set_id {
            require(node.rights.is_owned_by(user) || self.grants_by_id(user, id, WRITE), Refusal::Denied)?;
            self.node_mut(id).rights.special &= !changed;
        } else {
            require(node.rights.is_owned_by(user), Refusal::Denied)?;
            self.node_mut(id).rights.set_mode(user, mode);
        }
        Ok(())
    }

    pub(super) fn chown(
        &mut self,
        attempt: &Attempt,
        path: &str,
        owner: Option<&str>,
        group: Option<&str>,
    ) -> Allowed {
        let user = &attempt.identity();
        let id = self.owned(user, path, attempt.is_by_id())?;
        let node = self.node_mut(id);
        let owner = owner.unwrap_or(&node.rights.owner).to_owned();
        let group = group.unwrap_or(&node.rights.group).to_owned();
        let may_take_group = group == node.rights.group || user.groups.contains(&group);
        require(is_root(user) || owner == node.rights.owner && may_take_group, Refusal::Denied)?;
        if !node.is_directory() {
            node.rights.clear_set_id(user);
            node.xattrs.remove(Xattr::CAPABILITY);
        }
        node.rights.owner = owner;
        node.rights.group = group;
        Ok(())
    }

    pub(super) fn touch(&mut self, attempt: &Attempt, path: &str, modified: UnixNs) -> Allowed {
        let id = self.owned(&attempt.identity(), path, attempt.is_by_id())?;
        let node = self.node_mut(id);
        // The seal of a tail sets the time again.
        node.modified = if node.may_have_tail() { Time::Unknown } else { Time::Set(modified) };
        Ok(())
    }

    /// Follows xattr(7).
    pub(super) fn set_xattr(
        &mut self,
        user: &Identity,
        path: &str,
        (name, value): (&str, Option<&str>),
        must_exist: Option<bool>,
    ) -> Allowed {
        let id = self.changeable(user, path, true)?;
        let node = &self.nodes[&id];
        let needs_owner = matches!(node.kind, Kind::Special(..))
            || node.is_directory() && node.rights.special & STICKY != 0;
        require(
            node.rights.is_owned_by(user) || !needs_owner && self.grants_by_id(user, id, WRITE),
            Refusal::Denied,
        )?;
        let is_implied_by_write = name == Xattr::CAPABILITY && value.is_none();
        require(name.starts_with(Xattr::USER) || is_implied_by_write || is_root(user), Refusal::Denied)?;
        require(
            must_exist.is_none_or(|exists| exists == node.xattrs.contains_key(name)),
            Refusal::PreconditionFails,
        )?;
        let xattrs = &mut self.node_mut(id).xattrs;
        match value {
            Some(value) => xattrs.insert(name.into(), value.into()),
            None => xattrs.remove(name),
        };
        Ok(())
    }

    /// Returns the extended attributes that a user gets for a node that it can reach.
    pub(in crate::file_system) fn visible_xattrs(
        &self,
        user: &Identity,
        entry: &Entry,
    ) -> Allowed<Vec<(String, String)>> {
        let rights = &entry.node.rights;
        let is_live_owner =
            !entry.is_frozen && (rights.is_owned_by(user) || self.leases.grants(user, entry.id, READ));
        require(is_live_owner || rights.grants(user, READ), Refusal::Denied)?;
        let is_visible = |(name, _): &(String, String)| is_root(user) || !name.starts_with(Xattr::TRUSTED);
        Ok(entry.node.xattrs.clone().into_iter().filter(is_visible).collect())
    }

    fn owned_with_acls(&self, user: &Identity, path: &str) -> Allowed<NodeId> {
        let id = self.owned(user, path, true)?;
        require(self.nodes[&id].file_kind() != Some(FileKind::Link), Refusal::WrongType).map(|()| id)
    }

    pub(super) fn set_access_acl(&mut self, user: &Identity, path: &str, acl: &Acl) -> Allowed {
        let id = self.owned_with_acls(user, path)?;
        self.node_mut(id).rights.set_access(user, acl);
        Ok(())
    }

    pub(super) fn set_default_acl(&mut self, user: &Identity, path: &str, acl: Option<&Acl>) -> Allowed {
        let id = self.owned_with_acls(user, path)?;
        require(acl.is_none() || self.nodes[&id].is_directory(), Refusal::WrongType)?;
        self.node_mut(id).rights.default = acl.cloned();
        Ok(())
    }

    /// Checks that a user may set a class. A standby's own class can change, because it is not mirrored.
    pub(super) fn check_class(&self, user: &Identity, path: &str) -> Allowed {
        require(!super::is_in_snapshot(path), Refusal::ReadOnly)?;
        let entry = self.look_up(user, path)?;
        require(entry.node.rights.is_owned_by(user), Refusal::Denied)?;
        require(!matches!(entry.node.kind, Kind::Special(..)), Refusal::WrongType)
    }

    pub(in crate::file_system) fn record_class(&mut self, path: &str, class: Option<Keeping>) {
        let Some((id, classes)) = self.id(path).zip(self.classes.as_mut()) else { return };
        match class {
            Some(class) => classes.insert(id, class),
            None => classes.remove(&id),
        };
    }

    /// Returns the closest path at or above `path` that has a class, and that class.
    pub(in crate::file_system) fn class_at<'a>(&self, path: &'a str) -> Option<(&'a str, Keeping)> {
        let class_of = |prefix| Some((prefix, *self.classes.as_ref()?.get(&self.id(prefix)?)?));
        ancestors(path).chain([path]).filter_map(class_of).last()
    }
}
