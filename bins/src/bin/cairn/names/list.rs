//! `cairn ls`: directory listings.

use std::cmp::Reverse;

use anyhow::Result;
use cairn_common::output::{self, Output, status_json};
use cairn_common::query::for_each_page;
use cairn_core::message::{FileKind, FileStatus};
use cairn_core::name::target_as_path;
use runtime_real::client::Cluster;
use serde_json::Value;

use crate::args::LsArgs;
use crate::operand::Operand;
use crate::tally::{Tally, for_each_operand};

pub(crate) async fn ls(cluster: &Cluster, out: Output, args: LsArgs) -> Result<()> {
    if args.directory {
        let list = async |operand: &Operand| {
            let status = operand.stat(cluster).await?;
            print_entries(out, &args, vec![status])
        };
        return for_each_operand(out, &args.paths.operands, "listed", list).await;
    }
    if args.recursive {
        return list_recursively(cluster, out, &args).await;
    }
    let with_heading = args.paths.operands.len() > 1;
    let list = async |operand: &Operand| {
        if with_heading {
            let status = operand.stat(cluster).await?;
            if !status.directory {
                return print_entries(out, &args, vec![status]);
            }
        }
        list_directory(cluster, out, &args, operand, with_heading).await.map(drop)
    };
    for_each_operand(out, &args.paths.operands, "listed", list).await
}

/// Lists a directory or a single file, with its path as a heading if `with_heading`. Returns the
/// subdirectories to recurse into.
async fn list_directory(
    cluster: &Cluster,
    out: Output,
    args: &LsArgs,
    operand: &Operand,
    with_heading: bool,
) -> Result<Vec<Operand>> {
    let needs_sorting = args.by_time || args.by_size || args.reverse;
    let mut needs_heading = with_heading;
    let mut entries_to_sort = Vec::new();
    let mut directories = Vec::new();
    for_each_page(cluster, &operand.path, |entries| {
        if needs_heading {
            needs_heading = false;
            out.print_text(&format!("{}:", operand.display))?;
        }
        if args.recursive {
            let subdirectories = entries.iter().filter(|entry| entry.directory);
            directories.extend(subdirectories.map(|entry| operand.child(&entry.path)));
        }
        if needs_sorting {
            entries_to_sort.extend(entries);
            return Ok(());
        }
        print_entries(out, args, entries)
    })
    .await?;
    if args.by_time {
        entries_to_sort.sort_by_key(|entry| Reverse(entry.modified_at()));
    } else if args.by_size {
        entries_to_sort.sort_by_key(|entry| Reverse(if entry.directory { 0 } else { entry.length }));
    }
    if args.reverse {
        entries_to_sort.reverse();
    }
    print_entries(out, args, entries_to_sort)?;
    Ok(directories)
}

/// `ls -R`: lists directories depth-first.
async fn list_recursively(cluster: &Cluster, out: Output, args: &LsArgs) -> Result<()> {
    let tally = Tally::default();
    let mut pending: Vec<Operand> = args.paths.operands.iter().rev().cloned().collect();
    let mut is_first = true;
    while let Some(operand) = pending.pop() {
        tally.add_entry();
        if !std::mem::replace(&mut is_first, false) {
            out.print_text("")?;
        }
        match list_directory(cluster, out, args, &operand, true).await {
            Ok(subdirectories) => pending.extend(subdirectories.into_iter().rev()),
            Err(error) if args.paths.operands.len() == 1 && operand.path == args.paths.operands[0].path => {
                return Err(error);
            }
            Err(error) => tally.record(out, Err(error))?,
        }
    }
    tally.finish("listed", None)
}

fn print_entries(out: Output, args: &LsArgs, entries: Vec<FileStatus>) -> Result<()> {
    if out.json {
        return entries.iter().try_for_each(|entry| out.print_result("", &status_json(entry)));
    }
    if entries.is_empty() {
        return Ok(());
    }
    let lines: Vec<String> = if args.long {
        long_lines(&entries, args.units.bytes)
    } else {
        entries.iter().map(display_name).collect()
    };
    out.print_result(&lines.join("\n"), &Value::Null)
}

fn display_name(entry: &FileStatus) -> String {
    if entry.directory && !entry.path.ends_with('/') {
        format!("{}/", entry.path)
    } else {
        entry.path.clone()
    }
}

/// Formats the lines of `ls -l`. Names are appended after the table is laid out, because they may end with
/// spaces.
fn long_lines(entries: &[FileStatus], in_bytes: bool) -> Vec<String> {
    let rows = entries.iter().map(|entry| {
        vec![
            output::mode_text(entry),
            entry.owner.clone(),
            entry.group.clone(),
            if entry.directory { "-".into() } else { entry.replication.to_string() },
            if entry.directory || in_bytes { entry.length.to_string() } else { output::size(entry.length) },
            output::file_time(entry.modified_at()),
        ]
    });
    let table = output::table(&[], rows.collect(), &[3, 4]);
    let lines = table.lines().zip(entries).map(|(row, entry)| {
        let link_suffix = if entry.kind == FileKind::Link {
            format!(" -> {}", target_as_path(&entry.notes))
        } else {
            String::new()
        };
        format!("{row}  {}{link_suffix}", display_name(entry))
    });
    lines.collect()
}
