//! Trouble with disks that is made of several strikes: what can be read, written or synced for a while, and who finds out.

use super::kind::Draw;
use crate::nemesis::{Cue, Fault, Target};
use crate::plan::{Moment, Strike};

impl Draw<'_> {
    /// Bits rot; half of the time the server dies when it has found out, and must not forget.
    pub(super) fn flip(&mut self) -> Vec<Strike> {
        let Some(target) = self.victim.cloned() else { return Vec::new() };
        let (bits, youngest) = (1 + self.rng.below(3) as u32, self.rng.chance(1, 2));
        let flip = Fault::Flip { target, bits, youngest, journals: false };
        let mut strikes = vec![self.strike(0, 1, flip)];
        if self.rng.chance(1, 2) {
            let after_us = self.rng.below(50_000) * u64::from(self.shape.disk_slow_factor);
            let cue = Some(Moment { what: Cue::Damage, at: None, after_us });
            let down = 10 + self.rng.below(200);
            strikes.push(Strike { cue, ..self.strike(0, down, Fault::Kill { target: Target::Cued }) });
        }
        strikes
    }

    /// A journal rots and is then read; half of the time the start that finds out is cut short, when it has just made a name.
    pub(super) fn journal_rot(&mut self) -> Vec<Strike> {
        let Some(target) = self.victim.cloned() else { return Vec::new() };
        let youngest = self.rng.chance(1, 2);
        let flip = Fault::Flip { target: target.clone(), bits: 1, youngest, journals: true };
        let down = 10 + self.rng.below(100);
        let mut strikes =
            vec![self.strike(0, 1, flip), self.strike(1, down, Fault::Kill { target: target.clone() })];
        if self.rng.chance(1, 2) {
            let (operation, lasts) = (1 + self.rng.below(10), 500 + self.rng.below(2_000));
            let dies = Fault::CrashPoint { target, operation, power: false, naming: true };
            strikes.push(self.strike(2 + down, lasts, dies));
        }
        strikes
    }

    /// A server that is told to fence can't sync what it has.
    pub(super) fn failed_fence(&mut self) -> Vec<Strike> {
        if self.shape.is_relaxed() {
            return self.failed_flush();
        }
        // Half of the time what it has is not synced then: syncs hang since bytes came.
        let place = self.rng.chance(1, 2).then(|| self.place());
        let errors = self.failing_syncs(Target::Cued);
        // Bytes that were written and not yet synced are synced at once.
        let after_us = if self.rng.chance(1, 2) { 0 } else { self.rng.below(100) };
        let cue = Some(Moment { what: Cue::Fence, at: place, after_us });
        let lasts = 5 + self.rng.below(100);
        let Some(place) = place else { return vec![Strike { cue, ..self.strike(0, lasts, errors) }] };
        let gives_up = self.shape.client.append_timeout_ms;
        let hangs = Fault::StuckSync { target: Target::Server(place), names: false };
        let written = Some(Moment::at(place, Cue::Data, 0));
        vec![
            Strike { cue: written, ..self.strike(0, gives_up * 3, hangs) },
            Strike { cue, ..self.strike(gives_up / 2, lasts, errors) },
        ]
    }

    /// Under relaxed durability a failed sync is a loss, so only the victim's may fail: of chunks that wait to be made durable,
    /// at any time, or about when that is due.
    fn failed_flush(&mut self) -> Vec<Strike> {
        let Some(target @ Target::Server(place)) = self.victim.cloned() else { return Vec::new() };
        let errors = self.failing_syncs(target);
        if self.rng.chance(1, 2) {
            let lasts = 50 + self.rng.below(1_000);
            return vec![self.strike(0, lasts, errors)];
        }
        let early_us = self.rng.below(30_000);
        let due_us = (self.shape.chunkserver.lazy_sync_ms * 1_000).saturating_sub(early_us);
        let lasts = 20 + self.rng.below(150);
        vec![Strike { cue: Some(Moment::at(place, Cue::Seal, due_us)), ..self.strike(0, lasts, errors) }]
    }

    /// Of a million operations so many fail: one in five or more, a fifth of the time all.
    fn one_in_five(&mut self) -> u32 {
        200_000 + self.rng.below(1_000_000).min(800_000) as u32
    }

    /// One sync in five fails, or more; half of the time those of journals don't.
    pub(super) fn failing_syncs(&mut self, target: Target) -> Fault {
        sync_errors(target, self.one_in_five(), self.rng.chance(1, 2))
    }

    /// One write in five fails, or more, and perhaps as many syncs.
    pub(super) fn failing_writes(&mut self, target: Target) -> Fault {
        let write_per_million = self.one_in_five();
        let sync_per_million = if self.rng.chance(1, 2) { write_per_million } else { 0 };
        let chunks_only = self.rng.chance(3, 4);
        Fault::DiskErrors { target, read_per_million: 0, write_per_million, sync_per_million, chunks_only }
    }

    /// A server starts, or goes on, while some of what it reads can't be read; a moment later all of it can.
    pub(super) fn passing_reads(&mut self) -> Vec<Strike> {
        if self.shape.is_relaxed() && self.rng.chance(1, 2) {
            return self.unread_and_cached();
        }
        let target = self.server();
        if self.rng.chance(1, 3) {
            let errors = failing_reads(target, 50_000 + self.rng.below(300_000) as u32, false);
            let lasts = 20 + self.rng.below(500);
            return vec![self.strike(0, lasts, errors)];
        }
        let errors = failing_reads(target.clone(), 2_000 + self.rng.below(40_000) as u32, false);
        let down = 10 + self.rng.below(50);
        let lasts = down + 20 + self.rng.below(300) * u64::from(self.shape.disk_slow_factor).min(4);
        vec![self.strike(0, lasts, errors), self.strike(1, down, Fault::Kill { target })]
    }

    /// What a server has sealed in its page cache can't be read for a while, and the master can't tell it to drop what it takes for
    /// damaged: it is to be written again when it is made durable.
    fn unread_and_cached(&mut self) -> Vec<Strike> {
        let place = self.place();
        let target = Target::Server(place);
        let due = self.shape.chunkserver.lazy_sync_ms;
        let errors = failing_reads(target.clone(), self.one_in_five(), true);
        let apart = Fault::Cut { target, other: Target::Master, one_way: false };
        let cue = Some(Moment::at(place, Cue::Seal, self.rng.below(20_000)));
        let (unread_for, apart_for) = (due / 2 + self.rng.below(due), due + 200 + self.rng.below(1_500));
        vec![
            Strike { cue, ..self.strike(0, unread_for, errors) },
            Strike { cue, ..self.strike(0, apart_for, apart) },
        ]
    }

    /// A server dies while a chunk is written or sealed, and starts without the volume where it lies. It is given a copy of what was
    /// sealed meanwhile; when it starts with that volume again it has two replicas, the first of which may be unsealed, or in the
    /// page cache only. Half of the time it can't read some of their files then, and a moment later it can; or it can't move the
    /// replica that is to go.
    pub(super) fn volume_away(&mut self) -> Vec<Strike> {
        let servers = self.shape.servers.iter().enumerate();
        let places: Vec<usize> = servers.filter(|(_, server)| server.volumes > 1).map(|(i, _)| i).collect();
        let Some(place) = self.rng.pick(&places).copied() else { return Vec::new() };
        let target = Target::Server(place);
        let written = if self.shape.is_relaxed() { Cue::Seal } else { Cue::Data };
        let what = *self.rng.pick(&[written, Cue::Data, Cue::Fence, Cue::Seal]).unwrap_or(&written);
        let struck_us = self.rng.below(10_000);
        let repaired = self.shape.client.append_timeout_ms + self.shape.master.repair_delay_ms;
        let lasts = repaired + 500 + self.rng.below(4_000);
        let (again_us, down) = ((lasts + 1 + self.rng.below(1_500)) * 1_000, 5 + self.rng.below(50));
        // Under relaxed durability failed writes and syncs are losses, so only the victim's may fail.
        let may_lose = !self.shape.is_relaxed() || self.victim == Some(&target);
        let errors = if self.rng.chance(1, 2) {
            Some(failing_reads(target.clone(), self.one_in_five(), true))
        } else if may_lose && self.rng.chance(1, 2) {
            Some(self.failing_writes(target.clone()))
        } else {
            None
        };
        let starting = self.rng.below(50) * u64::from(self.shape.disk_slow_factor).min(4);
        let cued = |after_us, for_ms, fault| {
            let cue = Some(Moment::at(place, what, struck_us + after_us));
            Strike { cue, ..self.strike(0, for_ms, fault) }
        };
        let mut strikes = vec![
            cued(0, lasts, Fault::VolumeAway { target: target.clone() }),
            cued(again_us, down, Fault::Kill { target }),
        ];
        strikes.extend(errors.map(|fault| cued(again_us, down + 5 + starting, fault)));
        strikes
    }

    /// A disk has no room left, perhaps when its server is to write; its process may die meanwhile, and start on it.
    pub(super) fn full_disk(&mut self) -> Vec<Strike> {
        let lasts = 200 + self.duration();
        if self.rng.chance(1, 4) {
            let cue = self.moment(&Cue::ORDERS);
            return vec![Strike { cue, ..self.strike(0, lasts, Fault::FullDisk { target: Target::Cued }) }];
        }
        if let Some(Target::Server(place)) = self.victim
            && self.rng.chance(1, 4)
        {
            return self.full_and_blank(*place, lasts);
        }
        let target = if self.rng.chance(1, 4) { Target::Master } else { self.server() };
        let mut strikes = vec![self.strike(0, lasts, Fault::FullDisk { target: target.clone() })];
        if self.rng.chance(1, 2) {
            let (after, down) = (self.rng.below(lasts), 10 + self.rng.below(50));
            strikes.push(self.strike(after, down, Fault::Kill { target }));
        }
        strikes
    }

    /// A blank disk is full when its volume is to become the cluster's.
    fn full_and_blank(&mut self, place: usize, lasts: u64) -> Vec<Strike> {
        let target = Target::Server(place);
        let (volume, down) = (self.rng.below(4) as u16, 10 + self.rng.below(100));
        let wipe = Fault::Wipe { target: target.clone(), volume, power: false };
        let registers = Some(Moment::at(place, Cue::Registered, 0));
        vec![
            self.strike(0, down, wipe),
            Strike { cue: registers, ..self.strike(0, lasts, Fault::FullDisk { target }) },
        ]
    }
}

fn failing_reads(target: Target, read_per_million: u32, chunks_only: bool) -> Fault {
    Fault::DiskErrors { target, read_per_million, write_per_million: 0, sync_per_million: 0, chunks_only }
}

pub(super) fn sync_errors(target: Target, sync_per_million: u32, chunks_only: bool) -> Fault {
    Fault::DiskErrors { target, read_per_million: 0, write_per_million: 0, sync_per_million, chunks_only }
}
