//! Shell-style wildcards in cluster paths: `*`, `?` and `[…]`, each within one path component.

use std::collections::BTreeSet;

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_common::query::for_each_page;
use cairn_core::error::{ClientError, MasterError};
use glob::MatchOptions;
pub(crate) use runtime_real::client::shell_pattern::{Backslash, is_ambiguous};
use runtime_real::client::shell_pattern::{one_character_per_escape, to_glob};
use runtime_real::client::{Cluster, FileStatus};

use crate::paths::{join, without_slash};

/// As in a shell, a wildcard does not match a leading dot.
const NAME_MATCHING: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: true };

/// A pattern over names or paths in escaped form.
#[derive(Debug)]
pub(crate) struct Pattern(glob::Pattern);

impl Pattern {
    /// Parses `text`, after `adjust` has seen its translation.
    fn new(text: &str, backslash: Backslash, adjust: fn(String) -> String) -> Result<Pattern> {
        let glob = to_glob(text, backslash).map(adjust);
        let parsed = glob.and_then(|glob| glob::Pattern::new(&glob).map_err(|error| error.msg));
        parsed.map(Pattern).map_err(|error| usage(format!("{text:?} is not a valid pattern: {error}")))
    }

    pub(crate) fn matches_with(&self, text: &str, options: MatchOptions) -> bool {
        self.0.matches_with(&one_character_per_escape(text), options)
    }
}

/// Parses an argument that must be a pattern.
pub(crate) fn parse(text: &str, backslash: Backslash) -> Result<Pattern> {
    Pattern::new(text, backslash, |glob| glob)
}

/// Parses a pattern for one name, in which several stars mean the same as one.
pub(super) fn parse_name(text: &str, backslash: Backslash) -> Result<Pattern> {
    Pattern::new(text, backslash, |glob| {
        let mut characters: Vec<char> = glob.chars().collect();
        characters.dedup_by(|next, previous| *next == '*' && *previous == '*');
        characters.into_iter().collect()
    })
}

pub(super) fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// Replaces each pattern with its matches, in order, and returns the set of matches. A pattern is left as it
/// is if it matches nothing, or if it exists as a literal path. With a trailing slash it matches only
/// directories.
pub(crate) async fn expand(cluster: &Cluster, paths: &mut Vec<String>) -> Result<BTreeSet<String>> {
    let mut matched = BTreeSet::new();
    let mut expanded = Vec::with_capacity(paths.len());
    for path in std::mem::take(paths) {
        if !is_pattern(&path) || !path.starts_with('/') || exists(cluster, without_slash(&path)).await? {
            expanded.push(path);
            continue;
        }
        let mut found = matches(cluster, &path, Backslash::Escapes).await?;
        if found.is_empty() && is_ambiguous(&path) {
            found = matches(cluster, &path, Backslash::Ordinary).await?;
        }
        matched.extend(found.iter().cloned());
        expanded.extend(if found.is_empty() { vec![path] } else { found });
    }
    *paths = expanded;
    Ok(matched)
}

async fn exists(cluster: &Cluster, path: &str) -> Result<bool> {
    Ok(lookup(cluster, path).await?.is_some())
}

async fn lookup(cluster: &Cluster, path: &str) -> Result<Option<FileStatus>> {
    match cluster.stat(path).await {
        Ok(status) => Ok(Some(status)),
        Err(ClientError::Master(error)) if is_absence(&error) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether the error means that the path does not exist, or is inaccessible to this user.
fn is_absence(error: &MasterError) -> bool {
    matches!(
        error,
        MasterError::NotFound(_)
            | MasterError::NotADirectory(_)
            | MasterError::InvalidPath { .. }
            | MasterError::PermissionDenied { .. }
    )
}

async fn matches(cluster: &Cluster, path: &str, backslash: Backslash) -> Result<Vec<String>> {
    let mut found = vec![String::from("/")];
    let components: Vec<&str> = path.split('/').filter(|component| !component.is_empty()).collect();
    let mut is_literal = true;
    for (depth, component) in components.iter().enumerate() {
        let is_last = depth + 1 == components.len();
        // In `/run[1]/*`, an existing `/run[1]` must not stand for `/run1`.
        is_literal =
            is_literal && (!is_pattern(component) || exists(cluster, &join(&found[0], component)).await?);
        let pattern =
            if !is_literal && is_pattern(component) { parse_name(component, backslash).ok() } else { None };
        let is_wanted = |entry: &FileStatus| entry.directory || is_last && !path.ends_with('/');
        let mut next = Vec::new();
        for directory in found {
            let Some(pattern) = &pattern else {
                let path = join(&directory, component);
                if !is_last || lookup(cluster, &path).await?.as_ref().is_some_and(is_wanted) {
                    next.push(path);
                }
                continue;
            };
            let listed = for_each_page(cluster, &directory, |entries| {
                let matching =
                    entries.iter().filter(|entry| pattern.matches_with(&entry.path, NAME_MATCHING));
                let wanted = matching.filter(|entry| is_wanted(entry));
                next.extend(wanted.map(|entry| join(&directory, &entry.path)));
                Ok(())
            });
            match listed.await {
                Err(error) if !is_absent(&error) => return Err(error),
                _ => {}
            }
        }
        found = next;
    }
    Ok(found)
}

fn is_absent(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Master(error)) if is_absence(error))
}

/// The `--exclude` patterns. Each matches either a name or a path relative to the top of the tree.
#[derive(Debug, Default)]
pub(crate) struct Excluded(Vec<Exclusion>);

#[derive(Debug)]
struct Exclusion {
    pattern: Pattern,
    matches_whole_path: bool,
    only_directories: bool,
}

impl Excluded {
    pub(crate) fn new(patterns: &[String]) -> Result<Excluded> {
        let parse_one = |text: &str, backslash| -> Result<Exclusion> {
            let only_directories = text.len() > 1 && text.ends_with('/');
            let trimmed = text.trim_end_matches('/');
            let matches_whole_path = trimmed.contains('/');
            Ok(Exclusion {
                pattern: parse(trimmed.trim_start_matches('/'), backslash)?,
                matches_whole_path,
                only_directories,
            })
        };
        let mut exclusions = Vec::new();
        for text in patterns {
            exclusions.push(parse_one(text, Backslash::Escapes)?);
            // An excluded entry is neither overwritten nor deleted, so both readings can apply.
            if is_ambiguous(text) {
                exclusions.extend(parse_one(text, Backslash::Ordinary).ok());
            }
        }
        Ok(Excluded(exclusions))
    }

    /// Returns whether the entry at the relative `path` is excluded.
    pub(crate) fn excludes(&self, path: &str, directory: bool) -> bool {
        let options = MatchOptions { require_literal_leading_dot: false, ..NAME_MATCHING };
        let name = path.rsplit('/').next().unwrap_or(path);
        self.0.iter().any(|Exclusion { pattern, matches_whole_path, only_directories }| {
            (directory || !only_directories)
                && pattern.matches_with(if *matches_whole_path { path } else { name }, options)
        })
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::name;

    use super::*;

    #[test]
    fn escaped_byte_matches_as_one_character() {
        let matches = |pattern: &[u8]| {
            parse(&name::from_input(pattern), Backslash::Escapes)
                .unwrap()
                .matches_with(&name::escape(b"men\xfa"), NAME_MATCHING)
        };
        assert!(matches(b"men?") && matches(b"*\xfa") && matches(b"men[%//F0-%//FF]"));
        assert!(!matches(b"*A") && !matches(b"men???") && !matches(b"*\xfb"));
    }

    #[test]
    fn names_are_excluded_anywhere_and_paths_from_the_top() {
        let patterns = ["*.tmp", "/top", "cache/", "a/*/x", "deep/**", r"w\*"].map(String::from);
        let excluded = Excluded::new(&patterns).unwrap();
        for (path, directory) in [
            ("x.tmp", false),
            ("d/.tmp", false),
            ("top", false),
            ("d/cache", true),
            ("a/b/x", false),
            ("deep/a/b", false),
            ("w*", false),
            (r"w\x", false),
        ] {
            assert!(excluded.excludes(path, directory), "{path}");
        }
        for (path, directory) in [("d/top", false), ("d/cache", false), ("a/b/c/x", false), ("deep", true)] {
            assert!(!excluded.excludes(path, directory), "{path}");
        }
        assert!(Excluded::new(&["[".into()]).is_err());
    }
}
