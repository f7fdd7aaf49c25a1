//! `cairn mirror`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_common::exit::{Exit, exit_of_client_error, usage};
use cairn_common::output::{self, Output};
use cairn_common::text::escaped;
use cairn_core::message::DIVERGED_SNAPSHOT_PREFIX;
use cairn_node::membership::Membership;
use indicatif::HumanDuration;
use runtime_real::client::{
    ClientError, ClientOptions, Cluster, CycleReport, MasterError, Mirror, MirrorError, MirrorOptions,
    MirrorProgress, Reason, Side, StandbyStatus, membership,
};
use serde_json::{Value, json};

use crate::args::{MirrorCommand, MirrorRunArgs};
use crate::waiting::report_unresponsive_master;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

pub(crate) async fn mirror(cluster: &Cluster, out: Output, command: MirrorCommand) -> Result<()> {
    match command {
        MirrorCommand::Run(args) => {
            cairn_node::panics::exit_on_panic();
            if !args.once {
                cairn_node::console::start(|text| {
                    cairn_node::console::print_error(format!("cairn: {text}\n"))
                });
            }
            let source = connect_source(cluster, &args)?;
            tokio::select! {
                result = Box::pin(run(&source, cluster, out, &args)) => result,
                result = report_unresponsive_master(&source, out) => result,
            }
        }
        MirrorCommand::Status => status(out, &cluster.standbys().await?),
        MirrorCommand::Promote { path, force } => promote(cluster, out, &path, force).await,
        MirrorCommand::Demote { path } => {
            cluster.demote(&path).await?;
            out.print_text(&format!("{} is now a read-only standby", escaped(&path)))?;
            out.print_json(&json!({ "path": path }))
        }
    }
}

/// The settings file and the environment describe the target, so the source takes only the tuning from them.
fn connect_source(target: &Cluster, args: &MirrorRunArgs) -> Result<Cluster> {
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

async fn run(source: &Cluster, target: &Cluster, out: Output, args: &MirrorRunArgs) -> Result<()> {
    let MirrorRunArgs { keep, rewind, allow_empty, restart, .. } = *args;
    let options = MirrorOptions { keep, rewind, allow_empty, restart, ..MirrorOptions::default() };
    let mirror = Mirror::new((source, args.source.as_str()), (target, args.target.as_str()), options)?;
    let (mut retry_delay, mut has_warned) = (MIN_RETRY_DELAY, false);
    let mut has_unlisted_rewind = rewind;
    loop {
        let began = Instant::now();
        let mut last_notice = began;
        let on_progress = |progress: &MirrorProgress| {
            if last_notice.elapsed() >= PROGRESS_INTERVAL && !out.quiet {
                last_notice = Instant::now();
                out.print_error(&format!("mirroring: {}", progress_text(progress)));
            }
        };
        let settings = settings_below(target, &args.target).await;
        let result = match settings {
            Err(error @ (ClientError::Timeout(_) | ClientError::Master(MasterError::Unavailable(_)))) => {
                Err(MirrorError::Request { side: Side::Target, error })
            }
            // The cycle explains any other error better, such as an older master or a user who is not root.
            settings => {
                let result = mirror.run_cycle(on_progress).await;
                warn_of_ended_settings(target, out, &args.target, settings.unwrap_or_default()).await;
                result
            }
        };
        if result.as_ref().is_err_and(exceeds_quota) {
            out.print_error("quotas at the target also limit a standby; see `cairn quota list`, and raise or clear the quota");
        }
        match result {
            Ok(report) => {
                print_cycle(out, &args.target, &report, began.elapsed())?;
                if report.has_s3_settings && !std::mem::replace(&mut has_warned, true) {
                    out.print_error(&format!(
                        "warning: {} has a directory .s3, but bucket settings such as policies do not apply at the \
                         target: mirror each bucket separately, and set its policy there",
                        args.source
                    ));
                }
                if std::mem::take(&mut has_unlisted_rewind) {
                    list_diverged(target, out, &args.target).await;
                }
                retry_delay = MIN_RETRY_DELAY;
                // A resumed cycle has published an old snapshot, and a switchover needs the present state.
                if report.was_resumed {
                    continue;
                }
                if args.once {
                    return Ok(());
                }
                tokio::time::sleep(args.every.saturating_sub(began.elapsed())).await;
            }
            Err(error) if args.once || !is_worth_retrying(&error) => {
                return Err(exit_of(&error).because(error));
            }
            Err(error) => {
                out.print_error(&format!("{error}; retrying in {} s", retry_delay.as_secs()));
                if retry_delay == MAX_RETRY_DELAY && matches!(error, MirrorError::Entry { .. }) {
                    out.print_error(
                        "if you have repaired or deleted it at the source, run with `--once --restart`",
                    );
                }
                tokio::time::sleep(retry_delay).await;
                retry_delay = (retry_delay * 2).min(MAX_RETRY_DELAY);
            }
        }
    }
}

/// The path of a directory or file, and the kind of setting that it has.
type Setting = (String, &'static str);

/// Lists the settings below a standby. They are not mirrored, so they end when a cycle replaces their directory.
async fn settings_below(target: &Cluster, standby: &str) -> Result<BTreeSet<Setting>, ClientError> {
    let (quotas, classes, (_, schedules), feeds) =
        tokio::try_join!(target.quotas(), target.classes(), target.snapshots(None), target.feeds())?;
    let all = (quotas.into_iter().map(|quota| (quota.path, "quota")))
        .chain(classes.into_iter().map(|class| (class.from, "storage class")))
        .chain(schedules.into_iter().map(|schedule| (schedule.path, "snapshot schedule")))
        .chain(feeds.into_iter().map(|feed| (feed.path, "change feed")));
    let prefix = format!("{standby}/");
    Ok(all.filter(|(path, _)| path.starts_with(&prefix)).collect())
}

async fn warn_of_ended_settings(target: &Cluster, out: Output, standby: &str, before: BTreeSet<Setting>) {
    if before.is_empty() {
        return;
    }
    match settings_below(target, standby).await {
        Ok(after) => before.difference(&after).for_each(|(path, kind)| {
            out.print_error(&format!(
                "warning: the {kind} of {} has ended at the target, because the source has renamed, replaced or deleted it",
                escaped(path)
            ));
        }),
        Err(error) => out.print_error(&format!("warning: cannot check the target's quotas and classes: {error}")),
    }
}

/// Names the snapshots in which `--rewind` has kept changes.
async fn list_diverged(target: &Cluster, out: Output, path: &str) {
    let snapshots = match target.snapshots(Some(path.into())).await {
        Ok((snapshots, _)) => snapshots,
        Err(error) => {
            out.print_error(&format!("warning: cannot list the snapshots that `--rewind` has kept: {error}"));
            return;
        }
    };
    for snapshot in snapshots.iter().filter(|snapshot| snapshot.name.starts_with(DIVERGED_SNAPSHOT_PREFIX)) {
        let kept = format!("{path}/.snapshot/{}", snapshot.name);
        out.print_error(&format!("changes that the source lacks are kept in {}", escaped(&kept)));
    }
}

fn exceeds_quota(error: &MirrorError) -> bool {
    error.client_error().is_some_and(|error| error.reason() == Some(Reason::QuotaExceeded))
}

fn is_worth_retrying(error: &MirrorError) -> bool {
    let is_invalid_argument = matches!(
        error,
        MirrorError::Request { error: ClientError::Master(MasterError::InvalidPath { .. }), .. }
    );
    error.is_retryable() && !is_invalid_argument
}

fn exit_of(error: &MirrorError) -> Exit {
    match error {
        MirrorError::NoSource(_) | MirrorError::Nested => Exit::Usage,
        MirrorError::EmptySource(_) | MirrorError::NotAStandby(_) | MirrorError::NoCommonSnapshot(_) => {
            Exit::Refused
        }
        _ => error.client_error().map_or(Exit::Failed, exit_of_client_error),
    }
}

fn print_cycle(out: Output, path: &str, report: &CycleReport, elapsed: Duration) -> Result<()> {
    let CycleReport { snapshot, entries, bytes, was_resumed, .. } = report;
    out.print_text(&format!(
        "published {snapshot} in {}: {entries} entries, {}, {:.1} s{}",
        escaped(path),
        output::size(*bytes),
        elapsed.as_secs_f64(),
        if *was_resumed { " (resumed)" } else { "" }
    ))?;
    out.print_json(&json!({
        "path": path, "snapshot": snapshot, "entries": entries, "bytes": bytes, "resumed": was_resumed,
        "seconds": elapsed.as_secs_f64(),
    }))
}

fn progress_text(progress: &MirrorProgress) -> String {
    let MirrorProgress { finished_path, entries, bytes } = progress;
    format!("{entries} entries, {}, at .{}", output::size(*bytes), escaped(finished_path))
}

fn lag(standby: &StandbyStatus) -> HumanDuration {
    HumanDuration(Duration::from_millis(standby.lag_ms))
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
        "as_of_ms": standby.as_of.0, "lag_ms": standby.lag_ms, "cycle": cycle,
    })
}

fn status(out: Output, standbys: &[StandbyStatus]) -> Result<()> {
    if out.json || standbys.is_empty() {
        standbys.iter().try_for_each(|standby| out.print_json(&standby_json(standby)))?;
        return out.print_text("no standbys");
    }
    let row = |standby: &StandbyStatus| {
        vec![
            escaped(&standby.path).into_owned(),
            standby.directory.0.to_string(),
            output::time(standby.as_of),
            lag(standby).to_string(),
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
    out.print_text(&format!(
        "{} is now writable, with the state of {} ({} ago, snapshot {}){}",
        escaped(path),
        output::time(standby.as_of),
        lag(&standby),
        escaped(&standby.published),
        if standby.cycle.is_some() { "; an unfinished cycle was discarded" } else { "" }
    ))?;
    out.print_json(&standby_json(&standby))
}
