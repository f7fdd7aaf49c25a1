//! What the commands of `cairn` do to a versioned bucket with a locked version. The S3 calls are tested in `s3/`.

use runtime_real::client::{
    DefaultRetention, Reason, RemoveIf, Replaces, RetentionMode, RetentionUnit, VersionAction, VersionChange,
    VersionId, VersionOutcome, VersioningAction,
};

use super::*;

/// Stores `bytes` as a new version of the file at `path`, as a gateway does.
pub(crate) fn put_version(cluster: &impl Target, path: &str, bytes: &[u8]) -> VersionId {
    cluster.put("/staged", bytes);
    let publish =
        async |root: Cluster| root.publish_new("/staged", path, Replaces::Anything, "", 0o644).await;
    with_client(cluster, "root", publish).unwrap().version.unwrap().id()
}

pub(crate) fn set_versioning(cluster: &impl Target, action: VersioningAction) -> Result<(), Option<Reason>> {
    let result = with_client(cluster, "root", async |root| root.set_versioning("/docs", action).await);
    result.map(drop).map_err(|error| error.reason())
}

/// Returns a cluster whose bucket `/docs` has two locked versions of `d/key`, and the id of the older one.
fn locked_bucket() -> (Dev, VersionId) {
    let dev = Dev::start();
    dev.cairn_line("mkdir -p /docs/d").ok();
    dev.cairn_line("snapshot create /docs before").ok();
    let default_retention =
        Some(DefaultRetention { mode: RetentionMode::Compliance, count: 2, unit: RetentionUnit::Days });
    for action in [VersioningAction::Enable, VersioningAction::SetObjectLock { default_retention }] {
        set_versioning(&dev, action).unwrap();
    }
    let old = put_version(&dev, "/docs/d/key", b"old");
    put_version(&dev, "/docs/d/key", b"newer");
    (dev, old)
}

fn history_path(version: VersionId) -> String {
    format!("/docs/.cairn-versions/d/key/{}", version.file_name())
}

#[test]
fn no_command_changes_or_removes_a_version() {
    let (dev, old) = locked_bucket();
    dev.put("/other", b"other");
    fs::write(dev.home().join("local"), "local").unwrap();
    fs::create_dir(dev.home().join("empty")).unwrap();
    let old = history_path(old);
    let mut lines = Vec::from(
        [
            "rm -r --snapshots /docs",
            "rm -r /docs/d",
            "rm -r /docs/.cairn-versions",
            "mv /docs /moved",
            "put local /docs/new",
            "touch /docs/new",
            "snapshot restore /docs before",
            "mirror demote /docs",
            "sync --delete --max-delete 9 empty cairn:/docs",
        ]
        .map(String::from),
    );
    for path in ["/docs/d/key", &old] {
        let templates = [
            "rm {}",
            "mv {} /moved",
            "mv -f /other {}",
            "cp -f /other {}",
            "put -f local {}",
            "append {}",
            "truncate -s 1 {}",
            "touch {}",
        ];
        lines.extend(templates.map(|template| template.replace("{}", path)));
    }
    for line in lines {
        let arguments = Vec::from_iter(["--user", "root"].into_iter().chain(line.split(' ')));
        let refused = dev.cairn_with(&arguments, b"input\n");
        assert!(refused.code != 0 && refused.err.contains("versioned bucket"), "{line}: {refused:?}");
    }
    dev.cairn_line("--user root admin s3-versioning docs --off").assert_error(2, "must stay enabled");
    for line in [
        "class set scratch /docs",
        "trash empty",
        "compact",
        "snapshot create /docs after",
        "cp -a /docs /copy",
    ] {
        dev.cairn_line(&format!("--user root {line}")).ok();
    }
    assert_contains(&dev.cairn_line("class show /docs/d/key").ok(), "standard");
    assert_eq!(dev.cairn_line(&format!("--user root cat {old}")).ok(), "old");
    dev.assert_has("/docs/d/key", b"newer");
    dev.cairn_line("--user root rm -r /copy").ok();
}

#[test]
fn commands_show_the_state_and_the_size_of_the_history() {
    let (dev, _) = locked_bucket();
    let state = dev.json(&["--user", "root", "admin", "s3-versioning", "docs", "--max-compliance", "3d"]);
    let expected = serde_json::json!({
        "bucket": "docs", "versioning": "enabled", "object_lock": true, "max_compliance_ms": 259_200_000,
        "default_retention": { "mode": "compliance", "days": 2 }, "history_bytes": 3, "history_files": 1,
    });
    assert_eq!(state, expected);
    dev.cairn_line("--user root admin s3-versioning docs --max-compliance 1d")
        .assert_error(2, "at most 1 days");
    dev.cairn_line("--user ann admin s3-versioning docs --max-compliance 9d").assert_error(3, "root");
    assert_contains(&dev.cairn_line("du /").ok(), "in 1 noncurrent versions");
    assert_contains(&dev.cairn_line("--user root du --walk /docs").ok(), "(with 3 B in 1 noncurrent");
    assert_contains(&dev.cairn_line("--user ann du --walk /docs").ok(), "(without 3 B in 1 noncurrent");
    assert_eq!(dev.json(&["du", "/docs"])["history_bytes"], 3);
    assert_eq!(dev.json(&["df"])["history_bytes"], 9);
}

#[test]
fn mirror_carries_history_and_locks_to_a_promoted_standby() {
    let (source, old) = locked_bucket();
    let target = Dev::start();
    let mirror = |command: &str| {
        target.cairn_line(&format!("mirror {command} --source-master {} /docs /docs", source.master())).ok();
    };
    mirror("run --once");
    let newest = put_version(&source, "/docs/d/key", b"newest");
    mirror("run --once");
    mirror("verify");
    target.cairn_line("mirror promote /docs").ok();
    assert_eq!(target.cairn_line(&format!("--user root cat {}", history_path(old))).ok(), "old");
    let removals = [old, newest].map(|version| VersionChange {
        key: "d/key".into(),
        action: VersionAction::Remove { version, condition: RemoveIf::Always, bypasses_governance: true },
    });
    let outcomes =
        with_client(&target, "root", async |root| root.change_versions("/docs", removals.into()).await);
    for outcome in outcomes.unwrap() {
        assert!(
            matches!(&outcome, VersionOutcome::Refused(error) if error.reason() == Some(Reason::VersionLocked)),
            "{outcome:?}"
        );
    }
    assert!(put_version(&target, "/docs/d/key", b"promoted") > newest);
    assert_eq!(target.json(&["admin", "s3-versioning", "docs"])["history_files"], 3);
}

#[test]
fn root_removes_a_file_that_no_key_can_name() {
    let dev = Dev::start();
    let directory = format!("{}/", "n".repeat(250)).repeat(5);
    dev.cairn_line(&format!("mkdir -p /docs/{directory}")).ok();
    dev.put(&format!("/docs/{directory}file"), b"deep");
    set_versioning(&dev, VersioningAction::Enable).unwrap();
    let remove = format!("--user root admin s3-versioning docs --remove {directory}file");
    dev.cairn_line(&remove).ok();
    dev.cairn_line(&remove).assert_error(2, "version null");
    dev.cairn_line("rm -r /docs").ok();
}
