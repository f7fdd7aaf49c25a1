//! Delegations in a cluster that is running out of space.

use super::*;

impl Host {
    /// Lets seconds pass in which each chunkserver reports this much free space.
    fn pass_with_free(&mut self, seconds: u64, free_bytes: u64) {
        for _ in 0..seconds {
            for server in SERVERS {
                self.rig.heartbeats += 1;
                let volumes = volumes(*server)
                    .into_iter()
                    .map(|volume| VolumeStatus { free_bytes, ..volume })
                    .collect();
                self.rig
                    .message(conn(*server), heartbeat(self.rig.heartbeats, self.rig.heartbeats - 1, volumes));
            }
            self.rig.advance(1_000, &[]);
            self.renew();
        }
    }

    /// As [`Host::send`], without heartbeats that report free space.
    fn renew(&mut self) {
        self.delegated.make_progress(self.rig.now);
        self.collect();
        self.deliver();
    }
}

/// `/above/old` and `/above/top/stored` are committed. `/above/top/queued` is acknowledged, and its data does
/// not fit.
fn blocked() -> (Host, FileId, FileId) {
    let (mut host, top) = Host::new("ann");
    let above = host.rig.stat("/above").node;
    host.call_master(make_node(above, "old", 0o644)).unwrap();
    expect_status(host.call_from_memory(make_node(top, "stored", 0o644)));
    host.send();
    let file = expect_status(host.call_from_memory(make_node(top, "queued", 0o644))).node;
    assert!(matches!(host.call_from_memory(edit(file, [write(0, 5)])), Some(Ok(_))));
    host.is_full = true;
    host.pass_with_free(host.rig.master.cx.config.startup_grace_ms / 1_000 + 7, 0);
    (host, above, top)
}

#[test]
fn no_delegation_is_granted_unless_a_whole_queue_would_fit() {
    let (mut host, above) = Host::without_delegations("ann");
    let config = &host.rig.master.cx.config;
    host.pass_with_free(1, config.min_free_bytes + 4 * config.chunk_bytes + (1 << 20));
    host.call(make_node(above, "top/", 0o755));
    host.renew();
    assert!(host.rig.exists("/above/top") && host.holder().is_none());
}

#[test]
fn reads_and_deletions_overtake_a_blocked_queue_once_it_is_saved() {
    let (mut host, above, top) = blocked();
    let early = host.call(unlink(above, "old", false));
    host.renew();
    assert!(host.rig.exists("/above/old"), "the deletion may depend on the queued write");
    assert!(matches!(host.poll(), QueueReport::Copy(unsent) if unsent.files.len() == 1));
    host.call_from_memory(DelegationCall::Saved);
    let listed = host.call(list(above));
    let write = host.call(make_node(above, "more", 0o644));
    host.renew();
    assert!([early, listed].iter().all(|call| matches!(host.results.get(call), Some(Ok(_)))));
    assert!(!host.rig.exists("/above/old"));
    assert_eq!(expect_status(host.call_from_memory(stat(&child_path(top, "queued")))).length, 5);
    host.pass_with_free(60, 0);
    let no_space = host.results.remove(&write);
    assert!(
        matches!(no_space, Some(Err(ClientError::Master(MasterError::NotEnoughServers { .. })))),
        "{no_space:?}"
    );
}

#[test]
fn deleting_the_delegated_files_unblocks_the_queue_without_a_loss() {
    let (mut host, _, top) = blocked();
    host.call_from_memory(DelegationCall::Saved);
    // The client retries while the master recalls the delegation.
    for _ in 0..12 {
        host.call(unlink(top, "stored", false));
        host.pass_with_free(1, 0);
    }
    assert!(host.is_revoked() && !host.rig.exists("/above/top/stored"));
    assert!(matches!(
        host.call_from_memory(stat(&child_path(top, "stored"))),
        Some(Err(ClientError::Master(MasterError::NotFound(_))))
    ));
    assert!(matches!(host.call_from_memory(unlink(top, "queued", false)), Some(Ok(_))));
    host.pass_with_free(1, 0);
    assert_eq!(
        (host.poll(), host.holder(), host.rig.stat("/above/top").length),
        (QueueReport::Empty, None, 0)
    );
}
