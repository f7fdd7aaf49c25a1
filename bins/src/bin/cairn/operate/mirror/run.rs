//! `cairn mirror run`: repeats cycles, and reports what an operator must know about them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_common::output::{self, Output};
use cairn_common::text::escaped;
use cairn_core::message::DIVERGED_SNAPSHOT_PREFIX;
use runtime_real::client::{
    ClientError, Cluster, CycleReport, MasterError, Mirror, MirrorError, MirrorOptions, MirrorProgress,
    Reason, Side,
};
use serde_json::json;

use super::{describe, exit_of, progress_text};
use crate::args::{MirrorPair, MirrorRunArgs};
use crate::exposure;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const ENCRYPTION_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// How long a service waits for another mirror that records no progress.
const MIN_TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_TAKEOVER_TIMEOUT: Duration = Duration::from_secs(3_600);

pub(super) async fn run(source: &Cluster, target: &Cluster, out: Output, args: &MirrorRunArgs) -> Result<()> {
    let MirrorRunArgs { ref pair, keep, rewind, allow_empty, restart, mut resync, .. } = *args;
    let defaults = MirrorOptions::default();
    let options =
        MirrorOptions { keep: keep.unwrap_or(defaults.keep), rewind, allow_empty, restart, ..defaults };
    let mut mirror = describe(source, target, pair, options)?;
    if args.once && keep.is_none() {
        mirror = mirror.spare_history();
    }
    let mut retry_delay = MIN_RETRY_DELAY;
    let mut takeover_timeout = MIN_TAKEOVER_TIMEOUT;
    let mut noted = BTreeSet::new();
    let mut may_have_diverged = rewind || resync;
    let mut next_encryption_check = Instant::now();
    loop {
        let began = Instant::now();
        let check_encryption = async {
            if began >= next_encryption_check
                && let Ok(warning) = exposure::of_mirror_target(source, target).await
            {
                warning.inspect(|warning| out.print_error(warning));
                next_encryption_check = began + ENCRYPTION_CHECK_INTERVAL;
            }
        };
        let ((), result) =
            tokio::join!(check_encryption, cycle(&mirror, (target, &pair.target), out, resync));
        match result {
            Ok(report) => {
                print_cycle(out, &pair.target, &report, began.elapsed())?;
                if report.was_repaired {
                    out.print_error("warning: the target had lost data, which this cycle has sent again; earlier snapshots of the standby lack it until they expire or you delete them");
                }
                for note in notes(pair, &report) {
                    if noted.insert(note.clone()) {
                        out.print_error(&note);
                    }
                }
                if std::mem::take(&mut may_have_diverged) {
                    list_diverged(target, out, &pair.target).await;
                }
                retry_delay = MIN_RETRY_DELAY;
                takeover_timeout = MIN_TAKEOVER_TIMEOUT;
                resync = false;
                // A resumed cycle has published an old snapshot, and a switchover needs the present state.
                if report.was_resumed {
                    continue;
                }
                if args.once {
                    return Ok(());
                }
                tokio::time::sleep(args.every.saturating_sub(began.elapsed())).await;
                await_other_mirror(target, &pair.target, takeover_timeout).await;
            }
            // If the standby was promoted, the next cycle ends the service.
            Err(error) if !args.once && error.reason() == Some(Reason::MirrorFenced) => {
                out.print_error(&format!("{error}; waiting until the standby is free"));
                await_other_mirror(target, &pair.target, takeover_timeout).await;
                // Two services would otherwise take a long copy from each other forever.
                takeover_timeout = (takeover_timeout * 2).min(MAX_TAKEOVER_TIMEOUT);
            }
            Err(error) if args.once || !is_worth_retrying(&error) => {
                return Err(exit_of(&error).because(error));
            }
            Err(error) => {
                out.print_error(&format!("{error}; retrying in {} s", retry_delay.as_secs()));
                tokio::time::sleep(retry_delay).await;
                retry_delay = (retry_delay * 2).min(MAX_RETRY_DELAY);
            }
        }
    }
}

async fn cycle(
    mirror: &Mirror,
    (target, path): (&Cluster, &str),
    out: Output,
    resync: bool,
) -> Result<CycleReport, MirrorError> {
    let mut last_notice = Instant::now();
    let on_progress = |progress: &MirrorProgress| {
        if last_notice.elapsed() >= PROGRESS_INTERVAL && !out.quiet {
            last_notice = Instant::now();
            out.print_error(&format!("mirroring: {}", progress_text(progress)));
        }
    };
    let settings = match target.settings_below(path).await {
        Err(error @ (ClientError::Timeout(_) | ClientError::Master(MasterError::Unavailable(_)))) => {
            return Err(MirrorError::Request { side: Side::Target, error });
        }
        // The cycle explains any other error better, such as an older master or a user who is not root.
        settings => settings.unwrap_or_default(),
    };
    let result = if resync { mirror.resync(on_progress).await } else { mirror.run_cycle(on_progress).await };
    warn_of_ended_settings(target, out, path, settings).await;
    if result.as_ref().is_err_and(|error| error.reason() == Some(Reason::QuotaExceeded)) {
        out.print_error(
            "quotas at the target also limit a standby; see `cairn quota list`, and raise or clear the quota",
        );
    }
    if let Err(MirrorError::Entry {
        side: Side::Source,
        error: ClientError::Unreadable { .. } | ClientError::NoReplica(_),
        ..
    }) = result
    {
        out.print_error(
            "the source cannot read a file: bring its chunkservers back, or replace or delete it there",
        );
    }
    result
}

/// Waits until no mirror has a claim on the standby, or the one that has it has shown no progress for
/// `takeover_timeout`.
async fn await_other_mirror(target: &Cluster, path: &str, takeover_timeout: Duration) {
    let mut last_seen = None;
    let mut changed_at = Instant::now();
    while changed_at.elapsed() < takeover_timeout {
        let standbys = target.standbys().await.unwrap_or_default();
        let claimed = standbys.into_iter().find(|standby| standby.path == path && standby.token.is_some());
        let Some(state) = claimed.map(|standby| (standby.token, standby.cycle)) else { return };
        if last_seen.replace(state.clone()) != Some(state) {
            changed_at = Instant::now();
        }
        tokio::time::sleep(MIN_RETRY_DELAY).await;
    }
}

/// Returns what is worth printing once, and not after each cycle.
fn notes(pair: &MirrorPair, report: &CycleReport) -> Vec<String> {
    let source = escaped(&pair.source);
    let left_out = report.left_out.iter().map(|path| {
        format!(
            "the standby {}{} is left out, because its data comes from the target's site",
            source.trim_end_matches('/'),
            escaped(path)
        )
    });
    let history = (report.source_history > 0).then(|| {
        format!(
            "the source keeps {} snapshots of {source} from its time as the standby; delete them there when you no longer need them",
            report.source_history
        )
    });
    let buckets = report.has_s3_settings.then(|| {
        format!(
            "warning: {source} has a directory .s3, but bucket settings such as policies do not apply at the target: mirror \
             each bucket separately, and set its policy there"
        )
    });
    left_out.chain(history).chain(buckets).collect()
}

/// Settings are not mirrored, so they end when a cycle replaces their directory.
async fn warn_of_ended_settings(
    target: &Cluster,
    out: Output,
    standby: &str,
    before: BTreeSet<(String, &'static str)>,
) {
    if before.is_empty() {
        return;
    }
    match target.settings_below(standby).await {
        Ok(after) => before.difference(&after).for_each(|(path, kind)| {
            out.print_error(&format!(
                "warning: the {kind} of {} has ended at the target, because the source has renamed, replaced or deleted it",
                escaped(path)
            ));
        }),
        Err(error) => out.print_error(&format!("warning: cannot check the target's quotas and classes: {error}")),
    }
}

/// Names the snapshots in which a rewind or a resync has kept changes.
async fn list_diverged(target: &Cluster, out: Output, path: &str) {
    let snapshots = match target.snapshots(Some(path.into())).await {
        Ok((snapshots, _)) => snapshots,
        Err(error) => {
            out.print_error(&format!(
                "warning: cannot list the snapshots that keep diverged changes: {error}"
            ));
            return;
        }
    };
    for snapshot in snapshots.iter().filter(|snapshot| snapshot.name.starts_with(DIVERGED_SNAPSHOT_PREFIX)) {
        let kept = format!("{path}/.snapshot/{}", snapshot.name);
        out.print_error(&format!("changes that the source lacks are kept in {}", escaped(&kept)));
    }
}

fn is_worth_retrying(error: &MirrorError) -> bool {
    let is_invalid_argument = matches!(
        error,
        MirrorError::Request { error: ClientError::Master(MasterError::InvalidPath { .. }), .. }
    );
    error.is_retryable() && !is_invalid_argument
}

fn print_cycle(out: Output, path: &str, report: &CycleReport, elapsed: Duration) -> Result<()> {
    let CycleReport { snapshot, entries, bytes, was_resumed, was_repaired, .. } = report;
    out.print_text(&format!(
        "published {snapshot} in {}: {entries} entries, {}, {:.1} s{}",
        escaped(path),
        output::size(*bytes),
        elapsed.as_secs_f64(),
        if *was_resumed { " (resumed)" } else { "" }
    ))?;
    out.print_json(&json!({
        "path": path, "snapshot": snapshot, "entries": entries, "bytes": bytes, "resumed": was_resumed,
        "repaired": was_repaired, "seconds": elapsed.as_secs_f64(),
    }))
}
