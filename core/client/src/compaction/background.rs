//! The compactor that runs beside each master. It decides nothing: the leader assigns its tasks.

use super::{Cleaned, compact, gather, unexpected};
use crate::{Caller, ClientRequest, ClientResponse};
use cairn_core_types::error::ClientError;
use cairn_core_types::id::Address;
use cairn_core_types::message::{CompactionReport, MasterReply, MasterRequest, PartPlace};
use cairn_core_types::time::Span;

/// The state between two tasks.
#[derive(Debug, Default)]
pub struct Compactor {
    report: Option<CompactionReport>,
    /// Where defragmentation continues.
    cursor: Option<PartPlace>,
}

impl Compactor {
    /// The pause after a failed step.
    pub const RETRY_INTERVAL: Span = Span::from_ms(1_000);

    /// Requests a task for the compactor beside `master`, and runs it. Returns the pause before the next
    /// step. Requires root.
    ///
    /// # Errors
    /// Fails if the leader rejects a request or is unreachable.
    pub async fn step<C: Caller>(&mut self, caller: &C, master: Address) -> Result<Span, ClientError> {
        let request = MasterRequest::NextCompaction { master, report: self.report.take() };
        let task = match caller.call(ClientRequest::Master(request)).await? {
            ClientResponse::Master(MasterReply::Compaction(task)) => task,
            other => return Err(unexpected(&other)),
        };
        if task.id != 0 {
            let mut moved = Cleaned::default();
            let is_complete = if let Some(dead_percent) = task.dead_percent {
                moved = compact(caller, dead_percent, task.max_bytes, task.keep).await?;
                moved.left == 0
            } else {
                self.cursor = gather(caller, self.cursor, task.idle_ms, task.keep, &mut moved).await?;
                self.cursor.is_none()
            };
            self.report = Some(CompactionReport { task: task.id, moved_bytes: moved.bytes, is_complete });
        }
        Ok(Span::from_ms(task.pause_ms))
    }
}
