//! Tests of a master's part in a Raft group. The tests script the Raft algorithm and the other masters.

mod consensus;
mod fitness;
mod fixture;
mod members;
mod moves;
mod reads;
mod recovery;
mod roles;
mod split_brain;
mod startup_quorum;
mod transfer;

use alloc::string::ToString;
use alloc::vec;

use bytes::Bytes;

use self::consensus::Scripted;
use self::fixture::*;
use super::fitness::Fitness;
use super::messages::{Envelope, PeerMessage};
use super::peers::PeerStatus;
use super::*;
use crate::caller::{Caller, RequestKey};
use cairn_core_catalog::command::Role;
use cairn_core_testkit::MemoryDisk;
use cairn_core_types::consensus::{DivergedLeader, RaftStatus, Trust};
use cairn_core_types::disk::{DiskError, DiskOk, DiskRequest, DiskResult};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ClientId, ClusterId, ConnId, OpId, Peer, RequestId, ServerId};
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, LogPosition, MasterReply, Message};

/// Prepares one case of a table.
type Setup = fn(&mut Fixture);

const REQUEST_KEY: RequestKey = RequestKey { client: ClientId(1), request: RequestId(1) };
const DIVERGED: Option<DivergedLeader> = Some(DivergedLeader { leader: 1, term: TERM, same: 4 });

fn address(master: u64) -> Address {
    Address::new(&format!("m{master}"))
}

fn conn(n: u64) -> Peer {
    Peer::Conn(ConnId(n))
}

fn user(name: &str) -> Identity {
    Identity { user: name.into(), groups: vec![name.into()] }
}

/// The membership entry of `master` at the address `m{at}`.
fn seat(master: u64, at: u64, role: Role) -> Change {
    Change::SetMaster { master, address: address(at), role }
}

fn raft_message() -> PeerMessage {
    PeerMessage::Raft(Bytes::from_static(b"raft"))
}

fn record(index: u64, change: Change) -> Entry {
    let (op, payload) = Command { origin: None, at: UnixMs(index), change, client_time: None }.encode();
    Entry { index, term: TERM, op, payload: payload.into() }
}

fn caller(name: &str) -> Caller {
    Caller {
        peer: Peer::Conn(ConnId(1)),
        key: REQUEST_KEY,
        identity: user(name),
        repeats_open_tail: false,
        writer_hosts: Vec::new(),
    }
}
