//! An upload lives as long as its writer does, however slowly that one writes (invariant 42).

use cairn_core::client::{Caller, ClientRequest, ClientResult};
use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::{ClientHandle, World};

use crate::cluster::Cluster;
use crate::violation::Violations;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome, Storage};
use crate::workload::perform::perform;

/// What its violations are called.
pub const NAME: &str = "slow-writer";

const PATH: &str = "/slowly";

/// Holds whatever is written: only a chunk that is full makes a writer ask for the next one.
const CHUNK_BYTES: u64 = 2 << 20;

/// Writes into a single chunk for longer than the master keeps the upload of somebody of whom it hears nothing. One run in
/// three does so, and none of a single user, which is to be read: a calm time is long.
pub async fn check(cluster: &Cluster, seed: u64, violations: &Violations) {
    let rng = &mut Rng::stream(seed, NAME);
    if cluster.shape.users == 1 || !rng.chance(1, 3) {
        return;
    }
    let (expiry_ms, client) = (cluster.shape.master.upload_expiry_ms, &cluster.shape.client);
    // Each call comes before the client would say by itself that it is still there.
    let pause_ms = client.keep_upload_ms / 4 + rng.below(client.keep_upload_ms / 2);
    let calls = (expiry_ms + expiry_ms / 4) / pause_ms.max(1) + 1;
    // Two of three calls write a whole piece.
    let length = client.frame_bytes * (calls * 2 / 3 + 1) as u32;
    let content = Content { number: u32::MAX, length };
    let storage = Storage { chunk_bytes: CHUNK_BYTES, ..Storage::default() };
    let put = Operation::put(PATH, content, true, client.frame_bytes, storage);
    let writer =
        Slowly { client: &cluster.clients[0], world: &cluster.world, pause: Span::from_ms(pause_ms) };
    let outcome = perform(&writer, &put).await;
    if !matches!(outcome, Outcome::Stored { .. }) {
        let text = format!("a file that was written to every {pause_ms} ms: {}", outcome.brief());
        violations.add(NAME, text);
    }
}

/// A program that thinks before it writes.
struct Slowly<'a> {
    client: &'a ClientHandle,
    world: &'a World,
    pause: Span,
}

impl Caller for Slowly<'_> {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        if matches!(request, ClientRequest::Write { .. }) {
            self.world.sleep(self.pause).await;
        }
        self.client.call(request).await
    }
}
