//! Lifecycle rules in versioned buckets.

use super::listing::add_markers;
use super::locks::HOLD;
use super::*;

const LONG_AGO: &str = "<Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration>";
const LONE_MARKERS: &str =
    "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";

fn noncurrent(days: u32, more: &str) -> String {
    format!(
        "<NoncurrentVersionExpiration><NoncurrentDays>{days}</NoncurrentDays>{more}</NoncurrentVersionExpiration>"
    )
}

/// Restarts the gateway with a short day, sets rules by prefix, and returns the owner's new client.
fn apply_rules(gateway: &mut Daemon, owner: &Client, rules: &[(&str, &str)]) -> Client {
    gateway.restart_with(&["--lifecycle-day", "1s"]);
    let owner = Client::new(gateway, "team", owner.key.as_ref());
    let rule = |(prefix, action): &(&str, &str)| {
        format!("<Rule><Status>Enabled</Status><Prefix>{prefix}</Prefix>{action}</Rule>")
    };
    let rules: String = rules.iter().map(rule).collect();
    let reply = owner.team(
        "PUT",
        "?lifecycle",
        &[],
        &format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>"),
    );
    assert_eq!(reply.status, 200, "{reply:?}");
    owner
}

/// Waits for a whole pass that begins from now on, and returns its report.
fn next_pass(cluster: &Daemons) -> Value {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as u64;
    eventually("another pass has ended", || {
        let last = cluster.json(&["admin", "s3-lifecycle", "team"])["last"].clone();
        (last["started_ms"].as_u64()? > now).then_some(last)
    })
}

#[test]
fn rules_remove_noncurrent_versions_and_lone_markers_but_nothing_locked() {
    let (cluster, mut gateway, ann) = start_locked();
    let newest_first = |key, count| {
        Vec::from_iter(Vec::from_iter((0..count).map(|_| ann.store(key, "x"))).into_iter().rev())
    };
    let counted = newest_first("count/a", 5);
    let expiring = ann.store("expire/a", "x");
    ann.store("gone/a", "x");
    ann.mark("gone/a");
    let held = ann.team("PUT", "/gone/held", &[HOLD], "x").id();
    let retained = ann.team("PUT", "/gone/held", &GOVERNANCE, "x").id();
    let needed_marker = ann.mark("gone/held");
    let young = newest_first("young/a", 2);
    let rules = [
        ("count/", &*noncurrent(1, "<NewerNoncurrentVersions>2</NewerNoncurrentVersions>")),
        ("expire/", LONG_AGO),
        ("gone/", &(noncurrent(1, "") + LONE_MARKERS)),
        ("young/", &noncurrent(30_000, "")),
    ];
    let ann = apply_rules(&mut gateway, &ann, &rules);
    until("the rules have been applied", || ann.get("expire/a").0 == 404 && ann.ids().len() == 10);
    let pass = eventually("the locked versions are due", || {
        Some(next_pass(&cluster)).filter(|pass| pass["skipped"] == 2)
    });
    assert_eq!([&pass["expired"], &pass["failed"]], [0, 0]);
    let added_marker = ann.team("GET", "/expire/a", &[], "").id();
    let others = [added_marker, expiring, needed_marker, retained, held];
    assert_eq!(ann.ids(), [&counted[..3], &others, &young].concat());

    let marker = ann.mark("lone");
    let rule = format!("<Rule><Status>Disabled</Status><Filter/>{LONE_MARKERS}</Rule>");
    let document = format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>");
    assert_eq!(ann.team("PUT", "?lifecycle", &[], &document).status, 200);
    let preview = cluster.json(&["admin", "s3-lifecycle", "team", "--dry-run", "--include-disabled"]);
    let due = preview["dry_run"]["due"].as_array().unwrap();
    assert_eq!(Vec::from_iter(due.iter().map(|due| &due["version"])), [&*marker]);
}

#[test]
#[ignore = "slow"]
fn pass_counts_the_newer_versions_of_a_key_across_its_batches() {
    let (cluster, mut gateway, ann) = start_versioned();
    let [_, spared] = ["expires", "spared"].map(|text| ann.store("a", text));
    add_markers(&cluster, "a", 4_100);
    let [newer, current] = ["newer", "current"].map(|text| ann.store("a", text));
    let rule = noncurrent(1, "<NewerNoncurrentVersions>2</NewerNoncurrentVersions>");
    let ann = apply_rules(&mut gateway, &ann, &[("", &rule)]);
    until("a version has expired", || next_pass(&cluster)["scanned"] == 4_103);
    let versions = ann.list_all("").0.into_iter().filter(|entry| !entry.is_marker);
    assert_eq!(Vec::from_iter(versions.map(|entry| entry.id)), [current, newer, spared]);
}
