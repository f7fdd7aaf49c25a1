//! The text form of ACLs, as `setfacl` reads it and `getfacl` prints it.
//!
//! Entries such as `user:ann:rw-` or `d:g::rX` are separated by commas or newlines, and `#` starts a comment.
//! In a name, a byte can be written as a backslash and three octal digits.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Write};

use super::{Acl, ExtendedAcl, Qualifier, class_bits};

/// The longest part of an invalid entry that an error quotes, in characters.
const MAX_QUOTED: usize = 80;

/// The subject of an entry. Tags sort in the order in which entries are printed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tag {
    /// `user::`
    Owner,
    /// `user:NAME:`
    User(String),
    /// `group::`
    OwningGroup,
    /// `group:NAME:`
    Group(String),
    /// `mask::`
    Mask,
    /// `other::`
    Other,
}

/// One entry of an argument of `setfacl`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Whether it belongs to the default ACL.
    pub is_default: bool,
    /// Its subject.
    pub tag: Tag,
    /// Its permission bits; 0 in an entry that is to be removed.
    pub bits: u8,
    /// `X`: it also grants execute on a directory, or if an entry of the ACL already does.
    pub conditional_execute: bool,
}

/// An entry that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{entry:?} is not a valid ACL entry: {problem}")]
pub struct SyntaxError {
    /// The start of the entry.
    pub entry: String,
    /// What is wrong with it.
    pub problem: SyntaxProblem,
}

/// What is wrong with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SyntaxProblem {
    /// It has an unknown type, or the wrong number of fields.
    #[error("use u:NAME:PERMS, g:NAME:PERMS, m::PERMS or o::PERMS, with d: in front for the default ACL")]
    Form,
    /// Its permissions are absent or invalid.
    #[error("it must end with permissions, such as rwx, r-X, - or one octal digit")]
    Permissions,
    /// It is to be removed, but has permissions.
    #[error("an entry to remove has no permissions; use u:NAME or g:NAME")]
    UnexpectedPermissions,
    /// The escapes in its name do not give UTF-8.
    #[error("the name is not valid UTF-8")]
    Name,
}

/// Parses entries with permissions, such as `u:ann:rw,d:g:staff:rX`.
pub fn parse_entries(text: &str) -> Result<Vec<Entry>, SyntaxError> {
    parse(text, EntryForm::WithPermissions)
}

/// Parses entries without permissions, such as `u:ann,d:g:staff`.
pub fn parse_removals(text: &str) -> Result<Vec<Entry>, SyntaxError> {
    parse(text, EntryForm::TagOnly)
}

#[derive(Clone, Copy)]
enum EntryForm {
    WithPermissions,
    TagOnly,
}

#[derive(Default)]
struct Permissions {
    bits: u8,
    conditional_execute: bool,
}

fn parse(text: &str, form: EntryForm) -> Result<Vec<Entry>, SyntaxError> {
    let lines = text.lines().map(|line| line.split_once('#').map_or(line, |(before, _)| before));
    let entries = lines.flat_map(|line| line.split(',')).map(str::trim_ascii);
    let parse_one = |entry: &str| {
        parse_entry(entry, form)
            .map_err(|problem| SyntaxError { entry: entry.chars().take(MAX_QUOTED).collect(), problem })
    };
    entries.filter(|entry| !entry.is_empty()).map(parse_one).collect()
}

fn parse_entry(text: &str, form: EntryForm) -> Result<Entry, SyntaxProblem> {
    let fields: Vec<&str> = text.splitn(5, ':').map(str::trim_ascii).collect();
    let (is_default, fields) = match &fields[..] {
        ["d" | "default", rest @ ..] if !rest.is_empty() => (true, rest),
        all => (false, all),
    };
    let (tag, rest) = match fields {
        ["u" | "user", "", rest @ ..] => (Tag::Owner, rest),
        ["u" | "user", name, rest @ ..] => (Tag::User(unquote(name)?), rest),
        ["g" | "group", "", rest @ ..] => (Tag::OwningGroup, rest),
        ["g" | "group", name, rest @ ..] => (Tag::Group(unquote(name)?), rest),
        ["m" | "mask", "", rest @ ..] | ["m" | "mask", rest @ ..] => (Tag::Mask, rest),
        ["o" | "other", "", rest @ ..] | ["o" | "other", rest @ ..] => (Tag::Other, rest),
        // An entry without a type names a user.
        [name, rest @ ..] if !name.is_empty() => (Tag::User(unquote(name)?), rest),
        _ => return Err(SyntaxProblem::Form),
    };
    let Permissions { bits, conditional_execute } = match (rest, form) {
        ([] | [""], EntryForm::TagOnly) => Permissions::default(),
        ([] | [""], EntryForm::WithPermissions) => return Err(SyntaxProblem::Permissions),
        ([_], EntryForm::TagOnly) => return Err(SyntaxProblem::UnexpectedPermissions),
        ([permissions], EntryForm::WithPermissions) => {
            parse_permissions(permissions).ok_or(SyntaxProblem::Permissions)?
        }
        _ => return Err(SyntaxProblem::Form),
    };
    Ok(Entry { is_default, tag, bits, conditional_execute })
}

fn parse_permissions(text: &str) -> Option<Permissions> {
    const CONDITIONAL: u8 = 8;
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text
            .parse()
            .ok()
            .filter(|bits| *bits <= 7)
            .map(|bits| Permissions { bits, conditional_execute: false });
    }
    let mut bits = 0;
    for symbol in text.chars() {
        let bit = match symbol {
            'r' => 4,
            'w' => 2,
            'x' => 1,
            'X' => CONDITIONAL,
            '-' => 0,
            _ => return None,
        };
        if bits & bit != 0 {
            return None;
        }
        bits |= bit;
    }
    Some(Permissions { bits: bits & 7, conditional_execute: bits & CONDITIONAL != 0 })
}

fn unquote(name: &str) -> Result<String, SyntaxProblem> {
    let mut bytes = Vec::new();
    let mut rest = name.as_bytes();
    loop {
        let (byte, after) = match rest {
            [] => return String::from_utf8(bytes).map_err(|_| SyntaxProblem::Name),
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', after @ ..] => {
                ((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'), after)
            }
            [b'\\', b'\\', after @ ..] => (b'\\', after),
            [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}

/// Displays a name so that the parser reads it back.
#[derive(Clone, Copy, Debug)]
pub struct Quoted<'a>(pub &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            '\0'..=' ' | ':' | ',' | '#' | '\\' => write!(f, "\\{:03o}", u32::from(c)),
            _ => f.write_char(c),
        })
    }
}

/// Displays three permission bits, such as `r-x`.
#[derive(Clone, Copy, Debug)]
pub struct Bits(pub u8);

impl fmt::Display for Bits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let symbols = [(4, 'r'), (2, 'w'), (1, 'x')];
        symbols
            .iter()
            .try_for_each(|(bit, symbol)| f.write_char(if self.0 & bit != 0 { *symbol } else { '-' }))
    }
}

impl Tag {
    /// Whether the mask limits an entry with this tag.
    pub fn is_masked(&self) -> bool {
        matches!(self, Tag::User(_) | Tag::OwningGroup | Tag::Group(_))
    }
}

/// Displays the part of an entry before its permissions, such as `user:ann:`.
impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Tag::Owner => f.write_str("user::"),
            Tag::User(name) => write!(f, "user:{}:", Quoted(name)),
            Tag::OwningGroup => f.write_str("group::"),
            Tag::Group(name) => write!(f, "group:{}:", Quoted(name)),
            Tag::Mask => f.write_str("mask::"),
            Tag::Other => f.write_str("other::"),
        }
    }
}

impl Acl {
    /// Returns all entries with their permission bits, in the order of their tags.
    pub fn entries(&self) -> Vec<(Tag, u8)> {
        let mut entries = Vec::from([
            (Tag::Owner, class_bits(self.mode, 6)),
            (Tag::OwningGroup, self.owning_group()),
            (Tag::Other, class_bits(self.mode, 0)),
        ]);
        entries.extend(self.mask().map(|mask| (Tag::Mask, mask)));
        let named = self.extended.iter().flat_map(ExtendedAcl::named);
        entries.extend(named.map(|(qualifier, name, bits)| match qualifier {
            Qualifier::User => (Tag::User(name.into()), bits),
            Qualifier::Group => (Tag::Group(name.into()), bits),
        }));
        entries.sort();
        entries
    }
}

/// Displays the entries on one line, such as `user::rw-,user:ann:r--,group::---,mask::r--,other::---`.
impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (tag, bits)) in self.entries().into_iter().enumerate() {
            write!(f, "{}{tag}{}", if index == 0 { "" } else { "," }, Bits(bits))?;
        }
        Ok(())
    }
}
