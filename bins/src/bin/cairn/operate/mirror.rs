//! `cairn mirror`.

mod run;

use std::time::Duration;

use anyhow::Result;
use cairn_common::exit::{Exit, exit_of_client_error, usage};
use cairn_common::output::{self, Output};
use cairn_common::text::escaped;
use cairn_core::master::catalog::UNKNOWN_LAG_MS;
use cairn_node::membership::Membership;
use indicatif::HumanDuration;
use runtime_real::client::{
    ClientError, ClientOptions, Cluster, MasterError, Mirror, MirrorError, MirrorOptions, MirrorProgress,
    Mismatch, MismatchKind, StandbyStatus, VerifyReport, membership,
};
use serde_json::{Value, json};

use crate::args::{MirrorCommand, MirrorPair};
use crate::waiting::report_unresponsive_master;

/// The most lost files that a forced promotion names.
const MAX_NAMED_FILES: usize = 1_000;
/// The status must not wait for chunkservers that are away.
const LOSS_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn mirror(cluster: &Cluster, out: Output, command: MirrorCommand) -> Result<()> {
    match command {
        MirrorCommand::Run(args) => {
            cairn_node::panics::exit_on_panic();
            if !args.once {
                cairn_node::console::start(|text| {
                    cairn_node::console::print_error(format!("cairn: {text}\n"))
                });
            }
            let source = connect_source(cluster, &args.pair)?;
            tokio::select! {
                result = Box::pin(run::run(&source, cluster, out, &args)) => result,
                result = report_unresponsive_master(&source, out) => result,
            }
        }
        MirrorCommand::Verify(pair) => {
            let source = connect_source(cluster, &pair)?;
            tokio::select! {
                result = Box::pin(verify(&source, cluster, out, &pair)) => result,
                result = report_unresponsive_master(&source, out) => result,
            }
        }
        MirrorCommand::Status => status(cluster, out).await,
        MirrorCommand::Promote { path, force } => promote(cluster, out, &path, force).await,
        MirrorCommand::Demote { path } => {
            cluster.demote(&path).await?;
            out.print_text(&format!("{} is now a read-only standby", escaped(&path)))?;
            out.print_json(&json!({ "path": path }))
        }
    }
}

/// The settings file and the environment describe the target, so the source takes only the tuning from them.
fn connect_source(target: &Cluster, args: &MirrorPair) -> Result<Cluster> {
    let options = ClientOptions {
        masters: args.source_master.iter().map(|master| master.trim().to_owned()).collect(),
        user: "root".into(),
        groups: Vec::new(),
        identity: args.source_identity.clone(),
        tuning: target.tuning().clone(),
    };
    options.validate().map_err(|error| usage(format!("--source-master: {error}")))?;
    let membership = membership::of(&options);
    if let Membership::Unusable(reason) = &membership {
        return Err(usage(format!("--source-identity: {reason}")));
    }
    Ok(Cluster::builder().options(options).known_as(membership).connect())
}

fn describe(source: &Cluster, target: &Cluster, pair: &MirrorPair, options: MirrorOptions) -> Result<Mirror> {
    let mut mirror = Mirror::new((source, pair.source.as_str()), (target, pair.target.as_str()), options)?;
    if let Some(rate) = pair.bandwidth_limit {
        mirror = mirror.limit_bandwidth(rate);
    }
    Ok(pair.exclude.iter().try_fold(mirror, |mirror, pattern| mirror.exclude(pattern))?)
}

async fn verify(source: &Cluster, target: &Cluster, out: Output, pair: &MirrorPair) -> Result<()> {
    let mut printed = Ok(());
    let mut is_source_damaged = false;
    let on_mismatch = |mismatch: &Mismatch| {
        is_source_damaged |= mismatch.kind == MismatchKind::UnreadableAtSource;
        let kind = mismatch.kind.name();
        let path = format!("{}{}", pair.target, mismatch.path);
        if printed.is_ok() {
            printed = out.print_result(
                &format!("{kind}: {}", escaped(&path)),
                &json!({ "path": path, "difference": kind }),
            );
        }
    };
    let report = describe(source, target, pair, MirrorOptions::default())?.verify(on_mismatch).await;
    printed?;
    let VerifyReport { snapshot, entries, bytes, mismatches, .. } =
        report.map_err(|error| exit_of(&error).because(error))?;
    out.print_json(&json!({
        "path": pair.target, "snapshot": snapshot, "entries": entries, "bytes": bytes, "differences": mismatches,
    }))?;
    let path = escaped(&pair.target);
    if mismatches > 0 {
        let advice = if is_source_damaged {
            "the source has lost data, so first copy those files from the standby to the source"
        } else {
            "repair the standby with `cairn mirror run --resync`"
        };
        return Err(Exit::Failed.because(format!(
            "{mismatches} of the {entries} entries of {path} differ from the source; {advice}"
        )));
    }
    out.print_text(&format!(
        "{path} equals its source at {snapshot}: {entries} entries, {}",
        output::size(bytes)
    ))
}

fn exit_of(error: &MirrorError) -> Exit {
    match error {
        MirrorError::NoSource(_) | MirrorError::Nested | MirrorError::OtherExclusions(_) => Exit::Usage,
        MirrorError::DataLost(_) => Exit::Data,
        MirrorError::Overtaken(_) => Exit::Unavailable,
        MirrorError::EmptySource(_)
        | MirrorError::UnfilledSource(_)
        | MirrorError::NotAStandby(_)
        | MirrorError::NoCommonSnapshot(_) => Exit::Refused,
        _ => error.client_error().map_or(Exit::Failed, exit_of_client_error),
    }
}

fn progress_text(progress: &MirrorProgress) -> String {
    let MirrorProgress { finished_path, entries, bytes } = progress;
    format!("{entries} entries, {}, at .{}", output::size(*bytes), escaped(finished_path))
}

fn lag(standby: &StandbyStatus) -> String {
    if standby.lag_ms >= UNKNOWN_LAG_MS {
        return "unknown".into();
    }
    HumanDuration(Duration::from_millis(standby.lag_ms)).to_string()
}

fn as_of(standby: &StandbyStatus) -> String {
    if standby.lag_ms >= UNKNOWN_LAG_MS { "an unknown time".into() } else { output::time(standby.as_of) }
}

fn standby_json(standby: &StandbyStatus) -> Value {
    let cycle = standby.cycle.as_ref().map(|cycle| {
        json!({
            "snapshot": cycle.next, "began_ms": cycle.began.0, "entries": cycle.progress.entries,
            "bytes": cycle.progress.bytes, "finished_path": cycle.progress.finished_path,
        })
    });
    json!({
        "path": standby.path, "directory": standby.directory.0, "snapshot": standby.published,
        "as_of_ms": standby.as_of.0, "lag_ms": standby.lag_ms, "cycle": cycle, "unfilled": standby.is_unfilled,
    })
}

async fn status(cluster: &Cluster, out: Output) -> Result<()> {
    let standbys = cluster.standbys().await?;
    let deadline = tokio::time::Instant::now() + LOSS_CHECK_TIMEOUT;
    for standby in &standbys {
        let lost = tokio::time::timeout_at(deadline, cluster.lost_files(&standby.path, 1)).await;
        let has_lost_data = lost.ok().and_then(Result::ok).map(|paths| !paths.is_empty());
        if has_lost_data == Some(true) {
            out.print_error(&format!(
                "warning: {} has lost data, which the next cycle sends again",
                escaped(&standby.path)
            ));
        }
        let mut status = standby_json(standby);
        status["has_lost_data"] = json!(has_lost_data);
        out.print_json(&status)?;
    }
    if out.json || standbys.is_empty() {
        return out.print_text("no standbys");
    }
    let row = |standby: &StandbyStatus| {
        vec![
            escaped(&standby.path).into_owned(),
            standby.directory.0.to_string(),
            if standby.is_unfilled { "never filled".into() } else { as_of(standby) },
            lag(standby),
            escaped(&standby.published).into_owned(),
            standby.cycle.as_ref().map_or_else(|| "-".into(), |cycle| progress_text(&cycle.progress)),
        ]
    };
    let header = ["STANDBY", "ID", "AS OF", "LAG", "SNAPSHOT", "OPEN CYCLE"];
    out.print_result(&output::table(&header, standbys.iter().map(row).collect(), &[1]), &Value::Null)
}

async fn promote(cluster: &Cluster, out: Output, path: &str, force: bool) -> Result<()> {
    // The master forgets a standby when it promotes it.
    let standby = cluster.standbys().await?.into_iter().find(|standby| standby.path == path);
    let standby =
        standby.ok_or_else(|| usage(format!("{path} is not a standby; `cairn mirror status` lists them")))?;
    match if force { cluster.force_promote(path).await } else { cluster.promote(path).await } {
        Err(ClientError::Master(MasterError::InvalidArgument(text))) if standby.is_in_first_copy() => {
            return Err(Exit::Refused.because(text));
        }
        result => result?,
    }
    if standby.is_unfilled || standby.is_in_first_copy() {
        out.print_error(&format!(
            "warning: {} is empty, because its first copy was unfinished",
            escaped(path)
        ));
        out.print_text(&format!("{} is now writable", escaped(path)))?;
    } else {
        let age =
            if standby.lag_ms < UNKNOWN_LAG_MS { format!("{} ago, ", lag(&standby)) } else { String::new() };
        out.print_text(&format!(
            "{} is now writable, with the state of {} ({age}snapshot {}){}",
            escaped(path),
            as_of(&standby),
            escaped(&standby.published),
            if standby.cycle.is_some() { "; an unfinished cycle was discarded" } else { "" }
        ))?;
    }
    let mut promoted = standby_json(&standby);
    promoted["lost_files"] =
        json!(if force { name_lost_files(cluster, out, path).await } else { Vec::new() });
    out.print_json(&promoted)
}

/// It runs after the promotion, which must not wait for it or fail because of it.
async fn name_lost_files(cluster: &Cluster, out: Output, directory: &str) -> Vec<String> {
    let lost = cluster.lost_files(directory, MAX_NAMED_FILES).await.unwrap_or_else(|error| {
        out.print_error(&format!("warning: cannot check for lost files, so run `cairn fsck`: {error}"));
        Vec::new()
    });
    let paths = Vec::from_iter(lost.iter().map(|path| format!("{directory}{path}")));
    paths.iter().for_each(|path| out.print_error(&format!("warning: {} has lost data", escaped(path))));
    if paths.len() == MAX_NAMED_FILES {
        out.print_error("`cairn fsck` lists any other lost files");
    }
    paths
}
