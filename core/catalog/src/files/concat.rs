//! Creates files from existing chunks, for copies and concatenations. No data moves; a chunk lives as long as
//! anything refers to it (chunk protocol, rule 19).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::file::File;
use super::holes::check_file_length;
use super::overwrite::{Destination, NewFile};
use super::uploads::check_options;
use crate::apply::Plan;
use crate::changes::Discard;
use crate::names::namespace::EntrySlot;
use crate::names::node::Node;
use crate::names::path::Path;
use crate::names::permission::READ;
use crate::snapshots::lookup::Located;
use crate::{Catalog, Event};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, MasterReply, StorageOptions};
use cairn_core_types::time::UnixMs;

/// The maximum number of extents in such a file, since one command references them all: 12.8 TB in chunks of
/// 64 MiB. From [`levels::WHOLE_HOLES`], a copy of one file is exempt: it costs no more than restoring that
/// file.
pub(super) const MAX_EXTENTS: usize = 200_000;

/// A file to create from other files.
pub(crate) struct Concat<'a> {
    identity: &'a Identity,
    sources: Vec<FileId>,
    options: StorageOptions,
    pub(crate) to: EntrySlot,
    pub(crate) length: u64,
    path: String,
    mode: u16,
    replaced: Option<Discard<'a>>,
}

impl Catalog {
    pub(crate) fn prepare_concat<'a>(
        &self,
        identity: &'a Identity,
        sources: &[String],
        destination: Destination<'_>,
        undelete_ms: u64,
    ) -> Result<Plan<'a>, MasterError> {
        let to = destination.path;
        self.check_whole_file_mode(destination.mode)?;
        let mut length = 0_u64;
        let mut source_ids = Vec::with_capacity(sources.len());
        let mut options: Option<StorageOptions> = None;
        let mut extents = 0;
        for source in sources {
            let path = Path::parse(source)?;
            let Located { namespace, id, node, snapshot } = self.locate(identity, &path)?;
            let file = node.regular_file(|| path.text().into())?;
            namespace.require(identity, &node, READ, path.text())?;
            let first = options.get_or_insert(file.options);
            if first.replication != file.options.replication && !self.has_classes() {
                return Err(MasterError::InvalidArgument(format!(
                    "{source} has {} replicas and {} has {}; rewrite one so that the counts match",
                    file.options.replication, sources[0], first.replication
                )));
            }
            if first.replication < file.options.replication {
                *first = file.options;
            }
            extents += file.extents as usize;
            length = length.saturating_add(file.length);
            source_ids.push(self.id_in_snapshot(snapshot, id));
        }
        let options =
            options.ok_or_else(|| MasterError::InvalidArgument("no source file was given".into()))?;
        let has_whole_holes = self.has_level(levels::WHOLE_HOLES);
        if has_whole_holes && sources.len() > 1 {
            check_file_length(length, || to.into())?;
        }
        if extents > MAX_EXTENTS && (sources.len() > 1 || !has_whole_holes) {
            return Err(MasterError::InvalidArgument(format!(
                "{to} would have {extents} chunks; at most {MAX_EXTENTS} can be shared with other files"
            )));
        }
        let empty = self.plan_without_sources(identity, destination, options, undelete_ms)?;
        Ok(Plan::Concat(Concat { sources: source_ids, length, ..empty }))
    }

    /// Plans an empty file that may replace another one.
    pub(super) fn prepare_empty_file<'a>(
        &self,
        identity: &'a Identity,
        destination: Destination<'_>,
        options: StorageOptions,
        undelete_ms: u64,
    ) -> Result<Plan<'a>, MasterError> {
        self.check_whole_file_mode(destination.mode)?;
        check_options(options)?;
        self.plan_without_sources(identity, destination, options, undelete_ms).map(Plan::Concat)
    }

    fn plan_without_sources<'a>(
        &self,
        identity: &'a Identity,
        destination: Destination<'_>,
        options: StorageOptions,
        undelete_ms: u64,
    ) -> Result<Concat<'a>, MasterError> {
        let Destination { path, replace, mode } = destination;
        let to = self.whole_file_slot(identity, &Path::parse(path)?, replace, mode)?;
        let replaced = to.existing.map(|node| Discard::new(node, path, identity, undelete_ms));
        Ok(Concat {
            identity,
            sources: Vec::new(),
            options,
            to,
            length: 0,
            path: path.into(),
            mode,
            replaced,
        })
    }

    pub(crate) fn commit_concat(
        &mut self,
        plan: &Concat<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let mut sources = Vec::new();
        let mut new = File::new(plan.options);
        for id in &plan.sources {
            let Some((namespace, id, _)) = self.namespace_of(*id) else { continue };
            let node = namespace.node(id);
            let Some(file) = node.as_ref().and_then(Node::file) else { continue };
            // A clone of the table shares its pages.
            sources.push((namespace.extents.clone(), id, file.clone()));
            let crc = if file.is_crc_unknown { None } else { Some(file.crc) };
            new.extend_crc(crc, file.length);
        }
        if let Some(replaced) = &plan.replaced {
            self.commit_discard(replaced, at);
        }
        let extents = sources.iter().flat_map(|(extents, id, file)| extents.from(*id, file, 0));
        let contents = self.copy_extents(new, extents.map(|(.., extent)| extent));
        let file = NewFile { creator: plan.identity, mode: plan.mode, contents };
        let id = self.create_whole_file(&plan.to, file, at);
        let shared = self.count_copy(id);
        if let Some(replaced) = &plan.replaced {
            self.inherit_class(replaced.node, id);
        }
        self.raise_targets(id, &shared, events);
        let node = self.namespace.node(id).expect("the file was just created");
        MasterReply::Status(self.namespace.status(id, &node, &plan.path))
    }
}
