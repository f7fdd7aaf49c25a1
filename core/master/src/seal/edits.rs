//! How long edits wait for the tails of their files to be sealed.
//!
//! One request has the edits of many files, and a client can start only a few changes while an older one is
//! unanswered. A request therefore waits only briefly. The catalog then rejects the edits of each file that
//! still has a tail as busy, and applies the others.

use super::task::SealTask;
use super::{SealEnv, Seals};
use crate::context::Context;
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::Edit;
use cairn_core_types::time::{Span, Time};

/// Edits wait for this fraction of `seal_timeout_ms`, which is one second by default. An ordinary seal must
/// fit into it: an edit that is sent again may find the appender's next tail.
const EDIT_WAIT_DIVISOR: u64 = 10;

impl SealTask {
    pub(super) fn edit_deadline(&self, cx: &Context) -> Time {
        self.started + Span(ms(cx.config.seal_timeout_ms).0 / EDIT_WAIT_DIVISOR)
    }
}

impl Seals {
    /// Starts to seal all `tails`, and returns one for which the edits should wait. Fails if they all belong
    /// to one file, whose tail cannot be sealed until dead servers return or space is freed.
    pub(crate) fn seal_tails_for_edits(
        &mut self,
        env: &mut SealEnv<'_>,
        tails: &[ChunkId],
        edits: &[Edit],
    ) -> Result<Option<ChunkId>, MasterError> {
        tails.iter().for_each(|tail| self.start_seal(env, *tail));
        if let [chunk] = *tails
            && edits.iter().all(|edit| edit.file() == edits[0].file())
        {
            if let Some((needed, answered)) = self.is_stuck(env.cx, env.cluster, chunk) {
                return Err(MasterError::QuorumLost { chunk, needed, answered });
            }
            if self.has_long_lacked_space(env.cx, env.cluster, chunk) {
                return Err(MasterError::NotEnoughServers {
                    needed: env.cx.catalog.open_chunk(chunk).map_or(0, |open| open.quorum),
                    live: 0,
                });
            }
        }
        let is_prompt = |task: &SealTask| task.is_proposed() || env.cx.now < task.edit_deadline(env.cx);
        Ok(tails.iter().copied().find(|tail| self.tasks.get(tail).is_some_and(is_prompt)))
    }
}
