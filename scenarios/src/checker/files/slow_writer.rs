//! Checks that an upload lives as long as its writer, however slowly it writes (invariant 42).

use cairn_core::client::{Caller, ClientRequest, ClientResult};
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::{ClientHandle, World};

use crate::cluster::Cluster;
use crate::violation::Violations;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome, Storage};
use crate::workload::perform::perform;

pub const NAME: &str = "slow-writer";

const PATH: &str = "/slowly";

/// Large enough for all the data, because a writer requests the next chunk only when one is full.
const CHUNK_BYTES: u64 = 2 << 20;

/// Writes into a single chunk for longer than the expiry time of a silent upload. This takes long, so it
/// happens in one run in three, and never in single-user runs, whose traces are meant to be read.
pub async fn check(cluster: &Cluster, seed: u64, violations: &Violations) {
    let rng = &mut Rng::stream(seed, NAME);
    if cluster.shape.users == 1 || !rng.chance(1, 3) {
        return;
    }
    let expiry_ms = cluster.shape.master.upload_expiry_ms;
    let client = &cluster.shape.client;
    // Each call comes before the client would send a keep-alive on its own.
    let pause_ms = client.keep_upload_ms / 4 + rng.below(client.keep_upload_ms / 2);
    let calls = (expiry_ms + expiry_ms / 4) / pause_ms.max(1) + 1;
    // Two of three calls write a whole piece.
    let length = client.frame_bytes * (calls * 2 / 3 + 1) as u32;
    let content = Content { number: u32::MAX, length };
    let storage = Storage { chunk_bytes: CHUNK_BYTES, ..Storage::default() };
    let put = Operation::put(PATH, content, true, client.frame_bytes, storage);
    let writer =
        SlowWriter { client: &cluster.clients[0], world: &cluster.world, pause: Span::from_ms(pause_ms) };
    let outcome = perform(&writer, &put).await;
    if !matches!(outcome, Outcome::Stored { .. }) {
        let text = format!("a file that was written to every {pause_ms} ms: {}", outcome.brief());
        violations.add(NAME, text);
    }
}

/// A caller that pauses before each write.
struct SlowWriter<'a> {
    client: &'a ClientHandle,
    world: &'a World,
    pause: Span,
}

impl Caller for SlowWriter<'_> {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        if matches!(request, ClientRequest::Write { .. }) {
            self.world.sleep(self.pause).await;
        }
        self.client.call(request).await
    }
}
