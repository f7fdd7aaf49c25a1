//! Paths that begin at a directory's number, so that a program stays in the directory that it has opened, whatever becomes of its name.

use alloc::format;
use alloc::string::String;

use crate::id::FileId;

/// No other path has a NUL, and no program can pass one. Masters that don't know it say that the path is not valid.
const START: &str = "\0file-";

/// The path of a directory. Names follow after slashes, as in any other.
pub fn numbered(directory: FileId) -> String {
    format!("{START}{}", directory.0)
}

/// The directory at which a path begins, and the rest of it; `None` of any other path.
pub fn split_numbered(path: &str) -> Option<(FileId, &str)> {
    let path = path.strip_prefix(START)?;
    let (number, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    Some((FileId(number.parse().ok()?), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_other_path_is_taken_for_one() {
        assert_eq!(split_numbered(&numbered(FileId(7))), Some((FileId(7), "")));
        assert_eq!(split_numbered(&(numbered(FileId(u64::MAX)) + "/a")), Some((FileId(u64::MAX), "/a")));
        for other in ["/file-7/a", "file-7/a", "\0file-/a", "\0file-7a", "\0file-18446744073709551616", ""] {
            assert_eq!(split_numbered(other), None, "{other:?}");
        }
    }
}
