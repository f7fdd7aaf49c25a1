//! `cairn snapshot`: creates, lists, compares, restores and schedules directory snapshots.

use anyhow::Result;
use cairn_common::exit::Exit;
use cairn_common::output::{self, Output};
use cairn_common::text::escaped;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::time::UnixMs;
use clap::Subcommand;
use runtime_real::client::{Cluster, Difference, DifferenceKind, Schedule};
use serde_json::json;

use super::class::Scratch;
use super::{join, now_ms};
use crate::args::{RmArgs, name_text, remote_path, without_slash};
use crate::complete::remote_completer;
use crate::copy::results::each;

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Create a snapshot of a directory, readable at `.snapshot/NAME` inside it.
    Create {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Name of the snapshot [default: the current time].
        #[arg(value_parser = name_text())]
        name: Option<String>,
    },
    /// List snapshots, oldest first.
    List {
        /// A directory in Cairn [default: all directories with snapshots].
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: Option<String>,
    },
    /// Delete snapshots permanently.
    Delete {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        #[arg(required = true, value_parser = name_text())]
        names: Vec<String>,
        /// Estimate how much space would be freed, without deleting anything.
        #[arg(short = 'n', long)]
        dry_run: bool,
    },
    /// Atomically roll a directory back to a snapshot. Its current state is saved as another snapshot.
    Restore {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Snapshot to restore.
        #[arg(value_parser = name_text())]
        name: String,
        /// Name for the snapshot of the current state [default: before-restore- and the time].
        #[arg(long, value_name = "NAME", value_parser = name_text())]
        keep_as: Option<String>,
    },
    /// Rename a snapshot. A renamed scheduled snapshot no longer expires.
    Rename {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Current name.
        #[arg(value_parser = name_text())]
        from: String,
        /// New name.
        #[arg(value_parser = name_text())]
        to: String,
    },
    /// Show what was created, modified, moved and deleted since a snapshot.
    Diff {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// The older snapshot.
        #[arg(value_parser = name_text())]
        from: String,
        /// The newer snapshot [default: the current state].
        #[arg(value_parser = name_text())]
        to: Option<String>,
    },
    /// Set a retention schedule that creates and expires snapshots automatically. Without counts, stop
    /// creating them.
    Keep {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Number of hourly snapshots to keep.
        #[arg(long, value_name = "N", default_value_t = 0)]
        hourly: u8,
        /// Number of daily snapshots to keep.
        #[arg(long, value_name = "N", default_value_t = 0)]
        daily: u8,
        /// Number of weekly snapshots to keep.
        #[arg(long, value_name = "N", default_value_t = 0)]
        weekly: u8,
    },
}

/// The name under which a directory's snapshots appear in it.
pub(crate) const DIRECTORY: &str = ".snapshot";

/// The highest suffix for snapshots created within one second. A directory cannot have more snapshots than
/// this.
const NAMES: u32 = 256;

pub(crate) async fn snapshot(cluster: &Cluster, out: Output, command: SnapshotCommand) -> Result<()> {
    match command {
        SnapshotCommand::Create { path, name } => {
            let name = named(name, "", async |name| cluster.create_snapshot(&path, name).await).await?;
            let at = join(&join(&path, DIRECTORY), &name);
            out.result(&at, &json!({ "path": path, "name": name, "snapshot": at }))
        }
        SnapshotCommand::List { path } => list(cluster, out, path).await,
        SnapshotCommand::Delete { path, names, dry_run: true } => {
            let bytes = cluster.weigh_snapshots(&path, &names).await?;
            let text = format!(
                "{} would be freed, counting all replicas. Nothing was deleted.",
                output::size(bytes)
            );
            out.result(&text, &json!({ "path": path, "names": names, "frees_bytes": bytes, "dry_run": true }))
        }
        SnapshotCommand::Delete { path, names, dry_run: false } => {
            let delete = async |name: &String| {
                cluster.delete_snapshot(&path, name).await?;
                out.done(&json!({ "path": path, "name": name }))
            };
            each(out, &names, "deleted", delete).await
        }
        SnapshotCommand::Restore { path, name, keep_as } => {
            let scratch = Scratch::find(cluster, out).await?;
            let restore = async |keep_as: &str| cluster.restore_snapshot(&path, &name, keep_as).await;
            let kept = named(keep_as, "before-restore-", restore).await?;
            let at = join(&join(&path, DIRECTORY), &kept);
            out.say(&format!(
                "Restored {} to snapshot {}. Its previous state is in {}.",
                escaped(&path),
                escaped(&name),
                escaped(&at)
            ))?;
            out.done(&json!({ "path": path, "name": name, "kept_as": kept, "snapshot": at }))?;
            scratch.secure_earlier("/", &path).await
        }
        SnapshotCommand::Rename { path, from, to } => {
            let (before, _) = cluster.snapshots(Some(path.clone())).await?;
            cluster.rename_snapshot(&path, &from, &to).await?;
            if before.iter().any(|snapshot| snapshot.name == from && snapshot.by_schedule) {
                out.note(&format!(
                    "{}: is no longer part of the schedule, and stays until it is deleted",
                    escaped(&to)
                ))?;
            }
            out.done(&json!({ "path": path, "name": to, "from": from }))
        }
        SnapshotCommand::Diff { path, from, to } => {
            let mut differences = cluster.diff_snapshots(without_slash(&path), from, to);
            while let Some(page) = differences.next_page().await? {
                page.iter().try_for_each(|difference| tell(out, difference))?;
            }
            Ok(())
        }
        SnapshotCommand::Keep { path, hourly, daily, weekly } => {
            cluster.keep_snapshots(&path, Schedule { hourly, daily, weekly }).await?;
            out.done(&json!({ "path": path, "hourly": hourly, "daily": daily, "weekly": weekly }))
        }
    }
}

fn tell(out: Output, Difference { kind, path, from, .. }: &Difference) -> Result<()> {
    let (sign, change) = match kind {
        DifferenceKind::Made => ('+', "made"),
        DifferenceKind::Changed => ('M', "changed"),
        DifferenceKind::Moved => ('R', "moved"),
        DifferenceKind::Deleted => ('-', "deleted"),
    };
    match from {
        Some(from) => out.result(
            &format!("{sign} {} -> {}", escaped(from), escaped(path)),
            &json!({ "change": change, "path": path, "from": from }),
        ),
        None => out.result(&format!("{sign} {}", escaped(path)), &json!({ "change": change, "path": path })),
    }
}

/// Calls `make` to create a snapshot, and returns its name. The default name is the time, with a numeric
/// suffix if that is taken.
async fn named(
    name: Option<String>,
    prefix: &str,
    make: impl AsyncFn(&str) -> Result<(), ClientError>,
) -> Result<String> {
    let mut numbers = 2..=if name.is_some() { 0 } else { NAMES };
    let first = name.unwrap_or_else(|| format!("{prefix}{}", now()));
    let mut name = first.clone();
    loop {
        match (make(&name).await, numbers.next()) {
            (Err(ClientError::Master(MasterError::AlreadyExists(_))), Some(number)) => {
                name = format!("{first}-{number}")
            }
            (made, _) => return Ok(made.map(|()| name)?),
        }
    }
}

/// Returns the default snapshot name: the current time, without spaces or colons.
fn now() -> String {
    output::time(UnixMs(now_ms())).replace(' ', "T").replace(':', "-")
}

async fn list(cluster: &Cluster, out: Output, path: Option<String>) -> Result<()> {
    let (snapshots, schedules) = cluster.snapshots(path).await?;
    let rows = snapshots.iter().map(|snapshot| {
        let frees = if snapshot.frees == 0 { String::new() } else { output::size(snapshot.frees) };
        let by = if snapshot.by_schedule { "schedule" } else { "user" };
        let (path, name) = (escaped(&snapshot.path).into_owned(), escaped(&snapshot.name).into_owned());
        vec![path, name, output::time(snapshot.at), by.into(), frees]
    });
    let mut text = match snapshots.is_empty() {
        true => "There are no snapshots.".to_owned(),
        false => output::table(&["DIRECTORY", "NAME", "CREATED", "MADE BY", "FREES"], rows.collect(), &[4]),
    };
    for of in &schedules {
        let Schedule { hourly, daily, weekly } = of.schedule;
        text.push_str(&format!(
            "\nSchedule of {}: keep {hourly} hourly, {daily} daily and {weekly} weekly snapshots.",
            escaped(&of.path)
        ));
    }
    let made = snapshots.iter().map(|snapshot| {
        json!({
            "path": snapshot.path, "name": snapshot.name, "at_ms": snapshot.at.0,
            "by_schedule": snapshot.by_schedule, "frees_bytes": snapshot.frees,
            "kind": snapshot.period.map(|period| period.kind.name()), "period_ms": snapshot.period.map(|period| period.begins().0),
        })
    });
    let kept = schedules.iter().map(|of| {
        let Schedule { hourly, daily, weekly } = of.schedule;
        json!({ "path": of.path, "hourly": hourly, "daily": daily, "weekly": weekly })
    });
    out.result(&text, &json!({ "snapshots": made.collect::<Vec<_>>(), "kept": kept.collect::<Vec<_>>() }))
}

/// `rm --snapshots`. Deleted snapshots cannot be restored, so all paths are checked before any is deleted.
pub(crate) async fn rm(cluster: &Cluster, out: Output, args: RmArgs) -> Result<()> {
    let is_spared =
        |error: &ClientError| args.force && matches!(error, ClientError::Master(MasterError::NotFound(_)));
    if args.paths.all.len() > 1 {
        for path in &args.paths.all {
            match cluster.check_delete_with_snapshots(path, args.recursive).await {
                Err(error) if !is_spared(&error) => {
                    return Err(anyhow::Error::from(error).context("nothing was deleted"));
                }
                _ => {}
            }
        }
    }
    let (snapshots, _) = cluster.snapshots(None).await?;
    let remove = async |path: &String| {
        let trash = match cluster.delete_with_snapshots(path, args.recursive).await {
            Err(error) if is_spared(&error) => return Ok(()),
            deleted => deleted?,
        };
        for snapshot in
            snapshots.iter().filter(|snapshot| join(&snapshot.path, "").starts_with(&join(path, "")))
        {
            out.note(&format!(
                "deleted snapshot {} of {}",
                escaped(&snapshot.name),
                escaped(&snapshot.path)
            ))?;
        }
        super::report_deleted(out, &args, path, trash)
    };
    each(out, &args.paths.all, "deleted", remove).await
}

/// Runs `copy` with the path of a temporary snapshot of `path`, and then deletes the snapshot. If this
/// process is killed, the master also deletes `hidden`.
pub(crate) async fn frozen(
    cluster: &Cluster,
    path: &str,
    hidden: &str,
    copy: impl AsyncFnOnce(String) -> Result<()>,
) -> Result<()> {
    let name = format!("copying-{}-{}", now(), std::process::id());
    let borrowed = cluster.borrow_snapshot(path, &name, hidden).await?;
    let copied = copy(join(&join(path, DIRECTORY), &name)).await;
    let ended = borrowed.end().await;
    copied?;
    ended.map_err(|error| {
        let text = format!(
            "the copy is complete, but snapshot {name} of {path} may remain for another minute: {error}"
        );
        Exit::Unavailable.because(text)
    })
}
