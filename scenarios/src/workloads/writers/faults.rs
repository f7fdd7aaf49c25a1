//! Makes the mount's flushes fail: by outages of its host, and by what an operator does to its files.

use cairn_core::client::{AppendMode, ClientRequest, ClientResponse};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::master::levels;
use cairn_core::message::{MasterRequest, StorageOptions, StreamOpening};
use cairn_core::mount::write_path::FileCall;
use cairn_core::rng::Rng;
use cairn_core::time::Span;

use super::ledger::{Action, FOREIGN_RECORD, Outcome, RECORD_BYTES, record};
use super::{Host, path_of, set_quota};
use crate::workload::perform::master;

fn take_log(index: usize) -> ClientRequest {
    ClientRequest::OpenAppend { path: path_of(index), mode: AppendMode { create: None, exclusive: true } }
}

impl Host {
    /// Injects one fault after another. Most outlast the mount's timeout.
    pub(super) async fn disturb(&self, mut rng: Rng) {
        let world = &self.cluster.world;
        let timeout_ms = self.cluster.shape.client.operation_deadline_ms;
        loop {
            world.sleep(Span::from_ms(rng.between(200, 2_000)).min(self.until.since(world.now()))).await;
            if world.now() >= self.until {
                return;
            }
            let duration = Span::from_ms(rng.below(3 * timeout_ms)).min(self.until.since(world.now()));
            let short_duration = Span(duration.0 / 4);
            let index = rng.below(self.files.len() as u64) as usize;
            let file = self.files[index];
            let host = [self.client.name()];
            match rng.below(12) {
                kind @ 0..=3 => {
                    let others = if kind < 2 { self.cluster.server_names() } else { self.cluster.masters() };
                    // In the last case the master applies what the mount sends, but its responses are lost.
                    if kind < 3 {
                        world.partition(&host, &others)
                    } else {
                        world.partition_one_way(&others, &host)
                    }
                    world.sleep(duration).await;
                    others.iter().for_each(|other| world.reset_connections(other, host[0]));
                    world.heal(&host, &others);
                }
                // Only the mount may use up a constant quota.
                4 if self.constant_quota.is_some() => self.append_exclusively(index, short_duration).await,
                4 | 9..=11 if self.constant_quota.is_none() => {
                    _ = self.extend_exclusively(index, &mut rng).await
                }
                5 | 6 => {
                    self.ledger(file, |ledger| ledger.was_revoked = true);
                    self.set_mode(file, 0o644).await;
                    world.sleep(short_duration).await;
                    self.set_mode(file, 0o666).await;
                }
                7 if self.constant_quota.is_none() => {
                    _ = set_quota(&self.operator, Some(rng.below(60) * RECORD_BYTES)).await
                }
                _ => {
                    let call = self.ledger(file, |ledger| ledger.begin(Action::Acknowledge));
                    self.writes.step(|path| path.acknowledge_loss(file));
                    self.report(file, self.ledger(file, |ledger| ledger.end(call, Outcome::Succeeded, call)));
                }
            }
        }
    }

    /// Excludes all other writers from a file for a while.
    pub(super) async fn append_exclusively(&self, index: usize, duration: Span) {
        self.ledger(self.files[index], |ledger| ledger.was_taken = true);
        if let Ok(ClientResponse::Appending { handle, .. }) = self.operator.call(take_log(index)).await {
            self.cluster.world.sleep(duration).await;
            let _ = self.operator.call(ClientRequest::Close { handle }).await;
        }
    }

    /// Adds a record as a stream or an exclusive appender, and has the mount flush the file meanwhile.
    async fn extend_exclusively(&self, index: usize, rng: &mut Rng) -> Option<()> {
        let file = self.files[index];
        let is_stream = self.level >= levels::STREAMS && rng.chance(2, 3);
        let opening = StreamOpening::Append;
        let options = StorageOptions::default();
        let stream = ClientRequest::OpenStream { path: path_of(index), opening, mode: 0, options };
        let taken = self.ledger(file, |ledger| {
            ledger.was_taken = true;
            ledger.now()
        });
        let (handle, length) =
            match self.operator.call(if is_stream { stream } else { take_log(index) }).await {
                Ok(ClientResponse::Streaming { handle, status }) => (handle, status.length),
                Ok(ClientResponse::Appending { handle, length, .. }) => (handle, length),
                _ => return None,
            };
        let data = record(FOREIGN_RECORD);
        let stored = if is_stream {
            let _ = self.operator.call(ClientRequest::Write { handle, data }).await;
            self.operator.call(ClientRequest::Flush { handle }).await
        } else {
            self.operator.call(ClientRequest::Append { handle, record: data, expected: Some(length) }).await
        };
        // At its timeout, a flush would return the error of an earlier attempt.
        let timeout = Span::from_ms(self.cluster.shape.client.operation_deadline_ms / 2);
        let flushed =
            self.cluster.world.within(timeout, self.writes.call(file.into(), FileCall::Flush)).await;
        if stored.is_ok()
            && matches!(flushed, Some(Err(ClientError::Master(MasterError::Taken { term: 1.., .. }))))
        {
            self.ledger(file, |ledger| ledger.protected.push((length / RECORD_BYTES, taken)));
        }
        self.operator.call(ClientRequest::Close { handle }).await.ok().map(drop)
    }

    async fn set_mode(&self, file: FileId, mode: u16) {
        let request =
            MasterRequest::SetAttributes { file, mode: Some(mode), owner: None, group: None, modified: None };
        let _ = master(&self.operator, request).await;
    }
}
