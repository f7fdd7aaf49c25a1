//! A follower receives an append whose entries it has already committed, and perhaps compacted.

use bytes::Bytes;
use cairn_consensus::Member;
use cairn_core_types::consensus::{Ballot, Consensus, Entry, RaftMessage, Start, Trust};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const CHECKPOINT: u64 = 20;

/// Starts one of three voters, from a checkpoint at `applied` (index and term).
fn start(position: usize, applied: (u64, u64), term: u64) -> Member {
    let members = (1..=3).map(|id| (id, true)).collect();
    let me = position as u64 + 1;
    let ballot = Ballot { term, vote: 0 };
    let entries = Vec::<Entry>::new();
    let mut member = Member::new(me);
    member.begin(Start {
        me,
        members,
        ballot,
        applied,
        entries,
        commit_index: applied.0,
        is_state_current: true,
    });
    member.trust(Trust { may_campaign: position == LEADER, ..Trust::default() });
    member
}

/// Completes a member's writes, and returns the messages that it sends.
fn flush(member: &mut Member) -> Vec<RaftMessage> {
    let mut sent = Vec::new();
    while let Some(work) = member.work() {
        member.on_work_durable(work.number);
        member.take_committed();
        sent.extend(work.peer_messages.into_iter().chain(work.messages_after_sync));
    }
    sent
}

/// Delivers messages until there are none, except those that `is_lost` selects by sender and receiver.
fn settle(members: &mut [Member; 3], is_lost: impl Fn(usize, usize) -> bool) {
    for _ in 0..100 {
        let mut is_quiet = true;
        for from in 0..members.len() {
            for message in flush(&mut members[from]) {
                is_quiet = false;
                let to = message.to as usize - 1;
                if !is_lost(from, to) {
                    members[to].on_message_received(&message.body);
                }
            }
        }
        if is_quiet {
            return;
        }
    }
    panic!("the members keep exchanging messages, although no time passes");
}

fn send_heartbeats(members: &mut [Member; 3]) {
    for _ in 0..4 {
        members[LEADER].tick();
        settle(members, |_, _| false);
    }
}

fn acknowledged(members: &[Member; 3]) -> u64 {
    members[LEADER].progress()[FOLLOWER].1
}

#[test]
fn a_leader_with_an_outdated_log_gets_no_acknowledgement_and_does_not_flood() {
    let mut members = [start(0, (5, 1), 1), start(1, (CHECKPOINT, 1), 1), start(2, (5, 1), 1)];
    members[LEADER].campaign();
    settle(&mut members, |_, _| false);
    // The leader's log grows past the follower's checkpoint, with other entries.
    for _ in 0..CHECKPOINT {
        members[LEADER].propose(1, Bytes::from(vec![0; 600_000])).expect("the member leads");
        send_heartbeats(&mut members);
        assert_eq!(acknowledged(&members), 0);
    }
}

/// Makes the leader go back to entries that the follower has committed. Also returns the leader's last index.
fn lose_acknowledgements(is_compacted: bool) -> ([Member; 3], u64) {
    let mut members = [0, 1, 2].map(|position| start(position, (0, 0), 0));
    members[LEADER].campaign();
    settle(&mut members, |_, _| false);
    let propose = |members: &mut [Member; 3]| {
        // Two of these exceed the size limit of a message.
        members[LEADER].propose(1, Bytes::from(vec![0; 600_000])).expect("the member leads")
    };
    let mut last = 0;
    for _ in 0..4 {
        last = propose(&mut members);
        settle(&mut members, |from, _| from == FOLLOWER);
    }
    if is_compacted {
        members[FOLLOWER].forget(last);
    }
    // The follower misses one entry and rejects the next, so the leader goes back to the last
    // acknowledgement.
    propose(&mut members);
    settle(&mut members, |_, to| to == FOLLOWER);
    let last = propose(&mut members);
    settle(&mut members, |_, _| false);
    (members, last)
}

#[test]
fn committed_entries_are_acknowledged_again_at_once() {
    let (members, last) = lose_acknowledgements(false);
    assert_eq!(acknowledged(&members), last);
}

#[test]
fn the_leader_skips_compacted_entries_after_a_heartbeat() {
    let (mut members, last) = lose_acknowledgements(true);
    send_heartbeats(&mut members);
    assert_eq!(acknowledged(&members), last);
}
