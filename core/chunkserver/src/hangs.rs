//! Takes a volume out of service while its disk hangs, and returns it when the disk responds.
//!
//! A hang is only a delay, which the protocols tolerate. Unlike a failure, it therefore cancels no change in
//! progress: the journal and the jobs keep waiting, and handle each late result as they would a prompt one.
//! The chunkserver only starts no new work on the volume, releases what waits for it, and omits its replicas
//! from block reports, so that the master repairs them.
//!
//! A volume without its encryption key is treated in the same way, from the first operation that finds it
//! locked. `cairn_core_types::disk_lock` holds its operations back.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Chunkserver;
use super::event::Event;
use super::volume::Volume;
use cairn_core_types::config::ms;
use cairn_core_types::disk::DiskError;
use cairn_core_types::disk_watch::MIN_STARTUP_TIMEOUT;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::ChunkId;
use cairn_core_types::machine::{Effect, Level};
use cairn_core_types::message::VolumeCondition;
use cairn_core_types::reached;

impl Chunkserver {
    /// Ages the disk operations in flight, and acts on the volumes that have stopped or started to respond.
    pub(super) fn watch_disks(&mut self) {
        self.cx.out.watch.tick();
        let timeout = ms(self.cx.setup.config.disk_timeout_ms);
        for (op, request) in self.cx.out.locks.take_due() {
            self.cx.out.push(Effect::Disk { op, request });
        }
        for index in 0..self.cx.setup.volumes {
            let is_hung = self.store.volumes[index].is_hung();
            if self.cx.out.locks.is_locked(index) {
                self.stop_waiting_for_key(index);
            } else if self.cx.out.watch.has_caught_up(index) {
                let is_removing = self.store.volumes[index].remove_leftovers(&mut self.cx);
                if is_hung && !is_removing {
                    self.on_volume_responding(index);
                }
            } else if !is_hung && self.cx.out.watch.is_overdue(index, timeout) {
                self.on_volume_hung(index);
            } else if is_hung && self.cx.out.watch.is_overdue(index, timeout.max(MIN_STARTUP_TIMEOUT)) {
                self.stop_waiting_for_recovery(index);
            }
            self.route_events();
        }
    }

    pub(super) fn on_volume_locked(&mut self, index: u16) {
        if !self.store.volumes[index].is_hung() {
            reached!("chunkserver.volume_locked");
            self.take_out_of_service(index);
        }
    }

    fn on_volume_hung(&mut self, index: u16) {
        reached!("chunkserver.volume_hung");
        self.take_out_of_service(index);
    }

    fn take_out_of_service(&mut self, index: u16) {
        self.store.volumes[index].set_hung(true);
        self.cx.out.locks.copy_payloads(index);
        let description = self.describe_hang(index);
        self.cx.out.note(Level::Alarm, description);
        let is_on_volume =
            |chunk: &ChunkId| self.store.replicas.get(chunk).is_some_and(|r| r.volume == index);
        let open: Vec<ChunkId> = self.store.replicas.open().iter().copied().filter(is_on_volume).collect();
        for chunk in open {
            self.store.fail_stream(
                &mut self.cx,
                chunk,
                ChunkError::Disk { chunk, error: "the disk hangs or is locked".into() },
            );
        }
        self.reads.fail_hung_reads(&mut self.cx, &self.store);
        self.route_events();
        self.session.skip_hung_volume(&mut self.cx, &self.store, index);
        self.report_volumes();
        self.reports.skip_hung_volume(&mut self.cx, &mut self.store, index);
        self.with_jobs(|jobs, env| jobs.on_volume_hung(env, index));
        self.halt_if_closed();
    }

    fn on_volume_responding(&mut self, index: u16) {
        reached!("chunkserver.volume_responds");
        self.store.volumes[index].set_hung(false);
        if self.store.condition(&self.cx, index) == VolumeCondition::Locked {
            // The volumes recover together, because they may hold replicas of the same chunk.
            reached!("recovery.restarts_with_key");
            let text = format!("{} is unlocked; restarting to use it", self.volume_name(index));
            self.cx.out.note(Level::Warn, text);
            self.cx.restarts |= !self.cx.stopping;
            return self.on_shutdown();
        }
        let outcome = if self.store.volumes.failures().any(|(failed, _)| failed == index) {
            "; restart the chunkserver to use it"
        } else {
            ", and is back in service"
        };
        let text = format!("{} responds again{outcome}", self.volume_name(index));
        self.cx.out.note(Level::Warn, text);
        self.report_volumes();
    }

    /// Gives up a volume that hangs at startup, if that lets others serve: the chunkserver registers only
    /// after all recoveries.
    fn stop_waiting_for_recovery(&mut self, index: u16) {
        let may_serve = |volume: &Volume| volume.serves_reads() || volume.is_starting() && !volume.is_hung();
        if self.store.volumes[index].is_starting() && self.store.volumes.iter().any(may_serve) {
            reached!("recovery.volume_hung");
            self.abandon_recovery(index, &DiskError::Io("its disk hangs".into()));
        }
    }

    /// Gives up a volume that is locked at startup, if another one can say which server this is.
    fn stop_waiting_for_key(&mut self, index: u16) {
        let may_serve = |other: u16| {
            let volume = &self.store.volumes[other];
            volume.serves_reads() || self.recoveries.has_read_identity(other) && !volume.is_hung()
        };
        if self.store.volumes[index].is_starting() && (0..self.cx.setup.volumes).any(may_serve) {
            self.abandon_recovery(index, &DiskError::Locked);
        }
    }

    /// Sends the volumes' conditions to the master at once, and then a block report.
    fn report_volumes(&mut self) {
        if self.cx.session_id().is_some() {
            self.cx.emit(Event::HeartbeatDue);
            self.cx.emit(Event::ReportDue);
            self.route_events();
        }
    }

    pub(super) fn describe_hang(&self, index: u16) -> String {
        if self.cx.out.locks.is_locked(index) {
            return format!(
                "{} is locked: the kernel lacks its key ({}). Its data is intact, and it is out of service \
                until the key returns",
                self.volume_name(index),
                self.cx.encryption(index).unwrap_or_default()
            );
        }
        format!(
            "{} hangs: a disk operation has not completed for {} s. The volume is out of service until it \
            responds; check the disk and the kernel's log",
            self.volume_name(index),
            self.cx.out.watch.oldest(index).as_ms() / 1_000
        )
    }

    fn volume_name(&self, index: u16) -> String {
        match self.cx.setup.paths.get(usize::from(index)) {
            Some(path) => format!("volume {index} ({path})"),
            None => format!("volume {index}"),
        }
    }
}
