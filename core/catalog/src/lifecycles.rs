//! The S3 gateways' settings directories that have lifecycle rules. The rules themselves are opaque to the
//! master. It logs only that passes are expected, so that every leader notices when no gateway makes them.

use alloc::collections::BTreeMap;

use crate::Catalog;
use crate::apply::Plan;
use crate::names::path::Path;
use crate::names::permission;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;

const MAX_LIFECYCLES: usize = 1_000;

/// For each directory, how long a due pass may have to wait for a gateway, in milliseconds.
pub(crate) type Lifecycles = BTreeMap<FileId, u64>;

impl Catalog {
    /// Returns the pause that is logged for a directory, or `None` if no passes are expected there.
    pub fn lifecycle_pause_ms(&self, directory: FileId) -> Option<u64> {
        self.lifecycles.get(&directory).copied()
    }

    /// Returns the directories whose passes are expected now, each with its pause. A deleted directory has no
    /// passes, and a standby cannot have any.
    pub fn lifecycles(&self) -> impl Iterator<Item = (FileId, u64)> {
        let is_writable = |directory: FileId| {
            let is_live = self.check_ancestors(&permission::as_root(), directory) == Ok(false);
            let path = self.path_of(directory).filter(|_| is_live);
            path.is_some_and(|path| Path::parse(&path).is_ok_and(|path| self.standby_on(&path).is_none()))
        };
        let all = self.lifecycles.iter().map(|(directory, pause_ms)| (*directory, *pause_ms));
        all.filter(move |(directory, _)| is_writable(*directory))
    }

    pub(super) fn prepare_set_lifecycle<'a>(
        &self,
        directory: FileId,
        pause_ms: Option<u64>,
    ) -> Result<Plan<'a>, MasterError> {
        let others = self.lifecycles.keys().filter(|other| **other != directory);
        if pause_ms.is_some()
            && others.filter(|other| self.path_of(**other).is_some()).count() >= MAX_LIFECYCLES
        {
            let text = alloc::format!("at most {MAX_LIFECYCLES} gateway roots can have lifecycle rules");
            return Err(MasterError::InvalidArgument(text));
        }
        Ok(Plan::SetLifecycle(directory, pause_ms))
    }

    /// Also forgets the directories that no longer exist.
    pub(super) fn commit_set_lifecycle(&mut self, directory: FileId, pause_ms: Option<u64>) {
        let mut lifecycles = core::mem::take(&mut self.lifecycles);
        lifecycles.remove(&directory);
        lifecycles.extend(pause_ms.map(|pause_ms| (directory, pause_ms)));
        lifecycles.retain(|directory, _| self.path_of(*directory).is_some());
        self.lifecycles = lifecycles;
    }
}
