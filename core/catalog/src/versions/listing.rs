//! Reads versions. Each read sees a key's current file and its history in one step, so a version that moves
//! between them is neither missed nor repeated.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::history::{KeyVersions, Stored};
use crate::Catalog;
use crate::names::namespace::{Mark, Namespace};
use crate::names::path::Path;
use crate::names::permission::{EXECUTE, READ};
use crate::read::PAGE;
use crate::snapshots::lookup::Located;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileStatus, HISTORY_DIRECTORY, Identity, ObjectVersion, Usage, VersionId};
use cairn_core_types::page::EntryPage;

/// The fields of [`ListVersions`](cairn_core_types::message::MasterRequest::ListVersions) that select a page.
#[derive(Clone, Copy, Debug, Default)]
pub struct VersionRange<'a> {
    pub directory: &'a str,
    pub after: Option<&'a str>,
    pub after_version: Option<VersionId>,
    pub limit: u32,
}

/// A directory of a bucket, and the directory with the history of its keys.
#[derive(Clone, Copy)]
struct Directories<'a> {
    namespace: &'a Namespace,
    live: Option<FileId>,
    history: Option<FileId>,
    /// The entry of `live` that is the bucket's history.
    hidden: Option<FileId>,
}

impl Directories<'_> {
    fn name_after(self, after: Option<&str>) -> Option<String> {
        // Appending a NUL byte gives the smallest key after a name.
        let from = after.map_or_else(String::new, |after| format!("{after}\0"));
        let live = self.live.and_then(|live| {
            self.namespace.named_entries(live, &from).find(|(_, entry)| Some(*entry) != self.hidden)
        });
        let history = self.history.and_then(|history| {
            let next = self.namespace.named_entries(history, &from).next()?;
            if VersionId::of_file_name(&next.0).is_none() {
                return Some(next);
            }
            // These are the versions of the key that has the directory's own name, and `null` is the last.
            self.namespace.named_entries(history, &format!("{}\0", VersionId::NULL.file_name())).next()
        });
        live.into_iter().chain(history).map(|(name, _)| name).min()
    }

    fn entries_of(self, name: &str) -> (Option<FileId>, Option<FileId>) {
        let entry = |directory: Option<FileId>| self.namespace.entry(directory?, name);
        let live = entry(self.live).filter(|live| Some(*live) != self.hidden);
        (live, entry(self.history).filter(|history| self.namespace.is_directory(*history)))
    }
}

impl Catalog {
    /// Returns the bucket at `path`, which may be in a snapshot or a standby.
    fn readable_bucket(&self, identity: &Identity, path: &str) -> Result<Located<'_>, MasterError> {
        self.require_root(identity)?;
        let bucket = self.locate(identity, &Path::parse(path)?)?;
        if bucket.node.directory().is_none() {
            return Err(MasterError::NotADirectory(path.into()));
        }
        Ok(bucket)
    }

    fn status_in(&self, bucket: &Located<'_>, entry: FileId, path: &str) -> FileStatus {
        let id = bucket.namespace.link_target(entry);
        let mut status = bucket.namespace.status(id, &bucket.namespace.existing_node(id), path);
        if bucket.snapshot == 0 {
            status.mark_growing_if(self.tails.chunk(id).is_some());
        } else {
            self.to_snapshot_ids(bucket.snapshot, &mut status);
        }
        status
    }

    fn version_status(
        &self,
        bucket: &Located<'_>,
        stored: Stored,
        newest: Option<Stored>,
        path: &str,
    ) -> FileStatus {
        let is_latest = newest.is_some_and(|newest| newest.entry == stored.entry);
        let mut status = self.status_in(bucket, stored.entry, path);
        status.version = Some(ObjectVersion { is_latest, ..stored.version }.into());
        status
    }

    /// See [`StatVersion`](cairn_core_types::message::MasterRequest::StatVersion).
    pub fn stat_version(
        &self,
        identity: &Identity,
        path: &str,
        key: &str,
        version: Option<VersionId>,
    ) -> Result<FileStatus, MasterError> {
        let bucket = self.readable_bucket(identity, path)?;
        let current_path = format!("{path}/{key}");
        Path::parse(&current_path)?;
        let versions = KeyVersions::of(bucket.namespace, bucket.id, key);
        let newest = versions.newest();
        let stored = version.map_or(newest, |id| versions.find(id));
        let stored = stored.ok_or_else(|| MasterError::NotFound(current_path.clone()))?;
        let is_current = versions.current.is_some_and(|current| current.entry == stored.entry);
        let name = stored.version.id().file_name();
        let path = if is_current { current_path } else { format!("{path}/{HISTORY_DIRECTORY}/{key}/{name}") };
        Ok(self.version_status(&bucket, stored, newest, &path))
    }

    /// See [`ListVersions`](cairn_core_types::message::MasterRequest::ListVersions).
    pub fn list_versions(
        &self,
        identity: &Identity,
        path: &str,
        range: VersionRange<'_>,
    ) -> Result<EntryPage<FileStatus>, MasterError> {
        let bucket = self.readable_bucket(identity, path)?;
        Path::parse(&format!("/{}", range.directory))?;
        let namespace = bucket.namespace;
        let hidden = namespace.history_of(bucket.id, "");
        let live = namespace.entry_below(bucket.id, range.directory);
        let live = live.filter(|live| hidden.is_none_or(|hidden| !namespace.is_below(*live, hidden)));
        let history = namespace.history_of(bucket.id, range.directory);
        let directories = Directories { namespace, live, history, hidden };
        let limit = range.limit.clamp(1, PAGE) as usize;

        let mut entries = Vec::new();
        let mut after_version = range.after.and(range.after_version);
        let mut next = match after_version {
            Some(_) => range.after.map(String::from),
            None => directories.name_after(range.after),
        };
        while let Some(name) = next.filter(|_| entries.len() <= limit) {
            let (live, history) = directories.entries_of(&name);
            let versions = KeyVersions::new(namespace, live, history);
            let bound = match after_version.take() {
                Some(VersionId::NULL) => versions.find(VersionId::NULL).map(|null| null.version.sequence),
                id => id.map(|id| id.0),
            };
            let newest = versions.newest();
            let older = versions.older_than(bound.unwrap_or(u64::MAX)).take(limit + 1 - entries.len());
            entries.extend(older.map(|stored| self.version_status(&bucket, stored, newest, &name)));
            let has_keys_below =
                |history: &FileId| namespace.existing_node(*history).weight().directories > 1;
            let directory =
                live.filter(|live| namespace.is_directory(*live)).or(history.filter(has_keys_below));
            entries.extend(directory.map(|directory| self.status_in(&bucket, directory, &name)));
            next = directories.name_after(Some(&name));
        }
        let more = entries.len() > limit;
        entries.truncate(limit);
        Ok(EntryPage { entries, more })
    }

    /// See [`HistoryUsage`](cairn_core_types::message::MasterRequest::HistoryUsage).
    pub fn history_usage(&self, identity: &Identity, path: &str) -> Result<Usage, MasterError> {
        let top = self.locate(identity, &Path::parse(path)?)?;
        let namespace = top.namespace;
        if namespace.versioning_of(top.id).is_some() {
            namespace.require(identity, &top.node, READ | EXECUTE, path)?;
        }
        let mut total = Usage::default();
        // A snapshot has no index, so the live one stands in for it.
        for bucket in self.namespace.marked_below(top.id, Mark::Bucket) {
            let is_readable = namespace.is_searchable_from(identity, bucket, top.id)
                && namespace.node(bucket).is_some_and(|node| self.may_list_and_search_node(identity, &node));
            let Some(history) = namespace.history_of(bucket, "").filter(|_| is_readable) else { continue };
            let usage = Usage::from(namespace.existing_node(history).weight());
            total.bytes = total.bytes.saturating_add(usage.bytes);
            total.replicated_bytes = total.replicated_bytes.saturating_add(usage.replicated_bytes);
            total.files += usage.files;
            total.directories += usage.directories;
        }
        Ok(total)
    }
}
