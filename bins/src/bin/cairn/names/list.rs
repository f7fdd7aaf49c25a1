//! `cairn ls`: directory listings.

use std::cmp::Reverse;

use anyhow::Result;
use cairn_common::output::{self, Output, status_json};
use cairn_common::query::pages;
use cairn_core::message::{FileKind, FileStatus};
use cairn_core::name::target_as_path;
use runtime_real::client::Cluster;
use serde_json::Value;

use super::links::Operand;
use crate::args::LsArgs;
use crate::copy::results::{Tally, each};

pub(crate) async fn ls(cluster: &Cluster, out: Output, args: LsArgs) -> Result<()> {
    if args.directory {
        let list = async |operand: &Operand| {
            let status = operand.stat(cluster).await?;
            show(out, &args, vec![status])
        };
        return each(out, &args.paths.operands, "listed", list).await;
    }
    if args.recursive {
        return tree(cluster, out, &args).await;
    }
    let headed = args.paths.operands.len() > 1;
    let list = async |operand: &Operand| {
        if headed {
            let status = operand.stat(cluster).await?;
            if !status.directory {
                return show(out, &args, vec![status]);
            }
        }
        directory(cluster, out, &args, operand, headed).await.map(drop)
    };
    each(out, &args.paths.operands, "listed", list).await
}

/// Lists a directory or a single file, with its path as a heading if `headed`. Returns the subdirectories to
/// recurse into.
async fn directory(
    cluster: &Cluster,
    out: Output,
    args: &LsArgs,
    operand: &Operand,
    headed: bool,
) -> Result<Vec<Operand>> {
    let sorted = args.by_time || args.by_size || args.reverse;
    let (mut is_headed, mut all, mut directories) = (!headed, Vec::new(), Vec::new());
    pages(cluster, &operand.path, |entries| {
        if !std::mem::replace(&mut is_headed, true) {
            out.say(&format!("{}:", operand.shown))?;
        }
        if args.recursive {
            let below = entries.iter().filter(|entry| entry.directory);
            directories.extend(below.map(|entry| operand.child(&entry.path)));
        }
        if sorted {
            all.extend(entries);
            return Ok(());
        }
        show(out, args, entries)
    })
    .await?;
    if args.by_time {
        all.sort_by_key(|entry| Reverse(entry.modified_at()));
    } else if args.by_size {
        all.sort_by_key(|entry| Reverse(if entry.directory { 0 } else { entry.length }));
    }
    if args.reverse {
        all.reverse();
    }
    show(out, args, all)?;
    Ok(directories)
}

/// `ls -R`: lists directories depth-first.
async fn tree(cluster: &Cluster, out: Output, args: &LsArgs) -> Result<()> {
    let tally = Tally::default();
    let mut due: Vec<Operand> = args.paths.operands.iter().rev().cloned().collect();
    let mut is_first = true;
    while let Some(operand) = due.pop() {
        tally.add();
        if !std::mem::replace(&mut is_first, false) {
            out.say("")?;
        }
        match directory(cluster, out, args, &operand, true).await {
            Ok(below) => due.extend(below.into_iter().rev()),
            Err(error) if args.paths.operands.len() == 1 && operand.path == args.paths.operands[0].path => {
                return Err(error);
            }
            Err(error) => tally.count(out, Err(error))?,
        }
    }
    tally.end("listed", None)
}

fn show(out: Output, args: &LsArgs, entries: Vec<FileStatus>) -> Result<()> {
    if out.json {
        return entries.iter().try_for_each(|entry| out.result("", &status_json(entry)));
    }
    if entries.is_empty() {
        return Ok(());
    }
    let lines: Vec<String> =
        if args.long { long(&entries, args.units.bytes) } else { entries.iter().map(name_of).collect() };
    out.result(&lines.join("\n"), &Value::Null)
}

fn name_of(entry: &FileStatus) -> String {
    if entry.directory && !entry.path.ends_with('/') {
        format!("{}/", entry.path)
    } else {
        entry.path.clone()
    }
}

/// Formats the lines of `ls -l`. Names are appended after the table is laid out, because they may end with
/// spaces.
fn long(entries: &[FileStatus], bytes: bool) -> Vec<String> {
    let rows = entries.iter().map(|entry| {
        vec![
            output::mode_in(entry),
            entry.owner.clone(),
            entry.group.clone(),
            if entry.directory { "-".into() } else { entry.replication.to_string() },
            if entry.directory || bytes { entry.length.to_string() } else { output::size(entry.length) },
            output::file_time(entry.modified_at()),
        ]
    });
    let table = output::table(&[], rows.collect(), &[3, 4]);
    let named = table.lines().zip(entries).map(|(row, entry)| {
        let leads = if entry.kind == FileKind::Link {
            format!(" -> {}", target_as_path(&entry.notes))
        } else {
            String::new()
        };
        format!("{row}  {}{leads}", name_of(entry))
    });
    named.collect()
}
