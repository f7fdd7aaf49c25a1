//! Golden tests: the encoding of log records must never change.

use super::*;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use cairn_core_types::access;
use cairn_core_types::access::acl::{Acl, ExtendedAcl};
use cairn_core_types::id::*;
use cairn_core_types::message::*;
use proptest::prelude::*;

/// One command of each op, in order of op codes, each field with a value of its own.
fn examples() -> Vec<Change> {
    let staff = || Identity { user: "u".into(), groups: vec!["g".into()] };
    let user = || Identity { user: "u".into(), groups: Vec::new() };
    let undelete_ms = 0x1122;
    let acl = Acl::new(
        0o750,
        Some(ExtendedAcl { group: 4, users: [("a".into(), 6)].into(), groups: [("b".into(), 5)].into() }),
    );
    let member = Member {
        server: ServerId(1),
        session: SessionId(2),
        volume: VolumeId(3),
        boot: BootId(4),
        process: ProcessId(5),
    };
    let durability = Durability::Async;
    let options = StorageOptions { replication: 3, quorum: 2, chunk_bytes: 4096, durability };
    let drop = ReplicaDrop {
        chunk: ChunkId(1),
        version: ChunkVersion(2),
        server: ServerId(3),
        volume: VolumeId(4),
        reason: DropReason::Excess,
    };
    let keeping = ClassSetting { class: StorageClass::Scratch, replicas: 2 };
    let goal = TargetChange { chunk: ChunkId(9), refs: 10, keeping };
    vec![
        Change::Format { cluster: ClusterId(7) },
        Change::Start {},
        Change::Mkdir { identity: staff(), path: "/d".into(), parents: true, mode: 0o755 },
        Change::Chmod { identity: staff(), path: "/d".into(), mode: 0o755 },
        Change::Chown { identity: staff(), path: "/d".into(), owner: Some("o".into()), group: None },
        Change::Rename { identity: staff(), from: "/a".into(), to: "/b".into(), replace: true, undelete_ms },
        Change::Delete { identity: staff(), path: "/d".into(), recursive: true, undelete_ms },
        Change::Restore { identity: staff(), entry: Some(TrashId(9)), path: "".into(), to: None },
        Change::BeginUpload { identity: staff(), path: "/f".into(), replace: false, mode: 0o644, options },
        Change::GrantChunk {
            upload: UploadId(6),
            ordinal: 7,
            members: vec![member],
            replication: 3,
            quorum: 2,
            durability,
            capacity: 4096,
        },
        Change::SealChunk { chunk: ChunkId(1), version: ChunkVersion(2), length: 3, crc: 4 },
        Change::CompleteUpload { identity: staff(), upload: UploadId(6), length: 5, undelete_ms },
        Change::AbortUpload { identity: staff(), upload: UploadId(6) },
        Change::ExpireUpload { upload: UploadId(6) },
        Change::ReclaimTrash { entry: TrashId(9), budget: 8 },
        Change::DropReplicas { drops: vec![drop] },
        Change::Drain { identity: staff(), server: ServerId(3), draining: true },
        Change::Adopt {},
        Change::SetModified { identity: staff(), path: "/f".into(), modified: UnixMs(7) },
        Change::PurgeTrash { identity: staff(), entries: vec![TrashId(9)] },
        Change::StepClock { forward: true, by_ms: 8 },
        Change::RecordTime {},
        Change::SetServer { server: ServerId(3), address: Address::new("a:1"), rack: "r".into() },
        Change::ForgetServer { server: ServerId(3) },
        Change::Concat {
            identity: staff(),
            sources: vec!["/a".into(), "/b".into()],
            to: "/c".into(),
            replace: true,
            mode: 0o644,
            undelete_ms,
        },
        Change::CreateFile { identity: staff(), path: "/f".into(), mode: 0o644, options },
        Change::GrantTail {
            identity: staff(),
            file: FileId(8),
            term: ExclusiveWriter(9),
            members: vec![member],
        },
        Change::SealTail {
            chunk: ChunkId(1),
            version: ChunkVersion(2),
            length: 3,
            crc: 4,
            marks: vec![WriterMark { writer: WriterId(5), number: 6, end: 7 }],
            modified: UnixMs(8),
        },
        Change::TakeTail { identity: staff(), file: FileId(8) },
        Change::ReleaseTail { identity: staff(), file: FileId(8), term: ExclusiveWriter(9) },
        Change::Raise { level: 2, clients: 6 },
        Change::Lead { term: 9 },
        Change::SetMaster { master: 5, address: Address::new("a:1"), role: Role::Votes },
        Change::RemoveMaster { master: 5 },
        Change::Publish {
            identity: staff(),
            from: "/a".into(),
            to: "/b".into(),
            replaces: Replaces::File(FileId(8)),
            notes: "n".into(),
            undelete_ms,
        },
        Change::Invite {
            identity: staff(),
            hash: access::Sha256Digest([0x11; 32]),
            role: access::Role::Server,
            name: "n".into(),
            groups: vec!["g".into()],
            valid_ms: 9,
        },
        Change::Join {
            hash: access::Sha256Digest([0x11; 32]),
            key: access::Sha256Digest([0x22; 32]),
            server: Some(ServerId(3)),
            root_until: Some(UnixMs(8)),
        },
        Change::Revoke { identity: staff(), name: "n".into() },
        Change::BeginPack { identity: staff(), options },
        Change::Edit {
            identity: staff(),
            pack: FileId(8),
            edits: vec![
                Edit::Write { file: FileId(9), offset: 10, piece: Piece { at: 11, length: 12, crc: 13 } },
                Edit::Cut { file: FileId(9), length: 14 },
            ],
            undelete_ms,
        },
        Change::EndPack { identity: staff(), pack: FileId(8) },
        Change::MakeNode {
            identity: staff(),
            path: "/l".into(),
            mode: 0o777,
            kind: FileKind::Link,
            target: "t".into(),
            options,
        },
        Change::Unlink {
            identity: staff(),
            path: "/a".into(),
            directory: true,
            keep_ms: Some(5),
            undelete_ms,
        },
        Change::Move {
            identity: staff(),
            from: "/a".into(),
            to: "/b".into(),
            replace: true,
            keep_ms: None,
            undelete_ms,
        },
        Change::SetAttributes {
            identity: staff(),
            file: FileId(8),
            mode: Some(0o600),
            owner: None,
            group: Some("g".into()),
            modified: Some(UnixMs(7)),
        },
        Change::Snapshot { identity: staff(), path: "/d".into(), name: "n".into(), by_schedule: true },
        Change::DropSnapshot { identity: staff(), path: "/d".into(), name: "n".into() },
        Change::FreeSnapshotChunks { chunks: vec![ChunkId(8)], since: 9 },
        Change::Link { identity: staff(), file: FileId(8), to: "/b".into() },
        Change::SetLock {
            identity: staff(),
            holder: FileId(8),
            file: FileId(9),
            lock: Lock {
                owner: 10,
                process: 11,
                kind: LockKind::Exclusive,
                place: LockPlace { whole: false, from: 12, to: 13 },
            },
        },
        Change::Changes {
            identity: user(),
            client: ClientId(7),
            holder: FileId(8),
            pack: FileId(9),
            first: 10,
            steps: [
                DelegatedChange::Borrow { path: "a".into(), mode: 1, host: "h".into() },
                DelegatedChange::Make { path: "b".into(), mode: 2, kind: FileKind::Link, target: "t".into() },
                DelegatedChange::Unlink { path: "c".into(), directory: true, keep_ms: Some(3) },
                DelegatedChange::Move { from: "d".into(), to: "e".into(), keep_ms: None },
                DelegatedChange::Attributes {
                    file: FileId(4),
                    mode: Some(5),
                    owner: None,
                    group: Some("g".into()),
                    modified: None,
                },
                DelegatedChange::Edits { edits: vec![Edit::Cut { file: FileId(4), length: 6 }] },
            ]
            .map(|change| Step { number: FileId(11), at: UnixMs(12), change, precise: None })
            .into(),
            options: StorageOptions::default(),
            undelete_ms,
        },
        Change::DeleteFiles {
            identity: staff(),
            files: vec![
                FileToDelete { path: "/a".into(), only: Some(FileId(8)) },
                FileToDelete { path: "/b".into(), only: None },
            ],
            undelete_ms,
        },
        Change::KeepSnapshots {
            identity: user(),
            path: "/d".into(),
            schedule: Schedule { hourly: 5, daily: 6, weekly: 7 },
        },
        Change::SetClass {
            identity: user(),
            path: "/d".into(),
            keeping: Some(ClassSetting { class: StorageClass::Hot, replicas: 4 }),
        },
        Change::SetTargets { files: vec![FileId(8)], chunks: vec![goal] },
        Change::BeginStripe { data: vec![ChunkId(7), ChunkId(8)], parity: 2 },
        Change::SealStripe { group: ChunkId(9), crcs: vec![10, 11] },
        Change::EndStripe { group: ChunkId(9) },
        Change::Accept { drawn: 9 },
        Change::SetXattr {
            identity: user(),
            file: FileId(8),
            name: "user.n".into(),
            value: Some(vec![9]),
            exists: Some(true),
        },
        Change::ScheduledSnapshot {
            directory: FileId(8),
            period: Period { kind: PeriodKind::Daily, number: 9 },
        },
        Change::RenameSnapshot { identity: user(), path: "/d".into(), from: "a".into(), to: "b".into() },
        Change::RestoreSnapshot {
            identity: user(),
            path: "/d".into(),
            name: "a".into(),
            keep_as: "b".into(),
            undelete_ms,
        },
        Change::DeleteWithSnapshots { identity: user(), path: "/d".into(), recursive: true, undelete_ms },
        Change::BorrowSnapshot {
            identity: user(),
            path: "/d".into(),
            name: "a".into(),
            pack: FileId(8),
            copy: "/c".into(),
        },
        Change::LowerTargets { chunks: vec![goal], since: 11 },
        Change::SetMemoryOnly { is_memory_only: true },
        Change::EnableRangeTokens {},
        Change::SetCold { identity: staff(), path: "/d".into(), replicas: 3, after_ms: 9, at_once: true },
        Change::DissolveStripe { group: ChunkId(9) },
        Change::SkipChunkIds { drawn: 9 },
        Change::Recount { nodes: 9 },
        Change::SetQuota {
            identity: user(),
            path: "/d".into(),
            limits: cairn_core_types::message::QuotaLimits {
                bytes: Some(7),
                inodes: None,
                snapshots: Some(8),
            },
            merge: true,
        },
        Change::SetAcl {
            identity: user(),
            file: FileId(8),
            access: Some(acl.clone()),
            default: None,
            remove_default: true,
            expected: Some(cairn_core_types::message::NodeAcls {
                access: Acl::new(0o600, None),
                default: Some(acl),
            }),
        },
        Change::PublishNew {
            identity: user(),
            from: "/a".into(),
            to: "/b".into(),
            replaces: Replaces::Nothing,
            notes: "n".into(),
            mode: 0o644,
            undelete_ms,
        },
        Change::RevokeDelegations { holder: FileId(8) },
        Change::SetAttributesNs {
            identity: user(),
            file: FileId(8),
            mode: None,
            owner: None,
            group: None,
            modified: cairn_core_types::time::UnixNs { seconds: -2, nanos: 3 },
        },
        Change::Exchange { identity: user(), first: "/a".into(), second: "/b".into() },
        Change::MakeUnnamed {
            identity: user(),
            directory: "/d".into(),
            mode: 0o600,
            options: Default::default(),
        },
        Change::HoldFiles {
            identity: user(),
            holder: FileId(8),
            hold: vec![cairn_core_types::message::Hold { file: FileId(9), is_writable: true }],
            release: vec![FileId(10)],
        },
        Change::Reject { response: vec![1, 2] },
        Change::CountEarlyDeletion { trash_entries: 3, snapshots: 4 },
        Change::MoveWithWhiteout {
            identity: user(),
            from: "/a".into(),
            to: "/b".into(),
            replace: true,
            keep_ms: None,
            undelete_ms,
        },
        Change::SetFeed {
            identity: user(),
            path: "/d".into(),
            settings: Some(cairn_core_types::message::FeedSettings { bytes: 4096, group: Some("g".into()) }),
        },
        Change::Standby {
            identity: user(),
            path: "/d".into(),
            action: cairn_core_types::message::StandbyAction::Begin {
                base: Some("b".into()),
                next: "n".into(),
                rewind: true,
            },
        },
        Change::MergeHoles {
            identity: user(),
            file: FileId(9),
            offset: 1,
            chunk: ChunkId(2),
            at: 3,
            length: 4,
        },
        Change::SetLifecycle { directory: FileId(8), pause_ms: Some(9) },
        Change::ReportGrowth { files: vec![FileId(8)] },
        Change::OpenStream {
            identity: user(),
            path: "/f".into(),
            opening: StreamOpening::Append,
            mode: 0o644,
            options,
            holder: FileId(8),
            term: ExclusiveWriter(9),
            undelete_ms,
        },
        Change::CloseStream { identity: user(), file: FileId(8), term: ExclusiveWriter(9) },
        Change::ConcatInto { identity: user(), files: vec!["/a".into(), "/b".into()], undelete_ms },
        Change::ContinueRestore { entries: 9 },
        Change::SetVersioning {
            identity: user(),
            path: "/d".into(),
            action: VersioningAction::LimitCompliance { max_ms: 9 },
            undelete_ms,
        },
        Change::ChangeVersions {
            identity: user(),
            path: "/d".into(),
            changes: vec![VersionChange {
                key: "k".into(),
                action: VersionAction::Remove {
                    version: VersionId(9),
                    condition: RemoveIf::LoneMarker,
                    bypasses_governance: true,
                },
            }],
            options,
            undelete_ms,
        },
        Change::PublishLocked {
            identity: user(),
            from: "/a".into(),
            to: "/b".into(),
            replaces: Replaces::Nothing,
            notes: "n".into(),
            mode: 0o644,
            lock: ObjectLock {
                retention: Some(Retention { mode: RetentionMode::Compliance, until: UnixMs(9) }),
                has_legal_hold: true,
            },
            undelete_ms,
        },
        Change::AdjustClock { forward: true, by_ms: 8, led_ms: 9 },
    ]
}

#[test]
fn every_record_matches_its_golden_bytes() {
    let mut lines = String::new();
    for (change, op) in examples().into_iter().zip(Command::OPS) {
        let with_origin = *op == 3;
        let origin = with_origin.then_some((ClientId(0xaa), RequestId(0xbb)));
        let command = Command { origin, at: UnixMs(0xcc), change, client_time: None };
        let (written, payload) = command.encode();
        assert_eq!(written, *op);
        assert_eq!(requested_at(&payload), with_origin.then_some(command.at));
        assert_eq!(Command::decode(written, &payload).as_ref(), Ok(&command));
        let hex: String = payload.iter().map(|byte| format!("{byte:02x}")).collect();
        lines += &format!("{op} {hex}\n");
    }
    insta::assert_snapshot!(lines, @r"
    1 00cc000000000000000700000000000000
    2 00cc00000000000000
    3 01aa00000000000000bb00000000000000cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f6401ed01
    4 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f64ed01
    5 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f640101000000000000006f00
    6 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f6102000000000000002f62012211000000000000
    7 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f64012211000000000000
    8 00cc000000000000000100000000000000750100000000000000010000000000000067010900000000000000000000000000000000
    9 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f6600a4010302001000000000000001000000
    10 00cc000000000000000600000000000000070000000100000000000000010000000000000002000000000000000300000000000000040000000000000005000000000000000302010000000010000000000000
    11 00cc00000000000000010000000000000002000000030000000000000004000000
    12 00cc000000000000000100000000000000750100000000000000010000000000000067060000000000000005000000000000002211000000000000
    13 00cc0000000000000001000000000000007501000000000000000100000000000000670600000000000000
    14 00cc000000000000000600000000000000
    15 00cc00000000000000090000000000000008000000
    16 00cc0000000000000001000000000000000100000000000000020000000300000000000000040000000000000002000000
    17 00cc000000000000000100000000000000750100000000000000010000000000000067030000000000000001
    18 00cc00000000000000
    19 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f660700000000000000
    20 00cc00000000000000010000000000000075010000000000000001000000000000006701000000000000000900000000000000
    21 00cc00000000000000010800000000000000
    22 00cc00000000000000
    23 00cc0000000000000003000000000000000300000000000000613a31010000000000000072
    24 00cc000000000000000300000000000000
    25 00cc000000000000000100000000000000750100000000000000010000000000000067020000000000000002000000000000002f6102000000000000002f6202000000000000002f6301a4012211000000000000
    26 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f66a4010302001000000000000001000000
    27 00cc00000000000000010000000000000075010000000000000001000000000000006708000000000000000900000000000000010000000000000001000000000000000200000000000000030000000000000004000000000000000500000000000000
    28 00cc0000000000000001000000000000000200000003000000000000000400000001000000000000000500000000000000060000000000000007000000000000000800000000000000
    29 00cc0000000000000001000000000000007501000000000000000100000000000000670800000000000000
    30 00cc00000000000000010000000000000075010000000000000001000000000000006708000000000000000900000000000000
    31 00cc000000000000000200000006000000
    32 00cc000000000000000900000000000000
    33 00cc0000000000000005000000000000000300000000000000613a3102000000
    34 00cc000000000000000500000000000000
    35 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f6102000000000000002f6202000000080000000000000001000000000000006e2211000000000000
    36 00cc00000000000000010000000000000075010000000000000001000000000000006711111111111111111111111111111111111111111111111111111111111111110100000001000000000000006e01000000000000000100000000000000670900000000000000
    37 00cc0000000000000011111111111111111111111111111111111111111111111111111111111111112222222222222222222222222222222222222222222222222222222222222222010300000000000000010800000000000000
    38 00cc00000000000000010000000000000075010000000000000001000000000000006701000000000000006e
    39 00cc0000000000000001000000000000007501000000000000000100000000000000670302001000000000000001000000
    40 00cc000000000000000100000000000000750100000000000000010000000000000067080000000000000002000000000000000000000009000000000000000a000000000000000b000000000000000c0000000d0000000300000009000000000000000e000000000000002211000000000000
    41 00cc0000000000000001000000000000007501000000000000000100000000000000670800000000000000
    42 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f6cff01010000000100000000000000740302001000000000000001000000
    43 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f61010105000000000000002211000000000000
    44 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f6102000000000000002f6201002211000000000000
    45 00cc00000000000000010000000000000075010000000000000001000000000000006708000000000000000180010001010000000000000067010700000000000000
    46 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f6401000000000000006e01
    47 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f6401000000000000006e
    48 00cc00000000000000010000000000000008000000000000000900000000000000
    49 00cc000000000000000100000000000000750100000000000000010000000000000067080000000000000002000000000000002f62
    50 00cc000000000000000100000000000000750100000000000000010000000000000067080000000000000009000000000000000a000000000000000b00000002000000000c000000000000000d00000000000000
    51 00cc0000000000000001000000000000007500000000000000000700000000000000080000000000000009000000000000000a0000000000000006000000000000000b000000000000000c000000000000000000000001000000000000006101000100000000000000680b000000000000000c00000000000000010000000100000000000000620200010000000100000000000000740b000000000000000c0000000000000002000000010000000000000063010103000000000000000b000000000000000c0000000000000003000000010000000000000064010000000000000065000b000000000000000c000000000000000400000004000000000000000105000001010000000000000067000b000000000000000c00000000000000050000000100000000000000030000000400000000000000060000000000000000000000000000000000000000002211000000000000
    52 00cc000000000000000100000000000000750100000000000000010000000000000067020000000000000002000000000000002f6101080000000000000002000000000000002f62002211000000000000
    53 00cc00000000000000010000000000000075000000000000000002000000000000002f64050607
    54 00cc00000000000000010000000000000075000000000000000002000000000000002f64010200000004
    55 00cc0000000000000001000000000000000800000000000000010000000000000009000000000000000a000000000000000000000002
    56 00cc0000000000000002000000000000000700000000000000080000000000000002
    57 00cc00000000000000090000000000000002000000000000000a0000000b000000
    58 00cc000000000000000900000000000000
    59 00cc000000000000000900000000000000
    60 00cc00000000000000010000000000000075000000000000000008000000000000000600000000000000757365722e6e010100000000000000090101
    64 00cc000000000000000800000000000000010000000900000000000000
    65 00cc00000000000000010000000000000075000000000000000002000000000000002f64010000000000000061010000000000000062
    66 00cc00000000000000010000000000000075000000000000000002000000000000002f640100000000000000610100000000000000622211000000000000
    67 00cc00000000000000010000000000000075000000000000000002000000000000002f64012211000000000000
    68 00cc00000000000000010000000000000075000000000000000002000000000000002f64010000000000000061080000000000000002000000000000002f63
    69 00cc00000000000000010000000000000009000000000000000a0000000000000000000000020b00000000000000
    70 00cc0000000000000001
    75 00cc00000000000000
    76 00cc00000000000000010000000000000075010000000000000001000000000000006702000000000000002f6403090000000000000001
    77 00cc000000000000000900000000000000
    79 00cc000000000000000900000000000000
    80 00cc0000000000000009000000
    81 00cc00000000000000010000000000000075000000000000000002000000000000002f640107000000000000000001080000000000000001
    82 00cc000000000000000100000000000000750000000000000000080000000000000001e801010401000000000000000100000000000000610601000000000000000100000000000000620500010180010001e8010104010000000000000001000000000000006106010000000000000001000000000000006205
    83 00cc00000000000000010000000000000075000000000000000002000000000000002f6102000000000000002f620100000001000000000000006ea4012211000000000000
    100 00cc000000000000000800000000000000
    102 00cc0000000000000001000000000000007500000000000000000800000000000000000000feffffffffffffff03000000
    103 00cc00000000000000010000000000000075000000000000000002000000000000002f6102000000000000002f62
    104 00cc00000000000000010000000000000075000000000000000002000000000000002f6480010000000000000000000000000000
    105 00cc0000000000000001000000000000007500000000000000000800000000000000010000000000000009000000000000000101000000000000000a00000000000000
    106 00cc0000000000000002000000000000000102
    107 00cc0000000000000003000000000000000400000000000000
    108 00cc00000000000000010000000000000075000000000000000002000000000000002f6102000000000000002f6201002211000000000000
    110 00cc00000000000000010000000000000075000000000000000002000000000000002f6401001000000000000001010000000000000067
    111 00cc00000000000000010000000000000075000000000000000002000000000000002f64030000000101000000000000006201000000000000006e01
    112 00cc0000000000000001000000000000007500000000000000000900000000000000010000000000000002000000000000000300000004000000
    113 00cc000000000000000800000000000000010900000000000000
    114 00cc0000000000000001000000000000000800000000000000
    115 00cc00000000000000010000000000000075000000000000000002000000000000002f6602000000a4010302001000000000000001000000080000000000000009000000000000002211000000000000
    116 00cc00000000000000010000000000000075000000000000000008000000000000000900000000000000
    117 00cc000000000000000100000000000000750000000000000000020000000000000002000000000000002f6102000000000000002f622211000000000000
    118 00cc0000000000000009000000
    119 00cc00000000000000010000000000000075000000000000000002000000000000002f640400000009000000000000002211000000000000
    120 00cc00000000000000010000000000000075000000000000000002000000000000002f64010000000000000001000000000000006b010000000900000000000000020000000103020010000000000000010000002211000000000000
    121 00cc00000000000000010000000000000075000000000000000002000000000000002f6102000000000000002f620100000001000000000000006ea40101010000000900000000000000012211000000000000
    122 00cc000000000000000108000000000000000900000000000000
    ");
}

#[test]
fn all_ops_have_an_example() {
    assert_eq!(examples().len(), Command::OPS.len());
    assert_eq!(Command::OPS.first(), Some(&1));
    assert!(Command::OPS.is_sorted_by(|a, b| a < b));
}

#[test]
fn op_codes_keep_the_level_that_introduced_them() {
    let pinned = |op| match op {
        1..=38 => Some(1),
        52 => Some(3),
        39..=41 => Some(4),
        42..=50 | 53..=55 | 59..=60 => Some(5),
        51 | 56..=58 | 64..=70 | 75..=77 => Some(6),
        79..=83 | 100 | 102..=106 => Some(7),
        107..=108 | 110..=111 => Some(8),
        112..=122 => Some(9),
        _ => None,
    };
    for op in 0..=u8::MAX {
        assert_eq!(Change::level_of(op), pinned(op), "op code {op}");
    }
}

#[test]
fn unknown_and_malformed_records_are_rejected() {
    let (op, payload) =
        Command { origin: None, at: UnixMs(1), change: Change::Start {}, client_time: None }.encode();
    assert_eq!(Command::decode(200, &payload), Err(CommandError::UnknownOp(200)));
    let cut = Command::decode(op, &payload[..payload.len() - 1]);
    assert_eq!(cut, Err(CommandError::Malformed { op, error: DecodeError::Short }));
    let long = [payload.as_slice(), &[0]].concat();
    let error = DecodeError::Trailing(1);
    assert_eq!(Command::decode(op, &long), Err(CommandError::Malformed { op, error }));
}

proptest! {
    #[test]
    fn no_bytes_make_the_decoder_panic(op in 0_u8..128, payload in proptest::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(command) = Command::decode(op, &payload) {
            prop_assert_eq!(command.encode(), (op, payload));
        }
    }
}
