//! Every message that can travel, as proptest strategies.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;

use crate::access::{Proof, Right, Role, Secret, Token, TokenKey, Tokens};
use crate::code::Code;
use crate::error::{ChunkError, MasterError};
use crate::id::{
    Address, BootId, ChunkId, ChunkVersion, ClientId, ClusterId, Durability, ExclusiveWriter, FileId,
    Incarnation, ProcessId, RequestId, ServerId, SessionId, TrashId, UploadId, VolumeId, WriterId,
};
use crate::message::{
    AccessStatus, AppendMessage, Backlog, Changed as Progress, Chore, ChunkUser, ChunkUsers, ClassProgress,
    ClusterStatus, ColdStatus, Deletion, DiffPlace, Difference, DifferenceKind, DropReason, Edit, Edited,
    ExtentPlan, FileKind, FilePlan, FileStatus, FileToDelete, Finding, FromServer, Grant, GroupMember,
    GroupPlan, GroupProblem, Identity, Invitation, LentChange, LivePart, Loan, Lock, LockKind, LockPlace,
    LogPosition, MasterReply, MasterRequest, MasterStatus, Medium, Member, MemberStatus, Message, Numbers,
    Pace, Pack, PartPlace, Period, PeriodKind, Piece, Problem, ReadMessage, Recall, Replaces, ReplicaPlace,
    ReplicaReport, ReplicaState, Schedule, SealedChunk, ServerStatus, SnapshotStatus, Step, StorageClass,
    StorageOptions, Stranger, Stray, Term, ToServer, Traffic, TrashEntry, UserKind, VolumeCondition,
    VolumeStatus, Vote, WriterMark,
};
use crate::payload::Payload;
use crate::time::UnixMs;

/// One strategy for each id: its number is anything.
macro_rules! any_ids {
    ($($name:ident: $type:ident;)*) => {$(
        fn $name() -> impl Strategy<Value = $type> + Clone {
            any::<u64>().prop_map($type)
        }
    )*};
}

any_ids! {
    boot: BootId;
    chunk: ChunkId;
    client: ClientId;
    cluster: ClusterId;
    file: FileId;
    exclusive_writer: ExclusiveWriter;
    process: ProcessId;
    request: RequestId;
    server: ServerId;
    session: SessionId;
    trash_id: TrashId;
    upload: UploadId;
    volume: VolumeId;
    writer: WriterId;
    unix: UnixMs;
}

fn version() -> impl Strategy<Value = ChunkVersion> + Clone {
    any::<u32>().prop_map(ChunkVersion)
}

fn text() -> impl Strategy<Value = String> + Clone {
    "[a-zé/\\x00 ]{0,20}"
}

fn address() -> impl Strategy<Value = Address> + Clone {
    "[a-z0-9.:]{0,20}".prop_map(|text| Address::new(&text))
}

/// A struct from a strategy for each of its fields, in groups that fit proptest's tuples.
macro_rules! build {
    ($($type:ident)::+ { $($field:ident: $strategy:expr),* $(,)? }) => {
        ($($strategy,)*).prop_map(|($($field,)*)| $($type)::+ { $($field),* })
    };
}

fn durability() -> impl Strategy<Value = Durability> + Clone {
    prop_oneof![Just(Durability::Sync), Just(Durability::Async)]
}

fn options() -> impl Strategy<Value = StorageOptions> {
    build!(StorageOptions {
        replication: any::<u8>(),
        quorum: any::<u8>(),
        chunk_bytes: any::<u64>(),
        durability: durability(),
    })
}

fn incarnation() -> impl Strategy<Value = Incarnation> {
    build!(Incarnation { volume: volume(), boot: boot(), process: process() })
}

fn sealed() -> impl Strategy<Value = SealedChunk> {
    build!(SealedChunk { chunk: chunk(), version: version(), length: any::<u64>(), crc: any::<u32>() })
}

fn member() -> impl Strategy<Value = (Member, Address)> {
    let member = build!(Member {
        server: server(),
        session: session(),
        volume: volume(),
        boot: boot(),
        process: process(),
    });
    (member, address())
}

fn token() -> impl Strategy<Value = Token> {
    (any::<[u8; 32]>(), 1..=u64::MAX, server(), any::<bool>(), chunk()).prop_map(
        |(secret, key, server, is_private, chunk)| {
            let right = Right::read(chunk, ChunkVersion(1));
            Token::sign(&Secret(secret), key, server, is_private, &right)
        },
    )
}

fn tokens() -> impl Strategy<Value = Tokens> {
    vec(of(token()), 0..3).prop_map(|tokens| tokens.into_iter().collect())
}

fn grant() -> impl Strategy<Value = Grant> {
    let head = (cluster(), chunk(), version(), any::<u8>(), durability(), any::<u64>());
    let members = vec((member(), of(token())), 1..=8);
    (head, members, any::<prop::sample::Index>()).prop_map(|(head, members, quorum)| {
        let (cluster, chunk, version, replication, durability, capacity) = head;
        let quorum = quorum.index(members.len()) as u8 + 1;
        let tokens = members.iter().map(|(_, token)| *token).collect();
        let (members, addresses) = members.into_iter().map(|(member, _)| member).unzip();
        Grant {
            cluster,
            chunk,
            version,
            members,
            addresses,
            replication,
            quorum,
            durability,
            capacity,
            tokens,
        }
    })
}

fn status() -> impl Strategy<Value = FileStatus> {
    let first = (text(), file(), any::<bool>(), any::<u64>(), any::<u16>(), text(), text());
    let second =
        (unix(), any::<u8>(), any::<u64>(), any::<u32>(), any::<u32>(), any::<bool>(), text(), file());
    let third = (file_kind(), unix(), any::<u32>());
    (first, second, third).prop_map(|((path, id, directory, length, mode, owner, group), second, third)| {
        let (kind, changed, names) = third;
        let (modified, replication, chunk_bytes, extents, crc, growing, notes, node) = second;
        FileStatus {
            path,
            id,
            directory,
            length,
            mode,
            owner,
            group,
            modified,
            replication,
            chunk_bytes,
            extents,
            crc,
            growing,
            unsummed: !growing && crc % 2 == 0,
            notes,
            node,
            kind,
            changed,
            names,
        }
    })
}

fn lock() -> impl Strategy<Value = Lock> {
    let kind = prop_oneof![Just(LockKind::Free), Just(LockKind::Shared), Just(LockKind::Exclusive)];
    let place = build!(LockPlace { whole: any::<bool>(), from: any::<u64>(), to: any::<u64>() });
    build!(Lock { owner: any::<u64>(), process: any::<u32>(), kind: kind, place: place })
}

fn file_kind() -> impl Strategy<Value = FileKind> {
    use FileKind::*;
    prop_oneof![Just(Regular), Just(Link), Just(Fifo), Just(Socket), Just(CharDevice), Just(BlockDevice)]
}

fn piece() -> impl Strategy<Value = Piece> {
    build!(Piece { at: any::<u64>(), length: any::<u32>(), crc: any::<u32>() })
}

fn edit() -> impl Strategy<Value = Edit> {
    prop_oneof![
        build!(Edit::Write { file: file(), offset: any::<u64>(), piece: piece() }),
        build!(Edit::Append { file: file(), piece: piece() }),
        build!(Edit::Fill { file: file(), length: any::<u64>(), piece: piece() }),
        build!(Edit::Cut { file: file(), length: any::<u64>() }),
        build!(Edit::Guard { file: file(), holder: file() }),
        build!(Edit::Stamp { file: file(), modified: any::<u64>().prop_map(UnixMs) }),
        build!(Edit::Move {
            file: file(),
            offset: any::<u64>(),
            chunk: chunk(),
            from: any::<u32>(),
            piece: piece(),
            keep: any::<bool>()
        }),
        build!(Edit::Make {
            path: text(),
            replace: any::<bool>(),
            mode: any::<u16>(),
            modified: of(unix()),
            piece: of(piece())
        }),
    ]
}

fn place() -> impl Strategy<Value = PartPlace> {
    build!(PartPlace { file: file(), offset: any::<u64>() })
}

fn live_part() -> impl Strategy<Value = LivePart> {
    build!(LivePart {
        place: place(),
        content: file(),
        chunk: chunk(),
        at: any::<u32>(),
        length: any::<u32>(),
        replication: any::<u8>()
    })
}

fn edited() -> impl Strategy<Value = Edited> {
    prop_oneof![
        build!(Edited::Done { offset: any::<u64>(), length: any::<u64>(), content: file() }),
        status().prop_map(Edited::Made),
        master_error().prop_map(Edited::Refused),
    ]
}

fn trash_entry() -> impl Strategy<Value = TrashEntry> {
    build!(TrashEntry {
        id: trash_id(),
        path: text(),
        deleted: unix(),
        expires: unix(),
        directory: any::<bool>(),
        by: text(),
        bytes: any::<u64>(),
    })
}

fn extent() -> impl Strategy<Value = ExtentPlan> {
    let place = build!(ReplicaPlace {
        server: server(),
        address: address(),
        rack: text(),
        token: of(token()),
        slow: any::<bool>(),
        medium: of(medium()),
    });
    (any::<u32>(), any::<u32>(), any::<u32>(), any::<u32>(), sealed(), vec(place, 0..3)).prop_map(
        |(index, file_offset, chunk_offset, length, mut chunk, replicas)| {
            let (chunk_offset, length) = (u64::from(chunk_offset), u64::from(length));
            chunk.length = chunk_offset + length;
            let members = vec![GroupMember { chunk, replicas: Vec::clone(&replicas) }; CODE.width()];
            let group =
                (index % 4 == 0).then(|| Box::new(GroupPlan { code: CODE, place: 1, there: 3, members }));
            ExtentPlan {
                index,
                file_offset: file_offset.into(),
                chunk_offset,
                length,
                chunk,
                replicas,
                group,
            }
        },
    )
}

const CODE: Code = Code { data: 2, parity: 2 };

fn terms() -> impl Strategy<Value = Vec<Term>> {
    let (sources, tokens) = (vec(address(), 0..3), Just(Tokens::default()));
    vec(build!(Term { factor: any::<u8>(), chunk: sealed(), sources: sources, tokens: tokens }), 0..3)
}

fn position() -> impl Strategy<Value = LogPosition> {
    build!(LogPosition { run: any::<u64>(), began: unix(), index: any::<u64>() })
}

fn class() -> impl Strategy<Value = StorageClass> + Clone {
    prop_oneof![
        Just(StorageClass::Scratch),
        Just(StorageClass::Standard),
        Just(StorageClass::Hot),
        Just(StorageClass::Cold)
    ]
}

fn medium() -> impl Strategy<Value = Medium> + Clone {
    prop_oneof![Just(Medium::Ram), Just(Medium::Ssd), Just(Medium::Hdd)]
}

fn volumes() -> impl Strategy<Value = Vec<VolumeStatus>> {
    let condition = prop_oneof![
        Just(VolumeCondition::Good),
        Just(VolumeCondition::Starting),
        Just(VolumeCondition::Full),
        Just(VolumeCondition::NoInodes),
        Just(VolumeCondition::ReadOnly),
        Just(VolumeCondition::Missing),
        Just(VolumeCondition::Failed),
    ];
    let one = build!(VolumeStatus {
        volume: volume(),
        total_bytes: any::<u64>(),
        free_bytes: any::<u64>(),
        writable: any::<bool>(),
        condition: of(condition),
        quarantine_bytes: any::<u64>(),
        medium: of(medium()),
    });
    vec(one, 0..3)
}

fn traffic() -> impl Strategy<Value = Option<Traffic>> {
    of(build!(Traffic { read_bytes: any::<u64>(), written_bytes: any::<u64>(), copied_bytes: any::<u64>() }))
}

fn pace() -> impl Strategy<Value = Option<Pace>> {
    of(build!(Pace { answer_us: any::<u64>(), sync_us: any::<u64>() }))
}

fn server_status() -> impl Strategy<Value = ServerStatus> {
    let place = (server(), address(), text());
    let figures = (any::<[bool; 4]>(), any::<[u64; 4]>(), volumes(), of(any::<u64>()));
    let told = (traffic(), vec(text(), 0..3), pace());
    (place, figures, told).prop_map(|((server, address, rack), (flags, n, volumes, needed_for), told)| {
        let [live, connected, draining, slow] = flags;
        let (traffic, paths, pace) = told;
        ServerStatus {
            server,
            address,
            rack,
            live,
            last_heartbeat_ms: n[0],
            replicas: n[1],
            total_bytes: n[2],
            free_bytes: n[3],
            volumes,
            connected,
            draining,
            needed_for,
            traffic,
            paths,
            pace,
            slow,
        }
    })
}

fn replaces() -> impl Strategy<Value = Replaces> {
    prop_oneof![Just(Replaces::Anything), Just(Replaces::Nothing), file().prop_map(Replaces::File)]
}

fn master_status() -> impl Strategy<Value = MasterStatus> {
    build!(MasterStatus {
        address: address(),
        leads: any::<bool>(),
        votes: any::<bool>(),
        live: any::<bool>(),
        log_index: any::<u64>(),
        full: any::<bool>(),
    })
}

fn role() -> impl Strategy<Value = Role> + Clone {
    prop_oneof![Just(Role::User), Just(Role::Server), Just(Role::Master)]
}

fn proof() -> impl Strategy<Value = Proof> {
    build!(Proof { role: role(), name: text(), joined: any::<u64>() })
}

fn access() -> impl Strategy<Value = AccessStatus> {
    let stranger = build!(Stranger { role: role(), name: text(), at: unix() });
    build!(AccessStatus { closed: any::<bool>(), strangers: vec(stranger, 0..3) })
}

fn members() -> impl Strategy<Value = MasterReply> {
    let member = build!(MemberStatus {
        name: text(),
        role: role(),
        groups: vec(text(), 0..3),
        joined: unix(),
        since: any::<u64>()
    });
    let invitation = build!(Invitation {
        role: role(),
        name: text(),
        groups: vec(text(), 0..3),
        by: text(),
        until: unix()
    });
    build!(MasterReply::Members {
        members: vec(member, 0..3),
        more: any::<bool>(),
        invitations: vec(invitation, 0..3)
    })
}

fn cluster_status() -> impl Strategy<Value = ClusterStatus> {
    let numbers = vec(any::<u64>(), 22);
    let last = (
        of(text().prop_map(String::into_boxed_str)),
        of(unix()),
        of(any::<u8>()),
        vec(master_status(), 0..3),
        of(access().prop_map(Box::new)),
    );
    (cluster(), vec(server_status(), 0..3), numbers, any::<[bool; 2]>(), last).prop_map(
        |(cluster, servers, n, [starting, log_full], (outdated, trash_until, wanted, masters, access))| {
            ClusterStatus {
                cluster,
                servers,
                files: n[0],
                directories: n[1],
                trash: n[2],
                chunks: n[3],
                open_chunks: n[4],
                under_replicated: n[5],
                missing: n[6],
                over_replicated: n[7],
                repairs: n[8],
                uploads: n[9],
                log_index: n[10],
                log_bytes: n[11],
                log_full,
                starting,
                uptime_ms: n[12],
                dead_after_ms: n[13],
                file_bytes: n[14],
                trash_bytes: n[15],
                upload_bytes: n[16],
                shared_bytes: n[17],
                dead_bytes: n[16],
                outdated,
                trash_until,
                wanted,
                masters,
                access,
                quorum: n[17] as u8,
                backlog: [Chore::Repairs, Chore::Drops, Chore::Cleaning, Chore::Balance]
                    [..n[18] as usize % 5]
                    .iter()
                    .map(|chore| Backlog { chore: *chore, left: n[0], per_minute: n[1] })
                    .collect(),
                cleanings_asked: n[2],
                moves: n[18],
                bytes_to_move: n[19],
                move_rate: n[20],
                lost_scratch: n[21],
                classes_pending: n[21] % 2 == 0,
                snapshots: n[21],
                snapshot_bytes: n[20],
                snapshot_trouble: (n[20] % 2 == 0).then(|| "full".into()),
                snapshot_trouble_since: trash_until,
                few_racks: n[19],
                cold: (n[1] % 2 == 0).then(|| {
                    let (code, groups, saved_bytes) = (Some(CODE), n[2], n[3]);
                    Box::new(ColdStatus { code, groups, saved_bytes, ..ColdStatus::default() })
                }),
                recalls: Vec::from([Recall {
                    host: "h".into(),
                    user: "u".into(),
                    waiter: "w".into(),
                    waited_ms: n[19],
                }]),
            }
        },
    )
}

fn user() -> impl Strategy<Value = ChunkUser> {
    let kind = prop_oneof![
        Just(UserKind::File),
        Just(UserKind::Trash),
        Just(UserKind::Snapshot),
        Just(UserKind::Upload),
        Just(UserKind::Pack),
        Just(UserKind::Backup),
    ];
    build!(ChunkUser { kind: kind, path: text(), bytes: any::<u64>() })
}

fn users() -> impl Strategy<Value = ChunkUsers> {
    build!(ChunkUsers {
        group: of(Just(Box::new(GroupPlan { code: CODE, place: 3, there: 4, members: Vec::new() }))),
        length: any::<u64>(),
        replicas: any::<u8>(),
        needed: any::<u64>(),
        users: vec(user(), 0..3),
        count: any::<u64>(),
    })
}

fn stray() -> impl Strategy<Value = Stray> {
    build!(Stray { chunk: chunk(), server: server(), volume: volume(), length: any::<u64>() })
}

fn finding() -> impl Strategy<Value = Finding> {
    let problem = prop_oneof![
        Just(Problem::Missing),
        Just(Problem::UnderReplicated),
        Just(Problem::OverReplicated),
        Just(Problem::Unsettled),
    ];
    build!(Finding {
        chunk: chunk(),
        path: of(text()),
        problem: problem,
        good: any::<u8>(),
        goal: any::<u8>(),
        class: of(class()),
        lacks_racks: any::<u8>(),
        in_group: of(prop_oneof![Just(GroupProblem::Lost), Just(GroupProblem::SharedServer)])
    })
}

fn diff_place() -> impl Strategy<Value = DiffPlace> {
    build!(DiffPlace { diff: any::<u64>(), line: any::<u64>() })
}

/// What is told of snapshots and classes.
fn kept() -> impl Strategy<Value = MasterReply> {
    use DifferenceKind::{Changed, Deleted, Made, Moved};
    let kind = prop_oneof![Just(Made), Just(Changed), Just(Moved), Just(Deleted)];
    let difference = build!(Difference { kind: kind, path: text(), from: of(text()) });
    let kind = prop_oneof![Just(PeriodKind::Hourly), Just(PeriodKind::Daily), Just(PeriodKind::Weekly)];
    let snapshot = build!(SnapshotStatus {
        path: text(),
        name: text(),
        at: unix(),
        by_schedule: any::<bool>(),
        frees: any::<u64>(),
        period: of(build!(Period { kind: kind, number: any::<u64>() }))
    });
    let progress = build!(ClassProgress {
        pending: any::<u64>(),
        in_memory: any::<u64>(),
        missing: any::<u64>(),
        held: any::<u64>(),
        bytes: any::<u64>(),
        coded_bytes: any::<u64>(),
        next: of(file())
    });
    prop_oneof![
        build!(MasterReply::Differences { differences: vec(difference, 0..3), next: of(diff_place()) }),
        build!(MasterReply::Snapshots { snapshots: vec(snapshot, 0..3), schedules: Just(Vec::new()) }),
        progress.prop_map(MasterReply::ClassProgress),
        lent(),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let change = prop_oneof![
        build!(LentChange::Borrow { path: text(), mode: any::<u16>(), host: text() }),
        build!(LentChange::Make { path: text(), mode: any::<u16>(), kind: file_kind(), target: text() }),
        build!(LentChange::Unlink { path: text(), directory: any::<bool>(), keep_ms: of(any::<u64>()) }),
        build!(LentChange::Move { from: text(), to: text(), keep_ms: of(any::<u64>()) }),
        build!(LentChange::Attributes {
            file: file(),
            mode: of(any::<u16>()),
            owner: of(text()),
            group: of(text()),
            modified: of(unix())
        }),
        build!(LentChange::Edits { edits: vec(edit(), 0..3) }),
        build!(LentChange::BorrowTree { directory: file(), host: text() }),
    ];
    build!(Step { number: file(), at: unix(), change: change }).boxed()
}

/// What a holder of loans is told.
fn lent() -> impl Strategy<Value = MasterReply> {
    let loan = build!(Loan {
        holder: file(),
        status: status(),
        group: text(),
        options: options(),
        room: any::<u32>(),
        user: text(),
        parent: file(),
        name: text(),
        below: vec(status(), 0..3)
    });
    let numbers = vec(build!(Numbers { from: any::<u64>(), to: any::<u64>() }), 0..3);
    let changed = build!(Progress {
        done: any::<u64>(),
        refusal: of(master_error()),
        numbers: numbers,
        clock: unix(),
        loan: of(loan)
    });
    prop_oneof![
        changed.prop_map(|changed| MasterReply::Changed(changed.into())),
        build!(MasterReply::Renewed { back: any::<bool>(), clock: unix() }),
    ]
    .boxed()
}

fn master_request() -> impl Strategy<Value = MasterRequest> {
    use MasterRequest as R;
    let names = prop_oneof![
        build!(R::Mkdir { path: text(), parents: any::<bool>(), mode: any::<u16>() }),
        build!(R::List { path: text(), after: of(text()), limit: any::<u32>() }),
        build!(R::Stat { path: text() }),
        build!(R::Chmod { path: text(), mode: any::<u16>() }),
        build!(R::Chown { path: text(), owner: of(text()), group: of(text()) }),
        build!(R::Rename { from: text(), to: text(), replace: any::<bool>() }),
        build!(R::Delete { path: text(), recursive: any::<bool>() }),
        build!(R::ListTrash { after: of(trash_id()), limit: any::<u32>() }),
        build!(R::Restore { entry: of(trash_id()), path: text(), to: of(text()) }),
    ];
    let more_names = prop_oneof![
        build!(R::SetModified { path: text(), modified: unix() }),
        build!(R::PurgeTrash { entries: vec(trash_id(), 0..5) }),
        build!(R::Concat {
            sources: vec(text(), 0..4),
            to: text(),
            replace: any::<bool>(),
            mode: any::<u16>()
        }),
        build!(R::LocateFile { file: file(), offset: any::<u64>(), length: any::<u64>() }),
        build!(R::DeleteFiles { files: vec(build!(FileToDelete { path: text(), only: of(file()) }), 0..4) }),
    ];
    let data = prop_oneof![
        build!(R::BeginUpload {
            path: text(),
            replace: any::<bool>(),
            mode: any::<u16>(),
            options: options()
        }),
        build!(R::OpenChunk { upload: upload(), ordinal: any::<u32>(), avoid: vec(server(), 0..4) }),
        build!(R::SealChunk {
            upload: upload(),
            chunk: chunk(),
            version: version(),
            length: of(any::<u64>())
        }),
        build!(R::KeepUpload { upload: upload() }),
        build!(R::CompleteUpload { upload: upload(), length: any::<u64>() }),
        build!(R::AbortUpload { upload: upload() }),
        build!(R::Locate { path: text(), offset: any::<u64>(), length: any::<u64>() }),
        build!(R::ReportBadReplica { chunk: chunk(), version: version(), server: server() }),
    ];
    let tails = prop_oneof![
        build!(R::CreateFile { path: text(), mode: any::<u16>(), options: options() }),
        build!(R::OpenTail { file: file(), term: exclusive_writer(), avoid: vec(server(), 0..4) }),
        build!(R::SealTail { file: file(), chunk: chunk(), version: version(), writer: writer() }),
        build!(R::TakeTail { file: file() }),
        build!(R::ReleaseTail { file: file(), term: exclusive_writer() }),
    ];
    let operators = prop_oneof![
        build!(R::Drain { server: server(), draining: any::<bool>() }),
        build!(R::Publish { from: text(), to: text(), replaces: replaces(), notes: text() }),
        build!(R::AddMaster { address: address(), votes: any::<bool>() }),
        build!(R::RemoveMaster { address: address() }),
        prop_oneof![Just(R::ClusterStatus), Just(R::Masters)],
        build!(R::Fsck { after: of(chunk()), limit: any::<u32>() }),
        build!(R::FindUsers { chunk: chunk() }),
        build!(R::WeighSnapshots { path: text(), names: vec(text(), 0..3) }),
        build!(R::ListStrays { after: of(chunk()), limit: any::<u32>() }),
    ];
    let members = prop_oneof![
        build!(R::Invite {
            hash: any::<[u8; 32]>(),
            role: role(),
            name: text(),
            groups: vec(text(), 0..3),
            valid_ms: any::<u64>()
        }),
        build!(R::Join {
            secret: any::<[u8; 32]>().prop_map(Secret),
            key: any::<[u8; 32]>(),
            server: of(server()),
            public_key: vec(any::<u8>(), 0..100)
        }),
        build!(R::Revoke { name: text() }),
        build!(R::ListMembers { after: of(text()), limit: any::<u32>() }),
    ];
    let edits = prop_oneof![
        build!(R::BeginPack { options: options() }),
        build!(R::Edit { pack: file(), edits: vec(edit(), 0..4) }),
        build!(R::EndPack { pack: file() }),
        build!(R::StatFile { file: file() }),
        build!(R::CheckCreate { path: text(), replace: any::<bool>(), mode: any::<u16>() }),
        prop_oneof![
            build!(R::SetClass { path: text(), class: of(class()), replicas: any::<u8>() }),
            build!(R::SetColdAfter { path: text(), replicas: any::<u8>(), after_ms: any::<u64>() }),
        ],
        build!(R::ListClasses { path: of(text()) }),
        build!(R::ListSnapshots { path: of(text()) }),
    ];
    let schedule = build!(Schedule { hourly: any::<u8>(), daily: any::<u8>(), weekly: any::<u8>() });
    let snapshots = prop_oneof![
        build!(R::CreateSnapshot { path: text(), name: text() }),
        build!(R::DeleteSnapshot { path: text(), name: text() }),
        build!(R::KeepSnapshots { path: text(), schedule: schedule }),
        build!(R::RestoreSnapshot { path: text(), name: text(), keep_as: text() }),
        build!(R::RenameSnapshot { path: text(), from: text(), to: text() }),
        build!(R::DiffSnapshots { path: text(), from: text(), to: of(text()), after: of(diff_place()) }),
        build!(R::DeleteWithSnapshots { path: text(), recursive: any::<bool>(), dry_run: any::<bool>() }),
        build!(R::BorrowSnapshot { path: text(), name: text(), pack: file(), copy: text() }),
        build!(R::CheckClass { path: text(), after: of(file()) }),
        prop_oneof![
            build!(R::Changes {
                holder: file(),
                pack: file(),
                first: any::<u64>(),
                steps: vec(step(), 0..4),
                options: options()
            }),
            build!(R::Renew { holder: file() }),
        ],
    ];
    let mounts = prop_oneof![
        build!(R::MakeNode {
            path: text(),
            mode: any::<u16>(),
            kind: file_kind(),
            target: text(),
            options: options()
        }),
        build!(R::Unlink { path: text(), directory: any::<bool>(), keep_ms: of(any::<u64>()) }),
        build!(R::Move { from: text(), to: text(), replace: any::<bool>(), keep_ms: of(any::<u64>()) }),
        build!(R::SetAttributes {
            file: file(),
            mode: of(any::<u16>()),
            owner: of(text()),
            group: of(text()),
            modified: of(unix())
        }),
        build!(R::Link { file: file(), to: text() }),
        build!(R::SetXattr {
            file: file(),
            name: text(),
            value: of(vec(any::<u8>(), 0..9)),
            exists: of(any::<bool>())
        }),
        build!(R::Xattrs { file: file() }),
        build!(R::SetLock { holder: file(), file: file(), lock: lock() }),
        build!(R::TestLock { holder: file(), file: file(), lock: lock() }),
        prop_oneof![
            Just(R::AskCleaning),
            build!(R::ListScattered { from: of(place()), rest_ms: any::<u64>() }),
            build!(R::ListParts { after: of(place()), limit: any::<u32>(), dead_percent: any::<u8>() }),
        ],
    ];
    // Each on the heap: together they are more than a test's stack takes.
    prop_oneof![
        names.boxed(),
        more_names.boxed(),
        data.boxed(),
        tails.boxed(),
        edits.boxed(),
        operators.boxed(),
        members.boxed(),
        snapshots.boxed(),
        mounts.boxed()
    ]
}

fn master_reply() -> impl Strategy<Value = MasterReply> {
    use MasterReply as R;
    let names = prop_oneof![
        Just(R::Done),
        build!(R::Entries { entries: vec(status(), 0..3), more: any::<bool>() }),
        status().prop_map(R::Status),
        trash_id().prop_map(R::Trashed),
        build!(R::Deleted { files: vec(deletion(), 0..4) }),
        build!(R::Trash { entries: vec(trash_entry(), 0..3), more: any::<bool>() }),
        text().prop_map(R::Restored),
    ];
    let members = prop_oneof![
        build!(R::Joined {
            proof: proof(),
            groups: vec(text(), 0..3),
            certificate: vec(any::<u8>(), 0..100),
            authority: vec(any::<u8>(), 0..100)
        }),
        members(),
        build!(R::Masters { masters: vec(address(), 0..3) }),
        build!(Pack { file: file(), chunk_bytes: any::<u64>(), alone: any::<bool>() }).prop_map(R::Pack),
        build!(R::Edited { edits: vec(edited(), 0..4) }),
        build!(R::Parts { parts: vec(live_part(), 0..3), next: of(place()) }),
    ];
    let operators = prop_oneof![
        members,
        cluster_status().prop_map(R::Cluster),
        build!(R::Findings { findings: vec(finding(), 0..3), next: of(chunk()) }),
        users().prop_map(R::Users),
        build!(R::Weight { bytes: any::<u64>() }),
        kept().boxed(),
        build!(R::Strays { strays: vec(stray(), 0..3), next: of(chunk()) }),
    ];
    prop_oneof![
        names,
        build!(R::Upload { upload: upload(), options: options() }),
        grant().prop_map(R::Grant),
        sealed().prop_map(R::Sealed),
        build!(FilePlan {
            file: file(),
            length: any::<u64>(),
            extents: vec(extent(), 0..3),
            tail: of(extent())
        })
        .prop_map(R::Located),
        build!(R::Tail { grant: grant(), offset: any::<u64>() }),
        build!(R::TailEnd { sealed: sealed(), offset: any::<u64>(), mark: of(mark()) }),
        any::<u64>().prop_map(|term| R::Taken(ExclusiveWriter(term))),
        operators,
    ]
}

fn master_error() -> impl Strategy<Value = MasterError> {
    use MasterError as E;
    let plain = prop_oneof![
        text().prop_map(E::NotFound),
        prop_oneof![text().prop_map(E::AlreadyExists), text().prop_map(E::Changed)],
        text().prop_map(E::NotADirectory),
        text().prop_map(E::IsADirectory),
        text().prop_map(E::NotEmpty),
        text().prop_map(E::InvalidArgument),
        text().prop_map(E::Unavailable),
        prop_oneof![text().prop_map(E::Outdated), text().prop_map(E::NotAdmitted)],
        text().prop_map(E::Busy),
        text().prop_map(E::Protocol),
    ];
    prop_oneof![
        plain,
        build!(E::PermissionDenied { path: text(), needs: text() }),
        build!(E::InvalidPath { path: text(), reason: text() }),
        build!(E::Taken { path: text(), term: any::<u64>() }),
        build!(E::NotEnoughServers { needed: any::<u8>(), live: any::<u8>() }),
        build!(E::QuorumLost { chunk: chunk(), needed: any::<u8>(), answered: any::<u8>() }),
        chunk().prop_map(E::ChunkNotOpen),
        any::<u64>().prop_map(E::Behind),
        upload().prop_map(E::UploadGone),
    ]
}

fn deletion() -> impl Strategy<Value = Deletion> {
    prop_oneof![
        trash_id().prop_map(Deletion::Trashed),
        Just(Deletion::NotThere),
        Just(Deletion::Changed),
        master_error().prop_map(Deletion::Refused),
    ]
}

fn replica_report() -> impl Strategy<Value = ReplicaReport> {
    let state = prop_oneof![
        Just(ReplicaState::Open),
        Just(ReplicaState::Fenced),
        Just(ReplicaState::Sealed),
        Just(ReplicaState::Damaged),
        Just(ReplicaState::Gone),
    ];
    build!(ReplicaReport {
        chunk: chunk(),
        volume: volume(),
        version: version(),
        length: any::<u64>(),
        crc: any::<u32>(),
        state: state,
    })
}

fn vote() -> impl Strategy<Value = Vote> {
    prop_oneof![
        build!(Vote::Prefix { length: any::<u64>(), crc: any::<u32>() }),
        Just(Vote::Absent),
        Just(Vote::Damaged),
        build!(Vote::Superseded { version: version() }),
        Just(Vote::OtherIncarnation),
    ]
}

fn from_server() -> impl Strategy<Value = FromServer> {
    use FromServer as F;
    prop_oneof![
        build!(F::Register {
            server: server(),
            cluster: of(cluster()),
            boot: boot(),
            process: process(),
            address: address(),
            rack: text(),
            volumes: volumes(),
            obeyed: of(position()),
            knows: any::<u32>(),
            paths: vec(text(), 0..3),
        }),
        build!(F::Heartbeat {
            sequence: any::<u64>(),
            acked: any::<u64>(),
            volumes: volumes(),
            load: any::<u32>(),
            traffic: traffic(),
            written: of(any::<u64>()),
            pace: pace(),
        }),
        build!(F::BlockReport {
            report: any::<u64>(),
            replicas: vec(replica_report(), 0..4),
            last: any::<bool>()
        }),
        replica_report().prop_map(F::ReplicaChanged),
        build!(F::Vote {
            chunk: chunk(),
            version: version(),
            incarnation: incarnation(),
            vote: vote(),
            marks: vec(mark(), 0..3)
        }),
        build!(F::Measured {
            chunk: chunk(),
            version: version(),
            question: any::<u64>(),
            committed: of(any::<u64>()),
            idle_ms: any::<u64>()
        }),
        build!(F::Retire { chunk: chunk(), version: version() }),
        build!(F::CopyDone { target: sealed(), error: of(text()) }),
        build!(F::TurnedAway { peer: text(), chunk: chunk(), reason: text(), others: any::<u64>() }),
        build!(F::Checked { group: chunk(), chunk: chunk(), error: of(text()) }),
        build!(F::DropDone { chunk: chunk(), version: version(), dropped: any::<bool>() }),
    ]
}

fn token_key() -> impl Strategy<Value = TokenKey> {
    let secret = any::<[u8; 32]>().prop_map(Secret);
    build!(TokenKey { number: any::<u64>(), secret: secret, left_ms: any::<u64>() })
}

fn to_server() -> impl Strategy<Value = ToServer> {
    use ToServer as T;
    let reason = prop_oneof![
        Just(DropReason::Reclaimed),
        Just(DropReason::Stale),
        Just(DropReason::Excess),
        Just(DropReason::Unknown),
        Just(DropReason::SpaceNeeded),
    ];
    let stream = prop_oneof![
        build!(T::Registered {
            cluster: cluster(),
            session: session(),
            heartbeat_ms: any::<u64>(),
            block_report_ms: any::<u64>(),
        }),
        build!(T::Keys { keys: vec(token_key(), 0..3), closed: any::<bool>() }),
        build!(T::Refused { reason: text() }),
        build!(T::Declined { reason: text() }),
        build!(T::HeartbeatAck {
            sequence: any::<u64>(),
            lease_ms: any::<u64>(),
            position: of(position()),
            masters: vec(address(), 0..3),
        }),
        Just(T::RequestReport),
        Just(T::EmptyQuarantine),
    ];
    prop_oneof![
        stream,
        build!(T::Fence {
            chunk: chunk(),
            version: version(),
            incarnation: incarnation(),
            durability: durability(),
            awaits: any::<u64>()
        }),
        build!(T::Complete {
            chunk: chunk(),
            version: version(),
            incarnation: incarnation(),
            length: any::<u64>(),
            crc: any::<u32>(),
            sources: vec(address(), 0..3),
            tokens: tokens(),
            marks: vec(mark(), 0..3),
        }),
        build!(T::Measure { chunk: chunk(), version: version(), question: any::<u64>() }),
        build!(T::Seal { base: version(), sealed: sealed() }),
        build!(T::Copy {
            sealed: sealed(),
            sources: vec(address(), 0..3),
            tokens: tokens(),
            volume: volume(),
            moves: any::<bool>(),
        }),
        build!(T::Derive {
            sealed: sealed(),
            is_new: any::<bool>(),
            terms: terms(),
            trailer: vec(any::<u8>(), 0..9),
            volume: volume(),
        }),
        build!(T::Try { group: chunk(), sealed: sealed(), terms: terms() }),
        build!(T::Confirm { group: chunk(), sealed: sealed() }),
        build!(T::Verify { chunk: chunk(), version: version() }),
        build!(T::Drop { chunk: chunk(), version: version(), volume: volume(), reason: reason }),
    ]
}

/// Any message of the control plane.
pub(super) fn control() -> impl Strategy<Value = Message> {
    let identity = build!(Identity { user: text(), groups: vec(text(), 0..3) });
    prop_oneof![
        build!(Message::MasterRequest {
            client: client(),
            request: request(),
            identity: identity,
            stale_ms: any::<u64>(),
            body: master_request(),
        }),
        (request(), master_reply())
            .prop_map(|(request, reply)| Message::MasterReply { request, result: Ok(reply) }),
        (request(), master_error())
            .prop_map(|(request, error)| Message::MasterReply { request, result: Err(error) }),
        from_server().prop_map(Message::FromServer),
        to_server().prop_map(Message::ToServer),
    ]
}

fn chunk_error() -> impl Strategy<Value = ChunkError> {
    use ChunkError as E;
    let plain = prop_oneof![
        chunk().prop_map(E::UnknownChunk),
        chunk().prop_map(E::WrongIncarnation),
        chunk().prop_map(E::OutOfBounds),
        chunk().prop_map(E::LeaseExpired),
        Just(E::NoSpace),
        text().prop_map(E::Busy),
        text().prop_map(E::NotReady),
    ];
    prop_oneof![
        plain,
        build!(E::WrongVersion { chunk: chunk(), asked: version(), have: version() }),
        build!(E::Fenced { chunk: chunk(), version: version() }),
        build!(E::Gap { chunk: chunk(), expected: any::<u64>() }),
        build!(E::ReplicaLost { chunk: chunk(), server: server() }),
        build!(E::DataCorrupt { chunk: chunk(), offset: any::<u64>() }),
        build!(E::Disk { chunk: chunk(), error: text() }),
        build!(E::EndsElsewhere { chunk: chunk(), end: any::<u64>() }),
        build!(E::BeyondEnd { chunk: chunk(), length: any::<u64>() }),
    ]
}

fn payload(longest: usize) -> impl Strategy<Value = Payload> {
    (0_u64..1 << 40, 0..=longest, any::<u8>()).prop_map(|(offset, length, seed)| {
        let bytes: Vec<u8> = (0..length).map(|i| (i as u8).wrapping_mul(31) ^ seed).collect();
        Payload::new(offset, Bytes::from(bytes))
    })
}

fn mark() -> impl Strategy<Value = WriterMark> {
    build!(WriterMark { writer: writer(), number: any::<u64>(), end: any::<u64>() })
}

/// What is said of chunks that many write to.
fn shared(longest: usize) -> impl Strategy<Value = AppendMessage> {
    use AppendMessage as A;
    let open = (grant(), any::<prop::sample::Index>()).prop_map(|(grant, position)| A::OpenTail {
        position: position.index(grant.members.len()) as u8,
        grant,
    });
    prop_oneof![
        build!(A::Join { grant: grant(), writer: writer() }),
        open,
        build!(A::Batch {
            chunk: chunk(),
            version: version(),
            writer: writer(),
            number: any::<u64>(),
            length: any::<u32>(),
            expected: of(any::<u64>()),
            payload: payload(longest),
        }),
        build!(A::Merged {
            chunk: chunk(),
            version: version(),
            record: any::<u64>(),
            committed: any::<u64>(),
            marks: vec(mark(), 0..4),
            payload: payload(longest),
        }),
        build!(A::Placed { chunk: chunk(), version: version(), mark: mark() }),
        build!(A::Declined {
            chunk: chunk(),
            version: version(),
            writer: writer(),
            number: any::<u64>(),
            error: chunk_error(),
        }),
    ]
}

/// Any message of the data plane, payloads up to `longest` bytes.
pub(super) fn data(longest: usize) -> impl Strategy<Value = Message> {
    let open = (grant(), any::<prop::sample::Index>(), writer()).prop_map(|(grant, position, writer)| {
        AppendMessage::Open { position: position.index(grant.members.len()) as u8, grant, writer }
    });
    let append = prop_oneof![
        open,
        build!(AppendMessage::Data {
            chunk: chunk(),
            version: version(),
            writer: writer(),
            record: any::<u64>(),
            committed: any::<u64>(),
            payload: payload(longest),
        }),
        build!(AppendMessage::Ready { chunk: chunk(), version: version(), ends: vec(any::<u64>(), 0..4) }),
        build!(AppendMessage::Committed {
            chunk: chunk(),
            version: version(),
            end: any::<u64>(),
            record: any::<u64>(),
            everywhere: any::<u64>(),
        }),
        build!(AppendMessage::Failed {
            chunk: chunk(),
            version: version(),
            server: server(),
            error: chunk_error()
        }),
    ];
    let read = prop_oneof![
        build!(ReadMessage::Request {
            read: any::<u64>(),
            chunk: chunk(),
            version: version(),
            offset: 0_u64..1 << 40,
            length: 0_u32..=1 << 20,
            token: of(token()),
        }),
        build!(ReadMessage::Next {
            read: any::<u64>(),
            chunk: chunk(),
            version: version(),
            offset: 0_u64..1 << 40,
            length: 0_u32..=1 << 20,
            token: of(token()),
        }),
        (any::<u64>(), payload(longest))
            .prop_map(|(read, payload)| ReadMessage::Reply { read, result: Ok(payload) }),
        (any::<u64>(), chunk_error())
            .prop_map(|(read, error)| ReadMessage::Reply { read, result: Err(error) }),
    ];
    prop_oneof![
        append.prop_map(Message::Append),
        shared(longest).prop_map(Message::Append),
        read.prop_map(Message::Read)
    ]
}
