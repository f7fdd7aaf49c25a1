//! Runs the production mirror as a process that can be paused before any of its calls.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use cairn_core::client::mirror::{
    CycleOptions, CycleReport, Endpoint, MirrorError, MirrorOptions, Patterns, run_cycle,
};
use cairn_core::client::{Caller, ClientRequest, ClientResponse, ClientResult};
use cairn_core::error::ClientError;
use cairn_core::id::HandleId;
use cairn_core::message::{MasterRequest, StandbyAction};

use super::lag::Origin;
use crate::file_system::MirrorSettings;
use crate::file_system::environment::{Failure, Pending};
use crate::file_system::session::Library;

pub(super) type CycleResult = Result<CycleReport, MirrorError>;

pub(super) struct Process {
    client: Library,
    /// What is known about the age of its snapshots before it takes one.
    pub(super) start: Option<Origin>,
    log: Mutex<Log>,
}

/// What the process has done.
#[derive(Default)]
pub(super) struct Log {
    /// The process is paused while this is zero.
    allowed_calls: u32,
    calls_in_flight: u32,
    paused: Vec<Waker>,
    /// The path and name of each snapshot that it has asked for.
    pub(super) snapshots: Vec<(String, String)>,
    /// Whether it has claimed its standby.
    pub(super) has_claimed: bool,
    /// A change that may still take effect.
    pub(super) unknown: Option<ClientError>,
    handles: BTreeSet<HandleId>,
    /// Whether a request has failed for another reason than a rejection.
    pub(super) was_disturbed: bool,
}

/// Takes a path, and whether it is a directory.
type Matcher = dyn Fn(&str, bool) -> bool + Send + Sync;

/// The patterns that leave out one name at every depth, or everything.
pub(super) struct Exclusion {
    texts: BTreeSet<String>,
    matches: Box<Matcher>,
}

impl Exclusion {
    pub(super) fn new(name: Option<&str>) -> Exclusion {
        let texts = BTreeSet::from_iter(name.map(String::from));
        let names = texts.clone();
        let matches = move |path: &str, _| {
            names.iter().any(|name| name == "*" || path.rsplit('/').next() == Some(name))
        };
        Exclusion { texts, matches: Box::new(matches) }
    }

    pub(super) fn patterns(&self) -> Option<Patterns<'_>> {
        (!self.texts.is_empty()).then_some(Patterns { texts: &self.texts, matches: &*self.matches })
    }
}

impl Process {
    pub(super) fn new(client: Library, start: Option<Origin>) -> Process {
        Process { client, start, log: Mutex::default() }
    }

    pub(super) fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn cycle(
        &self,
        source: String,
        target: String,
        settings: &MirrorSettings,
    ) -> CycleResult {
        let MirrorSettings {
            keep, rewind, resync, restart, allow_empty, spares_history, batch_entries, ..
        } = *settings;
        let exclusion = Exclusion::new(settings.exclude.as_deref());
        let mirror =
            MirrorOptions { keep, rewind, allow_empty, restart, batch_entries: batch_entries.max(1).into() };
        let options = CycleOptions {
            mirror,
            resync,
            spares_history,
            batch_bytes: None,
            patterns: exclusion.patterns(),
        };
        run_cycle(
            Endpoint { caller: self, path: &source },
            Endpoint { caller: self, path: &target },
            options,
            |_| {},
        )
        .await
    }

    /// Closes what a paused process has open, as its death would.
    pub(super) async fn kill(&self) {
        let handles = std::mem::take(&mut self.log().handles);
        for handle in handles {
            // One of the two fits the handle.
            let _ = self.client.call(ClientRequest::Abort { handle }).await;
            let _ = self.client.call(ClientRequest::Release { handle }).await;
        }
    }

    /// Lets a cycle make more calls. Returns `None` if it has paused, with no call in flight.
    pub(super) async fn advance(
        &self,
        cycle: &mut Pending<'_, CycleResult>,
        calls: u32,
    ) -> Option<CycleResult> {
        self.log().allowed_calls = calls;
        let paused = std::mem::take(&mut self.log().paused);
        paused.into_iter().for_each(Waker::wake);
        poll_fn(|context| match cycle.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending if self.log().is_paused() => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        })
        .await
    }
}

impl Log {
    fn is_paused(&self) -> bool {
        self.allowed_calls == 0 && self.calls_in_flight == 0 && !self.paused.is_empty()
    }

    /// Returns whether a call may begin.
    fn admit(&mut self, waker: &Waker) -> Poll<()> {
        let Some(rest) = self.allowed_calls.checked_sub(1) else {
            self.paused.push(waker.clone());
            return Poll::Pending;
        };
        self.allowed_calls = rest;
        self.calls_in_flight += 1;
        Poll::Ready(())
    }
}

/// Returns whether a call can change something, and notes a snapshot that it takes.
fn inspect(request: &ClientRequest, log: &mut Log) -> bool {
    match request {
        ClientRequest::As { request, .. } => inspect(request, log),
        ClientRequest::Master(MasterRequest::CreateSnapshot { path, name }) => {
            log.snapshots.push((path.clone(), name.clone()));
            true
        }
        ClientRequest::Master(request) => {
            matches!(request, MasterRequest::Standby { .. } | MasterRequest::DeleteSnapshot { .. })
        }
        // These reach only the working tree.
        _ => false,
    }
}

impl Caller for Process {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        poll_fn(|context| self.log().admit(context.waker())).await;
        let is_visible = inspect(&request, &mut self.log());
        let closed = if let ClientRequest::Release { handle } | ClientRequest::Close { handle } = request {
            Some(handle)
        } else {
            None
        };
        let is_claim = matches!(
            request,
            ClientRequest::Master(MasterRequest::Standby { action: StandbyAction::Claim, .. })
        );
        let result = self.client.call(request).await;
        let mut log = self.log();
        log.has_claimed |= is_claim && result.is_ok();
        log.calls_in_flight -= 1;
        log.handles.retain(|handle| Some(*handle) != closed);
        if let Ok(ClientResponse::Opened { handle, .. } | ClientResponse::Created { handle, .. }) = &result {
            log.handles.insert(*handle);
        }
        match result.as_ref().map_err(|error| Failure::of_change(error.clone())) {
            Err(Failure::Unknown(error)) if is_visible => log.unknown = Some(error),
            Err(Failure::Unknown(_) | Failure::NoEffect(_)) => log.was_disturbed = true,
            _ => {}
        }
        result
    }
}
