//! The table of extended ACL entries, which nodes refer to by number.
//!
//! A mode holds the owner, mask and other bits, so neither `chmod` nor inheritance adds a row. Rows are never
//! changed or removed. Every snapshot can therefore use the current table, and equal numbers mean equal
//! entries.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::tree::Tree;
use crate::tree::number::{put, put_key, take};
use cairn_core_types::access::acl::{Acl, ExtendedAcl, Qualifier};

// The first byte of a key.
/// Followed by a number. The value is the encoded entries.
const BY_NUMBER: u8 = 0;
/// Followed by encoded entries. The value is their number.
const BY_ENTRIES: u8 = 1;
/// Followed by a user's name. The value is the number of rows that the user has added.
const ADDED_BY: u8 = 2;
/// The value is the number of rows.
const COUNT: u8 = 3;

/// The number of a row, or 0 for an ACL without extended entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct AclNumber(pub(crate) u32);

/// The ACLs of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct AclNumbers {
    pub(crate) access: AclNumber,
    /// The nine mode bits and the extended entries of a directory's default ACL.
    pub(crate) default: Option<(u16, AclNumber)>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct AclTable(pub(crate) Tree);

/// An empty table adds nothing, so that logs of earlier feature levels keep their digests.
impl Hash for AclTable {
    fn hash<H: Hasher>(&self, state: &mut H) {
        if !self.0.is_empty() {
            self.0.hash(state);
        }
    }
}

impl AclTable {
    pub(crate) fn len(&self) -> u64 {
        self.number_at(&[COUNT]).unwrap_or(0)
    }

    /// Returns the number of rows that `user` has added.
    pub(crate) fn added_by(&self, user: &str) -> u64 {
        self.number_at(&user_key(user)).unwrap_or(0)
    }

    pub(crate) fn contains(&self, entries: &ExtendedAcl) -> bool {
        self.0.get(&entries_key(entries)).is_some()
    }

    pub(crate) fn entries(&self, number: AclNumber) -> Option<ExtendedAcl> {
        if number == AclNumber(0) { None } else { decode(self.0.get(&number_key(number))?) }
    }

    pub(crate) fn default_acl(&self, acls: AclNumbers) -> Option<Acl> {
        acls.default.map(|(mode, number)| Acl::new(mode, self.entries(number)))
    }

    /// Returns the number of `entries`. If they are new, they are added on behalf of `user`.
    pub(crate) fn intern(&mut self, entries: Option<&ExtendedAcl>, user: &str) -> AclNumber {
        let Some(key) = entries.map(entries_key) else { return AclNumber(0) };
        if let Some(number) = self.number_at(&key) {
            return AclNumber(number as u32);
        }
        let number = AclNumber(self.len() as u32 + 1);
        self.0.insert(&number_key(number), &key[1..]);
        self.set_number(&key, number.0.into());
        self.set_number(&[COUNT], number.0.into());
        self.set_number(&user_key(user), self.added_by(user) + 1);
        number
    }

    fn number_at(&self, key: &[u8]) -> Option<u64> {
        take(&mut self.0.get(key)?)
    }

    fn set_number(&mut self, key: &[u8], number: u64) {
        let mut row = Vec::new();
        put(&mut row, number);
        self.0.insert(key, &row);
    }
}

fn number_key(number: AclNumber) -> Vec<u8> {
    let mut key = Vec::from([BY_NUMBER]);
    put_key(&mut key, number.0.into());
    key
}

fn user_key(user: &str) -> Vec<u8> {
    [&[ADDED_BY], user.as_bytes()].concat()
}

/// After the prefix come the owning group's bits. Each named entry follows as its bits, with 8 added for a
/// group, the length of its name, and the name.
fn entries_key(entries: &ExtendedAcl) -> Vec<u8> {
    let mut key = Vec::from([BY_ENTRIES, entries.group]);
    for (qualifier, name, bits) in entries.named() {
        key.push(bits | if qualifier == Qualifier::Group { 8 } else { 0 });
        put(&mut key, name.len() as u64);
        key.extend_from_slice(name.as_bytes());
    }
    key
}

fn decode(row: &[u8]) -> Option<ExtendedAcl> {
    let (group, mut row) = row.split_first()?;
    let mut entries = ExtendedAcl { group: *group, ..ExtendedAcl::default() };
    while let Some((bits, mut rest)) = row.split_first() {
        let length = usize::try_from(take(&mut rest)?).ok()?;
        let name;
        (name, row) = rest.split_at_checked(length)?;
        let named = if bits & 8 == 0 { &mut entries.users } else { &mut entries.groups };
        named.insert(core::str::from_utf8(name).ok()?.into(), bits & 7);
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn equal_entries_share_a_row_and_are_read_back(
            all in vec((0..8_u8, btree_map("\\PC{1,60}", 0..8_u8, 0..5), btree_map("[ab]", 0..8_u8, 0..2)), 0..30),
        ) {
            let all: Vec<_> = all.into_iter().map(|(group, users, groups)| ExtendedAcl { group, users, groups }).collect();
            let mut table = AclTable::default();
            let numbers: Vec<_> = all.iter().map(|entries| table.intern(Some(entries), "ann")).collect();
            for (entries, number) in all.iter().zip(numbers) {
                prop_assert_eq!(table.entries(number), Some(entries.clone()));
                prop_assert_eq!(table.intern(Some(entries), "bob"), number);
            }
            let distinct = all.iter().collect::<alloc::collections::BTreeSet<_>>().len() as u64;
            prop_assert_eq!((table.len(), table.added_by("ann"), table.added_by("bob")), (distinct, distinct, 0));
        }

        #[test]
        fn no_row_makes_the_decoder_panic(row in vec(any::<u8>(), 0..40)) {
            decode(&row);
        }
    }
}
