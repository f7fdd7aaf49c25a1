//! Invariants that the fixture checks in every test.

use super::*;
use crate::Master;
use crate::locations::Locations;

/// The index is checked only up to this size and uptime, to keep large and long tests fast.
const MAX_CHECKED_CHUNKS: usize = 12;
const MAX_CHECKED_UPTIME: Span = Span::from_ms(300_000);

/// Checks that the leader has forgotten the chunks, uploads and packs that the catalog has sealed or removed.
pub(super) fn assert_nothing_leaks(master: &Master) {
    let Master { cx, clients, leader: crate::LeaderState { seals, tails, .. }, .. } = master;
    if !cx.is_ready() || cx.catalog.has_masters() {
        return;
    }
    for chunk in seals.chunks().chain(tails.reported_chunks()) {
        assert!(cx.catalog.open_chunk(chunk).is_some(), "{chunk} is still tracked as open");
    }
    assert!(
        clients.uploads().keys().all(|upload| cx.catalog.upload(*upload).is_some()),
        "an upload has leaked"
    );
    assert!(clients.packs().keys().fork().eq(cx.catalog.packs()), "a pack has leaked or has no timer");
}

/// Checks that no client waits for an idle log, and that reindexing a chunk would change nothing.
pub(super) fn assert_nothing_is_stale(master: &Master) {
    let Master { cx, cluster, clients, raft, .. } = master;
    if !cx.is_ready() || cx.catalog.has_masters() {
        return;
    }
    assert!(raft.backlog() > 0 || clients.is_idle(), "a client waits for a change that is not proposed");
    let is_small = cluster.locations.len() <= MAX_CHECKED_CHUNKS && cx.uptime() <= MAX_CHECKED_UPTIME;
    if !is_small || !cluster.locations.is_indexed() {
        return;
    }
    let summary = |locations: &Locations| {
        let index = locations.index();
        let lists: [Vec<ChunkId>; 3] = [
            index.endangered().collect(),
            index.over_replicated_after(ChunkId(0)).collect(),
            index.needing_cleanup_after(ChunkId(0)).collect(),
        ];
        (lists, index.needing_read_only())
    };
    let mut fresh = cluster.locations.clone();
    cluster.locations.chunks_after(None).for_each(|chunk| fresh.refresh(chunk, cx.expected(chunk)));
    assert_eq!(summary(&cluster.locations), summary(&fresh), "the index of chunks is out of date");
}
