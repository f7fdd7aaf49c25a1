//! Reads files, and verifies their bytes against their headers.

use bytes::Bytes;
use cairn_core::client::{ClientRequest, ClientResponse};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::{FileId, HandleId};
use cairn_core::message::{FileStatus, MasterReply, MasterRequest};

use super::{Caller, RequestResult, failed_without_effect, master, unexpected};
use crate::content::Content;
use crate::operation::Outcome;

/// Bytes per read call.
const READ_BYTES: u32 = 256 * 1024;

pub(crate) async fn open(client: &impl Caller, path: &str) -> RequestResult<(HandleId, u64)> {
    match client.call(ClientRequest::Open { path: path.to_owned() }).await? {
        ClientResponse::Opened { handle, length, .. } => Ok((handle, length)),
        other => Err(unexpected("Open", &other)),
    }
}

pub(crate) async fn read(
    client: &impl Caller,
    handle: HandleId,
    offset: u64,
    length: u32,
) -> RequestResult<Vec<Bytes>> {
    match client.call(ClientRequest::Read { handle, offset, length }).await? {
        ClientResponse::Data(data) => Ok(data),
        other => Err(unexpected("Read", &other)),
    }
}

pub(super) async fn read_whole(client: &impl Caller, path: &str) -> RequestResult<Outcome> {
    let (handle, length) = open(client, path).await?;
    let outcome = read_opened(client, handle, path, length).await;
    // A failed release only costs the client memory, and says nothing about the data.
    let _ = client.call(ClientRequest::Release { handle }).await;
    outcome
}

/// Reads a whole file without verifying it.
pub async fn read_bytes(client: &impl Caller, path: &str) -> RequestResult<Vec<u8>> {
    let (handle, length) = open(client, path).await?;
    read_to_end(client, handle, length).await
}

/// Like `read_bytes`, for the file with this content id.
pub async fn read_bytes_by_id(client: &impl Caller, file: FileId) -> RequestResult<Vec<u8>> {
    match client.call(ClientRequest::OpenFile { file }).await? {
        ClientResponse::Opened { handle, length, .. } => read_to_end(client, handle, length).await,
        other => Err(unexpected("OpenFile", &other)),
    }
}

/// Reads an open file, and releases it.
async fn read_to_end(client: &impl Caller, handle: HandleId, length: u64) -> RequestResult<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length as usize);
    let mut result = Ok(());
    while result.is_ok() && (bytes.len() as u64) < length {
        let wanted = u64::from(READ_BYTES).min(length - bytes.len() as u64);
        match read(client, handle, bytes.len() as u64, wanted as u32).await {
            Ok(data) => data.iter().for_each(|piece| bytes.extend_from_slice(piece)),
            Err(error) => result = Err(error),
        }
    }
    // A failed release does not affect the result.
    let _ = client.call(ClientRequest::Release { handle }).await;
    result.map(|()| bytes)
}

async fn read_opened(
    client: &impl Caller,
    handle: HandleId,
    path: &str,
    length: u64,
) -> RequestResult<Outcome> {
    let mut content = None;
    let mut hasher = crc32fast::Hasher::new();
    let mut at = 0;
    while at < length {
        let wanted = u64::from(READ_BYTES).min(length - at);
        let data = match read(client, handle, at, wanted as u32).await {
            Ok(data) => data,
            Err(error) => return classify_read_error(path, error),
        };
        let count: u64 = data.iter().map(|b| b.len() as u64).sum();
        if count != wanted {
            return Ok(Outcome::Broken(format!(
                "{path}: {count} of {wanted} bytes at {at}, length {length}"
            )));
        }
        if at == 0 && length >= 8 {
            // The header of an edited file may span several small buffers.
            let header: Vec<u8> = data.iter().flatten().copied().take(8).collect();
            content = Content::from_header(&header);
            if content.is_none_or(|content| u64::from(content.length) != length) {
                return Ok(Outcome::Broken(format!(
                    "{path} has {length} bytes, but its header says {content:?}"
                )));
            }
        }
        for piece in data {
            match content.map(|content| (content, content.first_difference(at, &piece))) {
                Some((content, Some(position))) => {
                    return Ok(Outcome::Broken(format!(
                        "{path} differs from {content:?} at byte {position}"
                    )));
                }
                Some((_, None)) => {}
                None => hasher.update(&piece),
            }
            at += piece.len() as u64;
        }
    }
    let crc = content.map_or_else(|| hasher.finalize(), Content::crc);
    Ok(Outcome::Read { length, content, crc })
}

/// Classifies a read error. `NotFound` on an open file is a violation.
fn classify_read_error(path: &str, error: ClientError) -> RequestResult<Outcome> {
    match error {
        ClientError::Master(MasterError::NotFound(_)) => {
            Ok(Outcome::Broken(format!("{path} was open, but reading it failed with: {error}")))
        }
        error => Err(error),
    }
}

pub(super) async fn read_range(
    client: &impl Caller,
    path: &str,
    offset: u64,
    wanted: u32,
) -> RequestResult<Outcome> {
    let (handle, length) = open(client, path).await?;
    let result = read(client, handle, offset, wanted).await;
    // A failed release does not affect the result.
    let _ = client.call(ClientRequest::Release { handle }).await;
    match result {
        Ok(data) => Ok(Outcome::Range { length, bytes: data.concat() }),
        Err(error) => classify_read_error(path, error),
    }
}

/// Returns a file's attributes and checksum. If the master does not know the checksum, it is computed by
/// reading the file.
pub(super) async fn stat_with_crc(client: &impl Caller, path: &str) -> Result<(FileStatus, u32), Outcome> {
    let attributes = match master(client, MasterRequest::Stat { path: path.to_owned() })
        .await
        .map_err(failed_without_effect)?
    {
        MasterReply::Status(attributes) => attributes,
        other => return Err(Outcome::Broken(format!("unexpected response to Stat {path}: {other:?}"))),
    };
    let crc = attributes.crc;
    if attributes.directory || !attributes.growing && !attributes.unsummed {
        return Ok((attributes, crc));
    }
    match read_whole(client, path).await.map_err(failed_without_effect)? {
        Outcome::Read { crc, .. } => Ok((attributes, crc)),
        other => Err(failed_without_effect(unexpected("the read after a stat", &other))),
    }
}
