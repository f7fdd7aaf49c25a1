//! `cairn admin s3-versioning`: shows a bucket's versioning, and makes the changes that S3 has no call for.

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_common::output::{self, Output};
use cairn_common::text::escaped;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{
    DefaultRetention, RemoveIf, RetentionMode, VersionAction, VersionChange, VersionId, VersionOutcome,
    Versioning, VersioningAction,
};
use runtime_real::client::Cluster;
use serde_json::json;

use crate::args::VersioningArgs;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

fn mode_name(retention: DefaultRetention) -> &'static str {
    match retention.mode {
        RetentionMode::Governance => "governance",
        RetentionMode::Compliance => "compliance",
    }
}

fn lock_text(state: Versioning) -> String {
    let default = state.default_retention.map_or_else(
        || "no default retention".to_owned(),
        |retention| {
            format!(
                "default retention of {} days in {} mode",
                retention.duration_ms() / DAY_MS,
                mode_name(retention)
            )
        },
    );
    format!(
        "enabled, {default}; compliance retention lasts at most {} days",
        state.max_compliance_ms / DAY_MS
    )
}

async fn remove_null_version(cluster: &Cluster, bucket: &str, key: String) -> Result<(), ClientError> {
    let missing = MasterError::NotFound(format!("the version null of {bucket}/{key}"));
    let action = VersionAction::Remove {
        version: VersionId::NULL,
        condition: RemoveIf::Always,
        bypasses_governance: false,
    };
    match cluster.change_versions(bucket, vec![VersionChange { key, action }]).await?.pop() {
        Some(VersionOutcome::Done { .. }) => Ok(()),
        Some(VersionOutcome::Refused(error)) => Err(error.into()),
        Some(VersionOutcome::Absent) | None => Err(missing.into()),
    }
}

pub(crate) async fn versioning(cluster: &Cluster, out: Output, args: VersioningArgs) -> Result<()> {
    let VersioningArgs { bucket, off, max_compliance, remove, root } = args;
    if bucket.is_empty() || bucket.contains('/') {
        return Err(usage("give the bucket's name, and the gateways' root directory with --root"));
    }
    let path = format!("{}/{bucket}", root.root.trim_end_matches('/'));
    if let Some(key) = remove {
        remove_null_version(cluster, &path, key).await?;
    }
    let limit = max_compliance.map(|max_ms| VersioningAction::LimitCompliance { max_ms });
    let status = match limit.or(off.then_some(VersioningAction::TurnOff)) {
        Some(action) => cluster.set_versioning(&path, action).await?,
        None => cluster.stat(&path).await?,
    };
    if !status.directory {
        return Err(usage(format!("{} is not a bucket", escaped(&path))));
    }
    let history = cluster.history_usage(&path).await?;
    let state = status.versioning.as_deref().copied();
    let state_name = state.map_or("off", |state| if state.is_suspended { "suspended" } else { "enabled" });
    let locked = state.filter(|state| state.has_object_lock);
    let mut text = format!(
        "versioning: {state_name}\nobject lock: {}\nhistory: {} in {} noncurrent versions and delete markers",
        locked.map_or_else(|| "off".to_owned(), lock_text),
        output::size(history.bytes),
        history.files
    );
    if off {
        text.push_str("\nAny history was moved to the trash.");
    }
    let default_retention = locked
        .and_then(|state| state.default_retention)
        .map(|retention| json!({ "mode": mode_name(retention), "days": retention.duration_ms() / DAY_MS }));
    let value = json!({
        "bucket": bucket, "versioning": state_name, "object_lock": locked.is_some(),
        "default_retention": default_retention, "max_compliance_ms": locked.map(|state| state.max_compliance_ms),
        "history_bytes": history.bytes, "history_files": history.files,
    });
    out.print_result(&text, &value)
}
