//! `cairn cp` and `cairn concat`: server-side copies, which share their data with the source files.

use std::path::Path;

use anyhow::{Context, Result};
use cairn_common::exit::{unless_forced, usage};
use cairn_common::output::{Output, status_json};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{FileKind, FileStatus};
use runtime_real::client::Cluster;
use serde_json::json;

use super::copier::{Copier, Options};
use super::links;
use super::local::{local_path, masked};
use super::place::Place;
use super::preserve::STICKY;
use super::results::{Claims, Tally};
use super::walk::walk;
use crate::args::{ConcatArgs, CpArgs, without_slash};
use crate::names::class::Scratch;
use crate::names::{base_name, check_target, contents_of, if_there, into_directory, join, snapshot};

pub(crate) async fn concat(cluster: &Cluster, out: Output, args: ConcatArgs) -> Result<()> {
    let scratch = Scratch::find(cluster, out).await?;
    let made = cluster.concat(args.sources.clone(), &args.target, args.force, masked(0o644)).await;
    let status = made.map_err(|error| unless_forced(args.force, error))?;
    for source in &args.sources {
        scratch.secure(source, &args.target).await?;
    }
    out.done(&status_json(&status))
}

impl Copier<'_> {
    /// Creates a file that shares its data with the one at `from`.
    pub(super) async fn share(&self, from: &str, source: &FileStatus, to: &str) -> Result<()> {
        let Options { force, preserve, times, .. } = self.options;
        let copy = if source.kind == FileKind::Link {
            links::store(self.cluster, &source.notes, to, force).await?;
            self.cluster.stat(to).await?
        } else {
            // Drop setuid and setgid, because the copy has a different owner.
            let mode = if preserve { source.mode } else { masked(source.mode & 0o777) };
            let made = self.cluster.concat([from], to, force, mode).await;
            let copy = made.map_err(|error| unless_forced(force, error))?;
            if preserve {
                self.set_all(&copy, source).await?;
            }
            copy
        };
        if times {
            self.set_mode_and_time(&copy, source).await?;
        }
        self.out.done(&json!({ "path": to, "from": from, "length": copy.length }))
    }

    /// Gives a copy the owner, group, mode and time of its source, where permitted.
    pub(super) async fn set_all(&self, copy: &FileStatus, source: &FileStatus) -> Result<()> {
        let mut mode = source.mode;
        if (&source.owner, &source.group) != (&copy.owner, &copy.group) {
            let (owner, group) = (source.owner.clone(), source.group.clone());
            match self.cluster.chown(&copy.path, Some(owner), Some(group)).await {
                // The caller remains the owner, so drop setuid and setgid.
                Err(ClientError::Master(MasterError::PermissionDenied { .. })) => mode &= STICKY as u16,
                given => given?,
            }
        }
        self.cluster.chmod(&copy.path, mode).await?;
        Ok(self.cluster.set_modified(&copy.path, source.modified).await?)
    }

    pub(super) async fn set_mode_and_time(&self, copy: &FileStatus, source: &FileStatus) -> Result<()> {
        if copy.mode != source.mode {
            self.cluster.chmod(&copy.path, source.mode).await?;
        }
        Ok(self.cluster.set_modified(&copy.path, source.modified).await?)
    }
}

/// A source in the cluster, its status, and its destination.
type Found = (String, FileStatus, String);

pub(crate) async fn cp(cluster: &Cluster, out: Output, args: CpArgs) -> Result<()> {
    check_target(cluster, args.sources.len(), &args.target, args.no_target_directory).await?;
    let tally = Tally::default();
    let options = Options { force: args.force, preserve: args.preserve, ..Options::default() };
    let mut copier = Copier::new(cluster, out, &tally, options, None);
    copier.claims = Claims::of(&args.sources);
    let copied = sources(&copier, &args, &Scratch::find(cluster, out).await?).await;
    copier.end(copied).await?;
    tally.end("copied", None)
}

async fn sources(copier: &Copier<'_>, args: &CpArgs, scratch: &Scratch<'_>) -> Result<()> {
    let safely = async |found: Found| {
        let (from, to) = (found.0.clone(), found.2.clone());
        source(copier, args, found).await?;
        scratch.secure(&from, &to).await
    };
    let explain = |error, source: &str| or_local(error, source, &args.target);
    if let [only] = &args.sources[..] {
        let copied = async {
            match claim(copier, args, only).await? {
                Some(found) => safely(found).await,
                None => Ok(()),
            }
        };
        return copied.await.map_err(|error| explain(error, only));
    }
    // Claim sequentially, so that the first of two sources with the same destination wins.
    let mut found = Vec::new();
    for source in &args.sources {
        match claim(copier, args, source).await {
            Ok(claimed) => found.extend(claimed),
            Err(error) => copier.count(Err(explain(error, source)))?,
        }
    }
    let copy = async |found: Found| {
        let from = found.0.clone();
        let copied = safely(found).await;
        copied.map_err(|error| explain(error, &from)).map(|()| Vec::new())
    };
    walk(found, copy, |ended| copier.count(ended)).await
}

/// Looks up a source and claims its destination. Returns `None` for a duplicate source.
async fn claim(copier: &Copier<'_>, args: &CpArgs, source: &str) -> Result<Option<Found>> {
    copier.tally.add();
    let contents = contents_of(source);
    let from = contents.unwrap_or(without_slash(source));
    // As in POSIX, `-r` copies a link as a link, unless a trailing slash or `/.` asks for the directory behind it.
    let status = match args.recursive && from == source {
        true => copier.cluster.stat(from).await?,
        false => copier.cluster.stat_target(from).await?,
    };
    let to = match args.no_target_directory || contents.is_some() {
        true => without_slash(&args.target).to_owned(),
        // With several sources, the target is a directory.
        false if args.sources.len() > 1 => join(&args.target, base_name(from)?),
        false => into_directory(copier.cluster, &args.target, base_name(from)?).await?,
    };
    // A point-in-time copy is never merged with another source.
    let is_merged = status.directory && !args.at_once;
    let is_free = copier.claims.claim(copier.out, without_slash(source), &to, is_merged)?;
    Ok(is_free.then(|| (status.path.clone(), status, to)))
}

async fn source(copier: &Copier<'_>, args: &CpArgs, (from, status, to): Found) -> Result<()> {
    if from == to {
        return Err(usage(format!("{from}: source and target are the same")));
    }
    let place = |path: &str| Place::Stored(path.to_owned());
    if !status.directory {
        return copier.file(&place(&from), Some(&status), &place(&to)).await;
    }
    if !args.recursive {
        return Err(usage(format!("{from}: is a directory (use -r)")));
    }
    if to.starts_with(&join(&from, "")) {
        return Err(usage(format!("{from}: can't be copied into itself")));
    }
    if args.at_once {
        return at_once(copier, &from, &to).await;
    }
    copier.count(copier.tree(place(&from), Some(status), place(&to)).await)
}

/// Suggests `put` or `get` if a missing path looks local, because `cp` copies only within the cluster.
fn or_local(error: anyhow::Error, source: &str, target: &str) -> anyhow::Error {
    let missing = match error.downcast_ref() {
        Some(ClientError::Master(MasterError::NotFound(path) | MasterError::InvalidPath { path, .. })) => {
            path
        }
        _ => return error,
    };
    let is_of = |path: &str| path == missing || path.starts_with(&join(missing, ""));
    let (from, to) = (local_path(source), local_path(target));
    let is_here = |directory: &Path| directory.as_os_str().is_empty() || directory.is_dir();
    let recursive = if from.is_dir() { "-r " } else { "" };
    let command = if is_of(source) && from.exists() {
        format!("`cairn put {recursive}{source} {target}` uploads local files")
    } else if is_of(target) && (to.exists() || to.parent().is_some_and(is_here)) {
        format!("`cairn get {source} {target}` copies to this machine")
    } else {
        return error;
    };
    usage(format!("{error:#} in the cluster; {command}"))
}

/// Copies a directory from a temporary snapshot to a hidden name, and renames the copy when it is complete.
async fn at_once(copier: &Copier<'_>, from: &str, to: &str) -> Result<()> {
    let cluster = copier.cluster;
    if if_there(cluster, to).await?.is_some() {
        return Err(ClientError::Master(MasterError::AlreadyExists(to.to_owned())).into());
    }
    let (above, name) = to.rsplit_once('/').unwrap_or(("", to));
    let hidden = format!("{above}/.{name}.copying-{}", std::process::id());
    snapshot::frozen(cluster, from, &hidden, async |frozen| {
        let named = match whole(copier, &frozen, &hidden).await {
            Ok(()) => cluster.rename(&hidden, to, false).await.map_err(Into::into),
            Err(error) => Err(error),
        };
        if named.is_err()
            && let Err(error) = remove(cluster, &hidden).await
        {
            copier.out.complain(&format!("{hidden}: could not remove the failed copy: {error}"));
        }
        named.with_context(|| format!("{to}: was not created"))
    })
    .await
}

/// Copies a whole directory, and fails if any entry fails.
async fn whole(copier: &Copier<'_>, from: &str, to: &str) -> Result<()> {
    let Copier { cluster, out, options, .. } = *copier;
    let tally = Tally::default();
    tally.add();
    let copier = Copier::new(cluster, out, &tally, options, None);
    let status = cluster.stat(from).await?;
    copier.tree(Place::Stored(from.to_owned()), Some(status), Place::Stored(to.to_owned())).await?;
    // Fail before directories get their final modes, so that this user can still remove them.
    tally.end("copied", None)?;
    copier.finish(|ended| ended).await
}

/// Removes a failed copy, and purges it from the trash.
async fn remove(cluster: &Cluster, path: &str) -> Result<(), ClientError> {
    match cluster.delete(path, true).await {
        Err(ClientError::Master(MasterError::NotFound(_))) => Ok(()),
        trashed => cluster.purge_trash(&[trashed?]).await,
    }
}
