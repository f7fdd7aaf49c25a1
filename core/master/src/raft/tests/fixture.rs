//! The Raft component of master 2, in a group of the voters 1 to 3 with four chunkservers. Master `n` is at
//! the address `m{n}`.

use super::*;
use crate::log::recovery::IfBlank;

pub(super) const ME: u64 = 2;
pub(super) const TERM: u64 = 5;
pub(super) const CLUSTER: ClusterId = ClusterId(77);
/// The number of records in the catalog of a new fixture.
pub(super) const APPLIED: u64 = 11;

pub(super) struct Fixture {
    pub(super) group: RaftNode,
    pub(super) raft: Scripted,
    pub(super) now: Time,
    pub(super) config: MasterConfig,
    pub(super) catalog: Catalog,
    pub(super) log: Oplog,
    pub(super) may_serve: bool,
    /// All messages to other masters.
    pub(super) envelopes: Vec<Envelope>,
    pub(super) notes: Vec<(Level, String)>,
    pub(super) answers: Vec<Result<MasterReply, MasterError>>,
    pub(super) halted: Option<(String, bool)>,
    actions: Vec<String>,
    operations: VecDeque<OpId>,
}

pub(super) fn unopened_log() -> Oplog {
    let format = record(1, Change::Format { cluster: CLUSTER });
    Oplog::new(CLUSTER, (format.op, format.payload.into()), 1 << 20, IfBlank::Format)
}

fn open_log() -> Oplog {
    let mut log = unopened_log();
    let mut disk = MemoryDisk::new();
    let mut next = log.advance(Time::ZERO).disk;
    while let Some((op, request)) = next {
        next = log.on_disk(Time::ZERO, op, disk.perform(&request)).disk;
    }
    assert!(!log.is_recovering());
    log
}

impl Fixture {
    /// A master that has read the log of a new cluster, and has no role yet.
    pub(super) fn unused() -> Fixture {
        let raft = Scripted::default();
        let membership = Membership { me: ME, ..Membership::new(1, address(ME), Vec::new(), false) };
        let mut f = Fixture {
            group: RaftNode::new(1, Box::new(raft.clone()), membership, false),
            raft,
            now: Time::ZERO + Span::from_ms(100_000),
            config: MasterConfig::default(),
            catalog: Catalog::default(),
            log: open_log(),
            may_serve: false,
            envelopes: Vec::new(),
            notes: Vec::new(),
            answers: Vec::new(),
            halted: None,
            actions: Vec::new(),
            operations: VecDeque::new(),
        };
        f.apply(Change::Format { cluster: CLUSTER });
        f.apply(Change::Start {});
        f
    }

    fn with_servers(level: u32) -> Fixture {
        let mut f = Fixture::unused();
        f.apply(Change::Raise { level, clients: f.config.remembered_clients });
        for n in 1..=4 {
            f.apply(Change::SetServer { server: ServerId(n), address: address(100 + n), rack: "r".into() });
        }
        f
    }

    /// A master that serves without a Raft group.
    pub(super) fn single() -> Fixture {
        let mut f = Fixture::with_servers(levels::LATEST);
        f.group.start_single_master(f.catalog.applied());
        f.group.leader_term = Some(0);
        f.may_serve = true;
        f
    }

    /// A master that has just started, with a log of this feature level.
    pub(super) fn starting_at(level: u32) -> Fixture {
        let mut f = Fixture::with_servers(level);
        (1..=3).for_each(|master| f.apply(seat(master, master, Role::Votes)));
        f.apply(Change::Lead { term: TERM });
        assert_eq!(f.catalog.applied(), APPLIED);
        f.group.ballot = Ballot { term: TERM, vote: 0 };
        f.run(RaftNode::start_raft);
        f.raft.get().progress = (1..=3).map(|master| (master, APPLIED)).collect();
        f
    }

    pub(super) fn starting() -> Fixture {
        Fixture::starting_at(levels::LATEST)
    }

    /// Follows master 1.
    pub(super) fn follower() -> Fixture {
        let mut f = Fixture::starting();
        f.raft_status(|raft_status| (raft_status.leader, raft_status.is_state_current) = (1, true));
        f.all_report();
        f
    }

    pub(super) fn leader() -> Fixture {
        let mut f = Fixture::starting();
        f.all_report();
        f.elect();
        f
    }

    pub(super) fn elect(&mut self) {
        self.raft_status(|raft_status| {
            (raft_status.leader, raft_status.leads, raft_status.is_state_current) = (ME, true, true)
        });
        self.group.leader_term = Some(TERM);
        self.may_serve = true;
        self.run(|group, view, _| group.on_elected(view));
    }

    pub(super) fn raft_status(&mut self, change: impl FnOnce(&mut RaftStatus)) {
        change(&mut self.raft.get().raft_status);
    }

    pub(super) fn wall(&self) -> UnixMs {
        UnixMs(1_700_000_000_000 + self.now.since(Time::ZERO).as_ms())
    }

    pub(super) fn view(&self) -> View<'_> {
        let Fixture { now, may_serve, config, catalog, log, .. } = self;
        View { now: *now, at: self.wall(), may_serve: *may_serve, config, catalog, log }
    }

    pub(super) fn apply(&mut self, change: Change) {
        self.catalog
            .apply(&Command { origin: None, at: self.wall(), change, client_time: None })
            .reply
            .unwrap();
    }

    /// The position that is `records` ahead of the catalog.
    pub(super) fn position(&self, records: u64) -> LogPosition {
        LogPosition { index: self.catalog.applied() + records, ..self.catalog.position().unwrap() }
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now = self.now + Span::from_ms(ms);
    }

    pub(super) fn run<R>(&mut self, step: impl FnOnce(&mut RaftNode, View<'_>, &mut Actions) -> R) -> R {
        let mut out = Actions::default();
        let at = self.wall();
        let Fixture { now, may_serve, config, catalog, log, group, .. } = self;
        let result =
            step(group, View { now: *now, at, may_serve: *may_serve, config, catalog, log }, &mut out);
        for action in out.0 {
            let text = self.describe(action);
            self.actions.push(text);
        }
        result
    }

    fn describe(&mut self, action: Action) -> String {
        match action {
            Action::Send(Peer::Dial(address), Message::Masters(bytes)) => {
                let envelope = Envelope::read(&bytes).unwrap();
                let membership = &self.group.membership;
                assert_eq!((envelope.from, &envelope.address), (membership.me, &membership.address));
                assert_eq!(envelope.level, levels::LATEST);
                let message = format!("{:?}", envelope.peer_message);
                let kind = message.split(['(', ' ']).next().unwrap();
                let text = format!("{kind} to {} at {address}", envelope.to);
                self.envelopes.push(envelope);
                text
            }
            Action::Hints(from, _) => format!("hints from {from}"),
            Action::Send(peer, _) => format!("send to {peer}"),
            Action::Disk(op, request) => {
                self.operations.push_back(op);
                match request {
                    DiskRequest::Write { path, offset, .. } => format!("write {} at {offset}", path.name),
                    DiskRequest::Read { path, .. } => format!("read {}", path.name),
                    DiskRequest::Sync(path) => format!("sync {}", path.name),
                    DiskRequest::Remove(path) => format!("remove {}", path.name),
                    DiskRequest::Rename { to, .. } => format!("rename to {}", to.name),
                    DiskRequest::SyncDir(_) => "sync directory".into(),
                    other => panic!("unexpected disk request: {other:?}"),
                }
            }
            Action::Note(level, text) => {
                self.notes.push((level, text));
                format!("{level:?}")
            }
            Action::Respond(request_key, result) => {
                assert_eq!(request_key, REQUEST_KEY);
                self.answers.push(result);
                "respond".into()
            }
            Action::Fail(reason) => {
                self.halted = Some((reason, true));
                "halt".into()
            }
            Action::ShutDown(reason) => {
                self.halted = Some((reason, false));
                "halt".into()
            }
            Action::Disconnect(peer) => format!("close {peer}"),
            Action::Log(entry) => format!("log {}", entry.index),
            Action::StartSingleMaster => "start alone".into(),
            Action::AwaitCopy(_) => "await copy".into(),
            Action::StepDown(peers) => format!("step down, closing {}", peers.len()),
            Action::RestartRecovery(replaces) => format!("recover, replacing: {replaces}"),
        }
    }

    /// Takes the descriptions of the actions since the last call.
    pub(super) fn actions(&mut self) -> Vec<String> {
        core::mem::take(&mut self.actions)
    }

    #[track_caller]
    pub(super) fn expect(&mut self, actions: &[&str]) {
        assert_eq!(self.actions(), actions);
    }

    pub(super) fn last_message(&self) -> PeerMessage {
        self.envelopes.last().unwrap().peer_message.clone()
    }

    /// Completes the oldest disk operation.
    pub(super) fn disk(&mut self, result: DiskResult) {
        let op = self.operations.pop_front().expect("a disk operation");
        assert_ne!(self.group.votes.owns(op), self.group.transfer.owns(op));
        self.run(|group, view, out| {
            if group.votes.owns(op) {
                group.on_vote_disk(view, result, out)
            } else {
                group.on_transfer_disk(view, op, result, out)
            }
        });
    }

    pub(super) fn complete_disk(&mut self) {
        while !self.operations.is_empty() {
            self.disk(Ok(DiskOk::Done));
        }
    }

    pub(super) fn fill_disk(&mut self) {
        self.log.append(record(self.log.last() + 1, Change::RecordTime {}));
        let (op, _) = self.log.advance(self.now).disk.unwrap();
        assert!(self.log.on_disk(self.now, op, Err(DiskError::NoSpace)).blocked);
    }

    pub(super) fn slow_down_disk(&mut self) {
        self.group.callers.disk.on_write(self.now, Span::from_ms(1_500));
    }

    /// Starts a write of a record to the log, which never completes.
    pub(super) fn start_write(&mut self, index: u64, change: Change) {
        let work = Work { entries: vec![record(index, change)], ..Work::default() };
        self.run(|group, view, out| group.take_work(view, work, out));
        self.actions();
    }

    pub(super) fn deliver(
        &mut self,
        from: u64,
        peer_message: PeerMessage,
        change: impl FnOnce(&mut Envelope),
    ) {
        let address = address(from);
        let to = self.group.membership.me;
        let mut envelope =
            Envelope { cluster: CLUSTER, from, address, level: levels::LATEST, to, peer_message };
        change(&mut envelope);
        self.run(|group, view, out| group.on_peer_message(view, &envelope.write(), false, out));
    }

    pub(super) fn receive(&mut self, from: u64, peer_message: PeerMessage) {
        self.deliver(from, peer_message, |_| {});
    }

    /// The status of a confirmed master with the same log.
    pub(super) fn status(&self) -> PeerStatus {
        let end = self.raft.raft_status().end;
        let accepted_backup_at = self.catalog.adopted();
        PeerStatus {
            term: TERM,
            end,
            accepted_backup_at,
            is_state_current: true,
            servers: 4,
            ..PeerStatus::default()
        }
    }

    /// Another master responds to a status request that was sent just now.
    pub(super) fn report(&mut self, from: u64, change: impl FnOnce(&mut PeerStatus)) {
        let mut status = PeerStatus { responds_to: Some(self.now), ..self.status() };
        change(&mut status);
        self.contact(from, levels::LATEST);
        self.group.startup.peer_statuses.record(self.now, from, address(from), status);
    }

    pub(super) fn all_report(&mut self) {
        [1, 3].into_iter().for_each(|master| self.report(master, |_| {}));
    }

    /// Another master shows that it is running, without sending its status.
    pub(super) fn contact(&mut self, from: u64, level: u32) {
        self.deliver(from, PeerMessage::CanJoin, |envelope| (envelope.level, envelope.to) = (level, 0));
    }

    /// Chunkservers look for the leader. Each followed a log that is that many records ahead.
    pub(super) fn servers_report(&mut self, ahead: &[u64]) {
        for (n, records) in (1..).zip(ahead) {
            self.group.on_leader_search(conn(n), ServerId(n), Some(self.position(*records)));
        }
    }

    pub(super) fn tick(&mut self) {
        self.run(RaftNode::tick);
        self.run(RaftNode::advance_startup_quorum);
    }

    pub(super) fn await_copy(&mut self) {
        self.run(|group, _, out| {
            group.leave(out);
            group.await_copy(ME, "no log", out);
        });
        self.actions();
    }
}
