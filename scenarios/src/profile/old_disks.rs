//! One story for each run of masters whose disks are old, slow, blank or full. All else is calm, so that everything has to heal by itself, and
//! what was acknowledged has to be there; only where chunkservers forget, too, may the cluster end with nobody who serves.

use super::kind::Draw;
use crate::nemesis::{Fault, Target};
use crate::plan::Strike;
use crate::shape::Shape;
use crate::workload::generate::Step;
use crate::workload::operation::Operation;

/// What befalls the masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Story {
    /// One disk of several is old, while the leader hangs.
    Few,
    /// Most disks are old, and one of the masters comes late.
    Most,
    /// So are those of half of the chunkservers.
    Host,
    /// Whom they elect is lost before most chunkservers know.
    ShortRun,
    /// What masters wrote before one of them went back arrives after that.
    OldLetters,
    /// A master is given what it lacks, and has not synced it when others lead.
    StuckCopy,
    /// Or it can't sync its name.
    UnnamedCopy,
    GivenUp,
    BlankFounder,
    FarBehind,
    FullLeader,
}

const EACH: [Story; 20] = [
    Story::Few,
    Story::Few,
    Story::Few,
    Story::Most,
    Story::Most,
    Story::Most,
    Story::Host,
    Story::ShortRun,
    Story::ShortRun,
    Story::OldLetters,
    Story::OldLetters,
    Story::StuckCopy,
    Story::StuckCopy,
    Story::UnnamedCopy,
    Story::GivenUp,
    Story::GivenUp,
    Story::GivenUp,
    Story::BlankFounder,
    Story::FarBehind,
    Story::FullLeader,
];

/// Draws what happens.
pub(super) fn strikes(draw: &mut Draw<'_>) -> Vec<Strike> {
    draw.at_ms = 1_000 + draw.rng.below(4_000);
    match *draw.rng.pick(&EACH).unwrap_or(&Story::Few) {
        Story::Few => draw.few(),
        Story::Most => draw.most(false),
        Story::Host => draw.most(true),
        Story::ShortRun => {
            let old = if draw.rng.chance(1, 2) { draw.few() } else { draw.most(false) };
            let lost = draw.lose_next_leader(old[0].for_ms);
            [old, vec![lost]].concat()
        }
        Story::OldLetters => {
            let (old, reader) = (draw.few(), draw.numbered());
            let (before, after) = (100 + draw.rng.below(1_500), 300 + draw.rng.below(4_000));
            let letters = draw.late_letters(&reader, old[0].for_ms - before, before + after);
            [old, letters].concat()
        }
        Story::StuckCopy => draw.copy(|target| Fault::StuckCopy { target }),
        Story::UnnamedCopy => draw.copy(|target| Fault::UnnamedCopy { target }),
        Story::GivenUp => {
            // A part of the time they are on again when the one that goes on has hardly begun to.
            let off = if draw.rng.chance(1, 2) {
                200 + draw.rng.below(2_000)
            } else {
                8_000 + draw.rng.below(8_000)
            };
            vec![draw.strike(0, off, Fault::GivenUp)]
        }
        Story::BlankFounder => {
            let alone = 2_000 + draw.rng.below(8_000);
            vec![draw.strike(0, alone, Fault::BlankFounder)]
        }
        Story::FarBehind => {
            let away = 8_000 + draw.rng.below(8_000);
            let behind = Fault::Kill { target: draw.follower() };
            let changes = 2_000 + draw.rng.below(2_000) as usize;
            let mut strikes =
                vec![draw.strike(0, away, behind), draw.strike(100, 1, Fault::Busy { changes })];
            if draw.rng.chance(1, 2) {
                let (after, lasts) = (away + draw.rng.below(1_000), 1_000 + draw.rng.below(4_000));
                strikes.push(draw.strike(after, lasts, Fault::Kill { target: Target::Master }));
            }
            strikes
        }
        Story::FullLeader => vec![draw.strike(0, 8_000, Fault::FullDisk { target: Target::Master })],
    }
}

/// Leaves users what suits the story.
pub(crate) fn suit(strikes: &[Strike], shape: &mut Shape, users: &mut [Vec<Step>]) {
    let has = |is: fn(&Fault) -> bool| strikes.iter().any(|strike| is(&strike.fault));
    if has(|fault| matches!(fault, Fault::StuckCopy { .. } | Fault::UnnamedCopy { .. })) {
        // The first master's log is soon too short for whoever was away. The others still have all of theirs.
        (shape.master.log_segment_bytes, shape.master.checkpoint_bytes) = (2_048, 4_096);
        shape.lone_checkpoints = true;
    }
    if has(|fault| matches!(fault, Fault::GivenUp)) {
        // The run must end with no surplus replica left.
        shape.master.accept_backup_hold_ms = 2_000;
    }
    if has(Fault::parts_histories) {
        // Chunks that were stored since would be on too few disks.
        shape.servers.iter_mut().for_each(|server| server.volumes = 1);
        users.iter_mut().for_each(|steps| steps.retain_mut(|step| is_of_names(&mut step.operation)));
    }
}

/// Whether a step is about names alone, with files made empty.
fn is_of_names(operation: &mut Operation) -> bool {
    match operation {
        Operation::Put { content, .. } => content.length = 0,
        Operation::Abandon { .. } | Operation::Append { .. } | Operation::ReadLog { .. } => return false,
        _ => {}
    }
    true
}

impl Draw<'_> {
    /// One that hardly ever leads at that time: the first one does from the start.
    fn follower(&mut self) -> Target {
        Target::MasterAt(1 + self.rng.below(self.shape.masters as u64 - 1) as usize)
    }

    /// What was acknowledged while another master hung is only on the leader's disk and on one that goes back. Then the leader hangs, too.
    fn few(&mut self) -> Vec<Strike> {
        let age = 10_000 + self.rng.below(6_000);
        let count = if self.shape.masters > 3 { 1 + self.rng.below(2) as usize } else { 1 };
        let old = Fault::OldDisks { masters: count, servers: false, late_ms: self.rng.below(1_000) };
        let mut strikes = vec![self.strike(0, age, old)];
        if self.rng.chance(2, 3) {
            // Of five, two may hang.
            for i in 0..self.shape.masters / 2 {
                let hangs = Fault::Pause { target: Target::MasterAt(1 + i) };
                strikes.push(self.strike(1_000, age - 900, hangs));
            }
        }
        if self.rng.chance(2, 3) {
            let (before, lasts) = (20 + self.rng.below(60), 2_000 + self.rng.below(5_000));
            strikes.push(self.strike(age - before, lasts, Fault::Pause { target: Target::Master }));
        }
        strikes
    }

    /// Most masters come back old.
    fn most(&mut self, servers: bool) -> Vec<Strike> {
        let age = 10_000 + self.rng.below(6_000);
        let late_ms = if self.rng.chance(1, 4) { 0 } else { 1_000 + self.rng.below(9_000) };
        let old = Fault::OldDisks { masters: self.shape.masters.div_ceil(2), servers, late_ms };
        vec![self.strike(0, age, old)]
    }

    /// A master was away, and takes what it lacks from the first one. That one goes, and the others go on with the log that they have. They go,
    /// too, when the copy is there: what was acknowledged since must be on the disk of who took it.
    fn copy(&mut self, fault: fn(Target) -> Fault) -> Vec<Strike> {
        let last = Target::MasterAt(self.shape.masters - 1);
        let away = 3_000 + self.rng.below(3_000);
        let taken = away + 1_500 + self.rng.below(1_500);
        let led = taken + 3_000 + self.rng.below(4_000);
        let first = Target::MasterAt(0);
        let goes =
            if self.rng.chance(1, 2) { Fault::Kill { target: first } } else { Fault::Stop { target: first } };
        let mut strikes = vec![
            self.strike(0, away, Fault::Kill { target: last.clone() }),
            self.strike(0, led + 300, fault(last)),
            self.strike(100, 1, Fault::Busy { changes: 400 }),
            self.strike(taken, led - taken + 200, goes),
        ];
        for other in 1..self.shape.masters / 2 + 1 {
            let lasts = 4_000 + self.rng.below(4_000);
            strikes.push(self.strike(led, lasts, Fault::Kill { target: Target::MasterAt(other) }));
        }
        strikes
    }
}
