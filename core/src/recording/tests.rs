//! Seeded property tests of the recording's format.

use alloc::vec;

use super::fuzz::{decode_in_pieces, encode};
use super::*;
use crate::consensus::SingleMaster;
use crate::disk::DiskOk;
use crate::id::{CallId, ClientId, ConnId, FileId, OpId, Peer, RequestId};
use crate::message::{DelegatedChange, Identity, MasterRequest, Message, Step, StepTimes};
use crate::payload::Payload;
use crate::rng::Rng;
use crate::time::{UnixMs, UnixNs};

const SEEDS: u64 = 200;

fn random_bytes(rng: &mut Rng, limit: u64) -> Vec<u8> {
    (0..rng.below(limit)).map(|_| rng.u64() as u8).collect()
}

fn master_setup(seed: u64) -> MasterSetup {
    MasterSetup {
        config: MasterConfig { heartbeat_ms: seed, ..MasterConfig::default() },
        seed,
        wall: WallClock { at_zero: UnixMs(seed) },
        adopt: false,
        group: Box::new(SingleMaster::default()),
        address: Address::new("m1:7400"),
        joins: true,
        masters: vec![Address::new("m2:7400")],
        access: Some(Access {
            closed: true,
            private: false,
            secret: Secret([7; 32]),
            requires_encryption: false,
        }),
        encryption: None,
    }
}

/// Returns a request with a field that serde skips.
fn changes(rng: &mut Rng) -> MasterRequest {
    let time = UnixNs::from_nanos(rng.below(1 << 60).into());
    let step = Step {
        number: FileId(1),
        at: time.to_ms(),
        change: DelegatedChange::Edits { edits: Vec::new() },
        precise: Some(StepTimes { at: time, modified: None }),
    };
    MasterRequest::Changes {
        holder: FileId(2),
        pack: FileId(3),
        first: 0,
        steps: vec![step],
        options: Default::default(),
    }
}

fn input(rng: &mut Rng) -> Input<MasterCall> {
    let from = Peer::Conn(ConnId(rng.u64()));
    match rng.below(6) {
        0 => Input::Wake,
        1 => Input::PeerLost { peer: from },
        2 => Input::Call { call: CallId(rng.u64()), request: MasterCall::Metrics },
        3 => Input::Message { from, message: Message::Masters(random_bytes(rng, 99).into()) },
        4 => {
            let data = Payload::new(0, random_bytes(rng, 999).into());
            Input::DiskDone { op: OpId(rng.u64()), result: Ok(DiskOk::Data(data)) }
        }
        _ => {
            let message = Message::MasterRequest {
                client: ClientId(rng.u64()),
                request: RequestId(rng.u64()),
                identity: Identity { user: "ann".into(), groups: Vec::new() },
                stale_ms: 0,
                time: None,
                age_ms: 0,
                writer_hosts: Vec::new(),
                body: changes(rng),
            };
            Input::Message { from, message }
        }
    }
}

/// Returns the entries and the file of a random recording.
fn recording(rng: &mut Rng) -> (Vec<Entry>, Vec<u8>) {
    let setup = Setup::of(&master_setup(rng.u64()));
    let mut entries = vec![Entry::Build(build_name()), Entry::Setup(Box::new(setup))];
    for _ in 0..rng.below(20) {
        entries.extend([Entry::Input(Time(rng.u64()), Box::new(input(rng))), Entry::Effects(rng.u64())]);
    }
    entries.extend(rng.chance(1, 2).then_some(Entry::End(Ending::Halted)));
    let file = encode(&entries, rng.between(1, 600) as usize);
    (entries, file)
}

#[expect(clippy::print_stdout, reason = "a failing test shows its last seed")]
fn for_each_seed(check: impl Fn(&mut Rng, Vec<Entry>, Vec<u8>)) {
    for seed in 0..SEEDS {
        std::println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let (entries, file) = recording(&mut rng);
        check(&mut rng, entries, file);
    }
}

fn with_records(records: &[u8]) -> Vec<u8> {
    let (mut framer, start) = Framer::start("b");
    [start, framer.records(records)].concat()
}

#[test]
fn recording_round_trips_in_pieces_of_any_size() {
    for_each_seed(|rng, entries, file| {
        assert_eq!(decode_in_pieces(&file, rng.between(1, 999) as usize), (entries, None));
    });
}

#[test]
fn setup_keeps_the_settings_that_serde_skips() {
    let mut original = master_setup(5);
    original.config.max_level = 3;
    let decoded = crate::codec::decode::<Setup, 4096>(&crate::codec::encode(&Setup::of(&original))).unwrap();
    let restored = decoded.with_consensus(Box::new(SingleMaster::default()));
    assert_eq!(format!("{restored:?}"), format!("{original:?}"));
}

#[test]
fn torn_tail_yields_a_prefix_also_if_zeros_follow() {
    for_each_seed(|rng, entries, mut file| {
        file.truncate(rng.between(MAGIC.len() as u64, file.len() as u64 - 1) as usize);
        let (prefix, error) = decode_in_pieces(&file, 100);
        assert!(error.is_none() && prefix.len() < entries.len() && entries.starts_with(&prefix), "{error:?}");
    });
    let (entries, file) = recording(&mut Rng::new(1));
    let file = [&file[..file.len() - CRC_BYTES], &[0; 5_000]].concat();
    let (prefix, error) = decode_in_pieces(&file, 100);
    assert!(error.is_none() && entries.starts_with(&prefix), "{error:?}");
    let damaged = decode_in_pieces(&[file, vec![1]].concat(), 100);
    assert!(matches!(damaged.1, Some(RecordingError::Damaged(_))));
}

#[test]
fn any_changed_byte_is_reported_and_alters_no_entry() {
    for_each_seed(|rng, entries, file| {
        // The last frame is the one that could be mistaken for a torn tail.
        let tail = file.len() as u64 - rng.between(1, 13);
        for at in [rng.between(MAGIC.len() as u64, file.len() as u64 - 1), tail] {
            let mut file = file.clone();
            file[at as usize] ^= rng.between(1, 255) as u8;
            let (prefix, error) = decode_in_pieces(&file, 100);
            assert!(
                matches!(error, Some(RecordingError::Damaged(offset)) if offset <= at),
                "{at}: {error:?}"
            );
            assert!(entries.starts_with(&prefix));
        }
    });
}

#[test]
fn lost_frame_is_reported() {
    let (mut framer, start) = Framer::start("b");
    let _lost = framer.records(&[0]);
    let file = [start.clone(), framer.end(Ending::Stopped)].concat();
    assert_eq!(decode_in_pieces(&file, 9).1, Some(RecordingError::Damaged(start.len() as u64)));
}

#[test]
fn oversized_or_misplaced_record_is_rejected() {
    let mut effects = Vec::new();
    put_effects(&mut effects, 1);
    for records in [&[SETUP_RECORD, 255, 255, 255, 255], effects.as_slice()] {
        let error = decode_in_pieces(&with_records(records), 9).1;
        assert!(matches!(error, Some(RecordingError::InvalidRecord(_))), "{error:?}");
    }
}

#[test]
fn other_files_and_versions_are_rejected() {
    assert_eq!(decode_in_pieces(b"CAIRNLOG", 1).1, Some(RecordingError::NotARecording));
    let body = [BUILD_FRAME, 2];
    let file = [&MAGIC[..], &[2, 0, 0xfd, 0xff], &body, &frame_crc(8, &body)].concat();
    assert_eq!(decode_in_pieces(&file, 1).1, Some(RecordingError::UnknownVersion(2)));
}

#[test]
fn damaged_records_in_valid_frames_pass_the_fuzz_target() {
    for_each_seed(|rng, entries, _| {
        let file = encode(&entries[..entries.len().min(8)], Framer::MAX_PIECE_BYTES);
        let start = Framer::start(&build_name()).1.len() + FRAME_HEAD_BYTES;
        let mut input = file[start..].to_vec();
        input[0] = 101;
        let at = rng.between(1, input.len() as u64 - 1);
        input[at as usize] = rng.u64() as u8;
        fuzz::recording(&input);
    });
}

/// Every build must be able to name the build that wrote a recording.
#[test]
fn start_of_the_file_has_its_golden_bytes() {
    let crc = crc32fast::hash(b"\x08\0\0\0\0\0\0\0\x01\x01b").to_le_bytes();
    assert_eq!(Framer::start("b").1, [&b"CAIRNREC\x03\0\xfc\xff\x01\x01b"[..], &crc].concat());
}
