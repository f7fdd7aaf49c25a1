//! A property test: under any sequence of faults, a file that closes successfully reads back as written.

use proptest::prelude::*;

use super::*;

fn delivery(draw: u8, message: &Message) -> Delivery {
    let is_to_master = matches!(message, Message::MasterRequest { .. });
    match draw {
        0 => Delivery::Lost,
        1 => Delivery::Unanswered,
        2 => Delivery::Broken,
        3 => Delivery::BrokenAfter,
        4 => Delivery::DuplicateResponse,
        5 if is_to_master => Delivery::Refused(MasterError::Unavailable("injected".into())),
        6 if is_to_master => Delivery::Misreported(MasterError::Unavailable("injected".into())),
        7 if is_to_master => Delivery::Refused(MasterError::Busy("injected".into())),
        5 => Delivery::Failed(ChunkError::ReplicaLost { chunk: ChunkId(1), server: ServerId(2) }),
        6 => Delivery::Failed(ChunkError::Busy("injected".into())),
        7 => Delivery::Failed(ChunkError::DataCorrupt { chunk: ChunkId(1), offset: 0 }),
        _ => Delivery::Delivered,
    }
}

fn fault_script(draws: Vec<u8>) -> impl FnMut(&Address, &Message) -> Delivery + 'static {
    let mut draws = draws.into_iter();
    move |_, message| delivery(draws.next().unwrap_or(u8::MAX), message)
}

/// This many faults may exceed the writer's timeout.
const FATAL_FAULTS: usize = 20;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    #[test]
    fn a_file_read_back_is_the_file_written(
        sizes in proptest::collection::vec(0_usize..90, 1..12),
        writing in proptest::collection::vec(0_u8..24, 0..120),
        reading in proptest::collection::vec(0_u8..24, 0..60),
        sealed_percent in 0_usize..=100,
        cache in 1_u32..4,
    ) {
        let may_time_out = writing.iter().filter(|draw| **draw < 8).count() >= FATAL_FAULTS;
        let config = ClientConfig { cache_entries: cache, ..Cluster::config() };
        let mut cluster = Cluster::new(config, fault_script(writing));
        cluster.sealed_percent = sealed_percent;
        let data = bytes(sizes.iter().sum());
        let handle = cluster.create("/a");
        let mut at = 0;
        let mut writes = Vec::new();
        for size in sizes {
            let part = ::bytes::Bytes::copy_from_slice(&data[at..at + size]);
            at += size;
            writes.push(cluster.call(ClientRequest::Write { handle, data: part }));
        }
        for call in writes {
            match cluster.wait_for(call) {
                Err(ClientError::WriteRefused(_)) if may_time_out => return Ok(()),
                outcome => prop_assert_eq!(outcome, Ok(ClientResponse::Done)),
            }
        }
        match cluster.call_and_wait(ClientRequest::Close { handle }) {
            Ok(ClientResponse::Status(status)) => prop_assert_eq!(status.length, data.len() as u64),
            Err(ClientError::WriteRefused(_)) if may_time_out => return Ok(()),
            other => prop_assert!(false, "close: {:?}", other),
        }
        prop_assert_eq!(&cluster.stored("/a"), &data);
        cluster.set_script(fault_script(reading));
        prop_assert_eq!(cluster.get("/a"), Ok(data));
    }
}
