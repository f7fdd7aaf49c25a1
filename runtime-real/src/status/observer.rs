//! Polls the master's state machine every few seconds, as a client would, and caches the result. The load on
//! the master is therefore independent of the number of viewers.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use cairn_core::access::{Proof, Role};
use cairn_core::error::MasterError;
use cairn_core::id::{Address, ClientId, RequestId};
use cairn_core::message::{ClusterStatus, Identity, MasterReply, MasterRequest, Message};
use cairn_node::mailbox::Caller;
use cairn_node::membership::Membership;
use serde_json::Value;

use super::history::History;
use super::{Remote, cluster_json};
use crate::grpc::Calls;

/// The polling interval, and the shorter one after a failure, which is usual during startup.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A result older than this is no longer served.
const STALE_AFTER: Duration = Duration::from_secs(10);

/// The latest cluster status and its history.
#[derive(Debug)]
pub(crate) struct Observer {
    observed: Mutex<State>,
    /// The credentials with which a follower connects to the leader.
    membership: Membership,
}

#[derive(Debug)]
struct State {
    history: History,
    latest: Result<Sample, String>,
    at: Instant,
    /// The leader, while this master follows one.
    leader: Option<(Address, Remote)>,
}

#[derive(Debug)]
struct Sample {
    status: ClusterStatus,
    /// The time of the poll, in milliseconds since the Unix epoch.
    at_ms: u64,
}

impl Observer {
    pub(crate) fn new(membership: Membership) -> Observer {
        let latest = Err("starting".to_owned());
        let observed = State { history: History::new(), latest, at: Instant::now(), leader: None };
        Observer { observed: Mutex::new(observed), membership }
    }

    /// Returns a client for the leader, if this master is a follower.
    pub(super) fn leader(&self) -> Option<Remote> {
        let observed = self.observed.lock().unwrap_or_else(PoisonError::into_inner);
        if observed.at.elapsed() > STALE_AFTER {
            return None;
        }
        observed.leader.as_ref().map(|(_, remote)| remote.clone())
    }

    fn record(&self, result: Result<ClusterStatus, MasterError>) {
        let mut observed = self.observed.lock().unwrap_or_else(PoisonError::into_inner);
        observed.at = Instant::now();
        let leader = result.as_ref().err().and_then(MasterError::leader);
        if leader.as_ref() != observed.leader.as_ref().map(|(address, _)| address) {
            let remote =
                leader.as_ref().and_then(|at| Remote::known_as(&[at.to_string()], &self.membership).ok());
            observed.leader = leader.zip(remote);
        }
        observed.latest = result.map_err(|error| error.to_string()).map(|status| {
            observed.history.record(&status);
            let at_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
            Sample { status, at_ms }
        });
    }

    /// Returns the status document, with the history for the index `span` into [`MINUTES`](super::MINUTES),
    /// or the reason why there is none.
    pub(super) fn document(&self, span: usize) -> Result<Value, String> {
        let observed = self.observed.lock().unwrap_or_else(PoisonError::into_inner);
        let age = observed.at.elapsed();
        if age > STALE_AFTER {
            return Err(format!("the master's state machine has not responded for {} s", age.as_secs()));
        }
        let Sample { status, at_ms } = observed.latest.as_ref().map_err(Clone::clone)?;
        let mut state = cluster_json(status);
        if status.access.is_some() {
            remove_paths(&mut state["usage"]);
        }
        observed.history.add_to(&mut state, status, span);
        let (total, free) = status.space();
        let totals = [
            ("at_ms", *at_ms),
            ("total_bytes", total),
            ("free_bytes", free),
            ("file_bytes", status.file_bytes),
            ("trash_bytes", status.trash_bytes),
            ("upload_bytes", status.upload_bytes),
        ];
        totals.into_iter().for_each(|(name, value)| state[name] = value.into());
        Ok(state)
    }
}

/// The observer polls as root, and serves peers that have not authenticated. That reveals nothing new in a
/// cluster without authentication, where any peer can act as root.
fn remove_paths(usage: &mut Value) {
    for list in ["largest", "nearly_full"] {
        let entries = usage.get_mut(list).and_then(Value::as_array_mut);
        entries.into_iter().flatten().for_each(|entry| entry["path"] = Value::Null);
    }
}

/// Polls until aborted.
pub(crate) async fn observe(calls: Calls, observer: Arc<Observer>) {
    loop {
        let result = fetch_status(&calls).await;
        let pause = if result.is_ok() { POLL_INTERVAL } else { RETRY_INTERVAL };
        observer.record(result);
        tokio::time::sleep(pause).await;
    }
}

async fn fetch_status(calls: &Calls) -> Result<ClusterStatus, MasterError> {
    let identity = Identity { user: "root".into(), groups: Vec::new() };
    let body = MasterRequest::ClusterStatus;
    let request = Message::MasterRequest {
        client: ClientId(0),
        stale_ms: 0,
        age_ms: 0,
        writer_hosts: Vec::new(),
        request: RequestId(0),
        identity,
        body,
        time: None,
    };
    let proof = Proof { role: Role::Master, name: "master".into(), joined: 0 };
    let caller = Caller { proof: Some(Arc::new(proof)), from: None };
    match calls.send_request(&caller, request).await? {
        MasterReply::Cluster(status) => Ok(status),
        other => Err(MasterError::Protocol(format!("unexpected reply to ClusterStatus: {other:?}"))),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::HashMap;

    use cairn_core::id::{ConnId, Peer};
    use cairn_node::mailbox::Sink;
    use cairn_node::outgoing::Inbox;
    use tokio::sync::oneshot;

    use super::super::health::tests::cluster;
    use super::*;

    /// A fake master that replies with a fixed cluster status and records the requests.
    pub(in crate::status) struct Scripted {
        state: Mutex<Result<ClusterStatus, MasterError>>,
        requests: Mutex<Vec<MasterRequest>>,
        sinks: Mutex<HashMap<ConnId, Sink>>,
    }

    impl Scripted {
        pub(in crate::status) fn new(state: Result<ClusterStatus, MasterError>) -> Arc<Scripted> {
            Arc::new(Scripted {
                state: Mutex::new(state),
                requests: Mutex::default(),
                sinks: Mutex::default(),
            })
        }
    }

    impl Inbox for Scripted {
        fn message(&self, from: Peer, message: Message) {
            let (Peer::Conn(conn), Message::MasterRequest { request, body, .. }) = (from, message) else {
                panic!("not a request");
            };
            self.requests.lock().unwrap().push(body.clone());
            let result = match body {
                MasterRequest::ClusterStatus => self.state.lock().unwrap().clone().map(MasterReply::Cluster),
                other => panic!("{other:?}"),
            };
            self.sinks.lock().unwrap().get_mut(&conn).unwrap()(Message::MasterReply { request, result });
        }

        fn lost(&self, peer: Peer) {
            let Peer::Conn(conn) = peer else { panic!("{peer}") };
            self.sinks.lock().unwrap().remove(&conn);
        }

        fn new_conn(&self, caller: &Caller, sink: Sink) -> ConnId {
            assert_eq!(caller.proof.as_ref().unwrap().role, Role::Master);
            let conn = ConnId(self.requests.lock().unwrap().len() as u64);
            self.sinks.lock().unwrap().insert(conn, sink);
            conn
        }

        fn handled(&self) -> oneshot::Receiver<()> {
            oneshot::channel().1
        }
    }

    #[tokio::test]
    async fn unavailable_master_reports_its_reason() {
        let machine = Scripted::new(Ok(cluster(Vec::new())));
        let calls = Calls::new(machine.clone());
        let observer = Observer::new(Membership::None);
        assert_eq!(observer.document(0).unwrap_err(), "starting");
        observer.record(fetch_status(&calls).await);
        assert_eq!(observer.document(0).unwrap()["health"], "replicated");
        *machine.state.lock().unwrap() = Err(MasterError::Unavailable("reading its log".into()));
        observer.record(fetch_status(&calls).await);
        assert!(observer.document(0).unwrap_err().contains("reading its log"));
    }
}
