//! A mock chunkserver that reports replicas of all chunks but stores nothing.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_core::id::{Address, BootId, ClusterId, ConnId, Peer, ProcessId, ServerId, VolumeId};
use cairn_core::message::{
    FromServer, Message, ReplicaReport, ReplicaState, SealedChunk, ToServer, VolumeStatus,
};
use cairn_node::mailbox::{Caller, Sink};
use cairn_node::outgoing::{Inbox, Outgoing};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::AbortHandle;

use super::catalog_builder::CatalogSpec;

/// Replicas per block report message, as on a real chunkserver.
const REPLICAS_PER_MESSAGE: u64 = 1_000;
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Forwards the master's messages to the mock server.
#[derive(Clone, Debug)]
struct MasterInbox(mpsc::UnboundedSender<ToServer>);

impl Inbox for MasterInbox {
    fn message(&self, _: Peer, message: Message) {
        if let Message::ToServer(message) = message {
            // The receiver may have been dropped.
            let _ = self.0.send(message);
        }
    }

    fn lost(&self, _: Peer) {}

    fn new_conn(&self, _: &Caller, _: Sink) -> ConnId {
        ConnId(0)
    }

    fn handled(&self) -> oneshot::Receiver<()> {
        oneshot::channel().1
    }
}

struct Session {
    master: Address,
    outgoing: Outgoing<MasterInbox>,
    volume: VolumeStatus,
    heartbeats: u64,
}

impl Session {
    fn send_to_master(&mut self, message: FromServer) {
        self.outgoing.send(self.master.clone(), Message::FromServer(message));
    }

    fn send_heartbeat(&mut self) -> u64 {
        self.heartbeats += 1;
        let sequence = self.heartbeats;
        let acked = self.heartbeats - 1;
        let volumes = vec![self.volume];
        self.send_to_master(FromServer::Heartbeat {
            sequence,
            acked,
            volumes,
            load: 0,
            traffic: None,
            written: None,
            pace: None,
            scrubs: Vec::new(),
        });
        sequence
    }
}

/// The mock chunkserver. It stops sending heartbeats when dropped.
pub(super) struct Server {
    session: Arc<Mutex<Session>>,
    inbox: mpsc::UnboundedReceiver<ToServer>,
    heartbeat_task: AbortHandle,
    reports: u64,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.heartbeat_task.abort();
    }
}

impl Server {
    /// Registers a chunkserver whose id is `number`.
    pub(super) async fn register(master: &str, number: u64) -> Result<Server> {
        let (sender, inbox) = mpsc::unbounded_channel();
        let free = 1 << 50;
        let volume = VolumeStatus {
            volume: VolumeId(number),
            total_bytes: free,
            free_bytes: free,
            writable: true,
            condition: None,
            quarantine_bytes: 0,
            medium: None,
            encryption: None,
            compression_saved_bytes: 0,
        };
        let outgoing = Outgoing::new(MasterInbox(sender));
        let mut session = Session { master: Address::new(master), outgoing, volume, heartbeats: 0 };
        session.send_to_master(FromServer::Register {
            server: ServerId(number),
            cluster: Some(ClusterId(1)),
            boot: BootId(number),
            process: ProcessId(number),
            address: Address::new(&format!("127.0.0.1:{number}")),
            rack: String::new(),
            volumes: vec![volume],
            obeyed: None,
            lineage: None,
            knows: 0,
            paths: Vec::new(),
        });
        let session = Arc::new(Mutex::new(session));
        let heartbeat_session = session.clone();
        let heartbeat_task = tokio::spawn(async move {
            loop {
                tokio::time::sleep(HEARTBEAT).await;
                heartbeat_session.lock().await.send_heartbeat();
            }
        });
        let mut server = Server { session, inbox, heartbeat_task: heartbeat_task.abort_handle(), reports: 0 };
        server.wait_for(|message| matches!(message, ToServer::Registered { .. })).await?;
        Ok(server)
    }

    async fn wait_for(&mut self, is_expected: impl Fn(&ToServer) -> bool) -> Result<()> {
        while !is_expected(&self.inbox.recv().await.context("the master ended the session")?) {}
        Ok(())
    }

    /// Sends a block report of all chunks, and returns when the master has processed it.
    pub(super) async fn report(&mut self, spec: CatalogSpec) -> Result<()> {
        self.reports += 1;
        let mut from = 0;
        let chunks = spec.chunks();
        while from < chunks {
            let to = chunks.min(from + REPLICAS_PER_MESSAGE);
            let mut session = self.session.lock().await;
            let volume = session.volume.volume;
            let replica = |number| {
                let SealedChunk { chunk, version, length, crc } = spec.sealed(number);
                ReplicaReport { chunk, volume, version, length, crc, state: ReplicaState::Sealed }
            };
            let replicas = (from..to).map(replica).collect();
            session.send_to_master(FromServer::BlockReport {
                report: self.reports,
                replicas,
                last: to == chunks,
            });
            from = to;
        }
        let last = self.session.lock().await.send_heartbeat();
        let is_response = |message: &ToServer| matches!(message, ToServer::HeartbeatAck { sequence, .. } if *sequence >= last);
        self.wait_for(is_response).await
    }
}
