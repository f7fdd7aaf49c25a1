//! The garbage in live packs, and the rate at which their writers create more.
//!
//! A pack refers to all of its chunks, so nothing in it can be freed or compacted until it ends. When the
//! leader ends one, its writer stores the data that no edit refers to yet in a new pack.

use alloc::collections::{BTreeMap, BTreeSet};

use super::{Storage, heartbeats};
use crate::context::Context;
use crate::context::outbox::Outbox;
use cairn_core_catalog::as_root;
use cairn_core_catalog::command::{Change, Command};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ClientId, FileId};
use cairn_core_types::message::{DelegatedChange, Edit, Identity, MasterRequest, Step};
use cairn_core_types::reached;
use cairn_core_types::time::Time;

/// A throttled pack may overwrite this fraction of `garbage_allowance_bytes` per window. A writer thus waits
/// for one window at most, and a light one never waits for the garbage of another.
const THROTTLED_ONE_IN: u64 = 64;
const WINDOW_HEARTBEATS: u64 = 2;
/// Overwrites and moves count as continuing for this many heartbeats after the last one.
const ACTIVE_HEARTBEATS: u64 = 5;

#[derive(Clone, Copy, Debug, Default, Hash)]
struct LivePack {
    /// The end of the last range that an applied edit has named.
    edited_end: u64,
    writer: Option<ClientId>,
    /// The bytes overwritten in the current window, and its end.
    overwritten: u64,
    window_end: Time,
}

/// What this leader has seen of the packs that have not ended.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct LivePacks {
    packs: BTreeMap<FileId, LivePack>,
    moving_until: Time,
    overwriting_until: Time,
}

/// Iterates over plain edits, and those among the steps of a write-back mount.
fn all_edits<'a>(edits: &'a [Edit], steps: &'a [Step]) -> impl Iterator<Item = &'a Edit> {
    edits.iter().chain(steps.iter().flat_map(|step| match &step.change {
        DelegatedChange::Edits { edits } => &edits[..],
        _ => &[],
    }))
}

impl LivePacks {
    pub(crate) fn on_begun(&mut self, pack: FileId) {
        self.packs.insert(pack, LivePack::default());
    }

    pub(crate) fn on_gone(&mut self, pack: FileId) {
        self.packs.remove(&pack);
    }

    /// Adopts the packs of earlier leaders, whose edits this one has not seen.
    pub(crate) fn on_leadership(&mut self, cx: &Context) {
        let adopted =
            |pack| (pack, LivePack { edited_end: cx.catalog.length_of(pack), ..LivePack::default() });
        self.packs = cx.catalog.packs().map(adopted).collect();
    }

    pub(crate) fn on_applied(&mut self, cx: &Context, command: &Command) {
        let (pack, edits) = match &command.change {
            Change::Edit { pack, edits, .. } => (*pack, all_edits(edits, &[])),
            Change::Changes { pack, steps, .. } => (*pack, all_edits(&[], steps)),
            _ => return,
        };
        let mut edits = edits.peekable();
        let is_move = matches!(edits.peek(), Some(Edit::Move { .. }));
        let Some(pack) = self.packs.get_mut(&pack) else { return };
        let ends = edits.filter_map(Edit::piece).map(|piece| piece.at.saturating_add(piece.length.into()));
        pack.edited_end = ends.fold(pack.edited_end, u64::max);
        if is_move {
            self.moving_until = cx.now + heartbeats(cx, ACTIVE_HEARTBEATS)
        } else {
            pack.writer = command.origin.map(|(client, _)| client)
        }
    }

    /// Counts the bytes that a request overwrites, or defers it if its pack has used up its throttled share.
    pub(super) fn admit_edits(
        &mut self,
        cx: &Context,
        identity: &Identity,
        request: &MasterRequest,
        is_throttled: bool,
    ) -> Result<(), MasterError> {
        let (pack, edits) = match request {
            MasterRequest::Edit { pack, edits } => (*pack, all_edits(edits, &[])),
            MasterRequest::Changes { pack, steps, .. } => (*pack, all_edits(&[], steps)),
            _ => return Ok(()),
        };
        let overwritten = |edit: &Edit| match edit {
            Edit::Write { file, offset, piece } if *offset < cx.catalog.length_of(*file) => {
                piece.length.into()
            }
            _ => 0_u64,
        };
        let bytes: u64 = edits.map(overwritten).sum();
        if bytes == 0 || !cx.catalog.may_use_pack(identity, pack) {
            return Ok(());
        }
        let Some(pack) = self.packs.get_mut(&pack) else { return Ok(()) };
        if cx.now >= pack.window_end {
            pack.overwritten = 0;
            pack.window_end = cx.now + heartbeats(cx, WINDOW_HEARTBEATS);
        }
        let share = cx.config.garbage_allowance_bytes / THROTTLED_ONE_IN;
        if is_throttled && pack.overwritten > share {
            reached!("space.overwrite_throttled");
            return Err(MasterError::Busy("compaction is reclaiming overwritten data".into()));
        }
        pack.overwritten += bytes;
        if pack.overwritten > share {
            self.overwriting_until = cx.now + heartbeats(cx, ACTIVE_HEARTBEATS);
        }
        Ok(())
    }

    pub(super) fn is_compaction_progressing(&self, cx: &Context) -> bool {
        cx.now < self.moving_until
    }

    /// Whether a writer overwrites faster than it could if it were throttled.
    pub(super) fn has_heavy_overwriter(&self, cx: &Context) -> bool {
        cx.now < self.overwriting_until
    }

    pub(super) fn writers(&self) -> u64 {
        self.packs.values().filter_map(|pack| pack.writer).collect::<BTreeSet<ClientId>>().len() as u64
    }

    /// Returns the dead bytes in all live packs, before replication.
    pub(super) fn dead_bytes(&self, cx: &Context) -> u64 {
        let chunks = self.packs.iter().flat_map(|(id, pack)| cx.catalog.dead_in_pack(*id, pack.edited_end));
        chunks.map(|(dead, _)| dead).sum()
    }

    /// Ends the packs that have a chunk that is at least `dead_percent` dead. Returns whether there are any.
    pub(super) fn end_sparse(&self, storage: &Storage<'_>, dead_percent: u8, out: &mut Outbox) -> bool {
        let catalog = &storage.cx.catalog;
        let is_sparse =
            |(dead, length): (u64, u64)| dead > 0 && dead * 100 >= length * u64::from(dead_percent);
        let mut has_sparse = false;
        for (&id, pack) in self.packs.iter().filter(|(id, _)| !catalog.is_session(**id)) {
            if !catalog.dead_in_pack(id, pack.edited_end).any(is_sparse) {
                continue;
            }
            has_sparse = true;
            if !storage.raft.proposes(|change| matches!(change, Change::EndPack { pack, .. } if *pack == id))
            {
                reached!("space.pack_ended");
                out.propose(Change::EndPack { identity: as_root(), pack: id });
            }
        }
        has_sparse
    }
}
