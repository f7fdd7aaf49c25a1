//! This master's part in its group: what the masters agree on goes into the log here, and counts from then on.
//!
//! One of them leads: it has the sessions of the chunkservers and answers clients. The others apply what it decides, so that each can
//! take over with everything that was ever acknowledged. What a leader knows beside the log is rebuilt from reports, as after a start.
//!
//! A master that never had others goes the same way, and whatever is durable in its log counts.

mod accept_backup;
pub(super) mod actions;
mod age;
mod diagnosis;
mod fitness;
mod members;
pub mod messages;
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
use self::messages::Letter as Word;
use self::proposal::Proposal;
use self::read_barrier::ReadBarrier;
use self::split_brain::Contest;
use self::startup_quorum::RollCall;
use self::transfer::CheckpointTransfer;
use self::vote_file::Vote;
use self::vote_file::Votes;
use super::catalog::{Catalog, Seat};
use super::command::{Change, Command, Role, seating};
use super::log::oplog::Oplog;
use super::read_record;
use crate::access::SigningKey;
use crate::config::MasterConfig;
use crate::consensus::{Ballot, Consensus, Entry, RaftMessage, Seating, Start, Work};
use crate::id::{Address, ClientId, RequestId};
use crate::machine::Level;
use crate::reached;
use crate::rng::Rng;
use crate::time::{Span, Time, UnixMs};

/// What passes for a moment among masters.
const TICK: Span = Span::from_ms(50);
/// No disk is exchanged, and no other master elected and lost again, in less time.
const NOTICED: Span = Span::from_ms(2_000);
const TICKS_OF_SILENCE: usize = 21;
/// A leader that is to end waits so long for another one.
const HAND_OVER: Span = Span::from_ms(2_000);

/// What a master knows as one of several, or as the only one.
#[derive(Clone, Debug, Hash)]
pub(super) struct Group {
    /// Who decides what the log has.
    pub(super) consensus: Box<dyn Consensus>,
    pub(super) membership: Membership,
    pub(super) transfer: CheckpointTransfer,
    barrier: ReadBarrier,
    ballot: Ballot,
    pub(super) votes: Votes,
    /// Where the masters of the group stand, and who may lead.
    roll: RollCall,
    pub(super) callers: Callers,
    contest: Contest,
    age: Age,
    /// With which the master that leads, or did last, signs tokens.
    pub(super) leaders_key: Option<SigningKey>,
    restored: Vec<Entry>,
    /// The last record that the log knew to be decided when it was read.
    pub(super) decided: u64,
    /// In which term this master leads, if it does.
    pub(super) leads_in: Option<u64>,
    /// Changes that were proposed here and don't count yet: their indices in the log, and terms.
    pub(super) proposals: VecDeque<(u64, u64, Proposal)>,
    /// Requests whose change the group did not take.
    pub(super) not_taken: Vec<(ClientId, RequestId)>,
    /// The leader's own changes that it did not take, since another master was about to lead. If none does, they follow: nobody asks for them again.
    pub(super) put_off: VecDeque<Command>,
    writing: VecDeque<Writing>,
    /// Whether this process is there to have an older log go on, and for nothing else.
    pub(super) adopts: bool,
}

impl Group {
    pub(super) fn new(
        seed: u64,
        consensus: Box<dyn Consensus>,
        membership: Membership,
        adopts: bool,
    ) -> Group {
        Group {
            consensus,
            membership,
            transfer: CheckpointTransfer::default(),
            barrier: ReadBarrier::default(),
            ballot: Ballot::default(),
            votes: Votes::default(),
            roll: RollCall::new(seed),
            callers: Callers::default(),
            contest: Contest::default(),
            age: Age::default(),
            leaders_key: None,
            restored: Vec::new(),
            decided: 0,
            leads_in: None,
            proposals: VecDeque::new(),
            not_taken: Vec::new(),
            put_off: VecDeque::new(),
            writing: VecDeque::new(),
            adopts,
        }
    }
}

/// What a master is among others.
#[derive(Clone, Debug, Hash)]
pub(super) struct Membership {
    /// Which master this is: drawn anew for each directory that has no log of use, since its vote and its word are gone too.
    me: u64,
    /// Where the others dial it.
    pub(super) address: Address,
    /// Where the settings say that masters of the cluster are.
    named: Vec<Address>,
    /// Whether a blank directory waits to be filled from a cluster that exists, instead of becoming a new one.
    pub(super) joins: bool,
    /// Why the log can't be read, while it is being found out whether there are others who have it.
    unreadable: Option<String>,
    /// Why this master has no log. It waits for the others' checkpoint.
    awaits: Option<String>,
    /// Whether it agrees with others on the log.
    takes_part: bool,
    /// It writes down who it is, to have others from then on.
    founds: bool,
    /// When others were heard of, and what they said of themselves.
    heard: BTreeMap<u64, Heard>,
    /// Who says that he is a master which is heard of elsewhere, since when, and when he said it last.
    doubles: BTreeMap<u64, (Address, Time, Time)>,
    /// Masters that are asked to join.
    invites: Vec<Invite>,
    /// Masters whose data is lost, and who is at their address now.
    successors: BTreeMap<u64, (u64, Address)>,
    /// The members as they were when the last change of them was followed by one that changes nothing.
    seated: BTreeMap<u64, Seat>,
    /// It ends when another master leads, or at this time.
    leaves_at: Option<Time>,
    /// Until when the others are asked whether they do without an operator's word that this log is to go on without them.
    asks_until: Option<Time>,
    /// When the next moment is counted.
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
            takes_part: false,
            founds: false,
            heard: BTreeMap::new(),
            doubles: BTreeMap::new(),
            invites: Vec::new(),
            successors: BTreeMap::new(),
            seated: BTreeMap::new(),
            leaves_at: None,
            asks_until: None,
            next_raft_tick: Time::ZERO,
        }
    }

    /// Why this master waits for the others' checkpoint, if it does.
    pub(super) fn awaits(&self) -> Option<&str> {
        self.awaits.as_deref()
    }

    /// Why this master has no log to serve from, if it has none.
    pub(super) fn trouble(&self) -> Option<&str> {
        self.awaits().or(self.unreadable.as_deref())
    }
}

/// Something that the group wants to hear of when it is durable.
#[derive(Clone, Debug, Hash)]
struct Writing {
    number: u64,
    since: Time,
    /// How many records are durable then, and how many votes.
    records: u64,
    votes: u64,
    promises: Vec<RaftMessage>,
}

/// A record as the log has it: the first one of a term is none of a master's.
fn to_log(entry: Entry) -> Entry {
    if entry.op != 0 {
        return entry;
    }
    let change = Change::Lead { term: entry.term };
    let (op, payload) = Command { origin: None, at: UnixMs(0), change }.encode();
    Entry { op, payload: payload.into(), ..entry }
}

/// What the group sees of the other parts of this master.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) now: Time,
    /// What the wall clock shows.
    pub(super) at: UnixMs,
    /// Whether users are served as far as it does not depend on the other masters.
    pub(super) may_serve: bool,
    pub(super) config: &'a MasterConfig,
    pub(super) catalog: &'a Catalog,
    pub(super) log: &'a Oplog,
}

impl Group {
    /// Changes that were proposed and don't count yet.
    pub(super) fn backlog(&self) -> usize {
        self.proposals.len() + self.put_off.len()
    }

    /// Puts a command into the log.
    fn propose(&mut self, view: View<'_>, change: Change) {
        self.propose_for(view.at, change, None, None);
    }

    /// Puts a command into the log for a request. `origin` makes its outcome remembered for retries.
    pub(super) fn propose_for(
        &mut self,
        at: UnixMs,
        change: Change,
        asked: Option<(ClientId, RequestId)>,
        origin: Option<(ClientId, RequestId)>,
    ) {
        let command = Command { origin, at, change };
        self.propose_put_off();
        let is_seating = matches!(command.change, Change::SeatMaster { .. } | Change::UnseatMaster { .. });
        let refused = if self.put_off.is_empty() { self.offer(command, asked) } else { Some(command) };
        match (refused, asked) {
            (Some(_), Some(asked)) => self.not_taken.push(asked),
            // Seats are looked at again and again.
            (Some(command), None) if self.leads_in.is_some() && !is_seating => {
                self.put_off.push_back(command)
            }
            _ => {}
        }
    }

    /// In their order, and before anything else: as if the log had been slow.
    fn propose_put_off(&mut self) {
        // They are of one term.
        let goes_on = !self.put_off.is_empty() && self.leads_in == Some(self.consensus.standing().term);
        while let Some(command) = self.put_off.pop_front_if(|_| goes_on) {
            if let Some(command) = self.offer(command, None) {
                return self.put_off.push_front(command);
            }
        }
    }

    /// Returns the command if the group does not take it.
    fn offer(&mut self, command: Command, asked: Option<(ClientId, RequestId)>) -> Option<Command> {
        let (op, payload) = command.encode();
        let Some(index) = self.consensus.propose(op, payload.into()) else { return Some(command) };
        let term = self.consensus.standing().term;
        self.proposals.push_back((index, term, Proposal { command, asked, one_by_one: None }));
        None
    }

    /// Takes a record that was read back where others have a say: it does not count yet. Returns whether all that was read back counts,
    /// whatever the others have.
    pub(super) fn restore(
        &mut self,
        catalog: &Catalog,
        index: u64,
        op: u8,
        payload: Vec<u8>,
    ) -> Result<bool, String> {
        let entries = &mut self.restored;
        // It takes the place of one that another leader had decided on.
        while entries.pop_if(|entry| entry.index >= index).is_some() {}
        if index <= catalog.applied() {
            return Ok(false);
        }
        let before = entries.last().map_or(catalog.term().max(1), |entry| entry.term);
        let (entry, is_adopted) = match read_record(index, op, &payload)?.change {
            Change::Lead { term } => (Entry { index, term, op: 0, payload: Bytes::new() }, false),
            // An operator had this log go on without the others.
            Change::Adopt {} | Change::Accept { .. } => {
                (Entry { index, term: before, op, payload: payload.into() }, true)
            }
            _ => (Entry { index, term: before, op, payload: payload.into() }, false),
        };
        entries.push(entry);
        Ok(is_adopted)
    }

    /// Nobody else has a say in what the log has, which ends with the record `last`.
    pub(super) fn begin_alone(&mut self, last: u64) {
        self.consensus.begin(Start { applied: (last, 0), ..Start::default() });
    }

    /// What was read back, as the log has it.
    pub(super) fn take_restored(&mut self) -> impl Iterator<Item = Entry> + use<> {
        core::mem::take(&mut self.restored).into_iter().map(to_log)
    }

    /// The log was read.
    pub(super) fn join(&mut self, view: View<'_>, out: &mut Actions) {
        if self.judge_copy(view, out) {
            return;
        }
        match view.catalog.has_masters() {
            true => self.votes.read(out),
            false => out.push(Action::BeginAlone),
        }
    }

    fn on_vote_read(&mut self, view: View<'_>, found: Result<Vote, String>, out: &mut Actions) {
        match (self.membership.unreadable.take(), found) {
            (None, Ok(Vote { me, ballot })) => {
                (self.membership.me, self.ballot) = (me, ballot);
                match self.adopts {
                    true => self.ask_before_adopting(view.now),
                    false => self.take_part(view, out),
                }
            }
            (None, Err(_)) if self.adopts => self.ask_before_adopting(view.now),
            (None, Err(why)) => {
                reached!("group.vote_lost");
                let reason = format!("master-vote: {why}, and whoever forgot its vote must not vote");
                out.push(Action::AwaitCopy(reason));
            }
            (Some(reason), Ok(_)) => out.push(Action::AwaitCopy(reason)),
            // There never were others.
            (Some(reason), Err(_)) => out.halt(reason, true),
        }
    }

    /// The log can't be used. Where there are others, they have it.
    pub(super) fn on_log_unreadable(&mut self, reason: String, out: &mut Actions) {
        if self.membership.joins {
            return out.push(Action::AwaitCopy(reason));
        }
        self.membership.unreadable = Some(reason);
        self.votes.read(out);
    }

    /// The directory has nothing that this master could answer for: it is another one from now on, called `me`, and waits to be taken in.
    /// Nothing is removed before all of a checkpoint is there.
    pub(super) fn await_copy(&mut self, me: u64, reason: &str, out: &mut Actions) {
        reached!("group.awaits_copy");
        let text = format!("{reason}. This master waits for a copy from the others");
        out.note(Level::Alarm, text.clone());
        (self.membership.me, self.membership.awaits) = (me, Some(text));
    }

    /// The directory is blank, and belongs to a cluster that exists.
    pub(super) fn await_invitation(&mut self, me: u64, out: &mut Actions) {
        let text = format!(
            "this master waits to be taken into a cluster: cairn admin masters add {}; if no other master has the cluster, mount its disk, restore \
             a backup, or begin a new one with --new-cluster",
            self.membership.address
        );
        out.note(Level::Info, text.clone());
        (self.membership.me, self.membership.awaits) = (me, Some(text));
    }

    /// From here on what the log has is agreed on with others.
    pub(super) fn take_part(&mut self, view: View<'_>, out: &mut Actions) {
        // A master that has had no others, or has none any more, knows all there is. So does one that served just now.
        let me = self.membership.me;
        let is_other = |seating: Seating| matches!(seating, Seating::Seated { master, .. } if master != me);
        let seats_other = |entry: &Entry| seating(entry.op, &entry.payload).is_some_and(is_other);
        let is_alone = view.catalog.masters().keys().all(|master| *master == me)
            && !self.restored.iter().any(seats_other);
        self.restored.iter().for_each(|entry| self.roll.on_record(entry));
        let seats = view.catalog.masters().iter();
        self.consensus.begin(Start {
            me,
            members: seats.map(|(id, seat)| (*id, seat.role == Role::Votes)).collect(),
            ballot: self.ballot,
            applied: (view.catalog.applied(), view.catalog.term().max(1)),
            entries: core::mem::take(&mut self.restored),
            decided: self.decided,
            vouched: is_alone,
        });
        self.writing.clear();
        self.barrier = ReadBarrier::default();
        self.membership.takes_part = true;
        self.membership.next_raft_tick = view.now + TICK;
        self.thank_for_copy(view, out);
    }

    /// When the masters count their next moment.
    pub(super) fn next_raft_tick(&self) -> Option<Time> {
        let membership = &self.membership;
        let waits = membership.awaits.is_some() || !membership.invites.is_empty();
        let waits = waits || membership.asks_until.is_some();
        (membership.takes_part || waits).then_some(membership.next_raft_tick)
    }

    /// A leader that was frozen may have been replaced long ago: it asks the others before it believes itself again.
    pub(super) fn wake_up(&mut self, now: Time) {
        let slept = self.membership.takes_part && now >= self.membership.next_raft_tick + NOTICED;
        if slept && self.consensus.standing().leads {
            reached!("group.leader_slept");
            // As many as it takes to find that nobody has answered.
            (0..TICKS_OF_SILENCE).for_each(|_| self.consensus.tick());
            self.membership.next_raft_tick = now;
        }
    }

    /// A moment has passed for all masters.
    pub(super) fn tick(&mut self, view: View<'_>, out: &mut Actions) {
        self.membership.next_raft_tick = view.now + TICK;
        self.votes.go_on(out);
        if self.membership.takes_part {
            self.consensus.tick();
            self.propose_put_off();
            self.count_age(view);
        }
    }

    /// Whether this master agrees with others on the log.
    pub(super) fn takes_part(&self) -> bool {
        self.membership.takes_part
    }

    /// Has another master lead before this one ends. Whether one may.
    pub(super) fn hand_over(&mut self, view: View<'_>) -> bool {
        if self.leads_in.is_none() || view.catalog.voters() < 2 || self.membership.leaves_at.is_some() {
            return false;
        }
        reached!("group.hands_over");
        self.consensus.hand_over(&self.unable(view.now));
        self.membership.leaves_at = Some(view.now + HAND_OVER);
        true
    }

    /// Whether this master is to end, since another one leads, or none will.
    pub(super) fn is_over(&mut self, now: Time) -> bool {
        let leads = self.leads_in.is_some();
        self.membership.leaves_at.take_if(|at| now >= *at || !leads).is_some()
    }

    /// This master was taken out of the cluster, and knows it: nobody else may be left to tell it.
    pub(super) fn on_removed(&mut self, now: Time, out: &mut Actions) {
        reached!("group.removed_leader_yields");
        out.note(Level::Info, "this master was taken out of the cluster, and ends");
        self.membership.leaves_at.get_or_insert(now);
    }

    /// Does what those who agree on the log want next.
    pub(super) fn take_work(&mut self, view: View<'_>, work: Work, out: &mut Actions) {
        self.post(view, work.letters, out);
        if let Some(ballot) = work.ballot {
            self.ballot = ballot;
            self.votes.write(Vote { me: self.membership.me, ballot }, out);
        }
        let taken = view.log.taken() + work.entries.len() as u64;
        for entry in work.entries {
            self.roll.on_record(&entry);
            out.push(Action::Log(to_log(entry)));
        }
        let Work { number, promises, lacking, .. } = work;
        let votes = self.votes.taken;
        self.writing.push_back(Writing { number, since: view.now, records: taken, votes, promises });
        lacking.into_iter().for_each(|master| self.offer_checkpoint(view, master, out));
    }

    fn post(&self, view: View<'_>, letters: Vec<RaftMessage>, out: &mut Actions) {
        for letter in letters {
            self.write_to(view, letter.to, Word::Agree(letter.body), out);
        }
    }

    /// Tells the others what is durable. Returns whether there was anything.
    pub(super) fn finish_work(&mut self, view: View<'_>, out: &mut Actions) -> bool {
        let (records, votes) = (view.log.written(), self.votes.written);
        let mut any = false;
        while let Some(done) =
            self.writing.pop_front_if(|writing| writing.records <= records && writing.votes <= votes)
        {
            self.callers.on_write(view.now, view.now.since(done.since));
            self.consensus.done(done.number);
            self.post(view, done.promises, out);
            any = true;
        }
        any
    }

    /// Records that count from now on. Those that were proposed here come with who waits for them.
    pub(super) fn take_decided(&mut self) -> Vec<Result<Proposal, Entry>> {
        let decided = self.consensus.decided().into_iter();
        let own = decided.map(|entry| {
            let is_own =
                |(index, term, _): &mut (u64, u64, Proposal)| (*index, *term) == (entry.index, entry.term);
            self.proposals.pop_front_if(is_own).map(|(.., proposal)| proposal).ok_or(entry)
        });
        own.collect()
    }

    /// Whether the catalog has this master among those that agree on the log.
    pub(super) fn is_seated(&self, catalog: &Catalog) -> bool {
        catalog.masters().contains_key(&self.membership.me)
    }

    /// Looks who leads. Returns whether this master goes on as it is.
    pub(super) fn compare_leader(&mut self, view: View<'_>, out: &mut Actions) -> bool {
        let standing = self.consensus.standing();
        if standing.forgot {
            reached!("group.forgot");
            self.leave(out);
            let reason = "the end of the operation log is damaged: records are gone that count";
            out.push(Action::AwaitCopy(reason.into()));
            return false;
        }
        let is_over = self.leads_in.is_some_and(|term| !standing.leads || standing.term != term);
        if is_over {
            reached!("group.steps_down");
            out.note(Level::Info, format!("{} from now on", self.leader_name(view)));
            self.step_down(out);
        }
        true
    }

    /// Another master decides from now on: what only a leader knows is forgotten, and whoever waits asks that one.
    fn step_down(&mut self, out: &mut Actions) {
        out.push(Action::StepDown(self.barrier.askers().collect()));
        self.leads_in = None;
        self.proposals.clear();
        self.not_taken.clear();
        self.put_off.clear();
        self.transfer.stop_sending();
        self.end_run();
        self.barrier.forget();
        self.membership.invites.clear();
        self.membership.successors.clear();
        self.membership.seated.clear();
    }

    /// Nothing is promised, or decided, by this master any more.
    fn leave(&mut self, out: &mut Actions) {
        self.step_down(out);
        self.consensus.begin(Start::default());
        self.membership.takes_part = false;
        self.writing.clear();
    }

    /// Has the directory read as after a start. `replaces`: another master's checkpoint, which waits there, takes the place of the log.
    pub(super) fn begin_again(&mut self, replaces: bool, out: &mut Actions) {
        self.leave(out);
        self.membership.awaits = None;
        self.restored.clear();
        self.decided = 0;
        self.roll.begin_again();
        self.age = Age::default();
        self.ballot = Ballot::default();
        out.push(Action::ReadAgain(replaces));
    }
}
