//! Makes the mount's flushes fail: by outages of its host, and by what an operator does to its files.

use cairn_core::client::{AppendMode, ClientRequest, ClientResponse};
use cairn_core::id::FileId;
use cairn_core::message::MasterRequest;
use cairn_core::rng::Rng;
use cairn_core::time::Span;

use super::ledger::{Action, Outcome, RECORD_BYTES};
use super::{Host, path_of, set_quota};
use crate::workload::perform::master;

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
            match rng.below(9) {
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
                4 => self.append_exclusively(index, short_duration).await,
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
        let request = ClientRequest::OpenAppend {
            path: path_of(index),
            mode: AppendMode { create: None, exclusive: true },
        };
        if let Ok(ClientResponse::Appending { handle, .. }) = self.operator.call(request).await {
            self.cluster.world.sleep(duration).await;
            let _ = self.operator.call(ClientRequest::Close { handle }).await;
        }
    }

    async fn set_mode(&self, file: FileId, mode: u16) {
        let request =
            MasterRequest::SetAttributes { file, mode: Some(mode), owner: None, group: None, modified: None };
        let _ = master(&self.operator, request).await;
    }
}
