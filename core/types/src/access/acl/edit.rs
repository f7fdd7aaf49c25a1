//! The changes that `setfacl` makes to the ACLs of a node, with the same results as the Linux program.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::str::FromStr;

use super::text::{Entry, SyntaxError, Tag, parse_entries};
use super::{Acl, AclError, ExtendedAcl};

/// One option of `setfacl`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// `-m`: adds or changes entries.
    Modify(Vec<Entry>),
    /// `-x`: removes entries.
    Remove(Vec<Entry>),
    /// `--set`: replaces each ACL for which it has an entry.
    Set(Vec<Entry>),
    /// `-b`: removes the default ACL, the named entries and the mask.
    RemoveAll,
    /// `-k`: removes the default ACL.
    RemoveDefault,
}

/// When the mask of a changed ACL becomes the union of the entries that it limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Recalculate {
    /// Unless an edit names the mask.
    #[default]
    UnlessGiven,
    /// `--mask`
    Always,
    /// `-n`
    Never,
}

impl Edit {
    /// Whether the edit names an entry of the default ACL.
    pub fn has_default_entries(&self) -> bool {
        match self {
            Edit::Modify(entries) | Edit::Remove(entries) | Edit::Set(entries) => {
                entries.iter().any(|entry| entry.is_default)
            }
            Edit::RemoveAll | Edit::RemoveDefault => false,
        }
    }
}

/// An ACL while it is edited, which may be incomplete.
#[derive(Default)]
struct AclBuilder {
    entries: BTreeMap<Tag, u8>,
    is_directory: bool,
    is_edited: bool,
    is_mask_given: bool,
}

impl AclBuilder {
    fn from_acl(acl: Option<&Acl>) -> AclBuilder {
        AclBuilder { entries: acl.into_iter().flat_map(Acl::entries).collect(), ..AclBuilder::default() }
    }

    fn set(&mut self, entry: &Entry) {
        self.record_edit(entry);
        let grants_execute = entry.conditional_execute
            && (self.is_directory || self.entries.values().any(|bits| bits & 1 != 0));
        self.entries.insert(entry.tag.clone(), entry.bits | u8::from(grants_execute));
    }

    fn remove(&mut self, entry: &Entry) {
        self.record_edit(entry);
        self.entries.remove(&entry.tag);
    }

    fn record_edit(&mut self, entry: &Entry) {
        self.is_edited = true;
        self.is_mask_given |= entry.tag == Tag::Mask;
    }

    /// Reduces the ACL to a mode, without giving the owning group more than it had.
    fn remove_extended(&mut self) {
        let mask = self.entries.remove(&Tag::Mask).unwrap_or(7);
        self.entries.retain(|tag, _| !matches!(tag, Tag::User(_) | Tag::Group(_)));
        self.entries.entry(Tag::OwningGroup).and_modify(|bits| *bits &= mask);
    }

    fn finish(self, recalculate: Recalculate) -> Result<Acl, AclError> {
        let required = |tag, text| self.entries.get(&tag).copied().ok_or(AclError::MissingEntry(text));
        let owner = required(Tag::Owner, "user::")?;
        let group = required(Tag::OwningGroup, "group::")?;
        let other = required(Tag::Other, "other::")?;
        let mut mask = self.entries.get(&Tag::Mask).copied();
        let mut extended = ExtendedAcl { group, ..ExtendedAcl::default() };
        for (tag, bits) in self.entries {
            match tag {
                Tag::User(name) => extended.users.insert(name, bits),
                Tag::Group(name) => extended.groups.insert(name, bits),
                _ => None,
            };
        }
        if mask.is_some() || extended.named().next().is_some() {
            let is_recalculated = match recalculate {
                Recalculate::UnlessGiven => !self.is_mask_given,
                Recalculate::Always => true,
                Recalculate::Never => false,
            };
            if self.is_edited && is_recalculated {
                mask = Some(extended.named().fold(group, |all, (_, _, bits)| all | bits));
            } else if mask.is_none() && self.is_mask_given {
                return Err(AclError::MissingEntry("mask::"));
            } else {
                mask = mask.or(Some(group));
            }
        }
        let mode = u16::from(owner) << 6 | u16::from(mask.unwrap_or(group)) << 3 | u16::from(other);
        let acl = Acl { mode, extended: mask.map(|_| extended) };
        acl.validate()?;
        Ok(acl)
    }
}

/// Applies `edits` in order, and returns the new access ACL and default ACL. Default entries are ignored
/// unless the node is a directory.
pub fn apply(
    edits: &[Edit],
    recalculate: Recalculate,
    access: &Acl,
    default: Option<&Acl>,
    is_directory: bool,
) -> Result<(Acl, Option<Acl>), AclError> {
    let mut access = AclBuilder { is_directory, ..AclBuilder::from_acl(Some(access)) };
    let mut default = AclBuilder { is_directory, ..AclBuilder::from_acl(default) };
    for edit in edits {
        match edit {
            Edit::Modify(entries) | Edit::Remove(entries) | Edit::Set(entries) => {
                for (builder, is_default) in [(&mut access, false), (&mut default, true)] {
                    let mut selected =
                        entries.iter().filter(|entry| entry.is_default == is_default).peekable();
                    if matches!(edit, Edit::Set(_)) && selected.peek().is_some() {
                        builder.entries.clear();
                    }
                    selected.for_each(|entry| match edit {
                        Edit::Remove(_) => builder.remove(entry),
                        _ => builder.set(entry),
                    });
                }
            }
            Edit::RemoveAll => {
                access.remove_extended();
                default.entries.clear();
            }
            Edit::RemoveDefault => default.entries.clear(),
        }
    }
    let access = access.finish(recalculate)?;
    if !is_directory || default.entries.is_empty() {
        return Ok((access, None));
    }
    // A default ACL takes the required entries that it lacks from the access ACL.
    for (tag, bits) in access.entries() {
        if matches!(tag, Tag::Owner | Tag::OwningGroup | Tag::Other) {
            default.entries.entry(tag).or_insert(bits);
        }
    }
    Ok((access, Some(default.finish(recalculate)?)))
}

/// The reason why a text is not a complete ACL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseError {
    /// An entry cannot be parsed.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// The entries do not form a valid ACL.
    #[error(transparent)]
    Invalid(#[from] AclError),
    /// The text describes two ACLs.
    #[error("one ACL cannot have entries that start with `default:`; parse the default ACL separately")]
    DefaultEntry,
}

/// Parses one complete ACL, such as `u::rwx,g::r-x,g:staff:rwx,o::-`. A missing mask is calculated.
impl FromStr for Acl {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Acl, ParseError> {
        let mut builder = AclBuilder::default();
        for entry in parse_entries(text)? {
            if entry.is_default {
                return Err(ParseError::DefaultEntry);
            }
            builder.set(&entry);
        }
        Ok(builder.finish(Recalculate::UnlessGiven)?)
    }
}
