//! Identifies a client's request on its way through the master.

use alloc::string::String;
use alloc::vec::Vec;

use cairn_core_types::id::{ChunkId, ClientId, Peer, RequestId};
use cairn_core_types::message::{Identity, MasterRequest};

/// The open tails that a request waits for before it uses their files.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WaitFor {
    AllTails,
    /// A request that has waited once ignores the tails that were opened since.
    TailsBefore(ChunkId),
}

impl WaitFor {
    pub(crate) fn includes(self, tail: ChunkId) -> bool {
        match self {
            WaitFor::AllTails => true,
            WaitFor::TailsBefore(first_ignored) => tail < first_ignored,
        }
    }
}

/// The same for all attempts of one request, on whichever connection they arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RequestKey {
    pub(crate) client: ClientId,
    pub(crate) request: RequestId,
}

/// The form in which a log record holds its origin.
impl From<RequestKey> for (ClientId, RequestId) {
    fn from(key: RequestKey) -> (ClientId, RequestId) {
        (key.client, key.request)
    }
}

/// The sender of one attempt of a request.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Caller {
    pub(crate) peer: Peer,
    pub(crate) key: RequestKey,
    pub(crate) identity: Identity,
    /// The request opens a tail, and this master has received it before.
    pub(crate) repeats_open_tail: bool,
    /// The names of the host on which the caller wants a replica of the chunk that it opens.
    pub(crate) writer_hosts: Vec<String>,
}

/// A request that waits for a seal or for the length of a tail, and is executed afterwards.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Parked<Request = MasterRequest> {
    pub(crate) caller: Caller,
    pub(crate) body: Request,
}

/// Why a request waits for an open chunk.
///
/// A client that gives up would otherwise blame the master. So the master responds with `Busy` and the
/// reason, once for each kind of obstacle. The client retries, and reports that reason if it times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Obstacle {
    /// The primary has not reported the length.
    Primary,
    /// Too few replicas have voted, or hold the longest prefix.
    Replicas,
    /// The disks of the replicas that have not voted are full.
    NoSpace,
    /// The chunk was open in a restored backup, and may have moved since.
    Restore,
}
