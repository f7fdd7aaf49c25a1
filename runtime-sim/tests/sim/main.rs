//! Tests of the simulator itself, mostly with toy state machines.
#![allow(missing_docs, unreachable_pub)]

mod disk;
mod late_messages;
mod masters;
mod network;
mod record;
mod recovery_check;
mod runs;
mod smoke;
mod toy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use cairn_core::client::{ClientRequest, ClientResponse};
use cairn_core::config::{ChunkserverConfig, ClientConfig, MasterConfig};
use cairn_core::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult};
use cairn_core::id::{
    Address, BootId, CallId, ChunkId, ChunkVersion, ClientId, ClusterId, ConnId, Durability, HandleId, OpId,
    Peer, ProcessId, RequestId, ServerId, SessionId, VolumeId, WriterId,
};
use cairn_core::machine::{Effect, Effects, Input, Machine, WakeReason};
use cairn_core::master::Master;
use cairn_core::message::{
    AppendMessage, Grant, Identity, MasterReply, MasterRequest, MasterStatus, Member, Message, ReadMessage,
    StorageOptions,
};
use cairn_core::payload::Payload;
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time};
use runtime_sim::record::{EventDetails, FaultTarget, Record};
use runtime_sim::{
    ClientHandle, Crash, DamageKind, DiskFaults, FaultCounts, Link, NodeState, Options, Outcome,
    RecoveryCheck, SecondCrash, TraceMode, World, run,
};

use self::toy::*;
