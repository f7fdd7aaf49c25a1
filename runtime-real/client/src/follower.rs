//! Reading a file that grows.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_core::client::{Caller, ClientRequest, ClientResponse};

use super::{FileReader, Result};

/// Bytes of one answer at the most.
const STEP_BYTES: u32 = 1024 * 1024;

/// A file that is read on as it grows: committed bytes only, in their order. From [`FileReader::follow`].
#[derive(Debug)]
pub struct FileFollower {
    reader: FileReader,
    position: u64,
    ready: VecDeque<Bytes>,
}

impl FileFollower {
    pub(super) fn new(reader: FileReader) -> FileFollower {
        FileFollower { position: reader.position, reader, ready: VecDeque::new() }
    }

    /// Where the next byte is in the file.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The next bytes; waits for them if there are none yet, for as long as it takes. While nothing comes this costs next to nothing.
    ///
    /// Dropping the future loses nothing: the bytes come with the next call.
    pub async fn next_bytes(&mut self) -> Result<Bytes> {
        if self.position < self.reader.len()
            && let Some(bytes) = self.reader.next_bytes().await?
        {
            self.position += bytes.len() as u64;
            return Ok(bytes);
        }
        while self.ready.is_empty() {
            let (handle, offset) = (self.reader.handle, self.position);
            let request = ClientRequest::Follow { handle, offset, length: STEP_BYTES };
            let answer = self.reader.cluster.call(request).await?;
            let ClientResponse::Data(parts) = answer else { unreachable!("{answer:?} in answer to Follow") };
            self.ready.extend(parts.into_iter().filter(|part| !part.is_empty()));
        }
        let bytes = self.ready.pop_front().unwrap_or_default();
        self.position += bytes.len() as u64;
        Ok(bytes)
    }
}
