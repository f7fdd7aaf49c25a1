//! Plans what `sync --delete` removes, before anything is changed. This guards against mass deletion: a
//! source whose disk is not mounted looks like one from which everything was deleted.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cairn_common::exit::{Exit, exit_of};

use super::super::location::{Entry, Location, join_relative};
use super::{Synchronizer, increase};
use crate::walk::walk;

/// Up to this many files are deleted without `--max-delete`, whatever fraction of the target they are.
const SMALL_DELETION_FILES: u64 = 3;

/// The entries to delete. Excluded entries are not counted at all.
#[derive(Debug, Default)]
pub(super) struct DeletionPlan {
    /// Keyed by relative path. A directory is deleted with all its contents.
    pub(super) entries: RefCell<BTreeMap<String, Entry>>,
    /// The number of files to delete; `remaining_files` is the number that remain.
    files: Cell<u64>,
    remaining_files: Cell<u64>,
    source_is_empty: Cell<bool>,
    /// The read-only directories of the target, with their modes.
    read_only_directories: RefCell<BTreeMap<String, u32>>,
}

impl DeletionPlan {
    /// Returns the read-only directories that lose an entry or are deleted, with their modes.
    pub(super) fn directories_to_unlock(&self) -> BTreeMap<String, u32> {
        let entries = self.entries.borrow();
        let mut read_only_directories = self.read_only_directories.take();
        let parents: BTreeSet<_> = entries.keys().map(|path| &path[..path.rfind('/').unwrap_or(0)]).collect();
        read_only_directories.retain(|path, _| {
            parents.contains(path.as_str())
                || entries.contains_key(path)
                || path.match_indices('/').any(|(end, _)| entries.contains_key(&path[..end]))
        });
        read_only_directories
    }

    /// Returns why the deletion is refused, or `None` if it is allowed.
    pub(super) fn objection(&self, from: &Location, to: &Location, max: Option<u64>) -> Option<String> {
        let files = self.files.get();
        let target_files = files + self.remaining_files.get();
        let source_is_empty = self.source_is_empty.get();
        let is_permitted = match max {
            Some(max) => files <= max,
            None => {
                files == 0 || !source_is_empty && (files <= SMALL_DELETION_FILES || files * 2 <= target_files)
            }
        };
        if is_permitted {
            return None;
        }
        // Only a local source can be on an unmounted disk.
        let mount_hint = if matches!(from, Location::Local(_)) { ": is its disk mounted?" } else { ";" };
        let from = from.join("").display();
        let to = to.join("").display();
        Some(if source_is_empty {
            format!(
                "{from} is empty, so --delete would delete all {files} files of {to}{mount_hint} \
            `--max-delete {files}` deletes them anyway"
            )
        } else {
            format!(
                "--delete would delete {files} of the {target_files} files of {to}; `--max-delete {files}` permits it"
            )
        })
    }
}

impl Synchronizer<'_> {
    /// Finds the entries to delete by comparing names only, without changing anything. Nothing is deleted
    /// under an unreadable directory; the copy phase reports the error.
    pub(super) async fn plan_deletions(&self, top: &Entry) -> Result<DeletionPlan> {
        let plan = DeletionPlan::default();
        self.record_if_read_only("", top, &plan);
        let step = async |path: String| self.compare_names(path, &plan).await;
        let on_error =
            |result: Result<()>| result.or_else(|error| if is_fatal(&error) { Err(error) } else { Ok(()) });
        walk(vec![String::new()], step, on_error).await?;
        Ok(plan)
    }

    fn record_if_read_only(&self, path: &str, entry: &Entry, plan: &DeletionPlan) {
        if self.is_read_only(entry) {
            plan.read_only_directories.borrow_mut().insert(path.to_owned(), entry.mode);
        }
    }

    /// Compares a directory that exists on both sides, and returns the subdirectories that also exist on
    /// both.
    async fn compare_names(&self, path: String, plan: &DeletionPlan) -> Result<Vec<String>> {
        self.copier.check_interrupted()?;
        let from = self.from.join(&path);
        let to = self.to.join(&path);
        let target = match to.list(self.cluster).await {
            Ok(target) => target,
            Err(_) if to.is_gone(self.cluster).await => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        if self.copier.is_own_volume(&from).await? {
            return Ok(Vec::new());
        }
        let source = from.list(self.cluster).await?;
        if path.is_empty() {
            plan.source_is_empty.set(source.is_empty());
        }
        let mut shared_directories = Vec::new();
        for (name, entry) in target {
            let path = join_relative(&path, &name);
            if self.excluded.excludes(&path, entry.directory) {
                continue;
            }
            let in_source = source.get(&name);
            if entry.directory
                && in_source.is_some_and(|in_source| in_source.is_special || in_source.link.is_some())
            {
                // The directory may have been moved to another disk, for example. The target holds the only
                // copy that this command knows of.
                continue;
            }
            let is_in_source = in_source.is_some_and(|in_source| in_source.directory == entry.directory);
            match (is_in_source, entry.directory) {
                (true, true) => {
                    self.record_if_read_only(&path, &entry, plan);
                    shared_directories.push(path);
                }
                (true, false) => increase(&plan.remaining_files, 1),
                (false, _) => {
                    let (deletable, _) = self.deletable_entries(path, entry, plan).await?;
                    plan.entries.borrow_mut().extend(deletable);
                }
            }
        }
        Ok(shared_directories)
    }

    /// Returns what to delete of an entry that is not in the source, and whether that is the whole entry.
    /// Excluded contents are kept.
    async fn deletable_entries(
        &self,
        path: String,
        entry: Entry,
        plan: &DeletionPlan,
    ) -> Result<(Vec<(String, Entry)>, bool)> {
        self.copier.check_interrupted()?;
        self.record_if_read_only(&path, &entry, plan);
        let children =
            if entry.directory { self.to.join(&path).list(self.cluster).await.map(Some) } else { Ok(None) };
        let children = match children {
            Ok(Some(children)) => children,
            Err(error) if is_fatal(&error) => return Err(error),
            // A file, or an unreadable directory. Deleting the latter fails and is reported then.
            _ => {
                increase(&plan.files, 1);
                return Ok((vec![(path, entry)], true));
            }
        };
        let mut deletable = Vec::new();
        let mut is_whole = true;
        for (name, entry) in children {
            let path = join_relative(&path, &name);
            if self.excluded.excludes(&path, entry.directory) {
                is_whole = false;
                continue;
            }
            let (descendants, is_child_whole) = Box::pin(self.deletable_entries(path, entry, plan)).await?;
            deletable.extend(descendants);
            is_whole &= is_child_whole;
        }
        Ok(if is_whole { (vec![(path, entry)], true) } else { (deletable, false) })
    }
}

/// Returns whether an error would affect all other entries too.
fn is_fatal(error: &anyhow::Error) -> bool {
    let exit = exit_of(error);
    exit == Exit::Unavailable || exit.signal().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mass_deletion_requires_max_delete() {
        let from = Location::Local("data".into());
        let to = Location::Remote("/backup".into());
        let objection = |files, target_files, source_is_empty, max| {
            let plan = DeletionPlan::default();
            plan.files.set(files);
            plan.remaining_files.set(target_files - files);
            plan.source_is_empty.set(source_is_empty);
            plan.objection(&from, &to, max)
        };
        for (files, target_files, source_is_empty, max) in [
            (0, 0, true, None),
            (0, 9, false, Some(0)),
            (3, 3, false, None),
            (5, 10, false, None),
            (10, 10, true, Some(10)),
        ] {
            assert_eq!(
                objection(files, target_files, source_is_empty, max),
                None,
                "{files} of {target_files}"
            );
        }
        assert!(objection(1, 1, true, None).unwrap().contains("mounted? `--max-delete 1`"));
        assert!(
            objection(6, 10, false, None).unwrap().contains("6 of the 10 files of /backup; `--max-delete 6`")
        );
        assert!(objection(1, 1000, false, Some(0)).is_some());
    }
}
