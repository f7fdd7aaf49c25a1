//! Which part of the source a standby copies, and where that data comes from.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Mirror, MirrorError, Result};
use crate::Caller;
use cairn_core_types::id::{ClusterId, FileId};
use cairn_core_types::message::{
    HISTORY_DIRECTORY, INITIAL_SNAPSHOT, MAX_STANDBY_SOURCES, StandbyStatus, VersionId,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryKind {
    Directory,
    Other,
}

/// Patterns for the names that a mirror leaves out.
#[derive(Clone, Copy)]
pub struct Patterns<'a> {
    /// The patterns. Equal texts must match equal paths.
    pub texts: &'a BTreeSet<String>,
    /// Gets a path that begins with `/`, and whether it is a directory. Its ancestors have not matched.
    pub matches: &'a (dyn Fn(&str, bool) -> bool + Sync),
}

#[derive(Default)]
pub(super) struct Scope<'a> {
    patterns: Option<Patterns<'a>>,
    /// The standbys whose data comes from a directory above the target. Each round would copy both sites once
    /// more.
    pub(super) left_out: BTreeSet<String>,
    /// The lag of the standbys that are copied.
    pub(super) age_ms: u64,
    pub(super) sources: Vec<u64>,
}

/// Identifies a directory among those of all clusters.
pub(super) fn global_id(cluster: ClusterId, directory: FileId) -> u64 {
    cluster.0.wrapping_add(directory.0)
}

/// Returns `path` relative to `top`, if it is at or below it.
pub(super) fn relative<'a>(top: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(top.trim_end_matches('/')).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn ancestors_of(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(end, _)| &path[..end])
}

impl Scope<'_> {
    /// Whether the entry at `path` is left out, given that its directory is not.
    pub(super) fn excludes_entry(&self, path: &str, kind: EntryKind) -> bool {
        match path.split_once(&format!("/{HISTORY_DIRECTORY}")) {
            // A bucket's history is left out exactly where its keys are.
            Some((_, "")) => false,
            Some((bucket, rest)) if rest.starts_with('/') => {
                let (above, name) = rest.rsplit_once('/').unwrap_or_default();
                let key = if VersionId::of_file_name(name).is_some() { above } else { rest };
                let key = format!("{bucket}{key}");
                ancestors_of(&key).any(|ancestor| self.matches(ancestor, EntryKind::Directory))
                    || self.matches(&key, EntryKind::Other) && self.matches(&key, kind)
            }
            _ => self.left_out.contains(path) || self.matches(path, kind),
        }
    }

    pub(super) fn excludes(&self, path: &str, kind: EntryKind) -> bool {
        ancestors_of(path).any(|ancestor| self.excludes_entry(ancestor, EntryKind::Directory))
            || self.excludes_entry(path, kind)
    }

    fn matches(&self, path: &str, kind: EntryKind) -> bool {
        self.patterns.is_some_and(|patterns| (patterns.matches)(path, kind == EntryKind::Directory))
    }

    /// Returns a digest of what is left out, which is 0 if nothing is.
    pub(super) fn digest(&self) -> u32 {
        let patterns =
            self.patterns.iter().flat_map(|patterns| patterns.texts).map(|text| format!("p{text}\0"));
        let text: String = patterns.chain(self.left_out.iter().map(|path| format!("s{path}\0"))).collect();
        if text.is_empty() { 0 } else { crc32fast::hash(text.as_bytes()).max(1) }
    }

    /// Takes account of a standby at `path` in the source. `above_target` has the directories that contain
    /// the target.
    fn add_standby(&mut self, path: &str, standby: &StandbyStatus, above_target: &[u64]) {
        if !path.is_empty() && self.excludes(path, EntryKind::Directory) {
            return;
        }
        // Also for one that is left out. Otherwise three sites in a ring would leave each other out by turns.
        self.sources.extend(&standby.sources);
        if !path.is_empty() && standby.sources.iter().any(|source| above_target.contains(source)) {
            self.left_out.insert(path.into());
        } else if standby.published != INITIAL_SNAPSHOT || standby.cycle.is_some() {
            // A directory that was only demoted is still the origin of its data.
            self.age_ms = self.age_ms.max(standby.lag_ms);
        }
    }
}

impl<S: Caller, T: Caller> Mirror<'_, S, T> {
    /// `cluster` is the target's.
    pub(super) async fn scope<'a>(
        &self,
        cluster: ClusterId,
        patterns: Option<Patterns<'a>>,
    ) -> Result<Scope<'a>> {
        let Mirror { source, target } = self;
        let (source_cluster, standbys) = source.standbys().await?;
        let top = source
            .find(source.path.into())
            .await?
            .ok_or_else(|| MirrorError::NoSource(source.path.into()))?;
        let inside =
            standbys.iter().filter_map(|standby| Some((relative(source.path, &standby.path)?, standby)));
        let mut above_target = Vec::new();
        if inside.clone().any(|(path, _)| !path.is_empty()) {
            let ends = target.path.match_indices('/').map(|(end, _)| end.max(1)).chain([target.path.len()]);
            for end in ends.collect::<Vec<_>>() {
                let directory = target.find(target.path[..end].into()).await?;
                above_target.extend(directory.map(|directory| global_id(cluster, directory.node)));
            }
        }
        let mut scope = Scope { patterns, ..Scope::default() };
        inside.for_each(|(path, standby)| scope.add_standby(path, standby, &above_target));
        scope.sources.sort_unstable();
        scope.sources.dedup();
        scope.sources.insert(0, global_id(source_cluster, top.node));
        scope.sources.truncate(MAX_STANDBY_SOURCES);
        Ok(scope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core_types::time::UnixMs;

    fn standby(published: &str, lag_ms: u64, source: u64) -> StandbyStatus {
        StandbyStatus {
            path: String::new(),
            directory: FileId(2),
            published: published.into(),
            as_of: UnixMs(0),
            lag_ms,
            token: None,
            cycle: None,
            is_unfilled: false,
            sources: Vec::from([source]),
        }
    }

    #[test]
    fn patterns_apply_to_the_history_of_a_key_as_to_the_key() {
        let matches = |path: &str, is_directory| path == "/b/logs" && is_directory || path.contains("/.");
        let texts = BTreeSet::new();
        let scope =
            Scope { patterns: Some(Patterns { texts: &texts, matches: &matches }), ..Scope::default() };
        let is_left_out =
            |key| scope.excludes(&format!("/b/.cairn-versions/{key}/.cairn-version-null"), EntryKind::Other);
        assert_eq!(["k", "logs", "logs/a", ".hidden"].map(is_left_out), [false, false, true, true]);
    }

    #[test]
    fn standby_of_the_target_site_is_left_out_and_others_add_their_lag() {
        let mut scope = Scope::default();
        scope.add_standby("/demoted", &standby(INITIAL_SNAPSHOT, 900, 1), &[7]);
        scope.add_standby("/of-north", &standby(".mirror-1", 20, 2), &[7]);
        assert_eq!((scope.age_ms, scope.digest()), (20, 0));
        scope.add_standby("/of-west", &standby(".mirror-1", 500, 7), &[7]);
        assert_eq!((scope.age_ms, &scope.sources[..]), (20, &[1, 2, 7][..]));
        assert!(
            scope.excludes("/of-west/a/b", EntryKind::Other)
                && !scope.excludes("/of-western", EntryKind::Directory)
        );
        assert_ne!(scope.digest(), 0);
    }
}
