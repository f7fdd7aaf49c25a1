//! `cairn append`: appends records from standard input to a file until the input ends.

use std::collections::VecDeque;

use anyhow::{Context, Result};
use bytes::{Bytes, BytesMut};
use cairn_common::exit::{Exit, usage};
use cairn_common::output::Output;
use cairn_common::streams::stdin_closed;
use cairn_core::payload::MAX_BATCH;
use runtime_real::client::{Appending, Cluster, FileAppender};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::args::{AppendArgs, without_slash};
use crate::copy::local::masked;
use crate::interrupt::Stop;
use crate::names::new_directory_mode;

/// Bytes in flight at which reading standard input pauses.
const MAX_BYTES_IN_FLIGHT: usize = 32 * 1024 * 1024;
/// Records in flight at which reading standard input pauses.
const MAX_RECORDS_IN_FLIGHT: usize = 100_000;
/// Read size for standard input, in bytes.
const PIECE: usize = 256 * 1024;

/// Totals of the acknowledged records.
#[derive(Debug, Default)]
struct AppendTotals {
    records: u64,
    bytes: u64,
    /// Offset of the first record.
    offset: Option<u64>,
}

pub(crate) async fn append(cluster: &Cluster, out: Output, args: AppendArgs, stop: Stop) -> Result<()> {
    if stdin_closed() {
        return Err(usage("standard input is closed; pipe the records into it"));
    }
    // Read a single-record input completely before touching the file.
    let whole = match args.whole || args.expect_length.is_some() {
        true => Some(stop.or(whole_input()).await?),
        false => None,
    };
    if args.parents
        && let Some((parent, _)) = without_slash(&args.path).rsplit_once('/')
        && !parent.is_empty()
    {
        cluster.mkdir(parent, true, new_directory_mode()).await?;
    }
    let open = cluster.append(&args.path).mode(masked(0o666)).exclusive(args.exclusive);
    let appender = stop.or(async { Ok(args.storage.apply_to_log(open).await?) }).await?;
    let mut sums = AppendTotals::default();
    let appended = match whole {
        Some(record) if record.is_empty() => Ok(()),
        Some(record) => {
            let length = record.len() as u64;
            let offset = match args.expect_length {
                Some(expected) => appender.append_at(expected, record).await,
                None => appender.append(record).await,
            };
            if let Ok(offset) = offset {
                sums = AppendTotals { records: 1, bytes: length, offset: Some(offset) };
            }
            offset.map(drop).map_err(Into::into)
        }
        None => stream(&appender, &args, out, &stop, &mut sums).await,
    };
    let closed = appender.close().await;
    let told = appended.and_then(|()| Ok(closed?));
    if let Err(error) = told {
        return Err(match sums.records {
            0 => error,
            n => error
                .context(format!("{}: {n} records ({} bytes) were appended, then", args.path, sums.bytes)),
        });
    }
    out.done(&json!({
        "path": args.path, "records": sums.records, "bytes": sums.bytes, "offset": sums.offset,
    }))
}

/// Reads all of standard input as one record.
async fn whole_input() -> Result<Bytes> {
    let mut input = Vec::new();
    let mut stdin = tokio::io::stdin().take(MAX_BATCH + 1);
    stdin.read_to_end(&mut input).await.context("standard input")?;
    if input.len() as u64 > MAX_BATCH {
        return Err(usage("standard input exceeds 16 MiB, the maximum size of a record"));
    }
    Ok(input.into())
}

/// Appends records as they arrive. On a signal, stops reading and waits for the records in flight.
async fn stream(
    appender: &FileAppender,
    args: &AppendArgs,
    out: Output,
    stop: &Stop,
    sums: &mut AppendTotals,
) -> Result<()> {
    let mut records = Records::new(tokio::io::stdin(), args.delimiter);
    let mut in_flight: VecDeque<(Appending, u64)> = VecDeque::new();
    let (mut held, mut is_cut, mut ended) = (0, false, None);
    while ended.is_none() || !in_flight.is_empty() {
        let has_room =
            ended.is_none() && held < MAX_BYTES_IN_FLIGHT && in_flight.len() < MAX_RECORDS_IN_FLIGHT;
        tokio::select! {
            biased;
            Some(placed) = first(&mut in_flight) => {
                let Some((_, length)) = in_flight.pop_front() else { continue };
                let offset = placed?;
                held -= length as usize;
                sums.records += 1;
                sums.bytes += length;
                sums.offset.get_or_insert(offset);
            }
            next = stop.or(records.next()), if has_room => match next {
                Ok(Some(record)) => {
                    if !record.ends_with(&[args.delimiter]) && record.len() as u64 == MAX_BATCH && !is_cut {
                        is_cut = true;
                        out.note("a record exceeds 16 MiB and is split into several records")?;
                    }
                    held += record.len();
                    let length = record.len() as u64;
                    in_flight.push_back((appender.append(record), length));
                }
                Ok(None) => ended = Some(Ok(())),
                Err(error) => ended = Some(Err(error)),
            },
        }
    }
    ended.unwrap_or(Ok(()))
}

/// Waits for the offset of the oldest record in flight. Returns `None` if there is none.
async fn first(in_flight: &mut VecDeque<(Appending, u64)>) -> Option<runtime_real::client::Result<u64>> {
    match in_flight.front_mut() {
        Some((placing, _)) => Some(placing.await),
        None => None,
    }
}

/// Splits a stream into records, each including its delimiter. `next` is cancel-safe.
struct Records<R> {
    input: R,
    delimiter: u8,
    buffer: BytesMut,
    /// Length of the buffer prefix that is known to contain no delimiter.
    seen: usize,
    is_over: bool,
}

impl<R: AsyncRead + Unpin> Records<R> {
    fn new(input: R, delimiter: u8) -> Records<R> {
        Records { input, delimiter, buffer: BytesMut::new(), seen: 0, is_over: false }
    }

    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            let end = self.buffer[self.seen..].iter().position(|byte| *byte == self.delimiter);
            let end = end.map(|at| self.seen + at + 1).unwrap_or(self.buffer.len());
            let is_whole = self.buffer[..end].ends_with(&[self.delimiter]);
            if is_whole || end as u64 >= MAX_BATCH || (self.is_over && end > 0) {
                self.seen = 0;
                return Ok(Some(self.buffer.split_to(end.min(MAX_BATCH as usize)).freeze()));
            }
            self.seen = self.buffer.len();
            if self.is_over {
                return Ok(None);
            }
            self.buffer.reserve(PIECE);
            let read = self.input.read_buf(&mut self.buffer).await;
            let read = read.map_err(|error| Exit::Failed.because(format!("standard input: {error}")))?;
            self.is_over = read == 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn records(input: &[u8], delimiter: u8) -> Vec<Vec<u8>> {
        let (mut records, mut all) = (Records::new(input, delimiter), Vec::new());
        while let Some(record) = records.next().await.unwrap() {
            all.push(record.to_vec());
        }
        all
    }

    #[tokio::test]
    async fn records_are_the_input_cut_after_each_delimiter() {
        assert_eq!(records(b"", b'\n').await, Vec::<Vec<u8>>::new());
        assert_eq!(records(b"a\n\nbc", b'\n').await, [&b"a\n"[..], b"\n", b"bc"]);
        assert_eq!(records(b"a\nb\0c\0", 0).await, [&b"a\nb\0"[..], b"c\0"]);
        let long = vec![7; MAX_BATCH as usize + 5];
        let parts = records(&long, b'\n').await;
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [MAX_BATCH as usize, 5]);
    }
}
