//! Finds the chunkservers that hold a file, or each file of a directory, for schedulers that run tasks beside
//! their data.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use crate::{Caller, ClientRequest, ClientResponse, extents};
use cairn_core_types::blocks::{BlockMerger, BlockServers, data_length};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::Address;
use cairn_core_types::message::{
    Block, BlockServer, FileKind, FilePlan, FileStatus, LocatedEntry, LocatedPage, MasterReply, MasterRequest,
};

/// How often a file that keeps being overwritten is scanned, before a mixture of its versions is returned.
const MAX_SCANS: u32 = 3;

/// A range of a file, and the chunkservers that hold it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BlockLocation {
    /// Where the block begins in the file.
    pub offset: u64,
    /// Its length in bytes, which is never 0.
    pub length: u64,
    /// The chunkservers that hold most of its bytes, best first. Erasure-coded data has one. Empty for a
    /// hole, and while no replica is available.
    pub replicas: Vec<ReplicaLocation>,
    /// Whether some of its bytes have only corrupt replicas, and cannot be decoded from a stripe.
    pub is_corrupt: bool,
}

/// A chunkserver that holds a block.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaLocation {
    /// The host name or IP address in `address`, without brackets.
    pub host: String,
    /// The address that the chunkserver advertises.
    pub address: Address,
    /// The rack of the chunkserver.
    pub rack: String,
}

/// An entry of a directory, and where its data is.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct LocatedStatus {
    /// The attributes, as in a plain listing.
    pub status: FileStatus,
    /// For a regular file, contiguous blocks from offset 0 to `status.length`. They have no replicas if the
    /// caller may not read the file.
    pub blocks: Vec<BlockLocation>,
}

/// Returns the blocks of a regular file that overlap `range`.
///
/// # Errors
/// Fails with [`MasterError::InvalidArgument`] for a symbolic link or a special file.
pub async fn of_file<C: Caller>(
    caller: &C,
    path: &str,
    range: Range<u64>,
) -> Result<Vec<BlockLocation>, ClientError> {
    let mut scans = 0;
    loop {
        let status = match master(caller, MasterRequest::Stat { path: path.into() }).await? {
            MasterReply::Status(status) => status,
            other => return Err(unexpected(&other)),
        };
        if status.directory {
            return Err(MasterError::IsADirectory(path.into()).into());
        }
        if status.kind != FileKind::Regular {
            return Err(MasterError::InvalidArgument(format!("{path} is not a regular file")).into());
        }
        let scan = scan(caller, &status, range.clone()).await?;
        scans += 1;
        if !scan.has_changed || scans == MAX_SCANS {
            return Ok(scan.blocks);
        }
    }
}

/// The state of a listing with blocks.
#[derive(Debug)]
pub struct LocatedPages {
    path: String,
    limit: u32,
    after: Option<String>,
    has_ended: bool,
    /// The master runs an earlier release, so each file takes a request.
    is_master_old: bool,
}

impl LocatedPages {
    /// Starts listing a directory, or one file, with at most `limit` entries per page.
    pub fn new(path: String, limit: u32) -> LocatedPages {
        LocatedPages { path, limit, after: None, has_ended: false, is_master_old: false }
    }

    /// Returns the next page, or `None` after the last. After an error, the same page can be requested again.
    pub async fn next<C: Caller>(&mut self, caller: &C) -> Result<Option<Vec<LocatedStatus>>, ClientError> {
        if self.has_ended {
            return Ok(None);
        }
        let LocatedPage { entries, more, servers, .. } = self.request_page(caller).await?;
        let servers: BlockServers = servers.into_iter().map(|place| (place.server, place)).collect();
        let mut page = Vec::with_capacity(entries.len());
        for LocatedEntry { status, blocks, .. } in entries {
            let blocks = if blocks.is_empty() && data_length(&status) > 0 {
                of_listed_file(caller, &status).await?
            } else {
                blocks.iter().map(|block| located(block, &servers)).collect()
            };
            page.push(LocatedStatus { status, blocks });
        }
        self.has_ended = !more || page.is_empty();
        self.after = page.last().map(|entry| entry.status.path.clone());
        Ok(Some(page))
    }

    async fn request_page<C: Caller>(&mut self, caller: &C) -> Result<LocatedPage, ClientError> {
        let limit = self.limit;
        if !self.is_master_old {
            let request =
                MasterRequest::ListLocated { path: self.path.clone(), after: self.after.clone(), limit };
            match master(caller, request).await {
                Ok(MasterReply::LocatedEntries(page)) => return Ok(page),
                Ok(other) => return Err(unexpected(&other)),
                Err(ClientError::Master(MasterError::Protocol(_))) => self.is_master_old = true,
                Err(error) => return Err(error),
            }
        }
        let request = MasterRequest::List { path: self.path.clone(), after: self.after.clone(), limit };
        match master(caller, request).await? {
            MasterReply::Entries { entries, more } => Ok(LocatedPage::without_blocks(entries, more)),
            other => Err(unexpected(&other)),
        }
    }
}

/// Locates a file for which the listing had no room. One file that is unreadable or lost must not fail the
/// listing.
async fn of_listed_file<C: Caller>(
    caller: &C,
    status: &FileStatus,
) -> Result<Vec<BlockLocation>, ClientError> {
    match scan(caller, status, 0..u64::MAX).await {
        Ok(scan) => Ok(scan.blocks),
        Err(ClientError::Master(
            MasterError::PermissionDenied { .. }
            | MasterError::QuorumLost { .. }
            | MasterError::InvalidArgument(_),
        )) => {
            let block =
                BlockLocation { offset: 0, length: status.length, replicas: Vec::new(), is_corrupt: false };
            Ok(Vec::from([block]))
        }
        Err(error) => Err(error),
    }
}

struct Scan {
    /// They cover the range up to the length in the file's status, even if the file has changed.
    blocks: Vec<BlockLocation>,
    /// Whether the file was overwritten or freed since its status was read.
    has_changed: bool,
}

async fn scan<C: Caller>(caller: &C, status: &FileStatus, range: Range<u64>) -> Result<Scan, ClientError> {
    let end = range.end.min(status.length);
    let mut merger = BlockMerger::new(status.chunk_bytes, status.length);
    let mut servers = BlockServers::new();
    let mut has_changed = false;
    while range.start < end && !merger.is_complete_before(end) {
        let offset = merger.end().unwrap_or(merger.first_needed(range.start));
        if let Some(plan) = next_extents(caller, status, offset).await? {
            has_changed |= plan.file != status.id;
            merger.add_plan(&plan, &mut servers);
        }
        if merger.end().is_none_or(|end| end <= offset) {
            has_changed = true;
            merger.add_unknown(status.length);
        }
    }
    let overlaps = |block: &&Block| block.offset < end && range.start < block.offset + block.length;
    let blocks = merger.finish().iter().filter(overlaps).map(|block| located(block, &servers)).collect();
    Ok(Scan { blocks, has_changed })
}

/// Returns the extents that a file has now, from the one that contains byte `offset`, or `None` if it is gone.
async fn next_extents<C: Caller>(
    caller: &C,
    status: &FileStatus,
    offset: u64,
) -> Result<Option<FilePlan>, ClientError> {
    let plan = match master(caller, MasterRequest::ListExtents { file: status.node, offset }).await {
        Ok(MasterReply::Located(plan)) => Ok(plan),
        Ok(other) => Err(unexpected(&other)),
        Err(ClientError::Master(MasterError::Protocol(_))) => extents::list(caller, status.id, offset).await,
        Err(error) => Err(error),
    };
    match plan {
        Err(ClientError::Master(MasterError::NotFound(_))) => Ok(None),
        plan => plan.map(Some),
    }
}

fn located(block: &Block, servers: &BlockServers) -> BlockLocation {
    let replica = |BlockServer { address, rack, .. }: &BlockServer| ReplicaLocation {
        host: address.host().into(),
        address: address.clone(),
        rack: rack.clone(),
    };
    let replicas = block.servers.iter().filter_map(|server| servers.get(server)).map(replica).collect();
    BlockLocation { offset: block.offset, length: block.length, replicas, is_corrupt: block.is_corrupt }
}

async fn master<C: Caller>(caller: &C, request: MasterRequest) -> Result<MasterReply, ClientError> {
    match caller.call(ClientRequest::Master(request)).await? {
        ClientResponse::Master(reply) => Ok(reply),
        other => Err(unexpected(&other)),
    }
}

fn unexpected(response: &dyn core::fmt::Debug) -> ClientError {
    MasterError::Protocol(format!("unexpected response to a request for locations: {response:?}")).into()
}
