//! Visits the changed paths in name order, and makes the working tree equal to the next snapshot there. Every step may be
//! repeated, so a cycle resumes after the last path that the target has recorded.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::changes::{Changes, Origin};
use super::entry::Entry;
use super::{MirrorOptions, Result, Versions};
use crate::Caller;
use crate::join::join_all;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileStatus, MasterRequest, MirrorProgress, StandbyAction};
use cairn_core_types::path::numbered;

/// The number of entries that are looked up or copied concurrently.
const CONCURRENCY: usize = 16;
/// A batch ends once its files have this size, so that a restart repeats little.
const BATCH_BYTES: u64 = 256 << 20;
/// Bounds the memory that remembers the anchors of hard-linked files. A forgotten one is looked up again.
const MAX_ANCHORS: usize = 100_000;

/// The node at one name in the next snapshot, and the one in the working tree.
type Pair = (Option<FileStatus>, Option<FileStatus>);

/// A directory that is being visited.
struct Frame {
    directory: Entry,
    /// The directory, or one above it, is new or has moved, so all of its entries are visited.
    is_relocated: bool,
    page: VecDeque<(String, Pair)>,
    last_name: Option<String>,
    has_more: bool,
}

/// Work that has been found, in the order in which it must be done.
#[derive(Default)]
struct Batch {
    files: Vec<Entry>,
    /// Further names of files, each with the path of its anchor: the name that has the file by then.
    links: Vec<(Entry, String)>,
    /// Directories whose entries are all in this batch or an earlier one.
    directories: Vec<Entry>,
    entries: usize,
    bytes: u64,
}

pub(super) struct Walk<'a, S, T> {
    versions: Versions<'a, S, T>,
    changes: &'a Changes,
    progress: MirrorProgress,
    batch_entries: usize,
    anchors: BTreeMap<FileId, String>,
}

fn compare_paths(a: &str, b: &str) -> Ordering {
    a.split('/').cmp(b.split('/'))
}

impl<'a, S: Caller, T: Caller> Walk<'a, S, T> {
    pub(super) fn new(
        versions: Versions<'a, S, T>,
        changes: &'a Changes,
        progress: MirrorProgress,
        options: MirrorOptions,
    ) -> Self {
        Walk {
            versions,
            changes,
            progress,
            batch_entries: options.batch_entries.max(1),
            anchors: BTreeMap::new(),
        }
    }

    pub(super) async fn run(
        mut self,
        mut on_progress: impl FnMut(&MirrorProgress),
    ) -> Result<MirrorProgress> {
        let Versions { mirror, .. } = self.versions;
        let resumed_after = self.progress.finished_path.clone();
        if resumed_after.is_empty() {
            self.delete_vacated().await?;
        }
        let source = mirror.source.status(MasterRequest::Stat { path: self.versions.in_next("") }).await?;
        let existing = mirror.target.find(self.versions.in_working_tree("")).await?;
        let top = Entry { path: String::new(), origin: self.changes.top_origin(), source, existing };
        let mut stack = Vec::from([self.enter(top, false).await?]);
        let mut batch = Batch::default();
        while let Some(mut frame) = stack.pop() {
            if frame.page.is_empty() && frame.has_more {
                self.read_page(&mut frame).await.map_err(|error| error.at(&frame.directory.path))?;
            }
            let finished_path = if let Some((name, (source, existing))) = frame.page.pop_front() {
                let path = format!("{}/{name}", frame.directory.path);
                let origin = self.changes.origin_of(&path, &frame.directory.origin);
                let is_relocated = frame.is_relocated;
                stack.push(frame);
                let is_above_resumed =
                    resumed_after.strip_prefix(&path).is_some_and(|rest| rest.starts_with('/'));
                if !is_above_resumed && compare_paths(&path, &resumed_after).is_le() {
                    continue;
                }
                match source.map(|source| Entry {
                    path: path.clone(),
                    origin,
                    source,
                    existing: existing.clone(),
                }) {
                    Some(entry) if entry.source.directory => {
                        stack.push(self.enter(entry, is_relocated).await.map_err(|error| error.at(&path))?);
                        continue;
                    }
                    Some(entry) => self.add_file(entry, &mut batch).await.map_err(|error| error.at(&path))?,
                    None if existing.is_some() => {
                        self.versions.delete(&path).await.map_err(|error| error.at(&path))?;
                        self.progress.entries += 1;
                    }
                    None => continue,
                }
                path
            } else {
                let path = frame.directory.path.clone();
                batch.directories.push(frame.directory);
                path
            };
            batch.entries += 1;
            if stack.is_empty() || batch.entries >= self.batch_entries || batch.bytes >= BATCH_BYTES {
                self.finish(core::mem::take(&mut batch)).await?;
                if !stack.is_empty() {
                    self.progress.finished_path = finished_path;
                    mirror.target.standby(StandbyAction::Mark(self.progress.clone())).await?;
                    on_progress(&self.progress);
                }
            }
        }
        Ok(self.progress)
    }

    /// Frees quota before the walk creates anything. Clones come from the base, so they do not need these names.
    async fn delete_vacated(&mut self) -> Result<()> {
        let versions = self.versions;
        let delete = |path: &'a String| async move {
            if !versions.fits_in_snapshots(path)
                || versions.mirror.source.find(versions.in_next(path)).await?.is_some()
            {
                return Ok(false);
            }
            match versions.delete(path).await {
                Err(error) if error.is_missing() => Ok(false),
                deleted => deleted.map(|()| true),
            }
        };
        for paths in self.changes.vacated.chunks(CONCURRENCY) {
            let calls = Vec::from_iter(paths.iter().map(delete));
            for (path, deleted) in paths.iter().zip(join_all(calls.into_iter()).await) {
                self.progress.entries += u64::from(deleted.map_err(|error| error.at(path))?);
            }
        }
        Ok(())
    }

    async fn enter(&mut self, mut directory: Entry, is_parent_relocated: bool) -> Result<Frame> {
        let Origin { path: origin, .. } = &directory.origin;
        let is_relocated = is_parent_relocated || origin.as_ref() != Some(&directory.path);
        if !directory.existing.as_ref().is_some_and(|existing| existing.directory) {
            directory.existing = Some(self.versions.create_directory(&directory).await?);
            self.progress.entries += 1;
        }
        Ok(Frame { directory, is_relocated, page: VecDeque::new(), last_name: None, has_more: true })
    }

    async fn read_page(&self, frame: &mut Frame) -> Result<()> {
        let (versions, path) = (self.versions, &frame.directory.path);
        let (source, target) = (&versions.mirror.source, &versions.mirror.target);
        // A path through `.snapshot` could exceed the limit on its length.
        let in_next = &numbered(frame.directory.source.node);
        let mut page: BTreeMap<String, Pair> = BTreeMap::new();
        if frame.is_relocated {
            let limit = u32::try_from(self.batch_entries.saturating_mul(4)).unwrap_or(u32::MAX);
            let wanted = source.list(in_next.clone(), frame.last_name.clone(), limit).await?;
            let present = match frame.directory.existing.as_ref().is_some_and(|existing| existing.length > 0)
            {
                true => target.list(versions.in_working_tree(path), frame.last_name.clone(), limit).await?,
                false => (Vec::new(), false),
            };
            // Beyond the end of an incomplete listing, a missing name proves nothing.
            let incomplete = [&wanted, &present].into_iter().filter(|(_, more)| *more);
            let end = incomplete.filter_map(|(entries, _)| Some(entries.last()?.path.clone())).min();
            for status in wanted.0 {
                page.insert(status.path.clone(), (Some(status), None));
            }
            for status in present.0 {
                let pair = page.entry(status.path.clone()).or_default();
                pair.1 = Some(status);
            }
            page.retain(|name, _| end.as_ref().is_none_or(|end| name <= end));
            frame.has_more = end.is_some();
        } else {
            let names = self.changes.names_after(path, frame.last_name.as_deref(), CONCURRENCY);
            frame.has_more = names.len() == CONCURRENCY;
            let mut lookups = Vec::new();
            for name in &names {
                let path = format!("{path}/{name}");
                lookups.push(async move {
                    Result::Ok((
                        source.find(format!("{in_next}/{name}")).await?,
                        target.find(versions.in_working_tree(&path)).await?,
                    ))
                });
            }
            for (name, pair) in names.iter().zip(join_all(lookups.into_iter()).await) {
                page.insert(name.clone(), pair?);
            }
        }
        frame.last_name = page.keys().next_back().cloned();
        frame.page = page.into_iter().collect();
        Ok(())
    }

    async fn add_file(&mut self, entry: Entry, batch: &mut Batch) -> Result<()> {
        match self.anchor_of(&entry).await? {
            Some(anchor) if anchor != entry.path => batch.links.push((entry, anchor)),
            _ => {
                batch.bytes = batch.bytes.saturating_add(entry.source.length);
                batch.files.push(entry);
            }
        }
        Ok(())
    }

    /// Returns the name to which the other names of a file are linked: one that this cycle does not touch, or else the
    /// first that it visits.
    async fn anchor_of(&mut self, entry: &Entry) -> Result<Option<String>> {
        let file = entry.source.node;
        if entry.source.names > 1 && !self.anchors.contains_key(&file) {
            let mut names = self.versions.mirror.source.hard_links(file).await?;
            names.sort_by(|a, b| compare_paths(a, b));
            if self.anchors.len() >= MAX_ANCHORS {
                self.anchors.clear();
            }
            let anchor = names.iter().find(|name| self.changes.is_untouched(name)).or(names.first());
            self.anchors.extend(anchor.map(|anchor| (file, anchor.clone())));
        }
        Ok(self.anchors.get(&file).cloned())
    }

    async fn finish(&mut self, batch: Batch) -> Result<()> {
        let versions = self.versions;
        for files in batch.files.chunks(CONCURRENCY) {
            let copies = Vec::from_iter(files.iter().map(|file| versions.copy_file(file)));
            for (file, sent) in files.iter().zip(join_all(copies.into_iter()).await) {
                self.progress.bytes += sent.map_err(|error| error.at(&file.path))?;
            }
        }
        for links in batch.links.chunks(CONCURRENCY) {
            let calls = Vec::from_iter(links.iter().map(|(link, anchor)| versions.link(link, anchor)));
            for ((link, _), linked) in links.iter().zip(join_all(calls.into_iter()).await) {
                linked.map_err(|error| error.at(&link.path))?;
            }
        }
        // Last, because each new entry changes its directory's time.
        for directories in batch.directories.chunks(CONCURRENCY) {
            let calls =
                Vec::from_iter(directories.iter().map(|directory| versions.finish_directory(directory)));
            for (directory, finished) in directories.iter().zip(join_all(calls.into_iter()).await) {
                finished.map_err(|error| error.at(&directory.path))?;
            }
        }
        self.progress.entries += (batch.files.len() + batch.links.len()) as u64;
        Ok(())
    }
}
