//! Answers that say how things are. Another master may lead by now, and know better: they are sent once the majority has said, after the
//! question came, that this one still leads. What went through the log needs no such word.

use alloc::collections::VecDeque;

use super::actions::Actions;
use super::{Group, View};
use crate::id::Peer;
use crate::message::Message;

/// Answers that wait for the majority's word.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct ReadBarrier {
    /// Each with the question to the majority that frees it.
    answers: VecDeque<(u64, Peer, Message)>,
    /// The last question that was asked, and whether it waits for its answer.
    asked: u64,
    is_asking: bool,
}

impl ReadBarrier {
    /// Who waits.
    pub(super) fn askers(&self) -> impl Iterator<Item = Peer> {
        self.answers.iter().map(|(_, peer, _)| peer.clone())
    }

    /// Nobody waits any more. Numbers go on: an old word must not free a later answer.
    pub(super) fn forget(&mut self) {
        self.answers.clear();
        self.is_asking = false;
    }
}

impl Group {
    /// Takes an answer that rests on what this master knows. Returned if it can be sent at once.
    pub(in crate::master) fn hold(&mut self, to: Peer, message: Message) -> Option<(Peer, Message)> {
        if self.leads_in.is_none_or(|term| term == 0) {
            return Some((to, message));
        }
        self.barrier.answers.push_back((self.barrier.asked + 1, to, message));
        None
    }

    /// Sends what may be sent, and asks for the rest in one question. Returns whether there is a new one: it is to leave at once.
    pub(in crate::master) fn release_held(&mut self, _: View<'_>, out: &mut Actions) -> bool {
        let confirmed = self.consensus.confirmed();
        while let Some((_, to, message)) =
            self.barrier.answers.pop_front_if(|(number, ..)| *number <= confirmed)
        {
            out.send(to, message);
        }
        self.barrier.is_asking &= confirmed < self.barrier.asked;
        let asks =
            !self.barrier.is_asking && !self.barrier.answers.is_empty() && self.consensus.standing().leads;
        if asks {
            self.barrier.is_asking = true;
            self.barrier.asked += 1;
            self.consensus.confirm(self.barrier.asked);
        }
        asks
    }
}
