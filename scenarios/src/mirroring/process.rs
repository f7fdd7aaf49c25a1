//! Runs the real mirror as a process that can be killed or paused before any of its calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use cairn_core::client::mirror::{
    CycleOptions, CycleReport, Endpoint, MirrorError, MirrorOptions, run_cycle,
};
use cairn_core::client::{Caller, ClientRequest, ClientResult};
use cairn_core::error::ClientError;
use cairn_core::message::{MasterRequest, StandbyAction};
use cairn_core::time::Span;
use runtime_sim::ClientHandle;

use super::Context;
use super::tree::{self, Detail};
use crate::cluster::lock;

const POLL_INTERVAL: Span = Span::from_ms(20);

#[derive(Clone, Copy)]
pub(super) struct Direction {
    pub(super) source: &'static str,
    pub(super) target: &'static str,
}

#[derive(Clone)]
pub(super) struct Process {
    context: Context,
    client: ClientHandle,
    direction: Direction,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    /// The process is paused while this is zero.
    allowed_calls: AtomicU64,
    is_killed: AtomicBool,
    has_ended: AtomicBool,
}

impl Process {
    /// Returns a process that pauses after `allowed_calls`.
    pub(super) fn new(
        context: &Context,
        client: &ClientHandle,
        direction: Direction,
        allowed_calls: u64,
    ) -> Process {
        let state = Arc::new(State { allowed_calls: allowed_calls.into(), ..State::default() });
        Process { context: context.clone(), client: client.clone(), direction, state }
    }

    pub(super) async fn run(self, options: MirrorOptions) -> Result<CycleReport, MirrorError> {
        let source = Endpoint { caller: &self, path: self.direction.source };
        let target = Endpoint { caller: &self, path: self.direction.target };
        let result =
            run_cycle(source, target, CycleOptions { mirror: options, ..CycleOptions::default() }, |_| {})
                .await;
        self.state.has_ended.store(true, Relaxed);
        result
    }

    /// Waits until the process has paused or ended. Some of its calls may still be in flight.
    pub(super) async fn until_paused(&self) {
        while self.state.allowed_calls.load(Relaxed) > 0 && !self.state.has_ended.load(Relaxed) {
            self.context.world.sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn resume(&self) {
        self.state.allowed_calls.store(u64::MAX, Relaxed);
    }

    pub(super) fn kill(&self) {
        self.state.is_killed.store(true, Relaxed);
        self.context.world.kill_and_restart(self.client.name());
        self.resume();
    }
}

impl Caller for Process {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        while self.state.allowed_calls.load(Relaxed) == 0 {
            self.context.world.sleep(POLL_INTERVAL).await;
        }
        self.state.allowed_calls.fetch_sub(1, Relaxed);
        if self.state.is_killed.load(Relaxed) {
            return Err(ClientError::Closed);
        }
        // The source deletes its snapshot while the standby may still show it, so the checker reads it now.
        if let ClientRequest::As { request, .. } = &request
            && let ClientRequest::Master(MasterRequest::Standby {
                action: StandbyAction::Begin { next, .. },
                ..
            }) = &**request
        {
            let path = format!("{}/.snapshot/{next}", self.direction.source);
            let snapshot = tree::read(&self.client, &path, Detail::Everything).await?;
            lock(&self.context.snapshots).push((next.clone(), snapshot));
        }
        self.client.call(request).await
    }
}
