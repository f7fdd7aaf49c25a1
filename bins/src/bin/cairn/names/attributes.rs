//! Commands that change attributes: `chmod` and `chown`.

use std::cell::RefCell;

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_common::output::Output;
use cairn_common::query::for_each_page;
use cairn_core::message::FileStatus;
use runtime_real::client::Cluster;
use serde_json::json;

use crate::args::{ChmodArgs, ChownArgs, Mode};
use crate::paths::join;
use crate::tally::{Tally, for_each_operand};
use crate::walk::{sort_deepest_first, walk};

/// The permissions that the owner of a directory needs to traverse it.
pub(super) const SEARCHABLE: u16 = 0o500;

/// A tree entry to change, with its full path.
type Entry = (String, FileStatus);

/// Runs `work` on each path and everything below it. A value that it returns is passed to `finish`
/// afterwards, deepest paths first.
pub(super) async fn change_recursively<Deferred>(
    cluster: &Cluster,
    out: Output,
    paths: &[String],
    work: impl AsyncFn(&str, &FileStatus) -> Result<Option<Deferred>>,
    finish: impl AsyncFn(String, Deferred) -> Result<()>,
) -> Result<()> {
    let tally = Tally::default();
    let deferred = RefCell::new(Vec::new());
    let visit = async |(path, entry): Entry| {
        tally.add_entry();
        if let Some(change) = work(&path, &entry).await? {
            deferred.borrow_mut().push((path.clone(), change));
        }
        let mut children = Vec::new();
        if entry.directory {
            for_each_page(cluster, &path, |entries| {
                children.extend(entries.into_iter().map(|entry| (join(&path, &entry.path), entry)));
                Ok(())
            })
            .await?;
        }
        Ok(children)
    };
    let mut roots = Vec::new();
    for path in paths {
        match cluster.stat(path).await {
            Ok(status) => roots.push((path.clone(), status)),
            Err(error) if paths.len() == 1 => return Err(error.into()),
            Err(error) => {
                tally.add_entry();
                tally.record(out, Err(error.into()))?;
            }
        }
    }
    walk(roots, visit, |result| tally.record(out, result)).await?;
    let mut deferred = deferred.into_inner();
    sort_deepest_first(&mut deferred);
    for (path, change) in deferred {
        tally.record(out, finish(path, change).await)?;
    }
    tally.finish("changed", None)
}

pub(crate) async fn chmod(cluster: &Cluster, out: Output, args: ChmodArgs) -> Result<()> {
    let set = async |path: &str, mode: u16| {
        cluster.chmod(path, mode).await?;
        out.print_json(&json!({ "path": path, "mode": format!("{mode:04o}") }))
    };
    if !args.recursive {
        let change = async |path: &String| {
            let mode = match &args.mode {
                Mode::Absolute(mode) => *mode,
                changes => {
                    let status = cluster.stat(path).await?;
                    changes.apply(status.mode, status.directory)
                }
            };
            set(path, mode).await
        };
        return for_each_operand(out, &args.paths.all, "changed", change).await;
    }
    let change = async |path: &str, entry: &FileStatus| {
        let mode = args.mode.apply(entry.mode, entry.directory);
        // Defer a mode that would stop the owner from traversing the directory until its contents are done.
        if entry.directory && mode & SEARCHABLE != SEARCHABLE {
            return Ok(Some(mode));
        }
        set(path, mode).await.map(|()| None)
    };
    change_recursively(cluster, out, &args.paths.all, change, async |path, mode| set(&path, mode).await).await
}

pub(crate) async fn chown(cluster: &Cluster, out: Output, args: ChownArgs) -> Result<()> {
    let (owner, group) = args.owner.split_once(':').unwrap_or((&args.owner, ""));
    if owner.is_empty() && group.is_empty() {
        return Err(usage("specify OWNER, OWNER:GROUP or :GROUP"));
    }
    let non_empty = |name: &str| (!name.is_empty()).then(|| name.to_owned());
    let change = async |path: &str| {
        cluster.chown(path, non_empty(owner), non_empty(group)).await?;
        out.print_json(&json!({ "path": path, "owner": non_empty(owner), "group": non_empty(group) }))
    };
    if !args.recursive {
        return for_each_operand(out, &args.paths, "changed", async |path: &String| change(path).await).await;
    }
    let change = async |path: &str, _: &FileStatus| change(path).await.map(|()| None);
    change_recursively(cluster, out, &args.paths, change, async |_, ()| Ok(())).await
}
