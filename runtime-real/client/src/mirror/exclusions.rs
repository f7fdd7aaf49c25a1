//! The patterns of [`Mirror::exclude`](super::Mirror::exclude).

use std::collections::BTreeSet;

use glob::{MatchOptions, Pattern};

use crate::shell_pattern::{Backslash, one_character_per_escape, to_glob};

#[derive(Clone, Debug, Default)]
pub(super) struct Exclusions {
    texts: BTreeSet<String>,
    rules: Vec<Rule>,
}

#[derive(Clone, Debug)]
struct Rule {
    pattern: Pattern,
    /// It matches the whole path, and not only the last name.
    is_anchored: bool,
    needs_directory: bool,
}

impl Exclusions {
    pub(super) fn add(&mut self, text: &str) -> Result<(), &'static str> {
        let path = text.strip_suffix('/').unwrap_or(text);
        let names = path.strip_prefix('/').unwrap_or(path);
        if names.split('/').any(|name| matches!(name, "" | "." | "..")) {
            return Err(
                "it has an empty name, `.` or `..`; begin it with `/` to match from the source directory",
            );
        }
        let pattern = Pattern::new(&to_glob(names, Backslash::Escapes)?).map_err(|error| error.msg)?;
        self.rules.push(Rule { pattern, is_anchored: path.contains('/'), needs_directory: path != text });
        self.texts.insert(text.into());
        Ok(())
    }

    pub(super) fn texts(&self) -> &BTreeSet<String> {
        &self.texts
    }

    pub(super) fn matches(&self, path: &str, is_directory: bool) -> bool {
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        let path = one_character_per_escape(path);
        let names = path.trim_start_matches('/');
        let name = names.rsplit('/').next().unwrap_or(names);
        self.rules.iter().any(|rule| {
            (is_directory || !rule.needs_directory)
                && rule.pattern.matches_with(if rule.is_anchored { names } else { name }, options)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_have_shell_syntax_and_slashes_anchor_them() {
        for (pattern, path, is_directory, expected) in [
            ("*.tmp", "/a/.b.tmp", false, true),
            ("*.tmp", "/a/b.TMP", false, false),
            ("/cache", "/cache", true, true),
            ("/cache", "/a/cache", true, false),
            ("cache/", "/a/cache", true, true),
            ("cache/", "/a/cache", false, false),
            ("a/*.o", "/a/b.o", false, true),
            ("a/*.o", "/a/b/c.o", false, false),
            ("a/**/*.o", "/a/b/c.o", false, true),
            ("[^a]*.log", "/a.log", false, false),
            ("[^a]*.log", "/b.log", false, true),
            ("[[:digit:]]*.log", "/1.log", false, true),
            (r"x\[1\].txt", "/x[1].txt", false, true),
            ("*FF", "/a\u{91}FF", false, false),
        ] {
            let mut exclusions = Exclusions::default();
            exclusions.add(pattern).unwrap();
            assert_eq!(exclusions.matches(path, is_directory), expected, "{pattern} {path}");
        }
        for pattern in ["", "/", "./a", "a//b", "[a", "a**"] {
            assert!(Exclusions::default().add(pattern).is_err(), "{pattern}");
        }
    }
}
