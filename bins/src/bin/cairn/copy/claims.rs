//! Keeps several sources of one command from overwriting each other.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

use anyhow::Result;
use cairn_common::exit::Exit;
use cairn_common::output::Output;
use cairn_common::text::escaped;

use crate::paths::{base_name, contents_of};

/// Records which source claimed each target, so that `-f` never replaces a file that the same command
/// created.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    source_by_target: RefCell<HashMap<String, String>>,
    /// Whether source trees may be merged into each other. If so, each file in them claims its target too.
    trees_may_merge: bool,
}

impl Claims {
    /// Creates the claims for a command with these sources.
    pub(crate) fn of(sources: &[String]) -> Claims {
        let mut names = HashSet::new();
        let mut has_unique_name = |source: &String| {
            let name = base_name(source).unwrap_or(".");
            contents_of(source).is_none() && !matches!(name, "." | "..") && names.insert(name.to_owned())
        };
        let trees_may_merge = sources.len() > 1 && !sources.iter().all(&mut has_unique_name);
        Claims { trees_may_merge, ..Claims::default() }
    }

    /// Like [`claim`](Claims::claim), for a file found in a tree.
    pub(crate) fn claim_in_tree(&self, out: Output, source: &str, target: &str) -> Result<bool> {
        if self.trees_may_merge { self.claim(out, source, target, false) } else { Ok(true) }
    }

    /// Claims `target` for `source`. Returns false for a duplicate source, and fails if another file has
    /// claimed it. Directories are merged.
    pub(crate) fn claim(&self, out: Output, source: &str, target: &str, directory: bool) -> Result<bool> {
        let mut claims = self.source_by_target.borrow_mut();
        let name = escaped(source);
        match claims.get(target) {
            Some(earlier) if earlier == source => {
                out.notice(&format!("{name}: named twice, copied once"))?;
                Ok(false)
            }
            Some(earlier) if !directory => {
                let text = format!(
                    "{name}: not copied to {target}, where this command has already put {}",
                    escaped(earlier)
                );
                Err(Exit::Refused.because(text))
            }
            _ => {
                claims.insert(target.to_owned(), source.to_owned());
                Ok(true)
            }
        }
    }
}
