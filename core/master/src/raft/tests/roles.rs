//! A whole master that forms a Raft group, follows, leads, steps down and joins.

use super::*;
use crate::{Master, MasterCall, MasterSetup};
use cairn_core_testkit::effects_of;
use cairn_core_types::machine::{Effect, Input, Machine};
use cairn_core_types::message::MasterRequest;
use cairn_core_types::time::WallClock;

struct Node {
    master: Master,
    raft: Scripted,
    disk: MemoryDisk,
    now: Time,
    envelopes: Vec<Envelope>,
    responses: Vec<(Peer, Result<MasterReply, MasterError>)>,
    closed: Vec<Peer>,
    halted: Option<bool>,
}

impl Node {
    fn start(disk: MemoryDisk, joins: bool) -> Node {
        let raft = Scripted::default();
        let master = Master::new(MasterSetup {
            config: MasterConfig::default(),
            seed: 7 + disk.syncs,
            wall: WallClock { at_zero: UnixMs(1_700_000_100_000) },
            adopt: false,
            group: Box::new(raft.clone()),
            address: address(3),
            joins,
            masters: Vec::new(),
            access: None,
            encryption: None,
        });
        let (envelopes, responses, closed, halted) = Default::default();
        let mut node = Node { master, raft, disk, now: Time::ZERO, envelopes, responses, closed, halted };
        node.feed(Input::Wake);
        node
    }

    /// A single master that has been asked to add another, and so has become the only voter of a group.
    fn founder() -> Node {
        let mut node = Node::start(MemoryDisk::new(), false);
        node.master.log_authority.on_admitted();
        node.request(1, MasterRequest::AddMaster { address: address(4), votes: true });
        node.pass(0);
        let invitation = node.envelopes.pop().unwrap();
        let to = invitation.from;
        let peer_message = PeerMessage::CanJoin;
        node.receive(&Envelope {
            cluster: ClusterId(0),
            from: 4,
            address: address(4),
            to,
            peer_message,
            ..invitation
        });
        node
    }

    fn leader() -> Node {
        let mut node = Node::founder();
        node.begin_term(true);
        node.master.log_authority.on_admitted();
        node.closed.clear();
        node
    }

    fn me(&self) -> u64 {
        self.master.raft.membership.me
    }

    fn begin_term(&mut self, leads: bool) {
        let mut script = self.raft.get();
        script.raft_status.term += 1;
        script.raft_status.leads = leads;
        script.append(0, Bytes::new());
        script.proposed.clear();
        drop(script);
        self.feed(Input::Wake);
    }

    /// Commits a record of another leader.
    fn commit(&mut self, change: Change) {
        let Entry { op, payload, .. } = record(0, change);
        self.raft.get().append(op, payload);
        self.feed(Input::Wake);
    }

    fn feed(&mut self, input: Input<MasterCall>) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            for effect in effects_of(&mut self.master, self.now, input) {
                match effect {
                    Effect::Disk { op, request } => {
                        inputs.push_back(Input::DiskDone { op, result: self.disk.perform(&request) })
                    }
                    Effect::Send { message: Message::Masters(bytes), .. } => {
                        self.envelopes.extend(Envelope::read(&bytes))
                    }
                    Effect::Send { to, message: Message::MasterReply { result, .. } } => {
                        self.responses.push((to, result))
                    }
                    Effect::Close { peer } => self.closed.push(peer),
                    Effect::Halt { failed, .. } => self.halted = Some(failed),
                    _ => {}
                }
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        let end = self.now + Span::from_ms(ms);
        while let Some((at, _)) = self.master.next_wake().filter(|(at, _)| *at <= end) {
            self.now = self.now.max(at);
            self.feed(Input::Wake);
        }
        self.now = end;
    }

    fn receive(&mut self, envelope: &Envelope) {
        self.feed(Input::Message { from: conn(50), message: Message::Masters(envelope.write()) });
    }

    fn request(&mut self, n: u64, body: MasterRequest) {
        let client = ClientId(n);
        let request = RequestId(1);
        let identity = user("root");
        let message = Message::MasterRequest {
            client,
            request,
            identity,
            stale_ms: 0,
            age_ms: 0,
            writer_hosts: Vec::new(),
            time: None,
            body,
        };
        self.feed(Input::Message { from: conn(n), message });
    }

    fn shut_down(&mut self) {
        self.feed(Input::Call { call: cairn_core_types::id::CallId(1), request: MasterCall::Shutdown });
    }
}

fn mkdir() -> MasterRequest {
    MasterRequest::Mkdir { path: "/d".into(), parents: false, mode: 0o755 }
}

#[test]
fn founder_starts_raft_as_the_only_voter_and_ticks_every_50_ms() {
    let mut node = Node::founder();
    let start = node.raft.get().start.clone();
    assert_eq!((start.me, start.members, start.is_state_current), (node.me(), vec![(node.me(), true)], true));
    assert_eq!((start.ballot.term, start.applied), (1, (node.master.applied_index(), 1)));
    assert_eq!((node.master.is_ready(), &node.closed[..]), (false, &[conn(1)][..]), "the client retries");
    for (wait, ticks) in [(49, 0), (1, 1), (100, 3)] {
        node.pass(wait);
        node.feed(Input::Wake);
        assert_eq!(node.raft.get().ticks, ticks);
    }
}

#[test]
fn master_serves_only_once_the_first_record_of_its_own_term_is_committed() {
    let mut node = Node::founder();
    node.begin_term(false);
    assert_eq!((node.master.is_ready(), node.master.catalog().term()), (false, 2));
    node.raft.get().lacks_quorum = true;
    node.begin_term(false);
    node.begin_term(true);
    assert_eq!((node.master.is_ready(), node.raft.proposed()), (false, Vec::new()));
    node.raft.get().lacks_quorum = false;
    node.feed(Input::Wake);
    assert_eq!((node.master.is_ready(), node.raft.proposed()), (true, vec![Change::Start {}]));
}

#[test]
fn deposed_leader_disconnects_the_clients_that_wait_and_releases_their_state() {
    let mut node = Node::leader();
    node.request(2, MasterRequest::Stat { path: "/".into() });
    assert_eq!((node.raft.calls(), node.responses.len()), (vec!["confirm 1".to_string()], 0));
    node.raft.get().confirmed = 1;
    node.feed(Input::Wake);
    assert!(matches!(node.responses[..], [(_, Ok(MasterReply::Status(_)))]), "{:?}", node.responses);
    let idle = node.master.table_sizes();
    node.raft.get().lacks_quorum = true;
    node.request(3, mkdir());
    node.request(4, MasterRequest::Stat { path: "/".into() });
    node.begin_term(false);
    assert_eq!((node.master.is_ready(), node.responses.len()), (false, 1));
    assert_eq!((node.master.table_sizes(), node.closed), (idle, vec![conn(3), conn(4)]));
}

#[test]
fn change_that_raft_rejects_fails_at_once() {
    let mut node = Node::leader();
    node.raft.get().rejects_proposals = true;
    node.raft.get().confirmed = u64::MAX;
    node.request(2, mkdir());
    assert!(
        matches!(node.responses[..], [(_, Err(MasterError::Unavailable(_) | MasterError::Busy(_)))]),
        "{:?}",
        node.responses
    );
}

#[test]
fn leader_that_shuts_down_waits_up_to_2_seconds_for_a_successor() {
    for (has_peer, is_succeeded, expected) in [(false, false, 0), (true, true, 50), (true, false, 2_000)] {
        let mut node = Node::leader();
        if has_peer {
            node.commit(seat(4, 4, Role::Votes));
        }
        node.shut_down();
        assert_eq!(node.raft.calls().len(), usize::from(has_peer));
        if is_succeeded {
            node.begin_term(false);
        }
        node.pass(u64::saturating_sub(expected, 1));
        assert_eq!(node.halted.is_some(), expected == 0);
        node.pass(1);
        assert_eq!(node.halted, Some(false));
    }
}

#[test]
fn master_stops_when_it_applies_its_own_removal() {
    let mut node = Node::founder();
    [4, 5].into_iter().for_each(|master| node.commit(seat(master, master, Role::Votes)));
    for (master, expected) in [(5, None), (node.me(), Some(false))] {
        node.commit(Change::RemoveMaster { master });
        node.pass(50);
        assert_eq!(node.halted, expected);
    }
}

#[test]
fn restarted_master_keeps_its_id_and_leaves_replayed_records_to_raft() {
    let mut node = Node::leader();
    let founded = node.raft.get().start.applied.0;
    node.commit(seat(4, 4, Role::Votes));
    let restarted = Node::start(node.disk.clone(), false);
    let start = restarted.raft.get().start.clone();
    assert_eq!((start.me, start.applied.0, start.is_state_current), (node.me(), founded, false));
    let records: Vec<_> =
        start.entries.iter().map(|entry| (entry.index, entry.term, entry.op == 0)).collect();
    let expected = (founded + 1..=node.master.applied_index()).map(|index| (index, 2, index == founded + 1));
    assert_eq!(records, expected.collect::<Vec<_>>());
    assert!(!restarted.master.is_ready());
}

#[test]
fn master_that_lost_its_vote_or_records_waits_for_a_copy_under_a_new_id() {
    let mut node = Node::leader();
    let old = node.me();
    let mut disk = node.disk.clone();
    disk.delete(&disk.first("master-vote"));
    node.raft.get().raft_status.has_lost_acked_entry = true;
    node.feed(Input::Wake);
    for (node, reason) in [(node, "records are missing"), (Node::start(disk, false), "lost its vote")] {
        let group = &node.master.raft;
        assert!(group.membership.unusable_log_reason().unwrap().contains(reason));
        assert!(node.me() != old && !group.runs_raft() && !node.master.is_ready());
    }
}

#[test]
fn empty_master_installs_the_checkpoint_of_the_leader_and_starts_raft() {
    let mut leader = Fixture::leader();
    let mut node = Node::start(MemoryDisk::new(), true);
    let me = node.me();
    leader.apply(Change::RemoveMaster { master: 3 });
    leader.apply(seat(me, 3, Role::Joins));
    leader.run(|group, view, out| group.offer_checkpoint(view, me, out));
    for _ in 0..10 {
        core::mem::take(&mut leader.envelopes).iter().for_each(|envelope| node.receive(envelope));
        node.pass(50);
        for envelope in node.envelopes.drain(..) {
            leader.run(|group, view, out| group.on_peer_message(view, &envelope.write(), false, out));
        }
    }
    assert_eq!(leader.raft.calls(), [format!("supplied {me}: true")]);
    let start = node.raft.get().start.clone();
    assert_eq!((start.me, start.applied, start.is_state_current), (me, (APPLIED + 2, TERM), false));
    assert_eq!(start.members, [(1, true), (2, true), (me, false)]);
    assert_eq!(Node::start(node.disk, true).me(), me);
}
