//! Long holes across an upgrade.

use cairn_core::client::FileEdit;
use cairn_core::client::compaction::{Cleaned, gather};
use cairn_core::master::levels;
use cairn_core::message::FileStatus;

use super::*;

const DATA: u64 = 1_000;
const OLD_LENGTH: u64 = 1 << 20;
const NEW_LENGTH: u64 = 1 << 40;

async fn stat(fixture: &Fixture) -> FileStatus {
    match fixture.request(MasterRequest::Stat { path: "/f".into() }).await {
        MasterReply::Status(status) => status,
        other => panic!("{other:?}"),
    }
}

async fn grow(fixture: &Fixture, length: u64) {
    let FileStatus { node, replication, pack_key, length: from, .. } = stat(fixture).await;
    let edits = vec![FileEdit::Grow { from, length }];
    fixture.call(ClientRequest::Edit { file: node, storage: (replication, 0), pack_key, edits }).await;
}

async fn read_and_release(fixture: &Fixture, handle: HandleId, offset: u64) -> Vec<u8> {
    let response = fixture.call(ClientRequest::Read { handle, offset, length: 20_000 }).await;
    fixture.call(ClientRequest::Release { handle }).await;
    match response {
        ClientResponse::Data(pieces) => pieces.concat(),
        other => panic!("{other:?}"),
    }
}

async fn open(fixture: &Fixture) -> HandleId {
    match fixture.call(ClientRequest::Open { path: "/f".into() }).await {
        ClientResponse::Opened { handle, .. } => handle,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_hole_of_an_earlier_level_becomes_one_extent_and_stays_one_as_it_grows() {
    for level in [levels::ERASURE_CODING, levels::MIRRORING] {
        let mut shape = shape();
        shape.master.max_level = level;
        run_scenario_on(1, shape, true, async |fixture| {
            fixture.put("/f", content(1, DATA)).await;
            grow(&fixture, OLD_LENGTH).await;
            assert_eq!(stat(&fixture).await.extents, 257);
            let early_reader = open(&fixture).await;

            fixture.world.set_max_level(levels::LATEST);
            fixture.power_cycle(&[MASTER], 100).await;
            let level = |master: &Master| master.catalog().rules().level;
            let is_raised = || fixture.cluster.inspect_master(MASTER, level) == Some(levels::LATEST);
            fixture.until("the level is raised", is_raised).await;
            gather(&fixture.cluster.clients[0], None, 0, false, &mut Cleaned::default()).await.unwrap();
            assert_eq!(stat(&fixture).await.extents, 2);

            grow(&fixture, NEW_LENGTH).await;
            let status = stat(&fixture).await;
            assert_eq!((status.extents, status.holes), (2, NEW_LENGTH - DATA));
            // The hole now repeats other zeros than those that the first reader has located.
            fixture.sleep_ms(60_000).await;
            assert!(read_and_release(&fixture, early_reader, DATA).await == vec![0; 20_000]);
            assert!(
                read_and_release(&fixture, open(&fixture).await, NEW_LENGTH - 10_000).await
                    == vec![0; 10_000]
            );
        });
    }
}
