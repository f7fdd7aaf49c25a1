//! Numbered paths, which start at a directory's id. They keep an application in the directory that it opened,
//! even if that is renamed.

use alloc::format;
use alloc::string::String;

use crate::id::FileId;

/// An ordinary path cannot contain NUL, and no application can pass one. Older masters reject such a path as
/// invalid.
const PREFIX: &str = "\0file-";

/// Returns the numbered path of a directory. Names can be appended after slashes, as usual.
pub fn numbered(directory: FileId) -> String {
    format!("{PREFIX}{}", directory.0)
}

/// Splits a numbered path into its starting directory and the rest. Returns `None` for an ordinary path.
pub fn split_numbered(path: &str) -> Option<(FileId, &str)> {
    let path = path.strip_prefix(PREFIX)?;
    let (number, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    Some((FileId(number.parse().ok()?), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_paths_are_not_parsed_as_numbered() {
        assert_eq!(split_numbered(&numbered(FileId(7))), Some((FileId(7), "")));
        assert_eq!(split_numbered(&(numbered(FileId(u64::MAX)) + "/a")), Some((FileId(u64::MAX), "/a")));
        for other in ["/file-7/a", "file-7/a", "\0file-/a", "\0file-7a", "\0file-18446744073709551616", ""] {
            assert_eq!(split_numbered(other), None, "{other:?}");
        }
    }
}
