//! Tests of the wire formats: round trips of every message, malformed input, and golden bytes.

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use proptest::prelude::*;
use prost::Message as _;

use super::control::{self, ConvertError, Rpc};
use super::{frame, proto, strategy};
use crate::access::{Right, Secret, Token, TokenKey, Tokens};
use crate::error::{ChunkError, MasterError};
use crate::id::{
    Address, BootId, ChunkId, ChunkVersion, ClientId, ClusterId, Durability, Incarnation, ProcessId,
    RequestId, ServerId, SessionId, VolumeId, WriterId,
};
use crate::message::{
    AppendMessage, ClusterStatus, FromServer, Grant, Identity, MasterReply, MasterRequest, Member, Message,
    ReadMessage, SealedChunk, ServerStatus, ToServer, Traffic, Vote, WriterMark,
};
use crate::payload::{MAX_PAYLOAD, Payload};

fn frame_bytes(message: &Message) -> Vec<u8> {
    let (head, payload) = frame::encode(message).unwrap();
    [head.as_ref(), payload.as_ref()].concat()
}

proptest! {
    // Enough cases to generate each kind of request and reply about twenty times.
    #![proptest_config(ProptestConfig::with_cases(8_000))]
    #[test]
    fn every_control_message_round_trips(message in strategy::control()) {
        let bytes = control::encode_control(&message).unwrap();
        if let Message::MasterReply { request, result } = &message {
            prop_assert_eq!(&control::encode_reply(*request, result), &bytes);
            prop_assert_eq!(control::decode_reply(&bytes), Ok(message.clone()));
        }
        prop_assert_eq!(control::decode_control(&bytes), Ok(message));
    }
}

proptest! {
    #[test]
    fn every_frame_round_trips(message in strategy::data(200_000)) {
        let (head, payload) = frame::encode(&message).unwrap();
        prop_assert_eq!(frame::decode_parts(&head, payload), Ok(message.clone()));
        prop_assert_eq!(frame::decode(&frame_bytes(&message)), Ok(message));
    }

    #[test]
    fn any_flipped_bit_of_a_frame_is_noticed(message in strategy::data(64), at in any::<prop::sample::Index>()) {
        let mut bytes = frame_bytes(&message);
        let bit = at.index(bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(frame::decode(&bytes).is_err());
    }

    #[test]
    fn truncated_or_extended_frame_is_rejected(message in strategy::data(64), at in any::<prop::sample::Index>()) {
        let mut bytes = frame_bytes(&message);
        prop_assert!(frame::decode(&bytes[..at.index(bytes.len())]).is_err());
        bytes.push(0);
        prop_assert!(frame::decode(&bytes).is_err());
    }

    #[test]
    fn random_headers_never_panic(kind in 0_u8..20, header in prop::collection::vec(any::<u8>(), 0..300)) {
        let mut bytes = vec![b'C', b'R', b'N', b'1', 1, kind, 0, 0];
        bytes.extend_from_slice(&(header.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        let crc = crc32fast::hash(&[bytes.as_slice(), header.as_slice()].concat());
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes.extend_from_slice(&header);
        // The checksum is correct, so the header itself must be parsed or rejected.
        prop_assert!(!matches!(frame::decode(&bytes), Err(frame::FrameError::HeaderCrc)));
    }

    #[test]
    fn damaged_control_messages_never_panic(
        message in strategy::control(),
        flips in prop::collection::vec((any::<prop::sample::Index>(), 0_u32..8), 1..4),
    ) {
        let mut bytes = control::encode_control(&message).unwrap();
        for (at, bit) in flips {
            let at = at.index(bytes.len());
            bytes[at] ^= 1_u8 << bit;
        }
        let _ = control::decode_control(&bytes);
    }

    #[test]
    fn random_control_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = control::decode_control(&bytes);
    }
}

fn grant() -> Grant {
    let member = Member {
        server: ServerId(0x11),
        session: SessionId(0x22),
        volume: VolumeId(0x33),
        boot: BootId(0x44),
        process: ProcessId(0x55),
    };
    Grant {
        cluster: ClusterId(0x66),
        chunk: ChunkId(7),
        version: ChunkVersion(1),
        members: vec![member],
        addresses: vec![Address::new("a:1")],
        replication: 3,
        quorum: 1,
        durability: Durability::Async,
        capacity: 1 << 26,
        tokens: Tokens::default(),
    }
}

fn payload() -> Payload {
    Payload::new(65_534, Bytes::from_static(b"cairn"))
}

/// One frame of each kind.
fn frames() -> Vec<(&'static str, Message)> {
    let chunk = ChunkId(7);
    let version = ChunkVersion(1);
    let writer = WriterId(0x77);
    let mark = WriterMark { writer, number: 4, end: 5 };
    vec![
        ("open", AppendMessage::Open { grant: grant(), position: 0, writer }.into()),
        (
            "data",
            AppendMessage::Data { chunk, version, writer, record: 3, committed: 2, payload: payload() }
                .into(),
        ),
        ("ready", AppendMessage::Ready { chunk, version, ends: vec![5, 4] }.into()),
        ("committed", AppendMessage::Committed { chunk, version, end: 5, record: 3, everywhere: 4 }.into()),
        (
            "failed",
            AppendMessage::Failed { chunk, version, server: ServerId(0x11), error: ChunkError::NoSpace }
                .into(),
        ),
        ("join", AppendMessage::Join { grant: grant(), writer }.into()),
        ("open-tail", AppendMessage::OpenTail { grant: grant(), position: 0 }.into()),
        (
            "batch",
            AppendMessage::Batch {
                chunk,
                version,
                writer,
                number: 4,
                length: 6,
                expected: Some(5),
                payload: payload(),
            }
            .into(),
        ),
        (
            "merged",
            AppendMessage::Merged {
                chunk,
                version,
                record: 3,
                committed: 2,
                marks: vec![mark],
                payload: payload(),
            }
            .into(),
        ),
        ("placed", AppendMessage::Placed { chunk, version, mark }.into()),
        (
            "declined",
            AppendMessage::Declined { chunk, version, writer, number: 4, error: ChunkError::NoSpace }.into(),
        ),
        ("next", ReadMessage::Next { read: 1, chunk, version, offset: 2, length: 3, token: None }.into()),
        (
            "request",
            ReadMessage::Request { read: 1, chunk, version, offset: 2, length: 3, token: None }.into(),
        ),
        ("reply", ReadMessage::Reply { read: 1, result: Ok(payload()) }.into()),
        ("refusal", ReadMessage::Reply { read: 1, result: Err(ChunkError::Busy("b".into())) }.into()),
    ]
}

fn reply(result: Result<MasterReply, MasterError>) -> Message {
    Message::MasterReply { request: RequestId(2), result }
}

/// A few control messages, covering each protocol.
fn control_messages() -> Vec<(&'static str, Message)> {
    let sealed = SealedChunk { chunk: ChunkId(7), version: ChunkVersion(2), length: 5, crc: 0x1234_5678 };
    let incarnation = Incarnation { volume: VolumeId(1), boot: BootId(2), process: ProcessId(3) };
    let request = Message::MasterRequest {
        client: ClientId(9),
        stale_ms: 0,
        age_ms: 0,
        writer_hosts: Vec::new(),
        request: RequestId(2),
        identity: Identity { user: "ann".into(), groups: vec!["staff".into()] },
        body: MasterRequest::Mkdir { path: "/d".into(), parents: true, mode: 0o755 },
        time: None,
    };
    vec![
        ("request", request),
        ("reply", reply(Ok(MasterReply::Grant(grant())))),
        ("error", reply(Err(MasterError::NotFound("/d".into())))),
        (
            "vote",
            FromServer::Vote {
                chunk: ChunkId(7),
                version: ChunkVersion(1),
                incarnation,
                vote: Vote::Prefix { length: 5, crc: 6 },
                marks: vec![],
            }
            .into(),
        ),
        ("seal", ToServer::Seal { base: ChunkVersion(1), sealed }.into()),
        ("status", reply(Ok(MasterReply::Cluster(cluster_status())))),
        ("heartbeat", heartbeat(Some(Traffic { read_bytes: 7, written_bytes: 8, copied_bytes: 9 })).into()),
    ]
}

fn heartbeat(traffic: Option<Traffic>) -> FromServer {
    FromServer::Heartbeat {
        sequence: 2,
        acked: 1,
        volumes: vec![],
        load: 3,
        traffic,
        written: None,
        pace: None,
        scrubs: Vec::new(),
    }
}

fn cluster_status() -> ClusterStatus {
    let server = ServerStatus {
        server: ServerId(0x11),
        address: Address::new("a:1"),
        rack: "r".into(),
        live: true,
        last_heartbeat_ms: 1,
        replicas: 2,
        total_bytes: 3,
        free_bytes: 4,
        volumes: vec![],
        connected: true,
        draining: true,
        needed_for: Some(4),
        traffic: None,
        paths: Vec::new(),
        pace: None,
        slow: false,
        reported: true,
    };
    ClusterStatus { servers: vec![server], uptime_ms: 5, dead_after_ms: 6, ..ClusterStatus::default() }
}

fn hex(bytes: &[u8]) -> String {
    bytes
        .chunks(16)
        .map(|line| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n")
        .collect()
}

#[test]
fn the_frame_format_has_not_changed() {
    let text: String =
        frames().iter().map(|(name, message)| format!("{name}\n{}", hex(&frame_bytes(message)))).collect();
    insta::assert_snapshot!(text);
}

#[test]
fn the_control_format_has_not_changed() {
    let text: String = control_messages()
        .iter()
        .map(|(name, message)| format!("{name}\n{}", hex(&control::encode_control(message).unwrap())))
        .collect();
    insta::assert_snapshot!(text);
}

/// Covers the messages that only clusters with principals send.
#[test]
fn the_format_of_tokens_has_not_changed() {
    let chunk = ChunkId(7);
    let version = ChunkVersion(1);
    let secret = Secret([9; 32]);
    let sign = |right| Some(Token::sign(&secret, 0x88, ServerId(0x11), true, &right));
    let token = sign(Right::read(chunk, version));
    let tokens = Tokens::from(sign(Right::write(&grant())));
    let grant = Grant { tokens, ..grant() };
    let open = AppendMessage::Open { grant: grant.clone(), position: 0, writer: WriterId(0x77) }.into();
    let request = ReadMessage::Request { read: 1, chunk, version, offset: 2, length: 3, token }.into();
    assert_eq!([&open, &request].map(Message::private_to), [Some(ServerId(0x11)); 2]);
    let keys = vec![TokenKey { number: 0x88, secret, left_ms: 5 }];
    let control_messages: [Message; 3] = [
        reply(Ok(MasterReply::Grant(grant))),
        ToServer::Keys { keys, closed: true }.into(),
        FromServer::TurnedAway { peer: "p".into(), chunk, reason: "r".into(), others: 3 }.into(),
    ];
    let frames = [open, request].map(|message| hex(&frame_bytes(&message)));
    let control_messages = control_messages.map(|message| hex(&control::encode_control(&message).unwrap()));
    insta::assert_snapshot!([&frames[..], &control_messages[..]].concat().join("\n"));
}

/// Pins the bincode number of every variant. Reordering the enum would make older peers misread it.
#[test]
fn chunk_errors_keep_their_numbers() {
    let chunk = ChunkId(0);
    let version = ChunkVersion(0);
    let errors = [
        ChunkError::UnknownChunk(chunk),
        ChunkError::WrongVersion { chunk, asked: version, have: version },
        ChunkError::Fenced { chunk, version },
        ChunkError::WrongIncarnation(chunk),
        ChunkError::Gap { chunk, expected: 0 },
        ChunkError::OutOfBounds(chunk),
        ChunkError::LeaseExpired(chunk),
        ChunkError::ReplicaLost { chunk, server: ServerId(0) },
        ChunkError::DataCorrupt { chunk, offset: 0 },
        ChunkError::Disk { chunk, error: String::new() },
        ChunkError::NoSpace,
        ChunkError::BeyondEnd { chunk, length: 0 },
        ChunkError::Busy(String::new()),
        ChunkError::NotReady(String::new()),
        ChunkError::EndsElsewhere { chunk, end: 0 },
    ];
    for (number, error) in errors.iter().enumerate() {
        assert_eq!(crate::codec::encode(error)[0], number as u8, "{error:?}");
    }
}

/// Encodes `message`, modifies the bytes with `change`, and recomputes the header checksum.
fn forged(message: &Message, change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = frame_bytes(message);
    change(&mut bytes);
    let header_end = 20 + u32::from_le_bytes(bytes[8..12].try_into().unwrap()) as usize;
    let crc = crc32fast::hash(&[&bytes[..16], &bytes[20..header_end]].concat());
    bytes[16..20].copy_from_slice(&crc.to_le_bytes());
    bytes
}

#[test]
fn invalid_frame_is_rejected_with_the_specific_error() {
    use frame::FrameError as E;
    let data = &frames()[1].1;
    let decode = |change: &dyn Fn(&mut Vec<u8>)| frame::decode(&forged(data, change)).unwrap_err();
    assert_eq!(decode(&|b| b[0] = b'X'), E::Magic);
    assert_eq!(decode(&|b| b[4] = 2), E::Version(2));
    assert_eq!(decode(&|b| b[5] = 99), E::UnknownKind(99));
    assert_eq!(decode(&|b| b[6] = 1), E::Malformed);
    assert_eq!(decode(&|b| *b.last_mut().unwrap() ^= 1), E::PayloadCrc);
    let prefix = |header: u32, payload: u32| {
        let mut bytes: [u8; frame::PREFIX_BYTES] = frame_bytes(data)[..20].try_into().unwrap();
        bytes[8..12].copy_from_slice(&header.to_le_bytes());
        bytes[12..16].copy_from_slice(&payload.to_le_bytes());
        frame::Prefix::parse(&bytes).map(|_| ()).unwrap_err()
    };
    assert_eq!(prefix(64 * 1024 + 1, 0), E::HeaderTooLarge(64 * 1024 + 1));
    assert_eq!(prefix(10, MAX_PAYLOAD + 1), E::PayloadTooLarge(MAX_PAYLOAD + 1));
    assert_eq!(frame::encode(&control_messages()[0].1), Err(E::WrongPlane));
    let large = Payload { bytes: Bytes::from(vec![0; MAX_PAYLOAD as usize + 1]), ..Payload::default() };
    let reply = ReadMessage::Reply { read: 1, result: Ok(large) };
    assert_eq!(frame::encode(&reply.into()), Err(E::PayloadTooLarge(MAX_PAYLOAD + 1)));
}

#[test]
fn inconsistent_grant_is_rejected_on_both_planes() {
    let cases: [fn(&mut Grant); 4] = [
        |grant| grant.addresses.clear(),
        |grant| grant.quorum = 2,
        |grant| grant.quorum = 0,
        |grant| {
            grant.members = vec![grant.members[0]; 9];
            grant.addresses = vec![grant.addresses[0].clone(); 9];
        },
    ];
    for change in cases {
        let mut grant = grant();
        change(&mut grant);
        let open = AppendMessage::Open { grant: grant.clone(), position: 0, writer: WriterId(1) }.into();
        assert_eq!(frame::decode(&frame_bytes(&open)), Err(frame::FrameError::Malformed));
        let reply = reply(Ok(MasterReply::Grant(grant)));
        let bytes = control::encode_control(&reply).unwrap();
        assert!(matches!(control::decode_control(&bytes), Err(ConvertError::Inconsistent(_))));
    }
    let open = AppendMessage::Open { grant: grant(), position: 1, writer: WriterId(1) }.into();
    assert_eq!(frame::decode(&frame_bytes(&open)), Err(frame::FrameError::Malformed));
}

#[test]
fn invalid_control_message_is_rejected_with_the_specific_error() {
    use proto::envelope::Body;
    use proto::master_request::Body as Request;
    let decode_error = |body: Body| {
        let bytes = proto::Envelope { body: Some(body) }.encode_to_vec();
        control::decode_control(&bytes).unwrap_err()
    };
    let request_body = |body| Body::MasterRequest(proto::MasterRequest { body });
    let header = Some(proto::RequestHeader::default());

    assert_eq!(control::decode_control(&[]), Err(ConvertError::Missing("message")));
    assert_eq!(decode_error(request_body(None)), ConvertError::Missing("request"));
    let stat = proto::StatRequest { header: None, path: "/".into() };
    assert_eq!(decode_error(request_body(Some(Request::Stat(stat)))), ConvertError::Missing("header"));
    let chmod = proto::ChmodRequest { header: header.clone(), path: "/".into(), mode: 65_536 };
    assert_eq!(
        decode_error(request_body(Some(Request::Chmod(chmod)))),
        ConvertError::OutOfRange { field: "mode", value: 65_536 }
    );
    let stat = proto::StatRequest { header: header.clone(), path: "x".repeat(8 * 1024 + 1) };
    assert_eq!(
        decode_error(request_body(Some(Request::Stat(stat)))),
        ConvertError::TooLong { field: "path", length: 8 * 1024 + 1 }
    );
    let assign =
        proto::AssignChunkRequest { header: header.clone(), upload: 1, ordinal: 0, avoid: vec![0; 1_025] };
    assert_eq!(
        decode_error(request_body(Some(Request::AssignChunk(assign)))),
        ConvertError::TooLong { field: "avoid", length: 1_025 }
    );
    let begin = |options| proto::BeginUploadRequest {
        header: header.clone(),
        path: "/".into(),
        replace: false,
        mode: 0,
        options,
    };
    assert_eq!(
        decode_error(request_body(Some(Request::BeginUpload(begin(None))))),
        ConvertError::Missing("options")
    );
    for durability in [0, 3, -1] {
        let options = proto::StorageOptions { durability, ..Default::default() };
        assert_eq!(
            decode_error(request_body(Some(Request::BeginUpload(begin(Some(options)))))),
            ConvertError::UnknownEnum { field: "durability", value: durability }
        );
    }
    assert_eq!(control::encode_control(&frames()[0].1), Err(ConvertError::WrongPlane));
}

/// A heartbeat as defined by releases that predate traffic counters.
#[derive(Clone, PartialEq, prost::Message)]
struct OlderHeartbeat {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(uint32, tag = "3")]
    load: u32,
    #[prost(uint64, tag = "4")]
    acked: u64,
}

#[test]
fn heartbeat_is_compatible_with_peers_without_traffic_counters() {
    use proto::from_server::{Body, Heartbeat};
    let older = OlderHeartbeat { sequence: 2, load: 3, acked: 1 };
    let received = Heartbeat::decode(older.encode_to_vec().as_slice()).unwrap();
    let received = proto::FromServer { body: Some(Body::Heartbeat(received)) };
    assert_eq!(control::from_server_from_proto(received), Ok(heartbeat(None)));
    let sent = control::from_server_to_proto(&heartbeat(Some(Traffic::default())));
    let Some(Body::Heartbeat(sent)) = sent.body else { panic!("a heartbeat") };
    assert!(sent.traffic.is_some());
    assert_eq!(OlderHeartbeat::decode(sent.encode_to_vec().as_slice()), Ok(older));
}

#[test]
fn reply_of_the_wrong_type_becomes_a_protocol_error() {
    let sealed =
        MasterReply::Sealed(SealedChunk { chunk: ChunkId(1), version: ChunkVersion(2), length: 3, crc: 4 });
    let reply = proto::AssignChunkRequest::reply_to_proto(&Ok(sealed.clone()));
    assert_eq!(proto::AssignChunkRequest::reply_from_proto(reply), Ok(Ok(sealed.clone())));
    let reply = proto::MkdirRequest::reply_to_proto(&Ok(sealed));
    assert!(matches!(proto::MkdirRequest::reply_from_proto(reply), Ok(Err(MasterError::Protocol(_)))));
    let reply = proto::MkdirReply { outcome: None };
    assert_eq!(proto::MkdirRequest::reply_from_proto(reply), Err(ConvertError::Missing("outcome")));
    assert_eq!(proto::GetChunkLocationRequest::PATH, "/cairn.v1.Master/GetChunkLocation");
}

#[test]
fn the_descriptors_are_there_for_reflection() {
    let name = b"RegisterDataNode";
    assert!(proto::FILE_DESCRIPTOR_SET.windows(name.len()).any(|window| window == name));
}
