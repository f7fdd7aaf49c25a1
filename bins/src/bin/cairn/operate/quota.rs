//! `cairn quota`, and the parts of `df` and `status` that show quotas.

use anyhow::Result;
use cairn_common::output::{self, Output};
use cairn_common::text::escaped;
use cairn_core::message::{Capacity, FileSystemStatus, QuotaLimits, QuotaStatus, UsageSummary};
use runtime_real::client::{ClientError, Cluster, MasterError};
use runtime_real::status::quota_json;
use serde_json::{Value, json};

use crate::args::{QuotaCommand, Units};
use crate::tally::for_each_operand;

/// How many of the largest directories `status` names.
const LARGEST_SHOWN: usize = 3;

pub(crate) async fn quota(cluster: &Cluster, out: Output, command: QuotaCommand) -> Result<()> {
    match command {
        QuotaCommand::Set { paths, bytes, inodes, snapshots } => {
            let set = async |path: &String| {
                cluster.set_quota(path, QuotaLimits { bytes, inodes, snapshots }, true).await?;
                report_limits(cluster, out, path).await
            };
            for_each_operand(out, &paths.all, "limited", set).await
        }
        QuotaCommand::Clear { paths, bytes, inodes, snapshots } => {
            let clear = async |path: &String| {
                let mut remaining = QuotaLimits::default();
                if (bytes || inodes || snapshots)
                    && let Some(QuotaStatus { limits, .. }) = own_quota(cluster, path).await?
                {
                    remaining.bytes = if bytes { None } else { limits.bytes };
                    remaining.inodes = if inodes { None } else { limits.inodes };
                    remaining.snapshots = if snapshots { None } else { limits.snapshots };
                }
                cluster.set_quota(path, remaining, false).await?;
                out.print_json(&limits_json(path, remaining))
            };
            for_each_operand(out, &paths.all, "cleared", clear).await
        }
        QuotaCommand::List { path, units } => list(cluster, out, path, &units).await,
    }
}

/// Returns the quota that is set on `path` itself.
async fn own_quota(cluster: &Cluster, path: &str) -> Result<Option<QuotaStatus>> {
    Ok(cluster.quotas_at(path).await?.into_iter().find(|quota| quota.path == path))
}

/// Reports the limits after `quota set`, and warns of those that the directory already exceeds.
async fn report_limits(cluster: &Cluster, out: Output, path: &str) -> Result<()> {
    let quota = own_quota(cluster, path).await?.unwrap_or_default();
    for (resource, used, limit) in resources(&quota) {
        if let Some(limit) = limit.filter(|limit| used > *limit) {
            out.notice(&format!(
                "{path} already exceeds its quota ({resource}: used {used} of {limit}), so it cannot grow"
            ))?;
        }
    }
    out.print_json(&limits_json(path, quota.limits))
}

fn limits_json(path: &str, limits: QuotaLimits) -> Value {
    json!({
        "path": path, "limit_bytes": limits.bytes, "limit_inodes": limits.inodes,
        "limit_snapshots": limits.snapshots,
    })
}

/// Returns the name, usage and limit of everything that a quota can limit.
fn resources(quota: &QuotaStatus) -> [(&'static str, u64, Option<u64>); 3] {
    [
        ("bytes", quota.usage.bytes, quota.limits.bytes),
        ("inodes", quota.usage.inodes(), quota.limits.inodes),
        ("snapshots", quota.snapshots, quota.limits.snapshots),
    ]
}

async fn list(cluster: &Cluster, out: Output, path: Option<String>, units: &Units) -> Result<()> {
    let quotas = match &path {
        Some(path) => {
            // The master also answers for a path that does not exist, which would hide a typing error.
            cluster.stat(path).await?;
            cluster.quotas_at(path).await?
        }
        None => {
            let mut quotas = cluster.quotas().await?;
            quotas.sort_by(|a, b| a.path.cmp(&b.path));
            quotas
        }
    };
    if out.json {
        return quotas.iter().try_for_each(|quota| out.print_result("", &quota_json(quota)));
    }
    if quotas.is_empty() {
        return out.print_text(
            &path.map_or("There are no quotas.".into(), |path| format!("No quota applies to {path}.")),
        );
    }
    let rows = quotas.iter().map(|quota| {
        let mut row = Vec::new();
        for (index, (_, used, limit)) in resources(quota).into_iter().enumerate() {
            let amount = |amount: u64| if index == 0 { units.size(amount) } else { amount.to_string() };
            row.extend([amount(used), limit.map_or("-".into(), amount)]);
        }
        row.extend([format!("{}%", quota.percent_used()), escaped(&quota.path).into_owned()]);
        row
    });
    let header = ["USED", "LIMIT", "INODES", "LIMIT", "SNAPSHOTS", "LIMIT", "FULL", "DIRECTORY"];
    out.print_result(&output::table(&header, rows.collect(), &[0, 1, 2, 3, 4, 5, 6]), &Value::Null)
}

/// Returns the space at `path` if a quota limits its bytes or inodes.
pub(super) async fn limited_space(cluster: &Cluster, path: &str) -> Result<Option<FileSystemStatus>> {
    match cluster.file_system(path).await {
        Ok(space) => Ok((space.bytes.is_some() || space.inodes.is_some()).then_some(space)),
        // Masters of earlier releases have no quotas.
        Err(ClientError::Master(MasterError::Protocol(_))) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Formats the output of `df PATH` under a quota.
pub(super) fn space_text(path: &str, space: &FileSystemStatus, units: &Units) -> String {
    let bytes = |field: fn(Capacity) -> u64| space.bytes.map_or("-".into(), |bytes| units.size(field(bytes)));
    let inodes =
        |field: fn(Capacity) -> u64| space.inodes.map_or("-".into(), |inodes| field(inodes).to_string());
    let row = vec![
        bytes(|bytes| bytes.limit),
        bytes(|bytes| bytes.used),
        units.size(space.available_bytes),
        inodes(|inodes| inodes.limit),
        inodes(|inodes| inodes.used),
        inodes(|inodes| inodes.free()),
        path.to_owned(),
    ];
    let header = ["QUOTA", "USED", "AVAILABLE", "INODES", "IUSED", "IFREE", "PATH"];
    output::table(&header, vec![row], &[0, 1, 2, 3, 4, 5])
}

pub(super) fn space_json(space: &FileSystemStatus) -> Value {
    let bytes = space.bytes;
    let inodes = space.inodes;
    json!({
        "limit_bytes": bytes.map(|bytes| bytes.limit), "used_bytes": bytes.map(|bytes| bytes.used),
        "available_bytes": space.available_bytes,
        "limit_inodes": inodes.map(|inodes| inodes.limit), "used_inodes": inodes.map(|inodes| inodes.used),
        "available_inodes": inodes.map(|inodes| inodes.free()),
    })
}

/// Formats the lines of `status` about directories, each with a newline in front.
pub(super) fn status_lines(summary: &UsageSummary) -> String {
    let mut text = String::new();
    if summary.counting {
        text.push_str(
            "\nusage         counting existing files; until then, `du` is slow and quotas cannot be set",
        );
    }
    let largest = summary.largest.iter().filter(|directory| directory.usage.bytes > 0).take(LARGEST_SHOWN);
    let largest: Vec<String> = largest
        .map(|directory| format!("{} {}", escaped(&directory.path), output::size(directory.usage.bytes)))
        .collect();
    if !largest.is_empty() {
        text.push_str(&format!("\nlargest       {}", largest.join(", ")));
    }
    for quota in &summary.nearly_full {
        let limited = resources(quota).into_iter().filter_map(|(resource, used, limit)| {
            Some(match resource {
                "bytes" => format!("{} of {}", output::size(used), output::size(limit?)),
                _ => format!("{used} of {} {resource}", limit?),
            })
        });
        let path = escaped(&quota.path);
        let limited = Vec::from_iter(limited).join(", ");
        text.push_str(&format!("\nquota         {path} is {}% full: {limited}", quota.percent_used()));
    }
    text
}
