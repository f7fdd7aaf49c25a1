//! Compares the snapshot that a standby publishes with the source's snapshot of that name. It changes
//! nothing.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::changes::Changes;
use super::compare::{Depth, LostFiles};
use super::cursor::{Cursor, Step};
use super::entry::Entry;
use super::inventory::MirrorSnapshot;
use super::{CONCURRENCY, Endpoint, Mirror, MirrorError, Patterns, Result, Side, Versions};
use crate::Caller;
use crate::join::join_all;
use cairn_core_types::id::{ClusterId, FileId};

const PAGE_ENTRIES: u32 = 512;
/// The number of snapshots in a row that may be superseded before a batch is compared.
const MAX_STALLS: u32 = 5;
/// Bounds the memory that remembers hard-linked files. A forgotten one is compared again.
const MAX_LINKED_FILES: usize = 100_000;

/// How an entry of a standby differs from its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MismatchKind {
    /// Only the source has it.
    Missing,
    /// Only the standby has it.
    Extra,
    /// It is of another type.
    Type,
    /// Its data differs.
    Content,
    /// Its owner, mode, time, ACLs, extended attributes, link target or object metadata differ.
    Attributes,
    /// It has other hard links.
    HardLinks,
    /// The target cannot read its data.
    Unreadable,
    /// The source cannot read its data, so the standby may have the only copy.
    UnreadableAtSource,
}

impl MismatchKind {
    /// Returns its name in the output of `cairn mirror verify`.
    pub fn name(self) -> &'static str {
        match self {
            MismatchKind::Missing => "missing",
            MismatchKind::Extra => "extra",
            MismatchKind::Type => "type",
            MismatchKind::Content => "content",
            MismatchKind::Attributes => "attributes",
            MismatchKind::HardLinks => "hard-links",
            MismatchKind::Unreadable => "unreadable",
            MismatchKind::UnreadableAtSource => "unreadable-at-source",
        }
    }
}

/// An entry in which a standby differs from its source.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mismatch {
    /// Relative to the standby: empty, or beginning with `/`.
    pub path: String,
    /// The first difference that was found.
    pub kind: MismatchKind,
}

/// The result of a complete verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifyReport {
    /// The snapshot that was compared, or the last of them if cycles were published meanwhile.
    pub snapshot: String,
    /// The names that were compared.
    pub entries: u64,
    /// The length of the files that were compared.
    pub bytes: u64,
    /// The names that differ.
    pub mismatches: u64,
}

/// Compares the standby `target` with `source` by content. If a mirror publishes a cycle meanwhile, the
/// source deletes its snapshot, and this continues in the new one.
///
/// # Errors
/// Fails if the comparison is incomplete. Differences are no error.
pub async fn verify<S: Caller, T: Caller>(
    source: Endpoint<'_, S>,
    target: Endpoint<'_, T>,
    patterns: Option<Patterns<'_>>,
    on_mismatch: impl FnMut(&Mismatch),
) -> Result<VerifyReport> {
    let mirror = Mirror::connect(&source, &target).await?;
    let mut verifier = Verifier {
        report: VerifyReport::default(),
        finished_path: String::new(),
        batch_entries: CONCURRENCY.get(),
        on_mismatch,
    };
    let mut failure = None;
    let mut stalls = 0;
    loop {
        let (cluster, standbys) = mirror.target.standbys().await?;
        let standby = standbys.into_iter().find(|standby| standby.path == target.path);
        let published = standby.ok_or_else(|| MirrorError::NotAStandby(target.path.into()))?.published;
        if let Some(error) = failure.filter(|_| published == verifier.report.snapshot) {
            return Err(error);
        }
        if stalls == MAX_STALLS {
            return Err(MirrorError::Overtaken(target.path.into()));
        }
        verifier.report.snapshot.clone_from(&published);
        let position = verifier.finished_path.clone();
        match verifier.run(&mirror, (cluster, &published), patterns).await {
            Ok(()) => return Ok(verifier.report),
            Err(error) => failure = Some(error),
        }
        stalls = if verifier.finished_path == position { stalls + 1 } else { 0 };
        // Concurrent files share the link, so one alone finishes sooner.
        verifier.batch_entries = if stalls > 0 { 1 } else { verifier.batch_entries };
    }
}

struct Verifier<F> {
    report: VerifyReport,
    finished_path: String,
    batch_entries: usize,
    on_mismatch: F,
}

impl<F: FnMut(&Mismatch)> Verifier<F> {
    async fn run<S: Caller, T: Caller>(
        &mut self,
        mirror: &Mirror<'_, S, T>,
        (cluster, next): (ClusterId, &str),
        patterns: Option<Patterns<'_>>,
    ) -> Result<()> {
        let Mirror { source, target } = mirror;
        let scope = mirror.scope(cluster, patterns).await?;
        let is_common = source.find(source.in_snapshot(next, "")).await?.is_some();
        let snapshot = MirrorSnapshot::parse(next.into()).filter(|_| is_common);
        if snapshot.ok_or_else(|| MirrorError::NoCommonSnapshot(target.path.into()))?.exclusions
            != scope.digest()
        {
            return Err(MirrorError::OtherExclusions(target.path.into()));
        }
        let versions = Versions { mirror, scope: &scope, base: None, published: None, next };
        let tree = target.in_snapshot(next, "");
        let changes = Changes::all();
        let lost = &[
            LostFiles::read(source, versions.in_next("")).await?,
            LostFiles::read(target, tree.clone()).await?,
        ];
        let mut cursor = Cursor::start(versions, &changes, (tree, &self.finished_path), PAGE_ENTRIES).await?;
        let mut batch = Vec::new();
        let mut linked = BTreeSet::<(FileId, FileId)>::new();
        while let Some(step) = cursor.next().await? {
            let (path, entry) = match step {
                Step::Directory(entry) if entry.has_directory() => {
                    cursor.enter(entry);
                    continue;
                }
                Step::Directory(entry) | Step::File(entry) | Step::Finished(entry) => {
                    (entry.path.clone(), Some(entry))
                }
                Step::Surplus(path) => (path, None),
            };
            if let Some(Entry { source, existing: Some(copy), .. }) = &entry
                && !source.directory
                && source.names > 1
            {
                if linked.len() >= MAX_LINKED_FILES {
                    linked.clear();
                }
                if !linked.insert((source.node, copy.node)) {
                    self.report.entries += 1;
                    continue;
                }
            }
            let is_last = path.is_empty();
            batch.push((path, entry));
            if is_last || batch.len() >= self.batch_entries {
                let checks =
                    Vec::from_iter(batch.iter().map(|(_, entry)| versions.mismatch(entry.as_ref(), lost)));
                let results = join_all(checks.into_iter()).await;
                for ((path, entry), kind) in batch.drain(..).zip(results) {
                    let kind = kind.map_err(|error| error.at(&path))?;
                    self.count(path, entry.as_ref(), kind);
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, path: String, entry: Option<&Entry>, kind: Option<MismatchKind>) {
        self.report.entries += 1;
        self.report.bytes +=
            entry.filter(|entry| !entry.source.directory).map_or(0, |entry| entry.source.length);
        if let Some(kind) = kind {
            self.report.mismatches += 1;
            (self.on_mismatch)(&Mismatch { path: path.clone(), kind });
        }
        self.finished_path = path;
    }
}

impl<S: Caller, T: Caller> Versions<'_, S, T> {
    async fn mismatch(
        self,
        entry: Option<&Entry>,
        [lost_at_source, lost]: &[LostFiles; 2],
    ) -> Result<Option<MismatchKind>> {
        let Some(Entry { path, source, existing, .. }) = entry else { return Ok(Some(MismatchKind::Extra)) };
        let Some(copy) = existing else { return Ok(Some(MismatchKind::Missing)) };
        if (source.directory, source.kind) != (copy.directory, copy.kind) {
            return Ok(Some(MismatchKind::Type));
        }
        if !source.directory {
            // A read of a lost file would fail only after its timeout.
            if lost_at_source.contains(&self.mirror.source, path).await? {
                return Ok(Some(MismatchKind::UnreadableAtSource));
            }
            if lost.contains(&self.mirror.target, path).await? {
                return Ok(Some(MismatchKind::Unreadable));
            }
            match self.differing_data(source, copy, Depth::Bytes).await {
                Ok(Some(ranges)) if ranges.is_empty() && source.length == copy.length => {}
                Ok(Some(_)) => return Ok(Some(MismatchKind::Content)),
                Ok(None) => return Ok(Some(MismatchKind::Unreadable)),
                Err(error) if error.is_unreadable_at(Side::Source) => {
                    return Ok(Some(MismatchKind::UnreadableAtSource));
                }
                Err(error) => return Err(error),
            }
            if source.names > 1 || copy.names > 1 {
                let wanted = BTreeSet::from_iter(self.names_in_scope(source.node).await?);
                let present = BTreeSet::from_iter(self.mirror.target.hard_links(copy.node).await?);
                // A file that has never had a second name has no list.
                if wanted != present && wanted.len().max(present.len()) > 1 {
                    return Ok(Some(MismatchKind::HardLinks));
                }
            }
        }
        Ok((!self.has_same_attributes(source, copy).await?).then_some(MismatchKind::Attributes))
    }
}
