//! Directed tests, each of which scripts one failure scenario from start to end.

mod counterexamples;
mod cut_off;
mod damage;
mod degraded;
mod duties;
mod encryption;
mod failover;
mod fixture;
mod guarantees;
mod holes;
mod hung_disks;
mod isolated;
mod limits;
mod links;
mod logs;
mod lost_quorum;
mod marks;
mod masters;
mod memory;
mod moved_masters;
mod removed;
mod restart;
mod restore;
mod scripted_peer;
mod scrubbing;
mod slow;
mod split_brain;
mod streams;

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::Poll;

use bytes::Bytes;
use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::client::{AppendMode, ClientRequest, ClientResponse};
use cairn_core::config::{ChunkserverConfig, ClientConfig, MasterConfig};
use cairn_core::error::{ChunkError, ClientError, MasterError};
use cairn_core::id::{
    Address, BootId, ChunkId, ChunkUuid, ChunkVersion, ClientId, ClusterId, ConnId, Durability, HandleId,
    Incarnation, Peer, ProcessId, RequestId, ServerId, SessionId, UploadId, VolumeId, WriterId,
};
use cairn_core::machine::{Effects, Input, Machine, WakeReason};
use cairn_core::master::catalog::Catalog;
use cairn_core::master::command::{Change, Command};
use cairn_core::master::{Master, MasterCall};
use cairn_core::message::{
    AppendMessage, ClusterStatus, DropReason, FromServer, Grant, Identity, MasterReply, MasterRequest,
    Medium, Member, Message, ReadMessage, ReplicaState, SealedChunk, StorageClass, StorageOptions, ToServer,
    VolumeStatus, Vote,
};
use cairn_core::payload::Payload;
use cairn_core::time::{Span, Time, UnixMs, WallClock};
use runtime_sim::{ClientHandle, DiskFaults, Link, NodeState, Options, TraceMode, World};
use scenarios::checker::{
    ack_durability, claims, convergence, health, live_status, log_agreement, one_primary, tokens, versions,
};
use scenarios::cluster::{Cluster, MASTER, chunk_of, options, root};
use scenarios::defects::{Defect, HAS_MUTANTS, switch};
use scenarios::failovers::{Death, measure};
use scenarios::plan::Target;
use scenarios::plan::shape::{MembersShape, ServerShape, Shape};
use scenarios::violation::Violations;
use scenarios::workload::content::Content;
use scenarios::workload::operation::{Operation, Outcome, Storage};
use scenarios::workload::perform::{RequestResult, master, perform};

use self::fixture::*;
use self::isolated::*;
use self::scripted_peer::*;
