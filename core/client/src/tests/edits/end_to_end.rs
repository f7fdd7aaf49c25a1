//! Tests of file edits, including ones that do not reach the master for a while.

use std::collections::BTreeSet;

use super::*;

/// Writes to the beginning of a file.
fn write(data: &'static [u8]) -> ClientRequest {
    let edits = Vec::from([FileEdit::Write { offset: 0, data: Bytes::from_static(data) }]);
    ClientRequest::Edit { file: FileId(4_711), storage: (0, 0), pack_key: PackKey::default(), edits }
}

/// The lengths of what edits write.
fn lengths(edits: &[Edit]) -> Vec<u32> {
    let written = |edit: &Edit| match edit {
        Edit::Write { piece, .. } => piece.length,
        other => panic!("{other:?}"),
    };
    edits.iter().map(written).collect()
}

/// Whether a message writes `length` bytes first.
fn is_write_of_length(message: &Message, length: u32) -> bool {
    matches!(body(message), Some(MasterRequest::Edit { edits, .. }) if lengths(edits)[0] == length)
}

fn is_end_pack(message: &Message) -> bool {
    matches!(body(message), Some(MasterRequest::EndPack { .. }))
}

fn is_done(result: &ClientResult) -> bool {
    matches!(result, Ok(ClientResponse::Edited { .. }))
}

fn is_timeout(result: &ClientResult) -> bool {
    matches!(result, Err(ClientError::Timeout(_)))
}

/// Creates a cluster that drops every request whose first edit writes five bytes, and every `EndPack` before
/// the `first_delivered_end`-th.
fn dropping_edits(first_delivered_end: usize) -> Cluster {
    let mut ends = 0;
    Cluster::scripted(move |_, message| {
        ends += usize::from(is_end_pack(message));
        if is_write_of_length(message, 5) || is_end_pack(message) && ends < first_delivered_end {
            Delivery::Lost
        } else {
            Delivery::Delivered
        }
    })
}

#[test]
fn reading_after_an_own_edit_locates_little_and_returns_all_bytes() {
    let mut cluster = Cluster::healthy();
    let data: Vec<u8> = (0..40_000_u32).map(|n| (n % 251) as u8).collect();
    cluster.put("/f", &data, 1_000).unwrap();
    let opened = cluster.call_and_wait(ClientRequest::Open { path: "/f".into() });
    let Ok(ClientResponse::Opened { file, .. }) = opened else { panic!("{opened:?}") };
    let locates = |cluster: &Cluster, bytes: u64| {
        cluster.count(
            |sent| matches!(body(sent), Some(MasterRequest::LocateFile { length, .. }) if *length == bytes),
        )
    };
    cluster.call_and_wait(ClientRequest::OpenFile { file }).unwrap();
    assert_eq!([locates(&cluster, 4 << 30), locates(&cluster, 16 << 10)], [1, 0]);

    let edits = Vec::from([FileEdit::Write { offset: 0, data: Bytes::from_static(&[0]) }]);
    let edit = ClientRequest::Edit { file, storage: (0, 0), pack_key: PackKey::default(), edits };
    assert!(is_done(&cluster.call_and_wait(edit)));
    let opened = cluster.call_and_wait(ClientRequest::OpenFile { file });
    let Ok(ClientResponse::Opened { handle, .. }) = opened else { panic!("{opened:?}") };
    assert_eq!([locates(&cluster, 4 << 30), locates(&cluster, 16 << 10)], [1, 1]);
    assert_eq!(cluster.read(handle, 0, 40_000), Ok(data));
}

#[test]
fn timed_out_edit_is_not_applied_when_it_arrives_late() {
    let mut cluster = dropping_edits(3);
    let older = cluster.call_and_wait(write(b"older"));
    assert!(is_timeout(&older), "{older:?}");
    let newer = cluster.call_and_wait(write(b"newer one"));
    assert!(is_done(&newer), "{newer:?}");
    let (_, late) =
        cluster.sent.iter().find(|(_, message)| is_write_of_length(message, 5)).cloned().expect("an edit");
    let result = cluster.deliver_late(&late);
    assert_eq!(lengths(&cluster.edited), [9], "{result:?}");
}

#[test]
fn edits_queued_behind_a_timed_out_edit_are_applied() {
    let mut cluster = dropping_edits(3);
    let calls = [&b"older"[..], b"behind", b"at last"].map(|data| cluster.call(write(data)));
    let [older, behind, last] = calls.map(|call| cluster.wait_for(call));
    assert!(is_timeout(&older) && is_done(&behind) && is_done(&last), "{older:?} {behind:?} {last:?}");
    assert_eq!(lengths(&cluster.edited), [6, 7]);
    cluster.drain();
    for (name, size) in cluster.client.table_sizes().into_iter().filter(|(name, _)| *name != "packs") {
        assert!(size < 5, "{size} {name}");
    }
}

#[test]
fn client_does_not_spin_while_waiting_for_a_pack() {
    let mut begin_requests = 0;
    let mut cluster = Cluster::scripted(move |_, message| {
        let is_begin = matches!(body(message), Some(MasterRequest::BeginPack { .. }));
        begin_requests += usize::from(is_begin);
        if is_begin && begin_requests < 40 { Delivery::Lost } else { Delivery::Delivered }
    });
    let calls = [&b"one"[..], b"two"].map(|data| cluster.call(write(data)));
    let mut steps = 0;
    while calls.iter().any(|call| !cluster.results.contains_key(call)) {
        cluster.step();
        steps += 1;
        assert!(steps < 300, "the client is spinning at {}", cluster.now);
    }
    assert!(cluster.now.0 > 6_000_000_000, "{}", cluster.now);
    assert_eq!(lengths(&cluster.edited), [3, 3]);
}

#[test]
fn edit_times_out_when_the_master_is_unreachable() {
    let mut cluster = dropping_edits(usize::MAX);
    let older = cluster.call_and_wait(write(b"older"));
    assert!(is_timeout(&older), "{older:?}");
    assert!((60..=125).contains(&(cluster.now.0 / 1_000_000_000)), "gave up at {}", cluster.now);
}

#[test]
fn expired_packs_are_not_reported_as_a_missing_file() {
    let mut cluster = Cluster::scripted(|_, message| match body(message) {
        Some(MasterRequest::OpenTail { .. }) => Delivery::Refused(MasterError::NotFound("file-7".into())),
        _ => Delivery::Delivered,
    });
    let result = cluster.call_and_wait(write(b"data"));
    assert!(matches!(result, Err(ClientError::Master(MasterError::UploadGone(_)))), "{result:?}");
    let is_begin = |message: &Message| matches!(body(message), Some(MasterRequest::BeginPack { .. }));
    assert_eq!(cluster.count(is_begin), 4, "the client tries three more packs");
}

#[test]
fn batched_calls_get_their_own_results_when_others_are_rejected() {
    // The other calls queue behind the first one, which has to be retried.
    let mut is_first = true;
    let mut cluster = Cluster::scripted(move |_, message| {
        let is_edit = matches!(body(message), Some(MasterRequest::Edit { .. }));
        if is_edit && core::mem::take(&mut is_first) {
            Delivery::Refused(MasterError::Busy("one moment".into()))
        } else {
            Delivery::Delivered
        }
    });
    let write = |offset| FileEdit::Write { offset, data: Bytes::from_static(b"bytes") };
    let edit_request = |(file, offsets): (u64, &[u64])| {
        let edits = offsets.iter().copied().map(write).collect();
        ClientRequest::Edit { file: FileId(file), storage: (0, 0), pack_key: PackKey::default(), edits }
    };
    let first = cluster.call(edit_request((9, &[0])));
    let all: [(u64, &[u64]); 4] = [(1, &[REFUSED, 0, 10]), (2, &[0]), (3, &[0, REFUSED]), (4, &[0, 10])];
    let calls = all.map(|edit| cluster.call(edit_request(edit)));
    let contents = calls.map(|call| match cluster.wait_for(call) {
        Ok(ClientResponse::Edited { content, .. }) => Some(content),
        _ => None,
    });
    assert_eq!(contents, [None, Some(FileId(2)), None, Some(FileId(4))]);
    assert!(is_done(&cluster.wait_for(first)));
    let edit_count = |message: &Message| match body(message) {
        Some(MasterRequest::Edit { edits, .. }) => edits.len(),
        _ => 0,
    };
    assert_eq!(
        cluster.sent.iter().map(|(_, message)| edit_count(message)).max(),
        Some(8),
        "one request contains all edits"
    );
}

/// Stores some small files, a moment later. Returns how many of them were packed.
fn store_small(cluster: &mut Cluster) -> usize {
    cluster.now = cluster.now + Span::from_ms(1_500);
    let before = cluster.edited.len();
    for _ in 0..5 {
        cluster.put("/small", b"bytes", 5).unwrap();
    }
    cluster.edited.len() - before
}

/// The pack of an edit that was sent.
fn pack_of(sent: &(Address, Message)) -> Option<FileId> {
    match body(&sent.1) {
        Some(MasterRequest::Edit { pack, .. }) => Some(*pack),
        _ => None,
    }
}

/// Changes three files. Returns how many packs that took.
fn packs_for_three_files(cluster: &mut Cluster) -> usize {
    let before = cluster.sent.len();
    for _ in 0..3 {
        let edits = Vec::from([FileEdit::Append { data: Bytes::from_static(b"bytes") }]);
        let file = FileId(10_000 + cluster.sent.len() as u64);
        assert!(is_done(&cluster.call_and_wait(ClientRequest::Edit {
            file,
            storage: (0, 0),
            pack_key: PackKey::default(),
            edits
        })));
    }
    cluster.sent[before..].iter().filter_map(pack_of).collect::<BTreeSet<_>>().len()
}

#[test]
fn client_shares_packs_once_tokens_support_byte_ranges() {
    let mut cluster = Cluster::healthy();
    cluster.alone = true;
    assert_eq!([(); 3].map(|()| store_small(&mut cluster)), [0; 3]);
    assert_eq!(packs_for_three_files(&mut cluster), 3);
    cluster.alone = false;
    assert!(store_small(&mut cluster) >= 4);
    assert_eq!(packs_for_three_files(&mut cluster), 1);
}

#[test]
fn existing_pack_is_not_shared_after_authentication_is_enabled() {
    let mut cluster = Cluster::healthy();
    assert_eq!(packs_for_three_files(&mut cluster), 1);
    cluster.alone = true;
    // Zeros need their own pack, and opening it tells the client about the change.
    let edits = Vec::from([FileEdit::Grow { from: 0, length: 9 }]);
    assert!(is_done(&cluster.call_and_wait(ClientRequest::Edit {
        file: FileId(9),
        storage: (0, 0),
        pack_key: PackKey::default(),
        edits
    })));
    assert_eq!(store_small(&mut cluster), 0);
    assert_eq!(packs_for_three_files(&mut cluster), 3);
}

/// Appends `length` bytes to a file. Returns the pack that stores them.
fn append(cluster: &mut Cluster, file: u64, length: usize) -> FileId {
    let edits = Vec::from([FileEdit::Append { data: std::vec![7; length].into() }]);
    assert!(is_done(&cluster.call_and_wait(ClientRequest::Edit {
        file: FileId(file),
        storage: (0, 0),
        pack_key: PackKey::default(),
        edits
    })));
    cluster.sent.iter().rev().find_map(pack_of).expect("an edit")
}

#[test]
fn large_files_get_their_own_packs_and_idle_ones_are_limited() {
    let mut cluster = Cluster::new(ClientConfig::default(), |_, _| Delivery::Delivered);
    cluster.capacity = 64 << 20;
    let shared = append(&mut cluster, 1, 5);
    let own = append(&mut cluster, 1, 8 << 20);
    assert_ne!(own, shared);
    assert_eq!([append(&mut cluster, 2, 5), append(&mut cluster, 1, 5)], [shared, own]);
    for file in 3..7 {
        assert!(![shared, own].contains(&append(&mut cluster, file, 8 << 20)));
    }
    assert_eq!(cluster.count(is_end_pack), 2);
}

#[test]
fn no_long_batch_is_sent_to_a_chunk_that_is_known_to_be_too_full() {
    let mut cluster = Cluster::healthy();
    for _ in 0..3 {
        append(&mut cluster, 1, 50);
    }
    let chunk = |(_, message): &(_, Message)| match message {
        Message::Append(AppendMessage::Batch { chunk, payload, .. }) if payload.offset == 0 => Some(*chunk),
        _ => None,
    };
    let chunks: Vec<_> = cluster.sent.iter().filter_map(chunk).collect();
    assert!(matches!(chunks[..], [first, second, third] if first == second && second != third), "{chunks:?}");
}
