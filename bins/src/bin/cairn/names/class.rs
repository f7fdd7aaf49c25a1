//! `cairn class`: sets and shows storage classes, and waits for data to move accordingly.

use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_common::exit::{Exit, usage};
use cairn_common::output::{self, Output};
use cairn_common::text::escaped;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{ClusterStatus, Medium, VolumeStatus};
use clap::{Subcommand, ValueEnum};
use runtime_real::client::{ClassProgress, ClassStatus, Cluster, StorageClass};
use runtime_real::config::as_time;
use runtime_real::status::{Health, cold_json, health};
use serde_json::{Value, json};

use super::{class_fallback, join};
use crate::args::Paths;
use crate::copy::results::each;
use crate::operate::cold;

#[derive(Debug, Subcommand)]
pub(crate) enum ClassCommand {
    /// Set the storage class of files, or of directories and their contents. Data moves in the background.
    Set {
        /// The storage class to set.
        #[arg(value_enum)]
        class: ClassArg,
        /// Number of replicas [default: the cluster's setting, or 2 for `scratch`].
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=MAX_REPLICAS))]
        replicas: Option<u8>,
        /// Erasure-code each chunk once it reaches this age, such as `30d`. Only with `cold` or `standard`.
        #[arg(long, value_name = "TIME", value_parser = age)]
        cold_after: Option<u64>,
        /// Wait until the data is stored according to the class.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        paths: Paths,
    },
    /// Show the storage class of files and directories, and where it was set.
    Show(Paths),
    /// Remove the storage class, so that paths inherit it from their parent directory.
    Unset(Paths),
    /// List the storage classes, and the paths on which one is set.
    List,
}

const MAX_REPLICAS: i64 = cairn_core::config::MAX_REPLICATION as i64;

/// A storage class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ClassArg {
    /// Replicated on any disks.
    Standard,
    /// Replicated on SSDs, while they have space.
    Hot,
    /// In memory only: lost if all machines that hold a replica lose power.
    Scratch,
    /// Erasure-coded, using about half the space. Requires at least five chunkservers.
    Cold,
}

/// Parses an age into milliseconds. A non-zero number needs a unit, because the user may well mean days.
fn age(text: &str) -> Result<u64, String> {
    let has_unit = text.contains(char::is_alphabetic);
    let age = runtime_real::config::milliseconds(text).ok().filter(|ms| has_unit || *ms == 0);
    age.ok_or_else(|| "specify a time with a unit, such as 12h or 30d".to_owned())
}

/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl From<ClassArg> for StorageClass {
    fn from(class: ClassArg) -> StorageClass {
        match class {
            ClassArg::Standard => StorageClass::Standard,
            ClassArg::Hot => StorageClass::Hot,
            ClassArg::Scratch => StorageClass::Scratch,
            ClassArg::Cold => StorageClass::Cold,
        }
    }
}

pub(crate) async fn class(
    cluster: &Cluster,
    out: Output,
    command: ClassCommand,
    timeout: Option<Duration>,
) -> Result<()> {
    match command {
        ClassCommand::Set { class, replicas, cold_after, wait, paths } => {
            let class = match (StorageClass::from(class), cold_after) {
                (class, None) => class,
                (StorageClass::Standard | StorageClass::Cold, Some(_)) => StorageClass::Cold,
                (class, Some(_)) => {
                    let text = format!("--cold-after requires `cold` or `standard`, not `{}`", class.name());
                    return Err(usage(text));
                }
            };
            let replicas = replicas.unwrap_or(0);
            let set = async |path: &String| {
                match cold_after {
                    Some(ms) => cluster.set_cold_after(path, Duration::from_millis(ms), replicas).await?,
                    None => cluster.set_class(path, Some(class), replicas).await?,
                }
                out.done(&json!({ "path": path, "class": class.name() }))
            };
            each(out, &paths.all, "set", set).await?;
            if class == StorageClass::Cold {
                out.note(&format!("`cold` is {}", cold::about(&cluster.status().await?)))?;
            }
            if let Some(medium) = medium_of(class) {
                out.note(&format!("`{}` is {}", class.name(), about(&cluster.status().await?, medium)))?;
            }
            warn_of_missing_servers(cluster, out, replicas).await?;
            let until = timeout.map(|timeout| Instant::now() + timeout);
            for path in paths.all.iter().filter(|_| wait) {
                match settle(cluster, out, path, until).await {
                    Err(error) if class_fallback::is_unsupported(&error) => {
                        return class_fallback::wait_for_cluster(cluster, timeout).await;
                    }
                    result => result?,
                }
            }
            Ok(())
        }
        ClassCommand::Unset(paths) => {
            let unset = async |path: &String| {
                cluster.set_class(path, None, 0).await?;
                out.done(&json!({ "path": path, "class": null }))
            };
            each(out, &paths.all, "changed", unset).await
        }
        ClassCommand::Show(paths) => {
            let show = async |path: &String| {
                let status = cluster.class_of(path).await?;
                let from = match &status.from {
                    from if from.is_empty() => "as originally stored".to_owned(),
                    from if from == path => "set on this path".to_owned(),
                    from => format!("inherited from {}", escaped(from)),
                };
                let mut text = format!("{}: {}, {from}", escaped(path), kept(&status));
                let mut value = class_json(path, &status);
                if status.keeping.class == StorageClass::Cold {
                    let all = follow(cluster, path, async |_| Ok(true)).await?;
                    text.push_str(&format!(": {} encoded", share(all.coded_bytes, all.bytes)));
                    (value["bytes"], value["coded_bytes"]) = (all.bytes.into(), all.coded_bytes.into());
                    value["not_encoded_bytes"] =
                        reasons(&all).into_iter().map(|(key, bytes, _)| (key, bytes)).collect();
                }
                out.result(&text, &value)
            };
            each(out, &paths.all, "shown", show).await
        }
        ClassCommand::List => list(cluster, out).await,
    }
}

/// Tells the user if too few chunkservers are live for the replicas that were just requested.
async fn warn_of_missing_servers(cluster: &Cluster, out: Output, replicas: u8) -> Result<()> {
    if replicas == 0 {
        return Ok(());
    }
    let live = cluster.status().await?.servers.iter().filter(|server| server.live).count();
    if live >= usize::from(replicas) {
        return Ok(());
    }
    out.note(&format!(
        "the class requires {replicas} replicas, but only {live} chunkservers are live; it takes full \
            effect when the others are back"
    ))
}

/// Formats a fraction of a size, such as `1.2 of 3.4 TiB`.
fn share(part: u64, whole: u64) -> String {
    let (part, whole) = (output::size(part), output::size(whole));
    match part.split_once(' ') {
        Some((number, unit)) if whole.split(' ').next_back() == Some(unit) => format!("{number} of {whole}"),
        _ => format!("{part} of {whole}"),
    }
}

/// Formats a class with its replica count, such as `standard, 3 replicas`.
pub(super) fn kept(status: &ClassStatus) -> String {
    let replicas = status.keeping.replicas;
    let name = status.keeping.class.name();
    match (replicas, status.cold_after_ms) {
        (_, Some(0)) => format!("{name} immediately, {replicas} replicas until encoded"),
        (_, Some(ms)) => format!("{name} after {}, {replicas} replicas until encoded", as_time(ms)),
        // A directory on which no replica count was set.
        (0, _) => name.to_owned(),
        (1, _) => format!("{name}, 1 replica"),
        _ => format!("{name}, {replicas} replicas"),
    }
}

pub(super) fn class_json(path: &str, status: &ClassStatus) -> Value {
    let mut value = json!({
        "path": path, "class": status.keeping.class.name(), "replicas": status.keeping.replicas,
        "from": Some(&status.from).filter(|from| !from.is_empty()),
    });
    // Add the key only when it applies, because programs compare the whole object for other classes.
    if let Some(ms) = status.cold_after_ms {
        value["cold_after_ms"] = ms.into();
    }
    value
}

/// Pages through the files at and below `path`, polling each page until `is_over` accepts it. Returns the
/// totals of all pages.
async fn follow(
    cluster: &Cluster,
    path: &str,
    mut is_over: impl AsyncFnMut(&ClassProgress) -> Result<bool>,
) -> Result<ClassProgress> {
    let (mut after, mut all) = (None, ClassProgress::default());
    loop {
        let page = cluster.class_progress(path, after).await?;
        if !is_over(&page).await? {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        (after, all.missing, all.held) = (page.next, all.missing + page.missing, all.held + page.held);
        for (sum, bytes) in [
            (&mut all.bytes, page.bytes),
            (&mut all.coded_bytes, page.coded_bytes),
            (&mut all.other_class_bytes, page.other_class_bytes),
            (&mut all.young_bytes, page.young_bytes),
            (&mut all.shared_bytes, page.shared_bytes),
            (&mut all.short_bytes, page.short_bytes),
            (&mut all.unmatched_bytes, page.unmatched_bytes),
        ] {
            *sum = sum.saturating_add(bytes);
        }
        if after.is_none() {
            return Ok(all);
        }
    }
}

/// Why data is not erasure-coded: the JSON key, the bytes and the explanation.
fn reasons(all: &ClassProgress) -> [(&'static str, u64, &'static str); 5] {
    [
        ("other_class", all.other_class_bytes, "in files of another class"),
        ("young", all.young_bytes, "not old enough yet, or still being written"),
        ("shared", all.shared_bytes, "in chunks whose replicas other files or snapshots still need"),
        ("short", all.short_bytes, "in chunks shorter than `cold_least_bytes`"),
        (
            "unmatched",
            all.unmatched_bytes,
            "waiting for enough cold chunks of similar length to fill a stripe",
        ),
    ]
}

/// Describes how much data at and below `path` is erasure-coded, and why the rest is not.
async fn encoded(cluster: &Cluster, path: &str) -> Result<String> {
    let all = follow(cluster, path, async |_| Ok(true)).await?;
    let text = format!("{}: {} encoded", escaped(path), share(all.coded_bytes, all.bytes));
    let rest = all.bytes.saturating_sub(all.coded_bytes);
    if rest == 0 {
        return Ok(text);
    }
    let why: Vec<String> = match cluster.status().await?.cold.filter(|cold| cold.code.is_none()) {
        Some(cold) => vec![cold.why_not],
        None => reasons(&all)
            .into_iter()
            .filter(|(_, bytes, _)| *bytes > 0)
            .map(|(_, bytes, why)| format!("{} {why}", output::size(bytes)))
            .collect(),
    };
    // A master of an earlier release gives no reasons.
    let why = if why.is_empty() { String::new() } else { format!(": {}", why.join("; ")) };
    Ok(format!("{text}; {} cannot be encoded now, and keeps its replicas{why}", output::size(rest)))
}

/// Waits until the files at and below `path` are stored according to their class.
async fn settle(cluster: &Cluster, out: Output, path: &str, until: Option<Instant>) -> Result<()> {
    let is_over = async |page: &ClassProgress| {
        if page.pending == 0 {
            return Ok(true);
        }
        let status = cluster.status().await?;
        if let Health::Degraded { goal } = health(&status)
            && cluster.class_of(path).await?.keeping.replicas >= goal
        {
            return Err(Exit::Unavailable.because(format!(
                "the class is set, but {path} needs {goal} chunkservers with free space; start more"
            )));
        }
        if until.is_some_and(|until| Instant::now() >= until) {
            return Err(Exit::Unavailable.because(format!(
                "the class is set, but data of {path} is still moving: at least {} chunks remain",
                page.pending
            )));
        }
        Ok(false)
    };
    let ClassProgress { missing, held, .. } = follow(cluster, path, is_over).await?;
    if cluster.class_of(path).await?.keeping.class == StorageClass::Cold {
        out.note(&encoded(cluster, path).await?)?;
    }
    if held > 0 {
        out.note(&format!(
            "{}: data that snapshots use keeps its previous redundancy until they are deleted",
            escaped(path)
        ))?;
    }
    match missing {
        0 => Ok(()),
        _ => Err(Exit::Unavailable.because(format!(
            "the class is set, but {missing} chunks of {path} are on no live chunkserver; see `cairn fsck`"
        ))),
    }
}

/// The paths with the class `scratch`, whose data is only in memory. Data that is moved or copied out of them
/// must reach disk before the command reports success.
pub(crate) struct Scratch<'a> {
    cluster: &'a Cluster,
    out: Output,
    /// Each has a trailing slash.
    paths: Vec<String>,
}

impl Scratch<'_> {
    /// Fetches the scratch paths. Call this before moving anything.
    pub(crate) async fn find(cluster: &Cluster, out: Output) -> Result<Scratch<'_>> {
        let classes = match cluster.classes().await {
            // The master predates storage classes.
            Err(ClientError::Master(MasterError::Protocol(_))) => Vec::new(),
            classes => classes?,
        };
        let scratch = classes.iter().filter(|said| said.keeping.class == StorageClass::Scratch);
        Ok(Scratch { cluster, out, paths: scratch.map(|said| join(&said.from, "")).collect() })
    }

    /// Waits until data that came from `from` to `to` would survive a power loss. Fails if the copy to disk
    /// stops making progress.
    pub(crate) async fn secure(&self, from: &str, to: &str) -> Result<()> {
        let is_from_snapshot = from.split('/').any(|name| name == ".snapshot");
        if is_from_snapshot {
            return self.secure_earlier(from, to).await;
        }
        if self.overlaps(from) { self.confirm(to).await } else { Ok(()) }
    }

    /// As [`Scratch::secure`] for data from a snapshot or the trash, which keeps the class that it once had.
    pub(crate) async fn secure_earlier(&self, from: &str, to: &str) -> Result<()> {
        if self.overlaps(from) || self.is_in_memory(to).await? { self.confirm(to).await } else { Ok(()) }
    }

    /// Whether any data below `path` must still leave memory.
    async fn is_in_memory(&self, path: &str) -> Result<bool> {
        let mut chunks = 0;
        let count = async |page: &ClassProgress| {
            chunks += page.in_memory;
            Ok(true)
        };
        if let Err(error) = follow(self.cluster, path, count).await
            // An earlier master does not know the request, and the path may be a dangling symbolic link.
            && !matches!(
                error.downcast_ref(),
                Some(ClientError::Master(MasterError::Protocol(_) | MasterError::NotFound(_)))
            )
        {
            let text = format!("{path}: cannot confirm that all its data is on disk: {error}");
            self.out.note(&escaped(&text))?;
        }
        Ok(chunks > 0)
    }

    fn overlaps(&self, from: &str) -> bool {
        let from = join(from, "");
        self.paths.iter().any(|path| path.starts_with(&from) || from.starts_with(path))
    }

    async fn confirm(&self, to: &str) -> Result<()> {
        let timeout = Duration::from_millis(self.cluster.tuning().operation_deadline_ms);
        let mut last = (0, Instant::now());
        let is_over = async |page: &ClassProgress| {
            if last.0 != page.in_memory {
                last = (page.in_memory, Instant::now());
            }
            if page.in_memory > 0 && last.1.elapsed() >= timeout {
                return Err(Exit::Unavailable.because(
                    "it is still only in memory; run `cairn status` to see why it is not being copied",
                ));
            }
            Ok(page.in_memory == 0)
        };
        let followed = follow(self.cluster, to, is_over).await;
        if followed.as_ref().is_err_and(class_fallback::is_unsupported) {
            return class_fallback::warn_unconfirmed(self.out, to);
        }
        match followed
            .map_err(|error| error.context(format!("{to}: exists, but is not yet safe from power loss")))?
            .missing
        {
            0 => Ok(()),
            missing => Err(Exit::Unavailable.because(format!(
                "{to}: exists, but {missing} of its chunks are on no live chunkserver; see `cairn fsck`"
            ))),
        }
    }
}

/// Returns the medium that a class requires, or `None` if any disk will do.
fn medium_of(class: StorageClass) -> Option<Medium> {
    match class {
        StorageClass::Hot => Some(Medium::Ssd),
        StorageClass::Scratch => Some(Medium::Ram),
        _ => None,
    }
}

fn servers_with(status: &ClusterStatus, medium: Medium) -> usize {
    let has = |volume: &VolumeStatus| volume.medium == Some(medium);
    status.servers.iter().filter(|server| server.live && server.volumes.iter().any(has)).count()
}

/// Describes the class that uses `medium`, with the number of chunkservers that offer it.
fn about(status: &ClusterStatus, medium: Medium) -> String {
    let (place, what) = match medium {
        Medium::Ram => ("in memory, lost if all machines with a replica lose power", "memory for it"),
        _ => ("on SSDs", "any"),
    };
    match servers_with(status, medium) {
        0 => format!("{place}: no chunkserver has {what}, so it is stored as `standard`"),
        1 => format!("{place}: 1 chunkserver has {what}"),
        count => format!("{place}: {count} chunkservers have {what}"),
    }
}

async fn list(cluster: &Cluster, out: Output) -> Result<()> {
    let (status, classes) = (cluster.status().await?, cluster.classes().await?);
    let (memory, ssds) = (servers_with(&status, Medium::Ram), servers_with(&status, Medium::Ssd));
    let about = [
        ("standard", "on disks".to_owned()),
        ("hot", about(&status, Medium::Ssd)),
        ("cold", cold::about(&status)),
        ("scratch", about(&status, Medium::Ram)),
    ];
    let mut text: String = about.iter().map(|(name, about)| format!("{name:<9} {about}\n")).collect();
    if classes.is_empty() {
        text.push_str("No class is set on any path: files keep their original replica count.");
    } else {
        let rows = classes.iter().map(|class| vec![escaped(&class.from).into_owned(), kept(class)]);
        text.push_str(&output::table(&["PATH", "CLASS"], rows.collect(), &[]));
    }
    let said: Vec<Value> = classes.iter().map(|class| class_json(&class.from, class)).collect();
    let cold = cold_json(&status);
    out.result(
        &text,
        &json!({ "memory_servers": memory, "ssd_servers": ssds, "cold": cold, "classes": said }),
    )
}
