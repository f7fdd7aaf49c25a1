//! Trouble of the master's log: what is on its way into it, and what never became durable.

use super::disk::sync_errors;
use super::kind::Draw;
use crate::nemesis::{Cue, Fault, Target};
use crate::plan::{Moment, Strike};

/// Of a million.
const ALL: u32 = 1_000_000;

impl Draw<'_> {
    /// The master's power goes while a change is on its way into the log, or when it is back after a failed sync.
    pub(super) fn master_power(&mut self) -> Vec<Strike> {
        if self.rng.chance(1, 3) {
            return self.failed_syncs();
        }
        let cue = self.moment(&[Cue::Change]);
        let down = 10 + self.rng.below(300);
        vec![Strike { cue, ..self.strike(0, down, Fault::PowerCut { target: Target::Master }) }]
    }

    /// A sync of the log fails and takes what it should have saved for saved. The master is started again, reads all of it from the
    /// page cache, and its power goes: again and again, so that each kind of write is struck, also what a new segment begins with.
    fn failed_syncs(&mut self) -> Vec<Strike> {
        let mut after = 0;
        let mut strikes = Vec::new();
        for _ in 0..2 + self.rng.below(5) {
            let (fails_for, back, down) =
                (20 + self.rng.below(300), 50 + self.rng.below(500), 10 + self.rng.below(50));
            strikes.push(self.strike(after, fails_for, sync_errors(Target::Master, ALL, false)));
            after += fails_for + back;
            strikes.push(self.strike(after, down, Fault::PowerCut { target: Target::Master }));
            after += down + self.rng.below(500);
        }
        strikes
    }

    /// What a chunk is sealed as hangs on its way into the log until one of those who voted for it is dead, with all that it held.
    pub(super) fn late_decision(&mut self, voter: usize) -> Vec<Strike> {
        let target = Target::Server(voter);
        let master = &self.shape.master;
        let voted_us = (master.seal_grace_ms + 20 + self.rng.below(200)) * 1_000;
        let gone = master.dead_after_ms + 500 + self.rng.below(1_000);
        let hangs = Fault::StuckSync { target: Target::Master, names: false };
        let wipe = Fault::Wipe { target, volume: self.rng.below(4) as u16, power: false };
        let fenced = |after_us| Some(Moment::at(voter, Cue::Fence, after_us));
        vec![
            Strike { cue: fenced(0), ..self.strike(0, gone + voted_us / 1_000, hangs) },
            Strike { cue: fenced(voted_us), ..self.strike(0, gone + 500, wipe) },
        ]
    }
}
