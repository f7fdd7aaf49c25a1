//! Decides whether a new file is small enough for a pack.

use alloc::vec::Vec;

use super::{EditTarget, PackEnv, PackScope, PackSettings, Packs};
use crate::action::Requester;
use crate::{ClientResponse, FileEdit, SmallFile};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::Durability;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::StorageOptions;

/// Files below this length are packed.
pub(crate) const MAX_SMALL_FILE_BYTES: Limit<u64> = Limit::new("edits.small_file_bytes", 1 << 20, 1_024);

impl Packs {
    /// Returns the length below which a new file can be packed. Returns `None` if no suitable pack is open,
    /// and may then open one for later files.
    pub(crate) fn small_file_limit(
        &mut self,
        env: &mut PackEnv<'_>,
        requester: &Requester,
        options: StorageOptions,
    ) -> Option<u64> {
        let settings = PackSettings { identity: requester.identity.clone(), options };
        if options.durability != Durability::Sync || !self.ensure_shared_pack(env, &settings) {
            return None;
        }
        let packs = self.packs.values().filter(|pack| pack.settings.options == options);
        let record_limits = packs.filter_map(|pack| pack.open).map(|open| open.record_bytes);
        Some(record_limits.fold(MAX_SMALL_FILE_BYTES.get(), u64::min))
    }

    /// Handles [`crate::ClientRequest::PublishSmall`]. It opens no pack: the caller falls back to
    /// `Create`, which does.
    pub(crate) fn on_publish_small(
        &mut self,
        env: &mut PackEnv<'_>,
        requester: Requester,
        target: EditTarget,
        file: SmallFile,
    ) {
        let settings = PackSettings { identity: requester.identity.clone(), options: target.options };
        let pack = self.find_pack(&settings, None, PackScope::default());
        let open = pack.and_then(|number| self.packs.get(&number)?.open);
        let fits = open
            .is_some_and(|open| (file.data.len() as u64) < open.record_bytes.min(MAX_SMALL_FILE_BYTES.get()));
        if !fits || env.cx.now < self.separate_packs_until {
            return env.cx.reply(requester.call, Ok(ClientResponse::Done));
        }
        self.on_edit(env, requester, target, Vec::from([FileEdit::Publish(file)]));
    }
}

/// Returns the error for a small file that can no longer be packed because authentication was enabled.
pub(super) fn became_secure() -> ClientError {
    ClientError::Master(MasterError::Busy(
        "authentication was just enabled on the cluster; store the file again".into(),
    ))
}
