//! Pairs the names of the source's snapshot with those of a tree at the target, depth first and in name
//! order.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::changes::Changes;
use super::entry::Entry;
use super::{CONCURRENCY, Result, Versions};
use crate::Caller;
use crate::join::join_all;
use crate::mirror::scope::EntryKind;
use cairn_core_types::message::{FileStatus, MasterRequest};
use cairn_core_types::page::EntryPage;
use cairn_core_types::path::numbered;

/// The node at one name in the next snapshot, and the one at the target.
type Pair = (Option<FileStatus>, Option<FileStatus>);

pub(super) enum Step {
    /// Its entries are skipped unless the caller [enters](Cursor::enter) it.
    Directory(Entry),
    /// Anything else that the source has.
    File(Entry),
    /// A path that only the target has, or that is excluded.
    Surplus(String),
    /// A directory whose entries have all been visited.
    Finished(Entry),
}

/// A directory that is being visited.
struct Frame {
    directory: Entry,
    /// The directory, or one above it, is new or has moved, so all of its entries are visited.
    is_relocated: bool,
    page: VecDeque<(String, Pair)>,
    last_name: Option<String>,
    has_more: bool,
}

pub(super) struct Cursor<'a, S, T> {
    versions: Versions<'a, S, T>,
    changes: &'a Changes,
    resumed_after: String,
    page_entries: u32,
    top: Option<Entry>,
    stack: Vec<Frame>,
}

pub(super) fn compare_paths(a: &str, b: &str) -> Ordering {
    a.split('/').cmp(b.split('/'))
}

impl<'a, S: Caller, T: Caller> Cursor<'a, S, T> {
    /// Visits the `changes` after the path `resumed_after`. `tree` is the target's side.
    pub(super) async fn start(
        versions: Versions<'a, S, T>,
        changes: &'a Changes,
        (tree, resumed_after): (String, &str),
        page_entries: u32,
    ) -> Result<Self> {
        let source =
            versions.mirror.source.status(MasterRequest::Stat { path: versions.in_next("") }).await?;
        let existing = Some(versions.mirror.target.status(MasterRequest::Stat { path: tree }).await?);
        let top = Some(Entry { path: String::new(), origin: changes.top_origin(), source, existing });
        Ok(Cursor {
            versions,
            changes,
            resumed_after: resumed_after.into(),
            page_entries,
            top,
            stack: Vec::new(),
        })
    }

    /// Visits the entries of a directory next. The target must have it by now.
    pub(super) fn enter(&mut self, directory: Entry) {
        let is_relocated = self.stack.last().is_some_and(|parent| parent.is_relocated)
            || directory.origin.path.as_ref() != Some(&directory.path);
        self.stack.push(Frame {
            directory,
            is_relocated,
            page: VecDeque::new(),
            last_name: None,
            has_more: true,
        });
    }

    pub(super) async fn next(&mut self) -> Result<Option<Step>> {
        if let Some(top) = self.top.take() {
            return Ok(Some(Step::Directory(top)));
        }
        while let Some(mut frame) = self.stack.pop() {
            if frame.page.is_empty() && frame.has_more {
                self.read_page(&mut frame).await.map_err(|error| error.at(&frame.directory.path))?;
            }
            let Some((name, (source, existing))) = frame.page.pop_front() else {
                return Ok(Some(Step::Finished(frame.directory)));
            };
            let path = format!("{}/{name}", frame.directory.path);
            let origin = self.changes.origin_of(&path, &frame.directory.origin);
            self.stack.push(frame);
            let resumed_after = &self.resumed_after;
            let is_above_resumed =
                resumed_after.strip_prefix(&path).is_some_and(|rest| rest.starts_with('/'));
            if !is_above_resumed && compare_paths(&path, resumed_after).is_le() {
                continue;
            }
            match source.filter(|source| {
                let kind = if source.directory { EntryKind::Directory } else { EntryKind::Other };
                !self.versions.scope.excludes_entry(&path, kind)
            }) {
                Some(source) => {
                    let step = if source.directory { Step::Directory } else { Step::File };
                    return Ok(Some(step(Entry { path, origin, source, existing })));
                }
                None if existing.is_some() => return Ok(Some(Step::Surplus(path))),
                None => {}
            }
        }
        Ok(None)
    }

    async fn read_page(&self, frame: &mut Frame) -> Result<()> {
        let source = &self.versions.mirror.source;
        let target = &self.versions.mirror.target;
        let Some(existing) = &frame.directory.existing else {
            return Err(target.unexpected(&frame.directory));
        };
        // A path through `.snapshot` could exceed the limit on its length.
        let in_next = &numbered(frame.directory.source.node);
        let in_tree = &numbered(existing.node);
        let mut page: BTreeMap<String, Pair> = BTreeMap::new();
        if frame.is_relocated {
            let wanted = source.list(in_next.clone(), frame.last_name.clone(), self.page_entries).await?;
            let present = if existing.length > 0 {
                target.list(in_tree.clone(), frame.last_name.clone(), self.page_entries).await?
            } else {
                EntryPage::EMPTY
            };
            // Beyond the end of an incomplete listing, a missing name proves nothing.
            let incomplete = [&wanted, &present].into_iter().filter(|page| page.more);
            let end = incomplete.filter_map(|page| Some(page.entries.last()?.path.clone())).min();
            for status in wanted.entries {
                page.insert(status.path.clone(), (Some(status), None));
            }
            for status in present.entries {
                let pair = page.entry(status.path.clone()).or_default();
                pair.1 = Some(status);
            }
            page.retain(|name, _| end.as_ref().is_none_or(|end| name <= end));
            frame.has_more = end.is_some();
        } else {
            let names = self.changes.names_after(
                &frame.directory.path,
                frame.last_name.as_deref(),
                CONCURRENCY.get(),
            );
            frame.has_more = names.len() == CONCURRENCY.get();
            let mut lookups = Vec::new();
            for name in &names {
                lookups.push(async move {
                    Result::Ok((
                        source.find(format!("{in_next}/{name}")).await?,
                        target.find(format!("{in_tree}/{name}")).await?,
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
}
