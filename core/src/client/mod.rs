//! The client: chunking, pipelined writing, parallel verified reading, retries. The simulator runs the one that users run.

mod action;
mod appender;
mod appends;
pub mod clean;
mod edits;
mod follower;
mod lending;
mod machine;
mod reader;
mod requests;
mod retry;
#[cfg(test)]
mod tests;
mod timers;
mod writer;

pub use machine::Client;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::future::Future;
use serde::{Deserialize, Serialize};

use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::id::{Address, ChunkId, FileId, HandleId, UploadId};
use crate::message::{FilePlan, FileStatus, Identity, MasterReply, MasterRequest, PackKey, StorageOptions};
use crate::time::UnixMs;

/// What a client is built from.
#[derive(Clone, Debug)]
pub struct ClientSetup {
    /// Settings.
    pub config: ClientConfig,
    /// For everything random: client and writer ids, jitter, choice of replicas.
    pub seed: u64,
    /// As whom, where a call does not say it.
    pub identity: Identity,
    /// The masters.
    pub masters: Vec<Address>,
}

/// What a program asks of its client.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum ClientRequest {
    /// Another request, made as somebody else; what it opens or creates stays theirs. → what that one returns
    As {
        /// As whom.
        identity: Identity,
        /// What.
        request: Box<ClientRequest>,
    },
    /// A request to the master, repeated until it is answered or the deadline passes. → [`ClientResponse::Master`]
    Master(MasterRequest),
    /// Starts writing a new file, which appears at [`ClientRequest::Close`]. → [`ClientResponse::Created`]
    Create {
        /// The file.
        path: String,
        /// Replace an existing one at close.
        replace: bool,
        /// Permission bits.
        mode: u16,
        /// How it is stored; zeros take the client's, then the master's settings. The durability is as given.
        options: StorageOptions,
    },
    /// Appends to a created file; answered as soon as the window has room, in order. → [`ClientResponse::Done`]
    Write {
        /// From `Created`.
        handle: HandleId,
        /// Any number of bytes up to the window.
        data: Bytes,
    },
    /// Waits until everything is committed and sealed, and makes the file visible. → [`ClientResponse::Status`]; of a file that is
    /// appended to, waits for all records. → [`ClientResponse::Done`]
    Close {
        /// From `Created` or `Appending`.
        handle: HandleId,
    },
    /// Sets the pack key of a created file that will be moved to another directory. It has no effect on a file with chunks of its own.
    /// → [`ClientResponse::Done`]
    SetPackKey {
        /// From `Created`.
        handle: HandleId,
        /// The [`FileStatus::pack_key`] of that directory.
        pack_key: PackKey,
    },
    /// Gives an unfinished file up. → [`ClientResponse::Done`]
    Abort {
        /// From `Created`.
        handle: HandleId,
    },
    /// Opens a file for reading. → [`ClientResponse::Opened`]
    Open {
        /// The file.
        path: String,
    },
    /// Reads a range, in parallel across chunks and replicas, each byte verified. → [`ClientResponse::Data`]
    Read {
        /// From `Opened`.
        handle: HandleId,
        /// First byte.
        offset: u64,
        /// Bytes wanted; fewer come at the file's end.
        length: u32,
    },
    /// Reads what comes after `offset`, and waits for it if there is nothing yet, for as long as the file is open.
    /// → [`ClientResponse::Data`], never empty
    Follow {
        /// From `Opened`.
        handle: HandleId,
        /// First byte.
        offset: u64,
        /// At the most so many bytes.
        length: u32,
    },
    /// Opens a file for appends. → [`ClientResponse::Appending`]
    OpenAppend {
        /// The file.
        path: String,
        /// How.
        mode: AppendMode,
    },
    /// Appends a record, whole and in one place, exactly once; many may be under way. → [`ClientResponse::Appended`]
    Append {
        /// From `Appending`.
        handle: HandleId,
        /// 1 byte to 16 MiB, and no more than a chunk of the file has.
        record: Bytes,
        /// Only if the file ends here; else the answer is [`ClientError::LengthDiffers`].
        expected: Option<u64>,
    },
    /// Waits for all records that were appended so far. → [`ClientResponse::Done`]
    Flush {
        /// From `Appending`.
        handle: HandleId,
    },
    /// Changes a file, in this order, for everybody and for good. Whoever opened it before goes on reading what it was, or is told.
    /// → [`ClientResponse::Edited`]
    Edit {
        /// Its [`FileStatus::node`].
        file: FileId,
        /// How many replicas it has, and how many of them must hold the bytes; 0: the majority.
        storage: (u8, u8),
        /// Its [`FileStatus::pack_key`].
        pack_key: PackKey,
        /// How. All are carried out in one step, up to the first that is refused.
        edits: Vec<FileEdit>,
    },
    /// Opens a file for reading that was looked at before. → [`ClientResponse::Opened`]
    OpenFile {
        /// Its [`FileStatus::id`].
        file: FileId,
    },
    /// Closes a file opened for reading. → [`ClientResponse::Done`]
    Release {
        /// From `Opened`.
        handle: HandleId,
    },
    /// Reads all that a plan names, whatever has become of the file since. → [`ClientResponse::Data`]
    Fetch(FilePlan),
    /// Whether answers were taken while no master led, whatever `stale_ms` permits. → [`ClientResponse::Age`]
    Age,
    /// What a mount asks about directories on loan.
    Loans(crate::mount::LoanCall),
}

/// One change of a file.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FileEdit {
    /// These bytes are there from now on. The file must not end before `offset`.
    Write {
        /// Where.
        offset: u64,
        /// What.
        data: Bytes,
    },
    /// These bytes come after the last one.
    Append {
        /// What.
        data: Bytes,
    },
    /// The file is at least so long, with zeros where nothing was.
    Grow {
        /// How long it is, as far as is known.
        from: u64,
        /// How long it is to be.
        length: u64,
    },
    /// The others are made only while this pack lives: see [`Edit::Guard`](crate::message::Edit::Guard).
    Guard {
        /// The pack.
        holder: FileId,
    },
    /// The file is at most so long.
    Cut {
        /// How long.
        length: u64,
    },
    /// A new file has these bytes. It is no change of a file, and the only one of its call.
    Make {
        /// Where.
        path: String,
        /// Replace an existing file.
        replace: bool,
        /// Permission bits.
        mode: u16,
        /// All of it.
        data: Bytes,
    },
    /// The same bytes are to lie somewhere else: see [`clean`]. Root only.
    Move {
        /// Where in the file they begin.
        offset: u64,
        /// In which chunk they are,
        chunk: ChunkId,
        /// and where in it.
        at: u32,
        /// They.
        data: Bytes,
        /// Whether the old place stays for a while.
        keep: bool,
        /// Whether they may lie where the same were moved to for somebody else, and not beside their neighbours.
        shares: bool,
    },
    /// The changes before this one were made at that time: see [`Edit::Stamp`](crate::message::Edit::Stamp).
    Stamp {
        /// When.
        modified: UnixMs,
    },
}

impl FileEdit {
    /// How long the names in it are.
    fn name_bytes(&self) -> usize {
        if let FileEdit::Make { path, .. } = self { path.len() } else { 0 }
    }
}

/// How a file is opened for appends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AppendMode {
    /// Permission bits and storage of the file if it has to be made; `None`: it must be there.
    pub create: Option<(u16, StorageOptions)>,
    /// Nobody else may append from now on until this one is closed, or somebody else takes the file; whoever appended before is shut out.
    pub exclusive: bool,
}

/// What a client answers: one response for each request.
pub type ClientResult = Result<ClientResponse, ClientError>;

/// A success.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum ClientResponse {
    /// Done.
    Done,
    /// The master's answer.
    Master(MasterReply),
    /// A file is being written.
    Created {
        /// For `Write`, `Close` and `Abort`.
        handle: HandleId,
        /// The chunk size in bytes.
        chunk_bytes: u64,
        /// What the master calls it until it is complete.
        upload: UploadId,
    },
    /// The finished file.
    Status(FileStatus),
    /// A file is open for reading; its contents are those of this moment, for as long as they are kept.
    Opened {
        /// For `Read` and `Release`.
        handle: HandleId,
        /// The file's length in bytes.
        length: u64,
        /// The file, whatever becomes of its name.
        file: FileId,
    },
    /// A file is open for appends.
    Appending {
        /// For `Append` and `Close`.
        handle: HandleId,
        /// The file, whatever becomes of its name.
        file: FileId,
        /// The file's length in bytes.
        length: u64,
        /// The number of an exclusive writer, higher than that of any before it; else 0.
        term: u64,
    },
    /// A record is in the file for good.
    Appended {
        /// Where it begins.
        offset: u64,
    },
    /// A file was changed.
    Edited {
        /// Where the first bytes are.
        offset: u64,
        /// The file's length now.
        length: u64,
        /// Its [`FileStatus::id`] now.
        content: FileId,
    },
    /// Bytes, in order.
    Data(Vec<Bytes>),
    /// How old the oldest of them was, in milliseconds.
    Age(Option<u64>),
    /// See [`LoanCall::Poll`](crate::mount::LoanCall::Poll).
    Queue(crate::mount::QueueReport),
}

/// Whatever answers client calls: a simulated client, or one on a real network.
pub trait Caller {
    /// Makes one call.
    fn call(&self, request: ClientRequest) -> impl Future<Output = ClientResult>;
}

/// Parts as one, without a copy if there is only one.
fn joined(mut parts: Vec<Bytes>) -> Bytes {
    if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() }
}
