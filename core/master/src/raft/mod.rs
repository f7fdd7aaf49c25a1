//! The master's side of log replication: proposes records, has them written to the log, and returns them once
//! they are committed.
//!
//! The leader holds the chunkserver sessions and serves clients. Followers apply the committed records, so
//! that any of them can take over with every acknowledged change. A new leader rebuilds the state that is not
//! logged from block reports, as after a restart.
//!
//! A single master uses the same code. Its records are committed as soon as they are durable.

mod accept_backup;
pub(super) mod actions;
mod age;
mod diagnosis;
mod disk_health;
mod fitness;
mod members;
pub mod messages;
mod moves;
mod peers;
pub(super) mod proposal;
mod read_barrier;
mod split_brain;
mod startup_quorum;
mod transfer;
mod vote_file;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

use self::actions::{Action, Actions};
use self::age::Age;
use self::fitness::Callers;
use self::members::{Heard, Invite};
use self::messages::PeerMessage as Word;
use self::proposal::Proposal;
use self::read_barrier::ReadBarrier;
use self::split_brain::SplitBrain;
use self::startup_quorum::StartupQuorum;
use self::transfer::CheckpointTransfer;
use self::vote_file::Vote;
use self::vote_file::Votes;
use super::log::oplog::Oplog;
use super::read_record;
use cairn_core_catalog::command::{Change, Command, Role, membership_change};
use cairn_core_catalog::{Catalog, Seat};
use cairn_core_types::access::SigningKey;
use cairn_core_types::config::MasterConfig;
use cairn_core_types::consensus::{Ballot, Consensus, Entry, MembershipChange, RaftMessage, Start, Work};
use cairn_core_types::id::{Address, ClientId, RequestId};
use cairn_core_types::machine::Level;
use cairn_core_types::reached;
use cairn_core_types::rng::Rng;
use cairn_core_types::time::{Span, Time, UnixMs};

/// The length of a Raft tick.
const TICK: Span = Span::from_ms(50);
/// A leader that misses its ticks for this long verifies its leadership. A shorter pause leaves no time to
/// swap a disk, or to elect and lose another leader.
const FREEZE_THRESHOLD: Span = Span::from_ms(2_000);
const QUORUM_CHECK_TICKS: usize = 21;
/// How long a leader that is shutting down waits for a successor.
const HAND_OVER_TIMEOUT: Span = Span::from_ms(2_000);

/// A master's replication state, whether it is in a Raft group or alone.
#[derive(Clone, Debug, Hash)]
pub(super) struct RaftNode {
    /// Decides which records are committed.
    pub(super) consensus: Box<dyn Consensus>,
    pub(super) membership: Membership,
    pub(super) transfer: CheckpointTransfer,
    barrier: ReadBarrier,
    ballot: Ballot,
    pub(super) votes: Votes,
    /// The status of the other masters, and the startup quorum check.
    startup: StartupQuorum,
    pub(super) callers: Callers,
    split_brain_state: SplitBrain,
    age: Age,
    /// The token signing key of the current or most recent leader.
    pub(super) leaders_key: Option<SigningKey>,
    restored: Vec<Entry>,
    /// The commit index found in the log at startup.
    pub(super) decided: u64,
    /// The term in which this master leads, if it is the leader.
    pub(super) leader_term: Option<u64>,
    /// This master's uncommitted proposals, each with its log index and term.
    pub(super) proposals: VecDeque<(u64, u64, Proposal)>,
    /// Requests whose proposal Raft rejected.
    pub(super) rejected_requests: Vec<(ClientId, RequestId)>,
    /// The leader's own commands that Raft rejected during a leadership transfer. They are proposed again if
    /// the transfer fails, because no client retries them.
    pub(super) put_off: VecDeque<Command>,
    writing: VecDeque<Writing>,
    /// Whether this process was started with `--accept-backup`, only to accept its log.
    pub(super) adopts: bool,
}

impl RaftNode {
    pub(super) fn new(
        seed: u64,
        consensus: Box<dyn Consensus>,
        membership: Membership,
        adopts: bool,
    ) -> RaftNode {
        RaftNode {
            consensus,
            membership,
            transfer: CheckpointTransfer::default(),
            barrier: ReadBarrier::default(),
            ballot: Ballot::default(),
            votes: Votes::default(),
            startup: StartupQuorum::new(seed),
            callers: Callers::default(),
            split_brain_state: SplitBrain::default(),
            age: Age::default(),
            leaders_key: None,
            restored: Vec::new(),
            decided: 0,
            leader_term: None,
            proposals: VecDeque::new(),
            rejected_requests: Vec::new(),
            put_off: VecDeque::new(),
            writing: VecDeque::new(),
            adopts,
        }
    }
}

/// This master's identity, and what it knows of the other masters.
#[derive(Clone, Debug, Hash)]
pub(super) struct Membership {
    /// This master's id. A master without a usable log picks a new one, because its vote and acknowledgements
    /// are lost too.
    me: u64,
    /// The address at which the other masters reach this one.
    pub(super) address: Address,
    /// The addresses in the `masters` setting.
    named: Vec<Address>,
    /// Whether an empty directory waits to join an existing cluster instead of being formatted for a new one.
    pub(super) joins: bool,
    /// Why the log is unreadable. Set while the vote file is read to find out whether other masters have a
    /// copy.
    unreadable: Option<String>,
    /// Why this master has no log. Set while it waits for the leader's checkpoint.
    awaits: Option<String>,
    /// Whether this master is running Raft.
    runs_raft: bool,
    /// Set while a single master persists its id in order to form a Raft group.
    is_founding: bool,
    /// The latest contact with each other master.
    heard: BTreeMap<u64, Heard>,
    /// Suspected clones, by master id: the clone's address and the times of its first and latest message.
    clones: BTreeMap<u64, (Address, Time, Time)>,
    /// The addresses in records that may not be applied yet, each with its log index and master.
    pending_addresses: Vec<(u64, u64, Address)>,
    /// Pending invitations of masters.
    invites: Vec<Invite>,
    /// For each master that lost its data, the id and address of the master that replaced it.
    successors: BTreeMap<u64, (u64, Address)>,
    /// The membership when the last no-op membership change was proposed.
    seated: BTreeMap<u64, Seat>,
    /// The shutdown deadline. The master stops earlier if it is no longer the leader.
    leaves_at: Option<Time>,
    /// With `--accept-backup`: how long to wait for the other masters to report that they are serving.
    accept_deadline: Option<Time>,
    /// The time of the next Raft tick.
    next_raft_tick: Time,
}

impl Membership {
    pub(super) fn new(seed: u64, address: Address, named: Vec<Address>, joins: bool) -> Membership {
        Membership {
            me: Rng::stream(seed, "master id").u64().max(1),
            address,
            named,
            joins,
            unreadable: None,
            awaits: None,
            runs_raft: false,
            is_founding: false,
            heard: BTreeMap::new(),
            clones: BTreeMap::new(),
            pending_addresses: Vec::new(),
            invites: Vec::new(),
            successors: BTreeMap::new(),
            seated: BTreeMap::new(),
            leaves_at: None,
            accept_deadline: None,
            next_raft_tick: Time::ZERO,
        }
    }

    /// Returns why this master waits for the leader's checkpoint, if it does.
    pub(super) fn awaits(&self) -> Option<&str> {
        self.awaits.as_deref()
    }

    /// Returns why this master has no usable log, if it has none.
    pub(super) fn trouble(&self) -> Option<&str> {
        self.awaits().or(self.unreadable.as_deref())
    }
}

/// Raft work that is waiting to become durable.
#[derive(Clone, Debug, Hash)]
struct Writing {
    number: u64,
    since: Time,
    /// The work is durable once this many records and this many votes have been written.
    records: u64,
    votes: u64,
    promises: Vec<RaftMessage>,
    /// The followers that wrote these records before the leader, and when the leader noticed that.
    overtaken_by: BTreeMap<u64, Time>,
}

/// Converts a Raft entry to a log record. The empty first entry of a term becomes [`Change::Lead`].
fn to_log(entry: Entry) -> Entry {
    if entry.op != 0 {
        return entry;
    }
    let change = Change::Lead { term: entry.term };
    let (op, payload) = Command { origin: None, at: UnixMs(0), change, time: None }.encode();
    Entry { op, payload: payload.into(), ..entry }
}

/// The read-only view that the Raft component has of the rest of the master.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) now: Time,
    /// The wall clock time.
    pub(super) at: UnixMs,
    /// Whether the conditions for serving clients hold, apart from those that depend on other masters.
    pub(super) may_serve: bool,
    pub(super) config: &'a MasterConfig,
    pub(super) catalog: &'a Catalog,
    pub(super) log: &'a Oplog,
}

impl RaftNode {
    /// Returns the number of changes that are proposed but not yet applied.
    pub(super) fn backlog(&self) -> usize {
        self.proposals.len() + self.put_off.len()
    }

    /// Proposes one of the master's own changes.
    fn propose(&mut self, view: View<'_>, change: Change) {
        self.propose_for(view.at, change, None, None);
    }

    /// Proposes a change for the request `asked`. With an `origin`, the outcome is remembered for retries.
    pub(super) fn propose_for(
        &mut self,
        at: UnixMs,
        change: Change,
        asked: Option<(ClientId, RequestId)>,
        origin: Option<(ClientId, RequestId)>,
    ) {
        self.propose_command(Command { origin, at, time: None, change }, asked);
    }

    /// Like `propose_for`, for a complete command.
    pub(super) fn propose_command(&mut self, command: Command, asked: Option<(ClientId, RequestId)>) {
        self.propose_deferred();
        let is_membership_change =
            matches!(command.change, Change::SeatMaster { .. } | Change::UnseatMaster { .. });
        let refused = if self.put_off.is_empty() { self.offer(command, asked) } else { Some(command) };
        match (refused, asked) {
            (Some(_), Some(asked)) => self.rejected_requests.push(asked),
            // Membership changes need no queue, because they are recomputed regularly.
            (Some(command), None) if self.leader_term.is_some() && !is_membership_change => {
                self.put_off.push_back(command)
            }
            _ => {}
        }
    }

    /// Proposes the deferred commands in order and before any new one, as if the log had only been slow.
    fn propose_deferred(&mut self) {
        // They are valid only in the term in which they were deferred.
        let goes_on = !self.put_off.is_empty() && self.leader_term == Some(self.consensus.standing().term);
        while let Some(command) = self.put_off.pop_front_if(|_| goes_on) {
            if let Some(command) = self.offer(command, None) {
                return self.put_off.push_front(command);
            }
        }
    }

    /// Proposes a command to Raft. Returns the command if Raft rejects it.
    fn offer(&mut self, command: Command, asked: Option<(ClientId, RequestId)>) -> Option<Command> {
        // Until Raft runs, `consensus` is that of a single master, which would commit the command without the others.
        if self.leader_term.is_none() && !self.membership.runs_raft {
            return Some(command);
        }
        let (op, payload) = command.encode();
        let Some(index) = self.consensus.propose(op, payload.into()) else { return Some(command) };
        let term = self.consensus.standing().term;
        self.proposals.push_back((index, term, Proposal { command, asked, one_by_one: None }));
        None
    }

    /// Buffers a record that was replayed from a replicated log and may not be committed. Returns whether it
    /// accepts a backup, which commits all replayed records regardless of the other masters.
    pub(super) fn restore(
        &mut self,
        catalog: &Catalog,
        index: u64,
        op: u8,
        payload: Vec<u8>,
    ) -> Result<bool, String> {
        let entries = &mut self.restored;
        // The record overwrites uncommitted records of a previous leader.
        while entries.pop_if(|entry| entry.index >= index).is_some() {}
        if index <= catalog.applied() {
            return Ok(false);
        }
        let before = entries.last().map_or(catalog.term().max(1), |entry| entry.term);
        let (entry, is_adopted) = match read_record(index, op, &payload)?.change {
            Change::Lead { term } => (Entry { index, term, op: 0, payload: Bytes::new() }, false),
            // An operator made this log continue without the other masters.
            Change::Adopt {} | Change::Accept { .. } => {
                (Entry { index, term: before, op, payload: payload.into() }, true)
            }
            _ => (Entry { index, term: before, op, payload: payload.into() }, false),
        };
        entries.push(entry);
        Ok(is_adopted)
    }

    /// Starts committing as a single master, with a log that ends at index `last`.
    pub(super) fn start_single_master(&mut self, last: u64) {
        self.consensus.begin(Start { applied: (last, 0), ..Start::default() });
    }

    /// Returns the buffered records in their log form.
    pub(super) fn take_restored(&mut self) -> impl Iterator<Item = Entry> + use<> {
        core::mem::take(&mut self.restored).into_iter().map(to_log)
    }

    /// Continues startup after the log has been read.
    pub(super) fn join(&mut self, view: View<'_>, out: &mut Actions) {
        if self.install_or_remove_checkpoint(view, out) {
            return;
        }
        match view.catalog.has_masters() {
            true => self.votes.read(out),
            false => out.push(Action::StartSingleMaster),
        }
    }

    fn on_vote_read(&mut self, view: View<'_>, found: Result<Vote, String>, out: &mut Actions) {
        match (self.membership.unreadable.take(), found) {
            (None, Ok(Vote { me, ballot })) => {
                (self.membership.me, self.ballot) = (me, ballot);
                match self.adopts {
                    true => self.begin_accept_backup(view.now),
                    false => self.start_raft(view, out),
                }
            }
            (None, Err(_)) if self.adopts => self.begin_accept_backup(view.now),
            (None, Err(why)) => {
                reached!("group.vote_lost");
                let reason =
                    format!("master-vote: {why}, and a master that has lost its vote must not vote again");
                out.push(Action::AwaitCopy(reason));
            }
            (Some(reason), Ok(_)) => out.push(Action::AwaitCopy(reason)),
            // Without a vote file, there never were other masters to copy from.
            (Some(reason), Err(_)) => out.halt(reason, true),
        }
    }

    /// Handles an unreadable log. If there are other masters, this one recovers from them.
    pub(super) fn on_log_unreadable(&mut self, reason: String, out: &mut Actions) {
        if self.membership.joins {
            return out.push(Action::AwaitCopy(reason));
        }
        self.membership.unreadable = Some(reason);
        self.votes.read(out);
    }

    /// Takes the new id `me` and waits to be added to the cluster again, because the directory cannot be
    /// trusted. Nothing is removed until a complete checkpoint has arrived.
    pub(super) fn await_copy(&mut self, me: u64, reason: &str, out: &mut Actions) {
        reached!("group.awaits_copy");
        let text = format!("{reason}. This master waits for a copy from the others");
        out.note(Level::Alarm, text.clone());
        (self.membership.me, self.membership.awaits) = (me, Some(text));
    }

    /// Waits to be added to an existing cluster, because the directory is empty.
    pub(super) fn await_invitation(&mut self, me: u64, out: &mut Actions) {
        let text = format!(
            "this master waits to be taken into a cluster: cairn admin masters add {}; if no other \
            master has the cluster's data, mount its disk, restore a backup, or create a new cluster \
            with --new-cluster",
            self.membership.address
        );
        out.note(Level::Info, text.clone());
        (self.membership.me, self.membership.awaits) = (me, Some(text));
    }

    /// Starts running Raft.
    pub(super) fn start_raft(&mut self, view: View<'_>, out: &mut Actions) {
        // A master that is the only member needs no confirmation, because no other master can know more.
        let me = self.membership.me;
        let is_other = |membership_change: MembershipChange| matches!(membership_change, MembershipChange::Seated { master, .. } if master != me);
        let adds_other_master =
            |entry: &Entry| membership_change(entry.op, &entry.payload).is_some_and(is_other);
        let is_alone = view.catalog.masters().keys().all(|master| *master == me)
            && !self.restored.iter().any(adds_other_master);
        let entries = core::mem::take(&mut self.restored);
        self.membership.pending_addresses.clear();
        for entry in &entries {
            self.startup.on_record(entry);
            self.track_addresses(view.catalog.applied(), entry);
        }
        let seats = view.catalog.masters().iter();
        self.consensus.begin(Start {
            me,
            members: seats.map(|(id, seat)| (*id, seat.role == Role::Votes)).collect(),
            ballot: self.ballot,
            applied: (view.catalog.applied(), view.catalog.term().max(1)),
            entries,
            decided: self.decided,
            vouched: is_alone,
        });
        self.writing.clear();
        self.barrier = ReadBarrier::default();
        self.membership.runs_raft = true;
        self.membership.next_raft_tick = view.now + TICK;
        self.acknowledge_checkpoint(view, out);
    }

    /// Returns the time of the next Raft tick, if ticks are needed.
    pub(super) fn next_raft_tick(&self) -> Option<Time> {
        let membership = &self.membership;
        let waits = membership.awaits.is_some() || !membership.invites.is_empty();
        let waits = waits || membership.accept_deadline.is_some();
        (membership.runs_raft || waits).then_some(membership.next_raft_tick)
    }

    /// Makes a leader that was frozen verify its leadership, because it may have been replaced long ago.
    pub(super) fn wake_up(&mut self, now: Time) {
        let slept = self.membership.runs_raft && now >= self.membership.next_raft_tick + FREEZE_THRESHOLD;
        if slept && self.consensus.standing().leads {
            reached!("group.leader_slept");
            // Enough ticks for Raft's quorum check to notice that no follower has responded.
            (0..QUORUM_CHECK_TICKS).for_each(|_| self.consensus.tick());
            self.membership.next_raft_tick = now;
        }
    }

    /// Handles a Raft tick.
    pub(super) fn tick(&mut self, view: View<'_>, out: &mut Actions) {
        self.membership.next_raft_tick = view.now + TICK;
        self.votes.go_on(out);
        if self.membership.runs_raft {
            self.consensus.tick();
            self.propose_deferred();
            self.update_age(view);
        }
    }

    /// Returns whether this master is running Raft.
    pub(super) fn runs_raft(&self) -> bool {
        self.membership.runs_raft
    }

    /// Starts a leadership transfer before shutdown. Returns whether one was started.
    pub(super) fn hand_over(&mut self, view: View<'_>) -> bool {
        if self.leader_term.is_none() || view.catalog.voters() < 2 || self.membership.leaves_at.is_some() {
            return false;
        }
        reached!("group.hands_over");
        self.consensus.hand_over(&self.unable(view));
        self.membership.leaves_at = Some(view.now + HAND_OVER_TIMEOUT);
        true
    }

    /// Returns whether to shut down now, because the leadership transfer has completed or timed out.
    pub(super) fn is_over(&mut self, now: Time) -> bool {
        let leads = self.leader_term.is_some();
        self.membership.leaves_at.take_if(|at| now >= *at || !leads).is_some()
    }

    /// Shuts down after this master has applied its own removal. No other master may be left to tell it.
    pub(super) fn on_removed(&mut self, now: Time, out: &mut Actions) {
        reached!("group.removed_leader_yields");
        out.note(Level::Info, "this master was removed from the cluster and is stopping");
        self.membership.leaves_at.get_or_insert(now);
    }

    /// Executes Raft's next work: sends messages, and starts writing the vote and the entries.
    pub(super) fn take_work(&mut self, view: View<'_>, work: Work, out: &mut Actions) {
        self.post(view, work.peer_messages, out);
        if let Some(ballot) = work.ballot {
            self.ballot = ballot;
            self.votes.write(Vote { me: self.membership.me, ballot }, out);
        }
        let taken = view.log.taken() + work.entries.len() as u64;
        for entry in work.entries {
            self.startup.on_record(&entry);
            self.track_addresses(view.catalog.applied(), &entry);
            out.push(Action::Log(to_log(entry)));
        }
        let Work { number, promises, lacking, .. } = work;
        let votes = self.votes.taken;
        let (since, overtaken_by) = (view.now, BTreeMap::new());
        self.writing.push_back(Writing { number, since, records: taken, votes, promises, overtaken_by });
        lacking.into_iter().for_each(|master| self.offer_checkpoint(view, master, out));
    }

    fn post(&self, view: View<'_>, peer_messages: Vec<RaftMessage>, out: &mut Actions) {
        for peer_message in peer_messages {
            self.send_to(view, peer_message.to, Word::Agree(peer_message.body), out);
        }
    }

    /// Reports durable work to Raft and sends the messages that waited for it. Returns whether there was any.
    pub(super) fn finish_work(&mut self, view: View<'_>, out: &mut Actions) -> bool {
        let (records, votes) = (view.log.written(), self.votes.written);
        let mut any = false;
        while let Some(done) =
            self.writing.pop_front_if(|writing| writing.records <= records && writing.votes <= votes)
        {
            self.callers.disk.on_write(view.now, view.now.since(done.since));
            self.consensus.done(done.number);
            self.post(view, done.promises, out);
            any = true;
        }
        any
    }

    /// Returns the newly committed records: `Ok` with the proposal for this master's own, and `Err` with the
    /// entry for all others.
    pub(super) fn take_committed(&mut self) -> Vec<Result<Proposal, Entry>> {
        let decided = self.consensus.decided().into_iter();
        let own = decided.map(|entry| {
            let is_own =
                |(index, term, _): &mut (u64, u64, Proposal)| (*index, *term) == (entry.index, entry.term);
            self.proposals.pop_front_if(is_own).map(|(.., proposal)| proposal).ok_or(entry)
        });
        own.collect()
    }

    /// Returns whether the catalog lists this master as a member of the Raft group.
    pub(super) fn is_raft_member(&self, catalog: &Catalog) -> bool {
        catalog.masters().contains_key(&self.membership.me)
    }

    /// Steps down if this master is no longer the leader. Returns `false` if it has lost acknowledged records
    /// and must be rebuilt.
    pub(super) fn check_leadership(&mut self, view: View<'_>, out: &mut Actions) -> bool {
        let standing = self.consensus.standing();
        if standing.forgot {
            reached!("group.forgot");
            self.leave(out);
            let reason = "the end of the operation log is damaged: committed records are missing";
            out.push(Action::AwaitCopy(reason.into()));
            return false;
        }
        let is_over = self.leader_term.is_some_and(|term| !standing.leads || standing.term != term);
        if is_over {
            reached!("group.steps_down");
            out.note(Level::Info, format!("{} from now on", self.leader_name(view)));
            self.step_down(out);
        }
        true
    }

    /// Discards the leader-only state. Waiting clients must retry at the new leader.
    fn step_down(&mut self, out: &mut Actions) {
        out.push(Action::StepDown(self.barrier.askers().collect()));
        self.leader_term = None;
        self.proposals.clear();
        self.rejected_requests.clear();
        self.put_off.clear();
        self.transfer.stop_sending();
        self.end_run();
        self.barrier.forget();
        self.membership.invites.clear();
        self.membership.successors.clear();
        self.membership.seated.clear();
    }

    /// Stops running Raft, so that this master neither acknowledges nor commits anything.
    fn leave(&mut self, out: &mut Actions) {
        self.step_down(out);
        self.consensus.begin(Start::default());
        self.membership.runs_raft = false;
        self.writing.clear();
    }

    /// Restarts recovery from disk. If `replaces` is set, the received checkpoint replaces the log.
    pub(super) fn restart_recovery(&mut self, replaces: bool, out: &mut Actions) {
        self.leave(out);
        self.membership.awaits = None;
        self.restored.clear();
        self.decided = 0;
        self.startup.restart_recovery();
        self.age = Age::default();
        self.ballot = Ballot::default();
        out.push(Action::ReadAgain(replaces));
    }
}

#[cfg(test)]
mod tests;
