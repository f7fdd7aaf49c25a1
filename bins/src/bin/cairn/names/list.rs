//! What is in directories, and how much: `ls` and `du`.

use std::cmp::Reverse;

use anyhow::Result;
use cairn_core::message::{FileKind, FileStatus};
use runtime_real::client::Cluster;
use serde_json::{Value, json};

use super::{join, pages};
use crate::args::{DuArgs, LsArgs};
use crate::copy::results::{Tally, each};
use crate::output::{self, Output, status_json};

pub(crate) async fn ls(cluster: &Cluster, out: Output, args: LsArgs) -> Result<()> {
    if args.directory {
        let list = async |path: &String| {
            let status = cluster.stat(path).await?;
            show(out, &args, vec![status])
        };
        return each(out, &args.paths.all, "listed", list).await;
    }
    if args.recursive {
        return tree(cluster, out, &args).await;
    }
    let headed = args.paths.all.len() > 1;
    let list = async |path: &String| {
        if headed {
            let status = cluster.stat(path).await?;
            if !status.directory {
                return show(out, &args, vec![status]);
            }
        }
        directory(cluster, out, &args, path, headed).await.map(drop)
    };
    each(out, &args.paths.all, "listed", list).await
}

/// Lists a directory, or one file; `headed` by its path. Returns the directories in it.
async fn directory(
    cluster: &Cluster,
    out: Output,
    args: &LsArgs,
    path: &str,
    headed: bool,
) -> Result<Vec<String>> {
    let sorted = args.by_time || args.by_size || args.reverse;
    let (mut is_headed, mut all, mut directories) = (!headed, Vec::new(), Vec::new());
    pages(cluster, path, |entries| {
        if !std::mem::replace(&mut is_headed, true) {
            out.say(&format!("{path}:"))?;
        }
        if args.recursive {
            let below = entries.iter().filter(|entry| entry.directory);
            directories.extend(below.map(|entry| join(path, &entry.path)));
        }
        if sorted {
            all.extend(entries);
            return Ok(());
        }
        show(out, args, entries)
    })
    .await?;
    if args.by_time {
        all.sort_by_key(|entry| Reverse(entry.modified));
    } else if args.by_size {
        all.sort_by_key(|entry| Reverse(if entry.directory { 0 } else { entry.length }));
    }
    if args.reverse {
        all.reverse();
    }
    show(out, args, all)?;
    Ok(directories)
}

/// `ls -R`: a directory after the other, as they are met.
async fn tree(cluster: &Cluster, out: Output, args: &LsArgs) -> Result<()> {
    let tally = Tally::default();
    let mut due: Vec<String> = args.paths.all.iter().rev().cloned().collect();
    let mut is_first = true;
    while let Some(path) = due.pop() {
        tally.add();
        if !std::mem::replace(&mut is_first, false) {
            out.say("")?;
        }
        match directory(cluster, out, args, &path, true).await {
            Ok(below) => due.extend(below.into_iter().rev()),
            Err(error) if args.paths.all.len() == 1 && path == args.paths.all[0] => return Err(error),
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
    if entry.directory && entry.path != "/" { format!("{}/", entry.path) } else { entry.path.clone() }
}

/// Lines of `ls -l`. Names come last, as they are: they may end with spaces.
fn long(entries: &[FileStatus], bytes: bool) -> Vec<String> {
    let rows = entries.iter().map(|entry| {
        vec![
            output::mode_in(entry),
            entry.owner.clone(),
            entry.group.clone(),
            if entry.directory { "-".into() } else { entry.replication.to_string() },
            if entry.directory || bytes { entry.length.to_string() } else { output::size(entry.length) },
            output::time(entry.modified),
        ]
    });
    let table = output::table(&[], rows.collect(), &[3, 4]);
    let named = table.lines().zip(entries).map(|(row, entry)| {
        let leads = if entry.kind == FileKind::Link { format!(" -> {}", entry.notes) } else { String::new() };
        format!("{row}  {}{leads}", name_of(entry))
    });
    named.collect()
}

pub(crate) async fn du(cluster: &Cluster, out: Output, args: DuArgs) -> Result<()> {
    let sum = async |path: &String| {
        let status = cluster.stat(path).await?;
        let (mut bytes, mut files, mut directories) = (0, 0_u64, 0_u64);
        let mut pending = Vec::new();
        if status.directory {
            pending.push(path.clone());
        } else {
            (bytes, files) = (status.length, 1);
        }
        while let Some(directory) = pending.pop() {
            directories += 1;
            pages(cluster, &directory, |entries| {
                for entry in entries {
                    if entry.directory {
                        pending.push(join(&directory, &entry.path));
                    } else {
                        bytes += entry.length;
                        files += 1;
                    }
                }
                Ok(())
            })
            .await?;
        }
        let text = format!(
            "{}  {files} files  {directories} directories  {path}",
            if args.units.bytes { bytes.to_string() } else { output::size(bytes) }
        );
        let value = json!({ "path": path, "bytes": bytes, "files": files, "directories": directories });
        out.result(&text, &value)
    };
    each(out, &args.paths.all, "summed", sum).await
}
