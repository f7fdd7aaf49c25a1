//! Routes each [`Event`] to the components that act on it.
//!
//! The order of effects is part of the protocols. A caller therefore runs [`Chunkserver::route_events`] right
//! after any call that can emit an event, before it calls the next component.

use alloc::vec::Vec;

use super::decode::Decodes;
use super::event::{Event, Waiter};
use super::maintenance::report::{PageRequest, find_replicas};
use super::orders::Jobs;
use super::orders::job::{JobContext, JobEvent};
use super::read::ReadContext;
use super::recovery::{Recoveries, RecoveryContext, RecoveryEnd};
use super::{Chunkserver, pipeline};
use cairn_core_types::disk::{DiskError, DiskResult};
use cairn_core_types::message::ToServer;

impl Chunkserver {
    /// Handles the events that the last call into a component emitted, in order. Events that a handler causes
    /// are handled before the next one.
    pub(super) fn route_events(&mut self) {
        for event in self.cx.take_events() {
            self.route(event);
            self.route_events();
        }
    }

    fn route(&mut self, event: Event) {
        match event {
            Event::VolumeFailed { volume, operation, error } => {
                self.on_volume_failed(volume, operation, &error)
            }
            Event::JournalAdvanced { volume, waiters } => {
                self.wake_waiters(volume, waiters);
                self.store.pump_journal(&mut self.cx, volume);
            }
            Event::JournalIdle { volume } => self.store.pump_journal(&mut self.cx, volume),
            Event::RecordWritten { stream, end } => pipeline::on_ready(&mut self.read_context(), stream, end),
            Event::StreamAdvanced { chunk } => {
                if self.jobs.is_catching_up(chunk) {
                    self.with_jobs(|jobs, env| jobs.on_stream_idle(env, chunk));
                }
            }
            Event::StreamQuiesced { chunk } => self.with_jobs(|jobs, env| jobs.on_stream_idle(env, chunk)),
            Event::ShardRead { read, result } => {
                self.with_decodes(|decodes, env| decodes.on_shard(env, None, read, result))
            }
            Event::ReadFoundDamage { chunk, reason } => self.store.mark_damaged(&mut self.cx, chunk, &reason),
            Event::MasterFileRead(bytes) => self.session.restore(&bytes),
            Event::Recovered => self.session.open_session(&mut self.cx, &self.store, &mut self.guard),
            Event::Registered { session, paged_reports } => {
                self.pipelines.forget_earlier_sessions(session);
                self.reports.begin_session(paged_reports);
                self.heartbeat();
                self.reports.start_report(&mut self.cx, &mut self.store);
            }
            Event::HeartbeatDue => self.heartbeat(),
            Event::ReportDue => self.reports.start_report(&mut self.cx, &mut self.store),
            Event::FailoverCheckDue => {
                self.session.try_another_master(&mut self.cx, &self.store, &mut self.guard)
            }
            Event::PositionWritten => self.session.store_position(&mut self.cx, &self.store),
            Event::Order(order) => self.route_order(*order),
        }
    }

    fn route_order(&mut self, order: ToServer) {
        let Chunkserver { cx, store, quarantine, .. } = self;
        match order {
            ToServer::RequestReport => self.reports.start_report(cx, store),
            ToServer::RequestPage { report, first, ranges } => {
                self.reports.on_page_request(cx, store, PageRequest { report, first, ranges: &ranges })
            }
            ToServer::FindReplicas { chunks } => find_replicas(cx, store, &chunks),
            ToServer::EmptyQuarantine => quarantine.empty_quarantine(cx, store),
            ToServer::Verify { chunk, version } => self.scrubs.on_verify(cx, store, chunk, version),
            ToServer::Confirm { group, sealed } => store.on_confirm(cx, group, sealed),
            ToServer::Measure { chunk, version, question } => {
                pipeline::on_measure(cx, store, chunk, version, question)
            }
            order => self.with_jobs(|jobs, env| jobs.on_order(env, order)),
        }
    }

    pub(super) fn read_context(&mut self) -> ReadContext<'_> {
        ReadContext { cx: &mut self.cx, store: &mut self.store, reads: &mut self.reads }
    }

    pub(super) fn with_decodes(&mut self, call: impl FnOnce(&mut Decodes, &mut ReadContext)) {
        let Chunkserver { cx, store, reads, decodes, .. } = self;
        call(decodes, &mut ReadContext { cx, store, reads });
    }

    pub(super) fn with_jobs(&mut self, call: impl FnOnce(&mut Jobs, &mut JobContext)) {
        let Chunkserver { cx, store, quarantine, pulls, jobs, .. } = self;
        call(jobs, &mut JobContext { cx, store, quarantine, pulls });
    }

    fn with_recoveries<T>(&mut self, call: impl FnOnce(&mut Recoveries, &mut RecoveryContext) -> T) -> T {
        let Chunkserver { cx, store, quarantine, recoveries, .. } = self;
        call(recoveries, &mut RecoveryContext { cx, store, quarantine })
    }

    fn heartbeat(&mut self) {
        let load = (self.store.replicas.open().len() + self.reads.len()) as u32;
        let scrubs = self.scrubs.progress(&self.cx, &self.store);
        self.session.send_heartbeat(&mut self.cx, &mut self.store, load, scrubs);
    }

    /// Takes a volume out of service in every component.
    fn on_volume_failed(&mut self, index: u16, operation: &str, error: &DiskError) {
        let Some(lost) = self.store.close_volume(&mut self.cx, index, operation, error) else { return };
        for chunk in lost {
            self.store.lose_replica(&mut self.cx, chunk, error);
            self.with_jobs(|jobs, env| jobs.abort_job_on(env, chunk, index));
        }
        self.with_jobs(|jobs, env| jobs.abort_jobs_of_volume(env, index));
        self.quarantine.abandon_duplicates(&mut self.cx, &mut self.store, index);
        self.halt_if_closed();
    }

    /// Continues a volume's recovery, and starts what depends on it when it ends.
    pub(super) fn advance_recovery(&mut self, volume: u16, tag: u64, result: DiskResult) {
        let end = self.with_recoveries(|recoveries, env| recoveries.on_recovery(env, volume, tag, result));
        self.after_recovery_step(volume, end);
    }

    /// Fails a volume's recovery without waiting for its disk operations.
    pub(super) fn abandon_recovery(&mut self, volume: u16, error: &DiskError) {
        let end = self.recoveries.abandon(&mut self.cx, volume, error);
        self.after_recovery_step(volume, end);
    }

    fn after_recovery_step(&mut self, volume: u16, end: Option<RecoveryEnd>) {
        self.route_events();
        match end {
            None => return,
            Some(RecoveryEnd::Ready) => self.scrubs.start_scrubbing(&mut self.cx, volume),
            Some(RecoveryEnd::ReadOnly(recovery)) => {
                self.with_recoveries(|_, env| recovery.install_read_only(env, volume))
            }
            Some(RecoveryEnd::Failed) => self.with_recoveries(Recoveries::pass_barrier),
        }
        self.recoveries.check_recovered(&mut self.cx, &self.store);
    }

    /// Resumes all waiters before the next batch or rewrite may start. Otherwise a rewrite could snapshot
    /// state that the remaining waiters are about to change.
    fn wake_waiters(&mut self, index: u16, waiters: Vec<Waiter>) {
        self.store.journals[index].set_waking(true);
        for waiter in waiters {
            match waiter {
                Waiter::None => {}
                Waiter::Ready { stream, end } => {
                    pipeline::on_ready(&mut self.read_context(), stream, end);
                    self.route_events();
                }
                Waiter::Job { chunk, job } => {
                    self.with_jobs(|jobs, env| jobs.on_job_event(env, chunk, job, JobEvent::Journaled))
                }
                Waiter::Duplicate => self.quarantine.on_duplicate_forgotten(&mut self.cx, &mut self.store),
            }
        }
        self.store.journals[index].set_waking(false);
    }
}
