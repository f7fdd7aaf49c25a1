//! A thread's capabilities, and the files that they cover.

use rustix::thread::CapabilitySet;

use super::{field, read};

/// The contents of `uid_map` or `gid_map`: the first id inside the user namespace, the first outside, and
/// their number.
#[derive(Debug, Default)]
pub(super) struct IdMap(Vec<[u64; 3]>);

impl IdMap {
    pub(super) fn parse(text: &str) -> IdMap {
        let numbers: Vec<u64> = text.split_whitespace().filter_map(|number| number.parse().ok()).collect();
        IdMap(numbers.as_chunks().0.to_vec())
    }

    fn covers(&self, outer_id: u32) -> bool {
        self.0.iter().any(|[_, outer, count]| (*outer..outer + count).contains(&outer_id.into()))
    }

    pub(super) fn to_outer(&self, inner_id: u32) -> Option<u32> {
        let id = u64::from(inner_id);
        let [inner, outer, _] =
            self.0.iter().find(|[inner, _, count]| (*inner..inner + count).contains(&id))?;
        u32::try_from(id - inner + outer).ok()
    }
}

/// What a thread may do on its own. An overlay acts with the privileges of its creator instead, which `/proc`
/// does not show.
#[derive(Debug)]
pub(crate) struct Privileges {
    effective: CapabilitySet,
    /// The group for file systems, and the supplementary ones.
    groups: Vec<u32>,
    /// The users and the groups of its user namespace, unless that is the one of this process.
    maps: Option<(IdMap, IdMap)>,
}

impl Privileges {
    /// Returns `None` if the thread is not visible.
    pub(crate) fn of(thread: u32) -> Option<Privileges> {
        let status = read(thread, "status")?;
        let effective = u64::from_str_radix(field(&status, "CapEff")?, 16).ok()?;
        let primary_group = field(&status, "Gid")?.split_whitespace().nth(3);
        let groups = field(&status, "Groups")?.split_whitespace().chain(primary_group);
        let namespace = |thread| std::fs::read_link(format!("/proc/{thread}/ns/user")).ok();
        let map = |file| IdMap::parse(&read(thread, file).unwrap_or_default());
        let is_in_own_namespace = namespace(thread) == namespace(std::process::id());
        Some(Privileges {
            effective: CapabilitySet::from_bits_retain(effective),
            groups: groups.filter_map(|id| id.parse().ok()).collect(),
            maps: (!is_in_own_namespace).then(|| (map("uid_map"), map("gid_map"))),
        })
    }

    /// Returns whether the thread is in another user namespace than this process.
    pub(crate) fn is_confined(&self) -> bool {
        self.maps.is_some()
    }

    /// Returns whether the thread has a capability for the whole machine.
    pub(crate) fn has(&self, capability: CapabilitySet) -> bool {
        !self.is_confined() && self.effective.contains(capability)
    }

    /// Returns the capabilities that apply to a file with this owner and group.
    pub(crate) fn over(&self, (uid, gid): (u32, u32)) -> CapabilitySet {
        let is_covered =
            self.maps.as_ref().is_none_or(|(users, groups)| users.covers(uid) && groups.covers(gid));
        if is_covered { self.effective } else { CapabilitySet::empty() }
    }

    /// Returns whether the thread is in a file's group, or has the capability that counts as that.
    pub(crate) fn keeps_set_group_id(&self, owner: (u32, u32)) -> bool {
        self.groups.contains(&owner.1) || self.over(owner).contains(CapabilitySet::FSETID)
    }

    /// Returns a file's owner and group as they appear through a mount that maps ids as the thread's user
    /// namespace does.
    pub(crate) fn mapped(&self, (uid, gid): (u32, u32)) -> Option<(u32, u32)> {
        let (users, groups) = self.maps.as_ref()?;
        users.to_outer(uid).zip(groups.to_outer(gid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_of_a_user_namespace_cover_only_its_own_files() {
        let map = || IdMap::parse("0 1000 1\n1 100000 65536\n");
        let root =
            Privileges { effective: CapabilitySet::FSETID, groups: vec![7], maps: Some((map(), map())) };
        let owners = [(1000, 165_535), (1000, 165_536), (0, 1000), (0, 7)];
        assert_eq!(owners.map(|owner| root.keeps_set_group_id(owner)), [true, false, false, true]);
        assert!(!root.has(CapabilitySet::FSETID));
        assert_eq!([root.mapped((0, 2)), root.mapped((0, 65_537))], [Some((1000, 100_001)), None]);
    }
}
