//! The context that every component gets with each call: settings, identity, time, the outbox and counters.
//!
//! It holds no replica, volume or job.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::ChunkserverSetup;
use super::event::Event;
use super::out::Outbox;
use cairn_core_types::disk::DiskError;
use cairn_core_types::disk_lock::DiskLocks;
use cairn_core_types::erasure::GfKernel;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, ChunkVersion, ClusterId, Peer, ServerId, SessionId};
use cairn_core_types::invariant::Violation;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{AppendMessage, Encryption, FromServer, Medium, Traffic};
use cairn_core_types::rng::Rng;
use cairn_core_types::time::Time;

/// Totals since the process started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    pub(super) damage_found: u64,
    pub(super) damaged_journals: u64,
    /// Replicas made durable after they had been sealed in the page cache.
    pub(super) flushed: u64,
    pub(super) traffic: Traffic,
}

/// The environment of the components.
#[derive(Clone, Debug)]
pub(super) struct Context {
    pub(super) setup: ChunkserverSetup,
    pub(super) rng: Rng,
    pub(super) gf_kernel: GfKernel,
    /// The time of the input being handled.
    pub(super) now: Time,
    /// Whether a shutdown was requested.
    pub(super) stopping: bool,
    /// Whether the chunkserver is stopping unasked, so that its host starts it again.
    pub(super) restarts: bool,
    pub(super) out: Outbox,
    /// 0 until the volumes' identities are read.
    pub(super) server: ServerId,
    /// 0 until learned from a volume or from the master.
    pub(super) cluster: ClusterId,
    pub(super) counters: Counters,
    /// The open session and its master. Only the session component sets this and the lease.
    session: Option<(SessionId, Peer)>,
    lease: Option<Time>,
    /// Empty between two inputs.
    events: Vec<Event>,
    last_key: u64,
    last_read: u64,
}

impl Context {
    pub(super) fn new(setup: ChunkserverSetup) -> Context {
        // The seed may be the same after a restart, so mix in the process id to avoid generating the same ids
        // again.
        let rng = Rng::stream(setup.seed ^ setup.process.0.rotate_left(17), "chunkserver");
        let mut out = Outbox::default();
        out.locks = DiskLocks::new(&setup.encryption);
        Context {
            setup,
            rng,
            gf_kernel: GfKernel::PLAIN,
            now: Time::ZERO,
            stopping: false,
            restarts: false,
            out,
            server: ServerId::NONE,
            cluster: ClusterId::NONE,
            counters: Counters::default(),
            session: None,
            lease: None,
            events: Vec::new(),
            last_key: 0,
            last_read: 0,
        }
    }

    /// Queues an event, which is routed when the calling component returns.
    pub(super) fn emit(&mut self, event: Event) {
        self.events.push(event);
    }

    pub(super) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(super) fn take_events(&mut self) -> Vec<Event> {
        core::mem::take(&mut self.events)
    }

    /// Raises the alarm for a violated invariant. The caller must abandon its operation.
    pub(super) fn report_violation(&mut self, violation: Violation) {
        self.out.note(Level::Alarm, violation.0);
    }

    /// Emits [`Event::VolumeFailed`].
    pub(super) fn fail_volume(&mut self, volume: u16, operation: &'static str, error: &DiskError) {
        self.emit(Event::VolumeFailed { volume, operation, error: error.clone() });
    }

    /// Allocates a key for a local read, a degraded read or a directory scan.
    pub(super) fn next_key(&mut self) -> u64 {
        self.last_key += 1;
        self.last_key
    }

    /// Allocates the number of a read from another chunkserver. Jobs and degraded reads share connections, so
    /// they share these numbers.
    pub(super) fn next_read(&mut self) -> u64 {
        self.last_read += 1;
        self.last_read
    }

    /// The open session, if this chunkserver is registered.
    pub(super) fn session_id(&self) -> Option<SessionId> {
        self.session.as_ref().map(|(id, _)| *id)
    }

    pub(super) fn set_session(&mut self, session: Option<(SessionId, Peer)>) {
        self.session = session;
    }

    /// When the lease expires.
    pub(super) fn lease(&self) -> Option<Time> {
        self.lease
    }

    pub(super) fn extend_lease(&mut self, until: Time) {
        self.lease = self.lease.max(Some(until));
    }

    /// Returns whether this server may commit now.
    pub(super) fn is_leased(&self) -> bool {
        self.lease.is_some_and(|until| self.now < until)
    }

    /// Sends a message to the master. Without a session the message is dropped, since the next registration
    /// reports the full state.
    pub(super) fn send_to_master(&mut self, message: FromServer) {
        if let Some((_, master)) = &self.session {
            self.out.send(master.clone(), message);
        }
    }

    pub(super) fn send_failed(&mut self, to: Peer, chunk: ChunkId, version: ChunkVersion, error: ChunkError) {
        let server = self.server;
        self.out.send(to, AppendMessage::Failed { chunk, version, server, error });
    }

    /// Returns the encryption of a volume, if it is known.
    pub(super) fn encryption(&self, index: u16) -> Option<Encryption> {
        self.setup.encryption.get(usize::from(index)).copied().flatten()
    }

    /// Returns whether a volume is backed by RAM.
    pub(super) fn is_memory(&self, index: u16) -> bool {
        self.setup.media.get(usize::from(index)) == Some(&Some(Medium::Ram))
    }

    /// Returns whether volume `index` survives a reboot and volume `other` does not.
    pub(super) fn is_more_durable(&self, index: u16, other: u16) -> bool {
        !self.is_memory(index) && self.is_memory(other)
    }
}

/// Random state, counters and the numbers still to be allocated are left out: see `fingerprint.rs`.
impl Hash for Context {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Context {
            setup,
            rng: _,
            gf_kernel: _,
            now,
            stopping,
            restarts: _,
            out,
            server,
            cluster,
            counters: _,
            session,
            lease,
            events: _,
            last_key: _,
            last_read: _,
        } = self;
        (setup.boot, setup.process, now, stopping, server, cluster, session, lease).hash(state);
        out.in_flight().for_each(|continuation| continuation.hash(state));
    }
}
