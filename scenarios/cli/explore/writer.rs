//! Scripted writers: a client's stream to one chunk, reduced to its choices.
//!
//! A writer opens its granted chunk and sends its records at once. It may resend, reopen and request the seal
//! at any time, as often as the model allows. Bytes that were acknowledged to it must never be lost.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::id::{Address, ClientId, Durability, Peer, RequestId, UploadId, WriterId};
use cairn_core::message::{
    AppendMessage, Grant, MasterReply, MasterRequest, Message, SealedChunk, StorageOptions,
};
use cairn_core::payload::Payload;

use scenarios::cluster::root;

/// Bytes of one record.
pub(super) const RECORD: u64 = 8;

/// A spontaneous action of a writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Act {
    /// Open the chunk and send all records.
    Start,
    /// Resend the unacknowledged records on the same connection.
    Resend,
    /// Reopen the chunk on the current connection, and resend everything.
    Reopen,
    /// Ask the master to seal the chunk, or retry that after the connection broke.
    Seal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// During setup: requests the upload and then the chunk.
    Requesting,
    /// Has the grant.
    Ready,
    /// Asked for the seal.
    Sealing,
    Sealed(SealedChunk),
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Writer {
    /// Writer 0 owns the upload. The others share its grant.
    pub(super) number: u8,
    records: u8,
    stage: Stage,
    started: bool,
    upload: UploadId,
    pub(super) grant: Option<Arc<Grant>>,
    /// The length that was acknowledged to the writer as committed.
    pub(super) acked: u64,
    resends: u8,
    reopens: u8,
    seals: bool,
    backwards: bool,
}

/// The byte that a writer's record consists of.
pub(super) fn byte(writer: u8, record: u64) -> u8 {
    b'a' + writer * 8 + record as u8 - 1
}

/// The first `length` bytes of a writer's stream.
pub(super) fn content(writer: u8, length: u64) -> Vec<u8> {
    (0..length).map(|at| byte(writer, at / RECORD + 1)).collect()
}

/// How a writer is set up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Script {
    pub(super) records: u8,
    pub(super) resends: u8,
    pub(super) reopens: u8,
    pub(super) seals: bool,
    /// Sends the last record first, as if the others had been lost in transit.
    pub(super) backwards: bool,
}

impl Writer {
    pub(super) fn new(number: u8, script: Script) -> Writer {
        let Script { records, resends, reopens, seals, backwards } = script;
        let stage = Stage::Requesting;
        let upload = UploadId(0);
        let grant = None;
        Writer {
            number,
            records,
            stage,
            started: false,
            upload,
            grant,
            acked: 0,
            resends,
            reopens,
            seals,
            backwards,
        }
    }

    fn request_to_master(&self, request: u64, body: MasterRequest) -> (Peer, Message) {
        let message = Message::MasterRequest {
            client: ClientId(u64::from(self.number) + 1),
            stale_ms: 0,
            age_ms: 0,
            writer_hosts: Vec::new(),
            request: RequestId(request),
            identity: root(),
            body,
            time: None,
        };
        (Peer::Dial(Address::new("master")), message)
    }

    /// The first request: an upload with these options.
    pub(super) fn begin(&self, replication: u8, quorum: u8, durability: Durability) -> (Peer, Message) {
        let options = StorageOptions { replication, quorum, chunk_bytes: 4096, durability };
        self.request_to_master(
            1,
            MasterRequest::BeginUpload { path: "/f".into(), replace: false, mode: 0o644, options },
        )
    }

    /// Takes over another writer's grant.
    pub(super) fn adopt(&mut self, other: &Writer) {
        self.upload = other.upload;
        self.grant.clone_from(&other.grant);
        self.stage = Stage::Ready;
    }

    /// Returns the writer's possible actions, other than retrying the seal. It may still send records after
    /// the seal was requested and confirmed. They arrive at once, and model records that were sent earlier
    /// and delayed.
    pub(super) fn acts(&self) -> impl Iterator<Item = Act> {
        let granted = self.stage != Stage::Requesting;
        [
            (granted && !self.started, Act::Start),
            (self.started && self.resends > 0, Act::Resend),
            (self.started && self.reopens > 0, Act::Reopen),
            (self.stage == Stage::Ready && self.seals, Act::Seal),
        ]
        .into_iter()
        .filter_map(|(is_possible, act)| is_possible.then_some(act))
    }

    /// Returns whether the writer is waiting for the master's response.
    pub(super) fn is_sealing(&self) -> bool {
        self.stage == Stage::Sealing
    }

    /// Returns the seal that the master reported to the writer.
    pub(super) fn sealed(&self) -> Option<SealedChunk> {
        match self.stage {
            Stage::Sealed(sealed) => Some(sealed),
            _ => None,
        }
    }

    /// Performs an action and returns the messages to send.
    pub(super) fn act(&mut self, act: Act) -> Vec<(Peer, Message)> {
        let Some(grant) = self.grant.clone() else { return Vec::new() };
        match act {
            Act::Start => {
                self.started = true;
                self.stream(&grant, true)
            }
            Act::Resend => {
                self.resends -= 1;
                self.stream(&grant, false)
            }
            Act::Reopen => {
                self.reopens -= 1;
                self.stream(&grant, true)
            }
            Act::Seal => {
                self.stage = Stage::Sealing;
                let upload = self.upload;
                let chunk = grant.chunk;
                let version = grant.version;
                vec![
                    self.request_to_master(
                        3,
                        MasterRequest::SealChunk { upload, chunk, version, length: None },
                    ),
                ]
            }
        }
    }

    /// Sends all records. The writer ignores the acknowledgements that it has seen, because in reality they
    /// could still be in flight.
    fn stream(&self, grant: &Grant, open: bool) -> Vec<(Peer, Message)> {
        let to = Peer::Dial(grant.addresses[0].clone());
        let writer = WriterId(u64::from(self.number) + 1);
        let mut sends = Vec::new();
        if open {
            sends
                .push((to.clone(), AppendMessage::Open { grant: grant.clone(), position: 0, writer }.into()));
        }
        let mut records: Vec<u64> = (1..=u64::from(self.records)).collect();
        if self.backwards {
            records.reverse();
        }
        for record in records {
            let bytes = Bytes::from(vec![byte(self.number, record); RECORD as usize]);
            let message = AppendMessage::Data {
                chunk: grant.chunk,
                version: grant.version,
                writer,
                record,
                committed: 0,
                payload: Payload::new((record - 1) * RECORD, bytes),
            };
            sends.push((to.clone(), message.into()));
        }
        sends
    }

    pub(super) fn on_message(&mut self, message: &Message) -> Vec<(Peer, Message)> {
        match message {
            Message::Append(AppendMessage::Committed { end, .. }) => self.acked = self.acked.max(*end),
            Message::MasterReply { result: Ok(MasterReply::Upload { upload, .. }), .. } => {
                self.upload = *upload;
                let body = MasterRequest::OpenChunk { upload: *upload, ordinal: 0, avoid: Vec::new() };
                return vec![self.request_to_master(2, body)];
            }
            Message::MasterReply { result: Ok(MasterReply::Grant(grant)), .. } => {
                self.grant = Some(Arc::new(grant.clone()));
                self.stage = Stage::Ready;
            }
            Message::MasterReply { result: Ok(MasterReply::Sealed(sealed)), .. } => {
                self.stage = Stage::Sealed(*sealed);
            }
            _ => {}
        }
        Vec::new()
    }
}
