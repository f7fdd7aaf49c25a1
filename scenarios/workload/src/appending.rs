//! The append workload: users append records to shared files, and read them concurrently.

use std::future::Future;
use std::pin::Pin;
use std::task::Poll;

use cairn_core::client::{AppendMode, Caller, ClientRequest, ClientResponse, ClientResult};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::HandleId;
use cairn_core::message::MasterRequest;
use cairn_core::rng::Rng;

use crate::checker::logs::{Ledger, records};
use crate::generate::{Step, WorkloadParams};
use crate::operation::{Operation, Outcome, Storage};
use crate::perform::{RequestResult, open, read_bytes, status, unexpected};

/// Attempts per conditional append. The last one is unconditional.
const MAX_ATTEMPTS: u32 = 5;

/// The path prefix of the shared log files.
const PREFIX: &str = "/log";

/// Returns whether an operation belongs to this workload.
pub fn is_log(operation: &Operation) -> bool {
    matches!(operation, Operation::Append { .. } | Operation::ReadLog { .. })
}

/// Generates the steps of writer number `writer`. Record numbers are unique across writers.
pub fn steps(rng: &mut Rng, workload_params: &WorkloadParams, writer: usize) -> Vec<Step> {
    let files = 1 + rng.below(2);
    let storage = rng.pick(&workload_params.storages).copied().unwrap_or_default();
    let max_length = storage.chunk_bytes.clamp(9, 100_000) as u32;
    let exclusive_one_in = if rng.chance(1, 3) { 2 } else { 8 };
    let mut next = (writer as u32 + 1) << 20;
    let mut session = |rng: &mut Rng| {
        let path = format!("{PREFIX}{}", rng.below(files));
        if rng.chance(1, 5) {
            return Operation::ReadLog { path };
        }
        let max = if rng.chance(1, 6) { max_length } else { 300.min(max_length) };
        let count = if rng.chance(1, 2) { 1 + rng.below(3) } else { 1 + rng.below(20) };
        let lengths: Vec<u32> = (0..count).map(|_| 8 + rng.below(u64::from(max) - 7) as u32).collect();
        let first = next;
        next += lengths.len() as u32;
        Operation::Append {
            path,
            first,
            lengths,
            storage,
            at_once: rng.chance(2, 3),
            alone: rng.chance(1, exclusive_one_in),
        }
    };
    (0..workload_params.operations)
        .map(|_| Step { pause_ms: rng.below(workload_params.pause_ms + 1), operation: session(rng) })
        .collect()
}

/// The arguments of an [`Operation::Append`].
#[derive(Clone, Copy)]
pub(crate) struct AppendSession<'a> {
    pub(crate) path: &'a str,
    pub(crate) first_record: u32,
    pub(crate) lengths: &'a [u32],
    pub(crate) storage: Storage,
    pub(crate) is_pipelined: bool,
    pub(crate) is_exclusive: bool,
}

/// Opens a file, appends records, and closes it.
pub(crate) async fn append(client: &impl Caller, session: AppendSession<'_>) -> Outcome {
    let AppendSession { path, first_record, lengths, storage, is_pipelined, is_exclusive } = session;
    let mode = AppendMode { create: Some((0o644, storage.options())), exclusive: is_exclusive };
    let (handle, start) = match client.call(ClientRequest::OpenAppend { path: path.to_owned(), mode }).await {
        Ok(ClientResponse::Appending { handle, length, .. }) => (handle, length),
        Ok(other) => {
            return Outcome::Broken(format!("unexpected response to OpenAppend of {path}: {other:?}"));
        }
        Err(error) => return Outcome::Failed(error),
    };
    let offsets = if !is_pipelined && first_record % 3 == 0 {
        append_at_end(client, session, handle, start).await
    } else {
        let appends = records(first_record, lengths).map(|record| {
            let record = record.bytes(0, u64::from(record.length));
            ClientRequest::Append { handle, record, expected: None }
        });
        let mut responses = Vec::new();
        if is_pipelined {
            let requests = appends.chain([ClientRequest::Flush { handle }]);
            responses = join_all(requests.map(|request| client.call(request))).await;
            // An invalid record is rejected at once, and no flush waits for it.
            let has_failed = |response: &&ClientResult| {
                !matches!(response, Ok(_) | Err(ClientError::Master(MasterError::InvalidArgument(_))))
            };
            let is_flushed = responses.pop().is_some_and(|response| response.is_ok());
            if is_flushed && let Some(Err(error)) = responses.iter().find(has_failed) {
                return Outcome::Broken(format!(
                    "a flush of {path} has succeeded, but a record has failed: {error}"
                ));
            }
        } else {
            for request in appends {
                responses.push(client.call(request).await);
            }
        }
        let offset_of = |response| match response {
            Ok(ClientResponse::Appended { offset }) => Some(offset),
            _ => None,
        };
        Ok(responses.into_iter().map(offset_of).collect())
    };
    // The outcome of each record is already known.
    let _ = client.call(ClientRequest::Close { handle }).await;
    match offsets {
        Ok(offsets) if is_exclusive => Outcome::AppendedExclusively(start, offsets),
        Ok(offsets) => Outcome::Appended(offsets),
        Err(violation) => Outcome::Broken(violation),
    }
}

/// Appends each record conditionally at the expected end of the file, and retries a few times at the actual
/// end.
async fn append_at_end(
    client: &impl Caller,
    session: AppendSession<'_>,
    handle: HandleId,
    mut end: u64,
) -> Result<Vec<Option<u64>>, String> {
    let AppendSession { path, first_record, lengths, .. } = session;
    let mut offsets = Vec::new();
    for record in records(first_record, lengths) {
        let mut placed_at = None;
        for attempt in 0..MAX_ATTEMPTS {
            let data = record.bytes(0, u64::from(record.length));
            let expected = if attempt + 1 < MAX_ATTEMPTS { Some(end) } else { None };
            match client.call(ClientRequest::Append { handle, record: data, expected }).await {
                Ok(ClientResponse::Appended { offset }) if expected.is_some_and(|end| end != offset) => {
                    return Err(format!("{path}: a record for {end} was placed at {offset}"));
                }
                Ok(ClientResponse::Appended { offset }) => {
                    end = offset + u64::from(record.length);
                    placed_at = Some(offset);
                    break;
                }
                // The record was not appended, so the retry must store it exactly once.
                Err(ClientError::LengthDiffers { length, .. }) => end = length,
                _ => break,
            }
        }
        offsets.push(placed_at);
    }
    Ok(offsets)
}

/// Runs the calls concurrently, starting them in order, and returns all results.
pub(crate) async fn join_all<T>(calls: impl Iterator<Item = impl Future<Output = T>>) -> Vec<T> {
    let mut calls: Vec<(Option<T>, Pin<Box<_>>)> = calls.map(|call| (None, Box::pin(call))).collect();
    std::future::poll_fn(|cx| {
        let mut pending_count = 0;
        for (response, call) in &mut calls {
            if response.is_none() {
                match call.as_mut().poll(cx) {
                    Poll::Ready(output) => *response = Some(output),
                    Poll::Pending => pending_count += 1,
                }
            }
        }
        if pending_count == 0 { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    calls.into_iter().filter_map(|(response, _)| response).collect()
}

/// Returns a file's length from `stat`, and then its bytes.
pub async fn read_log(client: &impl Caller, path: &str) -> RequestResult<(u64, Vec<u8>)> {
    let stat = status(client, "Stat", MasterRequest::Stat { path: path.to_owned() }).await?;
    Ok((stat.length, read_bytes(client, path).await?))
}

/// Follows a file from its start for as long as the client lives, and records the progress in the ledger.
pub async fn follow(client: &impl Caller, path: &str, ledger: &Ledger) -> RequestResult<()> {
    let (handle, _) = open(client, path).await?;
    let mut offset = 0;
    let mut hasher = crc32fast::Hasher::new();
    loop {
        let parts = match client.call(ClientRequest::Follow { handle, offset, length: 1 << 20 }).await? {
            ClientResponse::Data(parts) => parts,
            other => return Err(unexpected("Follow", &other)),
        };
        for part in parts {
            offset += part.len() as u64;
            hasher.update(&part);
        }
        ledger.record_followed(path, offset, hasher.clone().finalize());
    }
}
