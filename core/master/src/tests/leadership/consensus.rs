//! A consensus that commits like a single master's, and whose leadership the test can take away.

use alloc::boxed::Box;
use core::hash::Hasher;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::*;
use cairn_core_types::consensus::{
    Consensus, Entry, PersistentState, RaftStatus, Start, TransferOutcome, Trust, Work,
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mode {
    Leading,
    /// It leads, but rejects proposals.
    Transferring,
    /// It follows this master, or none if the id is 0.
    Following(u64),
}

#[derive(Clone, Debug)]
pub(crate) struct Control(Arc<Mutex<Mode>>);

impl Control {
    pub(crate) fn install(rig: &mut Rig) -> Control {
        let control = Control(Arc::new(Mutex::new(Mode::Leading)));
        let inner = rig.master.raft.consensus.copied();
        rig.master.raft.consensus = Box::new(Controlled { inner, control: control.clone() });
        control
    }

    pub(crate) fn set(&self, rig: &mut Rig, mode: Mode) {
        *self.0.lock().unwrap() = mode;
        poll(rig);
    }

    /// Makes the master the leader again, with the empty record that begins a term.
    pub(crate) fn elect(&self, rig: &mut Rig) {
        self.set(rig, Mode::Leading);
        rig.master.raft.consensus.propose(0, Bytes::new());
        poll(rig);
    }

    fn mode(&self) -> Mode {
        *self.0.lock().unwrap()
    }
}

#[derive(Clone, Debug)]
struct Controlled {
    inner: Box<dyn Consensus>,
    control: Control,
}

impl Consensus for Controlled {
    fn begin(&mut self, start: Start) {
        self.inner.begin(start);
    }

    fn raft_status(&self) -> RaftStatus {
        match self.control.mode() {
            Mode::Following(leader) => RaftStatus { leader, leads: false, ..self.inner.raft_status() },
            _ => self.inner.raft_status(),
        }
    }

    fn propose(&mut self, op: u8, payload: Bytes) -> Option<u64> {
        if self.control.mode() == Mode::Leading { self.inner.propose(op, payload) } else { None }
    }

    fn work(&mut self) -> Option<Work> {
        self.inner.work()
    }

    fn on_work_durable(&mut self, number: u64) {
        self.inner.on_work_durable(number);
    }

    fn take_committed(&mut self) -> Vec<Entry> {
        self.inner.take_committed()
    }

    fn confirmed(&self) -> u64 {
        self.inner.confirmed()
    }

    fn persistent_state(&self) -> PersistentState {
        self.inner.persistent_state()
    }

    fn has(&self, index: u64, term: u64) -> bool {
        self.inner.has(index, term)
    }

    fn progress(&self) -> Vec<(u64, u64)> {
        self.inner.progress()
    }

    fn copied(&self) -> Box<dyn Consensus> {
        Box::new(self.clone())
    }

    fn tick(&mut self) {}
    fn on_message_received(&mut self, _: &[u8]) {}
    fn receive_unverified(&mut self, _: &[u8]) {}
    fn receive_if_unanimous(&mut self, _: &[u8]) {}
    fn forget(&mut self, _: u64) {}
    fn confirm(&mut self, _: u64) {}
    fn hand_over(&mut self, _: &[u64]) {}
    fn trust(&mut self, _: Trust) {}
    fn advance_term(&mut self, _: u64) {}
    fn campaign(&mut self) {}
    fn on_checkpoint_sent(&mut self, _: u64, _: TransferOutcome) {}
    fn fingerprint(&self, _: &mut dyn Hasher) {}
}
