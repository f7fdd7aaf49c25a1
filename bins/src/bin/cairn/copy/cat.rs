//! Prints stored files to standard output: `cairn cat`, `cairn head`, and `get` with the target `-`.

use std::os::fd::AsFd;

use anyhow::{Context, Result};
use cairn_common::output::Output;
use runtime_real::client::{Cluster, FileReader};
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

use super::results::each;
use crate::args::{CatArgs, HeadArgs};

pub(crate) async fn cat(cluster: &Cluster, out: Output, args: CatArgs) -> Result<()> {
    let copy = async |path: &String| {
        copy_out(cluster, out, path, args.offset.0, args.length.map(|length| length.0)).await
    };
    each(out, &args.paths.all, "written", copy).await
}

/// Copies a range of a file to standard output. Writes are asynchronous, so a signal ends the command even
/// while the output is blocked.
pub(crate) async fn copy_out(
    cluster: &Cluster,
    out: Output,
    path: &str,
    offset: u64,
    length: Option<u64>,
) -> Result<()> {
    let mut reader = cluster.open(path).await?;
    reader.seek_to(offset);
    let mut stdout = File::from_std(std::io::stdout().as_fd().try_clone_to_owned()?.into());
    copy_rest(out, &mut reader, &mut stdout, path, length).await
}

/// Writes at most `length` bytes from the reader's current position.
pub(crate) async fn copy_rest(
    out: Output,
    reader: &mut FileReader,
    stdout: &mut File,
    path: &str,
    length: Option<u64>,
) -> Result<()> {
    let mut left = length.unwrap_or(u64::MAX);
    while left > 0 {
        let read = reader.next_bytes().await.with_context(|| format!("reading {path}"))?;
        let Some(bytes) = read else { break };
        let part = bytes.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        out.written(stdout.write_all(&bytes[..part]).await)?;
        left -= part as u64;
    }
    out.written(stdout.flush().await)
}

pub(crate) async fn head(cluster: &Cluster, out: Output, args: HeadArgs) -> Result<()> {
    let several = args.paths.all.len() > 1;
    let mut is_first = true;
    let head = async |path: &String| {
        if several {
            let gap = if std::mem::replace(&mut is_first, false) { "" } else { "\n" };
            out.say(&format!("{gap}==> {path} <=="))?;
        }
        match args.bytes {
            Some(bytes) => copy_out(cluster, out, path, 0, Some(bytes.0)).await,
            None => lines(cluster, out, path, args.lines).await,
        }
    };
    each(out, &args.paths.all, "written", head).await
}

/// Writes the first `left` lines of a file, reading little beyond them.
async fn lines(cluster: &Cluster, out: Output, path: &str, mut left: u64) -> Result<()> {
    let mut reader = cluster.open(path).await?;
    let mut stdout = File::from_std(std::io::stdout().as_fd().try_clone_to_owned()?.into());
    while left > 0 {
        let read = reader.next_bytes().await.with_context(|| format!("reading {path}"))?;
        let Some(bytes) = read else { break };
        let mut end = 0;
        while left > 0 && end < bytes.len() {
            let line = bytes[end..].iter().position(|byte| *byte == b'\n');
            end = line.map_or(bytes.len(), |at| end + at + 1);
            left -= u64::from(line.is_some());
        }
        out.written(stdout.write_all(&bytes[..end]).await)?;
    }
    out.written(stdout.flush().await)
}
