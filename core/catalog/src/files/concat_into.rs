//! Appends files to another one and deletes them, in one record. No data moves.
//!
//! All files are in one directory and the target has no other name, so the usage of no directory grows.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::concat::MAX_EXTENTS;
use super::edits::Splice;
use super::file::File;
use super::holes::check_file_length;
use crate::apply::Plan;
use crate::changes::Discard;
use crate::names::path::Path;
use crate::names::permission::{READ, WRITE};
use crate::{Catalog, Event};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ExclusiveWriter, FileId};
use cairn_core_types::message::{Identity, MasterReply};
use cairn_core_types::time::UnixMs;

pub(crate) struct ConcatInto<'a> {
    identity: &'a Identity,
    target: FileId,
    path: &'a str,
    sources: Vec<Discard<'a>>,
}

impl Catalog {
    pub(crate) fn prepare_concat_into<'a>(
        &self,
        identity: &'a Identity,
        files: &'a [String],
        undelete_ms: u64,
    ) -> Result<Plan<'a>, MasterError> {
        let invalid = |text: String| Err(MasterError::InvalidArgument(text));
        let Some((path, source_paths)) = files.split_first().filter(|(_, sources)| !sources.is_empty())
        else {
            return invalid("no source file was given".into());
        };
        let (target, target_node) = self.namespace.find(identity, &Path::parse(path)?)?;
        let File { mut length, extents, .. } = *target_node.regular_file(|| path.clone())?;
        let mut extents = extents as usize;
        self.namespace.require(identity, &target_node, WRITE, path)?;
        if self.namespace.links_of(target).next().is_some() {
            return invalid(format!("{path} has hard links; concatenate into a copy of it"));
        }
        self.check_without_writer(target, path)?;
        let mut seen = BTreeSet::from([target]);
        let mut sources = Vec::new();
        for source in source_paths {
            self.check_not_in_snapshot([source, ""])?;
            let (name, name_node) = self.removable(identity, &Path::parse(source)?)?;
            let id = self.namespace.link_target(name);
            let node = self.namespace.existing_node(id);
            let file = node.regular_file(|| source.clone())?;
            self.namespace.require(identity, &node, READ, source)?;
            if name_node.parent != target_node.parent {
                return invalid(format!("{source} is not in the directory of {path}; move it there first"));
            }
            if !seen.insert(id) {
                return invalid(format!("{source} is given twice"));
            }
            self.check_without_writer(id, source)?;
            extents += file.extents as usize;
            length = length.saturating_add(file.length);
            sources.push(Discard::new(name, source, identity, undelete_ms));
        }
        check_file_length(length, || path.clone())?;
        if extents > MAX_EXTENTS {
            return invalid(format!("{path} would have {extents} extents, but may have {MAX_EXTENTS}"));
        }
        Ok(Plan::ConcatInto(ConcatInto { identity, target, path, sources }))
    }

    /// The leader has sealed the tails that it found, so a tail means that an appender is still at work.
    fn check_without_writer(&self, file: FileId, path: &str) -> Result<(), MasterError> {
        if self.has_writer(file) || self.tails.chunk(file).is_some() {
            return Err(MasterError::Taken { path: path.into(), term: ExclusiveWriter::STREAM.0 });
        }
        Ok(())
    }

    pub(crate) fn commit_concat_into(
        &mut self,
        plan: &ConcatInto<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let mut added = File::new(Default::default());
        let mut new = Vec::new();
        for source in &plan.sources {
            let id = self.namespace.link_target(source.node);
            let node = self.namespace.existing_node(id);
            let file = node.file().expect("the source was checked");
            added.extend_crc((!file.is_crc_unknown).then_some(file.crc), file.length);
            new.extend(self.namespace.extents.from(id, file, 0).map(|(.., extent)| extent));
            self.commit_discard(source, at);
        }
        if !new.is_empty() {
            let end = self.length_of(plan.target);
            let splice =
                Splice { from: end, to: end, new, crc: (!added.is_crc_unknown).then_some(added.crc) };
            self.apply_splice(plan.identity, plan.target, splice, at, events);
        }
        let node = self.namespace.existing_node(plan.target);
        MasterReply::Status(self.status_for(plan.identity, plan.target, &node, plan.path))
    }
}
