//! Prints stored files to standard output: `cairn cat`, `cairn head`, and `get` with the target `-`.

use std::os::fd::AsFd;

use anyhow::{Context, Result};
use cairn_common::output::Output;
use runtime_real::client::{Cluster, FileReader};
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

use crate::args::{CatArgs, HeadArgs};
use crate::tally::for_each_operand;

pub(crate) async fn cat(cluster: &Cluster, out: Output, args: CatArgs) -> Result<()> {
    let print = async |path: &String| {
        print_range(cluster, out, path, args.offset.0, args.length.map(|length| length.0)).await
    };
    for_each_operand(out, &args.paths.all, "written", print).await
}

/// Copies a range of a file to standard output. Writes are asynchronous, so a signal ends the command even
/// while the output is blocked.
pub(crate) async fn print_range(
    cluster: &Cluster,
    out: Output,
    path: &str,
    offset: u64,
    length: Option<u64>,
) -> Result<()> {
    let mut reader = cluster.open(path).await?;
    reader.seek_to(offset);
    let mut stdout = File::from_std(std::io::stdout().as_fd().try_clone_to_owned()?.into());
    print_from_reader(out, &mut reader, &mut stdout, path, length).await
}

/// Writes at most `length` bytes from the reader's current position.
pub(crate) async fn print_from_reader(
    out: Output,
    reader: &mut FileReader,
    stdout: &mut File,
    path: &str,
    length: Option<u64>,
) -> Result<()> {
    let mut remaining = length.unwrap_or(u64::MAX);
    while remaining > 0 {
        let read = reader.next_bytes().await.with_context(|| format!("reading {path}"))?;
        let Some(bytes) = read else { break };
        let count = bytes.len().min(usize::try_from(remaining).unwrap_or(usize::MAX));
        out.check_write(stdout.write_all(&bytes[..count]).await)?;
        remaining -= count as u64;
    }
    out.check_write(stdout.flush().await)
}

pub(crate) async fn head(cluster: &Cluster, out: Output, args: HeadArgs) -> Result<()> {
    let has_headings = args.paths.all.len() > 1;
    let mut is_first = true;
    let head = async |path: &String| {
        if has_headings {
            let separator = if std::mem::replace(&mut is_first, false) { "" } else { "\n" };
            out.print_text(&format!("{separator}==> {path} <=="))?;
        }
        match args.bytes {
            Some(bytes) => print_range(cluster, out, path, 0, Some(bytes.0)).await,
            None => print_lines(cluster, out, path, args.lines).await,
        }
    };
    for_each_operand(out, &args.paths.all, "written", head).await
}

/// Writes the first `remaining` lines of a file, reading little beyond them.
async fn print_lines(cluster: &Cluster, out: Output, path: &str, mut remaining: u64) -> Result<()> {
    let mut reader = cluster.open(path).await?;
    let mut stdout = File::from_std(std::io::stdout().as_fd().try_clone_to_owned()?.into());
    while remaining > 0 {
        let read = reader.next_bytes().await.with_context(|| format!("reading {path}"))?;
        let Some(bytes) = read else { break };
        let mut end = 0;
        while remaining > 0 && end < bytes.len() {
            let newline = bytes[end..].iter().position(|byte| *byte == b'\n');
            end = newline.map_or(bytes.len(), |offset| end + offset + 1);
            remaining -= u64::from(newline.is_some());
        }
        out.check_write(stdout.write_all(&bytes[..end]).await)?;
    }
    out.check_write(stdout.flush().await)
}
