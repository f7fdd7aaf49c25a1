//! Paths: absolute, without empty, `.` or `..` components, bounded in length, and in the escaped form of
//! [`cairn_core_types::name`].

use alloc::string::String;
use alloc::vec::Vec;

use crate::Catalog;
use crate::command::Change;
use cairn_core_types::config::{MAX_NAME_BYTES, MAX_PATH_BYTES};
use cairn_core_types::error::{MasterError, PathProblem};
use cairn_core_types::levels;
use cairn_core_types::message::{DelegatedChange, Edit};
use cairn_core_types::name::{is_canonical, is_escaped, unescape};

/// The maximum number of characters of an invalid path that an error quotes.
const MAX_QUOTED_CHARS: usize = 80;

/// A valid path.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Path<'a> {
    text: &'a str,
    parts: Vec<&'a str>,
}

impl<'a> Path<'a> {
    /// Validates and splits `text`.
    pub(crate) fn parse(text: &'a str) -> Result<Path<'a>, MasterError> {
        check_length(text)?;
        let Some(rest) = text.strip_prefix('/') else {
            return Err(invalid(text, PathProblem::Relative));
        };
        if rest.is_empty() {
            return Ok(Path { text, parts: Vec::new() });
        }
        let parts: Vec<&str> = rest.split('/').collect();
        for part in &parts {
            if let Some(problem) = problem_of(part) {
                return Err(invalid(text, problem));
            }
        }
        Ok(Path { text, parts })
    }

    /// Returns the components, from the root down.
    pub(crate) fn parts(&self) -> &[&'a str] {
        &self.parts
    }

    /// Returns the path of the first `count` components, or `/` for none.
    pub(crate) fn prefix(&self, count: usize) -> &'a str {
        let end: usize = self.parts[..count].iter().map(|part| part.len() + 1).sum();
        &self.text[..end.max(1)]
    }

    /// Returns the path as it was given.
    pub(crate) fn text(&self) -> &'a str {
        self.text
    }

    /// Whether it is `other` or lies below it.
    pub(crate) fn is_within(&self, other: &Path<'_>) -> bool {
        self.parts.starts_with(&other.parts)
    }
}

/// Rejects a string that is longer than any valid path, before it is logged.
pub(crate) fn check_length(text: &str) -> Result<(), MasterError> {
    if text.len() > MAX_PATH_BYTES {
        return Err(invalid(text, PathProblem::PathTooLong));
    }
    Ok(())
}

impl Catalog {
    /// Rejects escaped names in a record below [`levels::POSIX_FILES`], as the releases of those levels did.
    pub(crate) fn check_name_level(&self, paths: [&str; 2]) -> Result<(), MasterError> {
        match paths.into_iter().find(|path| self.rules.level < levels::POSIX_FILES && is_escaped(path)) {
            Some(path) => Err(invalid(path, PathProblem::ControlCharacter)),
            None => Ok(()),
        }
    }

    /// Keeps escaped names out of the log below [`levels::POSIX_FILES`], and tells the user why.
    pub fn check_new_names(&self, change: &Change) -> Result<(), MasterError> {
        if self.rules.level >= levels::POSIX_FILES {
            return Ok(());
        }
        let paths: Vec<&str> = match change {
            // Its second path is the target of a link, which may hold any text.
            Change::MakeNode { path, .. } => Vec::from([path.as_str()]),
            Change::Edit { edits, .. } => {
                edits.iter().filter_map(Edit::created_path).map(String::as_str).collect()
            }
            Change::Changes { steps, .. } => steps
                .iter()
                .filter_map(|step| match &step.change {
                    DelegatedChange::Borrow { path, .. }
                    | DelegatedChange::Make { path, .. }
                    | DelegatedChange::Move { to: path, .. } => Some(path.as_str()),
                    _ => None,
                })
                .collect(),
            _ => change.paths().into(),
        };
        match paths.into_iter().find(|path| is_escaped(path)) {
            Some(path) => Err(invalid(path, PathProblem::EscapedNameBeforeLevel7)),
            None => Ok(()),
        }
    }
}

fn problem_of(name: &str) -> Option<PathProblem> {
    match name {
        "" => Some(PathProblem::EmptyComponent),
        "." => Some(PathProblem::Dot),
        ".." => Some(PathProblem::DotDot),
        _ if name.len() > MAX_NAME_BYTES && unescape(name).len() > MAX_NAME_BYTES => {
            Some(PathProblem::NameTooLong)
        }
        _ if !is_canonical(name) => Some(PathProblem::ControlCharacter),
        _ => None,
    }
}

fn invalid(text: &str, problem: PathProblem) -> MasterError {
    let mut path: String = text.chars().take(MAX_QUOTED_CHARS).collect();
    if path.len() < text.len() {
        path.push('…');
    }
    MasterError::invalid_path(path, problem)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::ToString;
    use proptest::prelude::*;

    fn reason(text: &str) -> String {
        match Path::parse(text) {
            Err(MasterError::InvalidPath { reason, .. }) => reason,
            other => panic!("{text:?} gave {other:?}"),
        }
    }

    #[test]
    fn valid_paths_split_into_their_names() {
        assert!(Path::parse("/").unwrap().parts().is_empty());
        let path = Path::parse("/a/…b/c d").unwrap();
        assert_eq!(path.parts(), ["a", "…b", "c d"]);
        assert_eq!([0, 1, 2, 3].map(|n| path.prefix(n)), ["/", "/a", "/a/…b", "/a/…b/c d"]);
        assert!(Path::parse(&format!("/{}", "n".repeat(255))).is_ok());
        assert!(path.is_within(&Path::parse("/a").unwrap()));
        assert!(!Path::parse("/ab").unwrap().is_within(&Path::parse("/a").unwrap()));
    }

    #[test]
    fn invalid_paths_report_the_reason() {
        assert_eq!(reason("a/b"), "it must begin with /");
        assert_eq!(reason(""), "it must begin with /");
        assert_eq!(reason(&format!("/{}", "n".repeat(256))), "name is longer than 255 bytes");
        assert_eq!(reason(&"/n".repeat(2049)), "it is longer than 4096 bytes");
        assert_eq!(reason("/a/../b"), ".. is not resolved here");
        assert_eq!(reason("/a/./b"), ". is not resolved here");
        for empty in ["/a//b", "/a/", "//"] {
            assert!(reason(empty).contains("empty component"), "{empty}");
        }
        for control in ["/a\0b", "/a\nb", "/a\u{7f}", "/a\u{91}", "/a\u{91}2F", "/a\u{91}C3\u{91}A9"] {
            assert_eq!(reason(control), "it has a control character");
        }
        let error = Path::parse(&"x".repeat(10_000)).unwrap_err().to_string();
        assert!(error.len() < 200, "{error}");
    }

    #[test]
    fn escaped_names_are_limited_by_their_raw_length() {
        let path = |length| format!("/{}", cairn_core_types::name::escape(&alloc::vec![0xfa; length]));
        assert_eq!(Path::parse(&path(255)).unwrap().parts().len(), 1);
        assert_eq!(reason(&path(256)), "name is longer than 255 bytes");
    }

    proptest! {
        #[test]
        fn a_valid_path_is_the_join_of_its_names(text in "(/[a-c.\\n]{0,3}){0,5}") {
            if let Ok(path) = Path::parse(&text) {
                prop_assert_eq!(path.prefix(path.parts().len()), text.as_str());
                prop_assert!(path.parts().iter().all(|part| !part.is_empty() && *part != "." && *part != ".."));
            }
        }
    }
}
