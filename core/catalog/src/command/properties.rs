//! The terms in which `change.rs` declares the size limits of a change and the parts of the namespace that it
//! touches.
//!
//! They are plain data, which the catalog interprets, so that commands do not depend on the catalog.

use alloc::string::String;
use core::fmt::Arguments;

use cairn_core_types::access::acl::Acl;
use cairn_core_types::id::{FileId, TrashId, UploadId};
use cairn_core_types::message::{Edit, Step};

/// A condition that the fields of a change must meet before the master logs it.
pub enum Limit<'a, 'change> {
    /// A list's length, its maximum, and the description of the list in the error.
    Count(usize, usize, Arguments<'a>),
    /// Any other condition, and the error if it is false.
    Holds(bool, Arguments<'a>),
    /// A name or path, which may be as long as a path.
    Text(&'change str),
    /// Several names or paths.
    Texts(&'a mut dyn Iterator<Item = &'change String>),
    /// The name of a user or group, if one is given.
    Principal(&'change Option<String>),
    /// The names of any number of users or groups.
    Principals(&'a mut dyn Iterator<Item = &'change String>),
    /// The name and the groups of a new user.
    Account(&'change str, &'change [String]),
    /// A batch of changes that a mount made under its delegations.
    Steps(&'change [Step]),
    /// An access control list, if one is given.
    Acl(Option<&'change Acl>),
}

/// A part of the namespace that a change reads or alters. It conflicts with a delegation on any directory
/// above it.
pub enum Touch<'a> {
    /// The entry at a path, or its deepest existing ancestor.
    Path(&'a str),
    /// The entry at a path, and everything below it.
    TreeAt(&'a str),
    File(FileId),
    /// A directory, and everything below it.
    Tree(FileId),
    /// The attributes of a file or directory. New `permissions` on a directory affect everything below it.
    Attributes {
        file: FileId,
        permissions: bool,
    },
    /// The path at which an upload becomes visible.
    Upload(UploadId),
    /// The path to which an entry of the trash returns: `to`, else the original path of `entry`, else `path`.
    RestoreTarget {
        entry: Option<TrashId>,
        path: &'a str,
        to: Option<&'a str>,
    },
    /// The files that the edits change or create.
    Edits(&'a [Edit]),
}
