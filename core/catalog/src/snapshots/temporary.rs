//! Temporary snapshots, which serve as the source of a copy. Each belongs to a pack, and the pack ends when
//! its client stops renewing it. A copy that is killed therefore leaves nothing behind.

use alloc::format;
use alloc::string::String;
use serde::{Deserialize, Serialize};

use super::{Ledger, TakenBy};
use crate::Catalog;
use crate::apply::Plan;
use crate::changes::{DeleteScope, Discard, Retention};
use crate::command::Change;
use crate::names::path::Path;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::Identity;
use cairn_core_types::time::UnixMs;

/// A temporary snapshot and its unfinished copy, both of which are deleted when their pack ends.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub(crate) struct TemporarySnapshot {
    snapshot: Option<u16>,
    by: Identity,
    /// The path of the copy until it is complete.
    copy: String,
}

pub(crate) struct TemporarySnapshotArgs<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) path: &'a str,
    pub(crate) name: &'a str,
    pub(crate) pack: FileId,
    pub(crate) copy: &'a str,
}

impl Ledger {
    /// Detaches a snapshot from its pack.
    pub(super) fn detach_from_pack(&mut self, number: u16) {
        for temporary in self.temporary.values_mut() {
            temporary.snapshot.take_if(|own_number| *own_number == number);
        }
    }
}

impl Catalog {
    pub(crate) fn prepare_temporary_snapshot<'a>(
        &self,
        args: TemporarySnapshotArgs<'a>,
    ) -> Result<Plan<'a>, MasterError> {
        let TemporarySnapshotArgs { identity, path, name, pack, copy } = args;
        Path::parse(copy)?;
        let directory = self.check_new_snapshot(identity, path, name)?;
        self.pack_of(identity, pack)?;
        if self.snapshots.ledger.temporary.contains_key(&pack) {
            return Err(MasterError::InvalidArgument(format!(
                "{pack} has already had a temporary snapshot; begin another pack"
            )));
        }
        Ok(Plan::TemporarySnapshot(directory, args))
    }

    pub(crate) fn commit_temporary_snapshot(
        &mut self,
        directory: FileId,
        args: &TemporarySnapshotArgs<'_>,
        at: UnixMs,
    ) {
        let snapshot = Some(self.commit_snapshot(directory, args.name, TakenBy::Request, at));
        let temporary = TemporarySnapshot { snapshot, by: args.identity.clone(), copy: args.copy.into() };
        self.snapshots.ledger.temporary.insert(args.pack, temporary);
    }

    pub(super) fn is_temporary_snapshot(&self, number: u16) -> bool {
        self.snapshots.ledger.temporary.values().any(|temporary| temporary.snapshot == Some(number))
    }

    /// Deletes the temporary snapshot and unfinished copy of a pack that ends.
    pub(crate) fn end_temporary_snapshot(&mut self, pack: FileId, at: UnixMs) {
        let Some(TemporarySnapshot { snapshot, by, copy }) = self.snapshots.ledger.temporary.remove(&pack)
        else {
            return;
        };
        snapshot.into_iter().for_each(|number| self.commit_drop_snapshot(number));
        // The path may have become part of a standby or a versioned bucket, or the client may have named one.
        let delete =
            Change::Delete { identity: by.clone(), path: copy.clone(), recursive: true, undelete_ms: 0 };
        if self.has_level(levels::VERSIONING) && self.check(&delete).is_err() {
            return;
        }
        // A node that is older than the pack cannot be its client's copy.
        if let Ok(Plan::Delete(discard)) = self.prepare_delete(&by, &copy, DeleteScope::Tree, 0)
            && discard.node > pack
        {
            self.commit_discard(&Discard { retention: Retention::while_open(0), ..discard }, at);
        }
    }
}
