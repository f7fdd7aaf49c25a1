//! Follows a growing file, like `tail -f`.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_core_client::{Caller, ClientRequest, ClientResponse};
use cairn_core_types::error::ClientError;

use super::{FileReader, Result};

/// The maximum size of one response.
const STEP_BYTES: u32 = 1024 * 1024;

/// Reads a file as it grows, returning only committed bytes, in order. Returned by [`FileReader::follow`].
#[derive(Debug)]
pub struct FileFollower {
    reader: FileReader,
    position: u64,
    /// Bytes below this offset come from `reader`, which reads ahead.
    read_ahead_end: u64,
    ready: VecDeque<Bytes>,
}

impl FileFollower {
    pub(super) fn new(reader: FileReader) -> FileFollower {
        FileFollower {
            position: reader.position,
            read_ahead_end: reader.len(),
            reader,
            ready: VecDeque::new(),
        }
    }

    /// Returns the file offset of the next byte.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next bytes, waiting indefinitely if there are none yet. Waiting is cheap.
    ///
    /// This method is cancel safe: if the future is dropped, the next call returns the bytes.
    pub async fn next_bytes(&mut self) -> Result<Bytes> {
        if self.position < self.read_ahead_end {
            match self.reader.next_bytes().await {
                Ok(Some(bytes)) => {
                    self.position += bytes.len() as u64;
                    return Ok(bytes);
                }
                Ok(None) => self.read_ahead_end = 0,
                // The reader fails before it reaches an upper bound. Following does not depend on the length.
                Err(ClientError::Timeout(_)) if self.reader.is_length_unknown() => self.read_ahead_end = 0,
                Err(error) => return Err(error),
            }
        }
        // A follower waits indefinitely, and must not keep a deleted log from being freed.
        self.reader.hold = None;
        while self.ready.is_empty() {
            let handle = self.reader.handle;
            let offset = self.position;
            let request = ClientRequest::Follow { handle, offset, length: STEP_BYTES };
            let response = self.reader.cluster.call(request).await?;
            let ClientResponse::Data(parts) = response else {
                unreachable!("unexpected response to Follow: {response:?}")
            };
            self.ready.extend(parts.into_iter().filter(|part| !part.is_empty()));
        }
        let bytes = self.ready.pop_front().unwrap_or_default();
        self.position += bytes.len() as u64;
        Ok(bytes)
    }
}
