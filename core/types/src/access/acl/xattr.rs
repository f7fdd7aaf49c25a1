//! The encoding of ACLs in Linux's extended attributes.
//!
//! A value is the version, 2, as a little-endian `u32`, and then eight bytes per entry: a `u16` tag, `u16`
//! permissions and a `u32` user or group id. Cairn stores names, so the caller translates the ids.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Acl, AclError, ExtendedAcl, MAX_NAMED_ENTRIES, Qualifier, class_bits, limit_mode};

/// The name of the attribute that holds the access ACL.
pub const ACCESS_NAME: &str = "system.posix_acl_access";
/// The name of the attribute that holds a directory's default ACL.
pub const DEFAULT_NAME: &str = "system.posix_acl_default";

const VERSION: u32 = 2;
const ENTRY_BYTES: usize = 8;
const UNDEFINED_ID: u32 = u32::MAX;

// Entries are sorted by tag.
const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

/// Encodes `acl`, without the entries whose names `id_of` does not know. If several names have the same id,
/// the first one is shown.
pub fn encode(acl: &Acl, mut id_of: impl FnMut(Qualifier, &str) -> Option<u32>) -> Vec<u8> {
    let mut entries = BTreeMap::from([
        ((OWNER, UNDEFINED_ID), class_bits(acl.mode, 6)),
        ((OWNING_GROUP, UNDEFINED_ID), acl.owning_group()),
        ((OTHER, UNDEFINED_ID), class_bits(acl.mode, 0)),
    ]);
    entries.extend(acl.mask().map(|mask| ((MASK, UNDEFINED_ID), mask)));
    for (qualifier, name, bits) in acl.extended.iter().flat_map(ExtendedAcl::named) {
        if let Some(id) = id_of(qualifier, name).filter(|id| *id != UNDEFINED_ID) {
            entries.entry((if qualifier == Qualifier::User { USER } else { GROUP }, id)).or_insert(bits);
        }
    }
    let mut bytes = Vec::from(VERSION.to_le_bytes());
    for ((tag, id), bits) in entries {
        bytes.extend(tag.to_le_bytes());
        bytes.extend(u16::from(bits).to_le_bytes());
        bytes.extend(id.to_le_bytes());
    }
    bytes
}

/// Decodes and validates an attribute. A value without entries is `None`, which removes the ACL.
pub fn decode(
    bytes: &[u8],
    mut name_of: impl FnMut(Qualifier, u32) -> Option<String>,
) -> Result<Option<Acl>, AclError> {
    let entries = match bytes.split_first_chunk::<4>() {
        None if bytes.is_empty() => return Ok(None),
        None => return Err(AclError::MalformedAttribute),
        Some((version, entries)) => match u32::from_le_bytes(*version) {
            VERSION => entries,
            other => return Err(AclError::UnsupportedVersion(other)),
        },
    };
    if entries.is_empty() {
        return Ok(None);
    }
    if entries.len() % ENTRY_BYTES != 0 {
        return Err(AclError::MalformedAttribute);
    }
    if entries.len() / ENTRY_BYTES > MAX_NAMED_ENTRIES + 4 {
        return Err(AclError::TooManyEntries);
    }
    let mut owner = None;
    let mut group = None;
    let mut mask = None;
    let mut other = None;
    let mut extended = ExtendedAcl::default();
    let mut previous = 0;
    for entry in entries.as_chunks::<ENTRY_BYTES>().0 {
        let tag = u16::from_le_bytes([entry[0], entry[1]]);
        let bits = match entry[2..4] {
            [bits @ 0..=7, 0] => bits,
            _ => return Err(AclError::InvalidPermissions),
        };
        if tag < previous || tag == previous && !matches!(tag, USER | GROUP) {
            return Err(AclError::MalformedAttribute);
        }
        previous = tag;
        match tag {
            OWNER => owner = Some(bits),
            OWNING_GROUP => group = Some(bits),
            MASK => mask = Some(bits),
            OTHER => other = Some(bits),
            USER | GROUP => {
                let qualifier = if tag == USER { Qualifier::User } else { Qualifier::Group };
                let id = u32::from_le_bytes([entry[4], entry[5], entry[6], entry[7]]);
                let name = if id == UNDEFINED_ID { None } else { name_of(qualifier, id) };
                let name = name.ok_or(AclError::UnknownId(qualifier, id))?;
                if extended.named_mut(qualifier).insert(name, bits).is_some() {
                    return Err(AclError::DuplicateEntry(qualifier));
                }
            }
            _ => return Err(AclError::MalformedAttribute),
        }
    }
    let owner = owner.ok_or(AclError::MissingEntry("user::"))?;
    extended.group = group.ok_or(AclError::MissingEntry("group::"))?;
    let other = other.ok_or(AclError::MissingEntry("other::"))?;
    if mask.is_none() && extended.named().next().is_some() {
        return Err(AclError::MissingEntry("mask::"));
    }
    let mode = u16::from(owner) << 6 | u16::from(mask.unwrap_or(extended.group)) << 3 | u16::from(other);
    let acl = Acl { mode, extended: mask.map(|_| extended) };
    acl.validate()?;
    Ok(Some(acl))
}

/// Like [`super::Permissions::mode_without_acl`], for a node with `mode` and this attribute. Unlike [`decode`],
/// it accepts an ACL of any size.
pub fn mode_without_acl(mode: u16, bytes: &[u8]) -> u16 {
    let entries = bytes.get(size_of_val(&VERSION)..).unwrap_or_default().as_chunks::<ENTRY_BYTES>().0;
    let entries = entries.iter().map(|entry| (u16::from_le_bytes([entry[0], entry[1]]), entry[2]));
    let owning_group = entries.clone().find(|(tag, _)| *tag == OWNING_GROUP).map_or(7, |(_, bits)| bits);
    let named = entries.filter_map(|(tag, bits)| match tag {
        USER => Some((Qualifier::User, bits)),
        GROUP => Some((Qualifier::Group, bits)),
        _ => None,
    });
    limit_mode(mode, owning_group, named)
}

/// Copies into `new` the entries of `old` that [`encode`] hides, so that `setfacl -m` on one host does not
/// drop the users that only other hosts know. An ACL without a mask, as `setfacl -b` writes it, drops them
/// too.
///
/// The result may exceed the size limits, so validate it afterwards.
pub fn keep_unmapped(new: &mut Acl, old: &Acl, mut id_of: impl FnMut(Qualifier, &str) -> Option<u32>) {
    let (Some(new), Some(old)) = (&mut new.extended, &old.extended) else { return };
    for (qualifier, name, bits) in old.named() {
        if id_of(qualifier, name).is_none_or(|id| id == UNDEFINED_ID) {
            new.named_mut(qualifier).entry(name.into()).or_insert(bits);
        }
    }
}
