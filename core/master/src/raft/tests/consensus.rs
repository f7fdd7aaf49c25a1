//! A [`Consensus`] whose state the test sets, and which records the calls that it gets.

use core::hash::Hasher;
use std::sync::{Arc, Mutex, MutexGuard};

use super::*;
use cairn_core_types::consensus::{PersistentState, TransferOutcome};

#[derive(Debug, Default)]
pub(super) struct Script {
    pub(super) raft_status: RaftStatus,
    pub(super) progress: BTreeMap<u64, u64>,
    pub(super) confirmed: u64,
    pub(super) rejects_proposals: bool,
    /// Durable records are not committed while this is set.
    pub(super) lacks_quorum: bool,
    pub(super) start: Start,
    pub(super) trust: Option<Trust>,
    pub(super) ticks: usize,
    pub(super) calls: Vec<String>,
    pub(super) proposed: Vec<Change>,
    work: VecDeque<Work>,
    uncommitted: VecDeque<Entry>,
    durable: u64,
}

impl Script {
    /// Appends a record of the current term.
    pub(super) fn append(&mut self, op: u8, payload: Bytes) -> u64 {
        let term = self.raft_status.term;
        let index = self.raft_status.end.1 + 1;
        let entry = Entry { index, term, op, payload };
        self.raft_status.end = (term, index);
        self.uncommitted.push_back(entry.clone());
        self.work.push_back(Work { number: index, entries: vec![entry], ..Work::default() });
        index
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Scripted(Arc<Mutex<Script>>);

impl Scripted {
    pub(super) fn get(&self) -> MutexGuard<'_, Script> {
        self.0.lock().unwrap()
    }

    pub(super) fn calls(&self) -> Vec<String> {
        core::mem::take(&mut self.get().calls)
    }

    pub(super) fn proposed(&self) -> Vec<Change> {
        core::mem::take(&mut self.get().proposed)
    }

    fn log(&self, call: impl Into<String>) {
        self.get().calls.push(call.into());
    }
}

impl Consensus for Scripted {
    fn begin(&mut self, start: Start) {
        let mut script = self.get();
        let leads = start.members.is_empty();
        let term = start.ballot.term;
        let end =
            start.entries.last().map_or((start.applied.1, start.applied.0), |last| (last.term, last.index));
        script.raft_status = RaftStatus {
            term,
            leads,
            end,
            is_state_current: leads || start.is_state_current,
            ..RaftStatus::default()
        };
        script.work = VecDeque::new();
        script.uncommitted = start.entries.clone().into();
        script.durable = 0;
        script.start = start;
    }

    fn tick(&mut self) {
        self.get().ticks += 1;
    }

    fn on_message_received(&mut self, _: &[u8]) {
        self.log("hear");
    }

    fn receive_unverified(&mut self, _: &[u8]) {
        self.log("hear unverified");
    }

    fn receive_if_unanimous(&mut self, _: &[u8]) {
        self.log("hear if unanimous");
    }

    fn raft_status(&self) -> RaftStatus {
        self.get().raft_status
    }

    fn propose(&mut self, op: u8, payload: Bytes) -> Option<u64> {
        let mut script = self.get();
        (!script.rejects_proposals).then(|| {
            script.proposed.push(Command::decode(op, &payload).unwrap().change);
            script.append(op, payload)
        })
    }

    fn work(&mut self) -> Option<Work> {
        self.get().work.pop_front()
    }

    fn on_work_durable(&mut self, number: u64) {
        self.get().durable = number;
    }

    fn take_committed(&mut self) -> Vec<Entry> {
        let mut script = self.get();
        let committed = if script.lacks_quorum { 0 } else { script.durable };
        core::iter::from_fn(|| script.uncommitted.pop_front_if(|entry| entry.index <= committed)).collect()
    }

    fn forget(&mut self, _: u64) {}

    fn confirm(&mut self, number: u64) {
        self.log(format!("confirm {number}"));
    }

    fn confirmed(&self) -> u64 {
        self.get().confirmed
    }

    fn hand_over(&mut self, unfit_masters: &[u64]) {
        self.log(format!("hand over, not to {unfit_masters:?}"));
    }

    fn trust(&mut self, trust: Trust) {
        self.get().trust = Some(trust);
    }

    fn advance_term(&mut self, term: u64) {
        self.log(format!("go to term {term}"));
    }

    fn campaign(&mut self) {
        self.log("campaign");
    }

    fn on_checkpoint_sent(&mut self, master: u64, outcome: TransferOutcome) {
        let done = outcome == TransferOutcome::Done;
        self.log(format!("supplied {master}: {done}"));
    }

    fn persistent_state(&self) -> PersistentState {
        let script = self.get();
        let unapplied = script.uncommitted.iter().cloned().collect();
        PersistentState { me: script.start.me, ballot: script.start.ballot, unapplied }
    }

    fn has(&self, index: u64, term: u64) -> bool {
        let end = self.raft_status().end;
        term == end.0 && index <= end.1
    }

    fn progress(&self) -> Vec<(u64, u64)> {
        self.get().progress.clone().into_iter().collect()
    }

    fn copied(&self) -> Box<dyn Consensus> {
        Box::new(self.clone())
    }

    fn fingerprint(&self, _: &mut dyn Hasher) {}
}
