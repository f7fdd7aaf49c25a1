//! What a [`Session`](super::Session) needs from the simulator, or from a cluster of real daemons.

use std::pin::Pin;

use bytes::Bytes;
use cairn_core::client::{ClientRequest, ClientResult};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{FileKind, Keeping};
use cairn_core::time::{Span, Time, UnixMs, UnixNs};
use serde::{Deserialize, Serialize};

use super::Attempt;
use crate::operation::is_definite;
use crate::quotas::is_over_quota;

pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

pub trait Environment: Send + Sync {
    /// Makes a call with the library of a host, as root unless the request names a user.
    fn call(&self, host: u8, request: ClientRequest) -> Pending<'_, ClientResult>;

    /// Returns whether the attempt's interface exists, and serves its user.
    fn supports(&self, attempt: &Attempt) -> bool;

    /// Makes a call through the attempt's mount or gateway.
    fn native_call<'a>(
        &'a self,
        attempt: &'a Attempt,
        call: &'a NativeCall,
    ) -> Pending<'a, Result<NativeReply, Failure>>;

    /// Returns whether a write-back mount may have lost queued changes since the last call of this method.
    fn take_queue_loss(&self) -> bool;

    /// Returns whether every trash entry so far is still there, unless the workload itself has removed it.
    fn keeps_trash(&self) -> bool;

    /// Returns the time, if the masters' clocks have kept pace with it.
    fn now(&self) -> Option<Time>;

    /// Returns the time, unless the masters cannot measure the lag of a standby.
    fn lag_clock(&self) -> Option<LagClock> {
        self.now().map(|now| LagClock { epoch: 0, now })
    }

    fn wall_time(&self) -> WallTime;

    fn sleep(&self, span: Span) -> Pending<'_, ()>;

    /// Returns a storage class that the cluster can satisfy, and that the workload is about to request.
    fn request_class(&self, number: u8) -> Option<Keeping>;

    fn count(&self, skip: Skip);

    /// Adds a line to the trace or the log of the run.
    fn note(&self, line: &dyn std::fmt::Display);
}

/// The true time. Whatever their wall clocks do, masters must not understate the span between two readings,
/// and must not overstate it within one epoch.
#[derive(Clone, Copy, Debug)]
pub struct LagClock {
    pub epoch: u64,
    pub now: Time,
}

/// The true time of day, and how well the masters know it.
#[derive(Clone, Copy, Debug, Default)]
pub struct WallTime {
    pub now: UnixMs,
    pub accuracy: Accuracy,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Accuracy {
    #[default]
    Exact,
    /// Within minutes.
    Close,
    /// A wall clock has been set to any time, now or earlier.
    Stepped,
}

/// Something that a session has left unchecked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Skip {
    /// The interface cannot express the call, so the library has made it.
    Inexpressible,
    /// The documentation does not determine the result, so the call was not made.
    Unpredictable,
    /// A change has an unknown outcome, so the session has moved to a new directory.
    UnknownOutcome,
    /// A write-back mount may have lost changes in the directory.
    LostQueue,
    /// A lease has expired during a call.
    ExpiredLease,
}

/// A call of a program on a mount or a gateway. Paths are absolute, and contain no symbolic link.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NativeCall {
    Make {
        path: String,
        kind: Option<FileKind>,
        target: String,
        mode: u16,
        umask: u16,
    },
    Link {
        from: String,
        to: String,
    },
    Unlink {
        path: String,
        is_directory: bool,
    },
    Rename {
        from: String,
        to: String,
        replace: bool,
    },
    Exchange {
        first: String,
        second: String,
    },
    Chmod {
        path: String,
        mode: u16,
    },
    Chown {
        path: String,
        owner: Option<String>,
        group: Option<String>,
    },
    Touch {
        path: String,
        modified: UnixNs,
    },
    /// Opens a file, changes it and closes it. With `flushes_each`, each change is stored before the next.
    Modify {
        path: String,
        changes: Vec<DataChange>,
        flushes_each: bool,
    },
    /// Stores an object.
    Put {
        path: String,
        data: Bytes,
        replace: bool,
    },
    Stat {
        path: String,
    },
    List {
        path: String,
    },
    Read {
        path: String,
    },
}

/// A change of a file's data, at its final offset.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DataChange {
    Write { offset: u64, data: Bytes },
    Append(Bytes),
    Resize(u64),
    Hole { offset: u64, length: u64 },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NativeReply {
    Done,
    Attributes(Attributes),
    Names(Vec<String>),
    Data(Vec<u8>),
}

/// What `stat` shows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Attributes {
    /// `None` is a directory.
    pub kind: Option<FileKind>,
    pub length: u64,
    pub mode: u16,
    pub owner: String,
    pub group: String,
    pub links: u32,
    pub modified: UnixNs,
}

/// Why a call has not succeeded.
#[derive(Clone, Debug, PartialEq)]
pub enum Failure {
    /// The cluster has rejected it.
    Refused(MasterError),
    OverQuota(ClientError),
    /// It has failed without any effect.
    NoEffect(ClientError),
    /// It has taken effect wholly, partly or not at all, and nothing more will happen.
    Interrupted(ClientError),
    /// It may still take effect.
    Unknown(ClientError),
    /// The response is wrong in itself.
    Violation(String),
}

impl Failure {
    /// Classifies the error of a request that may have changed something.
    pub fn of_change(error: ClientError) -> Failure {
        use MasterError::{Busy, Changed, Taken, Unavailable};
        match error {
            _ if is_over_quota(&error) => Failure::OverQuota(error),
            ClientError::Master(error @ (Unavailable(_) | Busy(_))) => Failure::Violation(format!(
                "the client returned a transient error instead of retrying: {error}"
            )),
            ClientError::Master(error)
                if is_definite(&error) || matches!(error, Changed(_) | Taken { .. }) =>
            {
                Failure::Refused(error)
            }
            ClientError::WriteRefused(_) => Failure::NoEffect(error),
            error => Failure::Unknown(error),
        }
    }

    /// Classifies the error of a request that cannot have changed anything.
    pub fn of_read(error: ClientError) -> Failure {
        match Failure::of_change(error) {
            Failure::Unknown(error) => Failure::NoEffect(error),
            failure => failure,
        }
    }
}
