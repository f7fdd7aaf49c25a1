//! The keys of `--json` output: those in `docs/reference/json.md`, and the released ones in
//! `tests/released/json-keys.txt`.

#[path = "../../released/listing.rs"]
mod listing;

use std::collections::BTreeSet;

use super::*;

/// Lists whose entries exist only at certain moments. Their contents would make the comparison depend on
/// timing.
const TRANSIENT: [&str; 3] = [".backlog", ".recalls", ".strangers"];

/// Adds a line `path: type` for `value` and for everything in it.
fn describe(value: &Value, path: &str, facts: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            let is_stable = !TRANSIENT.iter().any(|list| path.ends_with(list));
            // A list of plain values has no keys, and may be empty.
            let objects = items.iter().filter(|item| is_stable && item.is_object());
            objects.for_each(|item| describe(item, &format!("{path}[]"), facts));
            "array"
        }
        Value::Object(members) => {
            members.iter().for_each(|(key, member)| describe(member, &format!("{path}.{key}"), facts));
            "object"
        }
    };
    facts.insert(format!("{path}: {kind}"));
}

/// The released keys that are gone or have another type. `null` fits any type, because many values are null
/// until they are known.
fn incompatibilities<'a>(released: &'a BTreeSet<String>, current: &BTreeSet<String>) -> Vec<&'a str> {
    let is_still_printed = |fact: &str| {
        let (path, kind) = fact.rsplit_once(' ').expect("a path and a type");
        let mut current_kinds =
            current.iter().filter_map(|other| other.strip_prefix(path)?.strip_prefix(' '));
        current_kinds.any(|other| other == kind || other == "null" || kind == "null")
    };
    released.iter().map(String::as_str).filter(|fact| !is_still_printed(fact)).collect()
}

#[derive(Default)]
struct Facts(BTreeSet<String>);

impl Facts {
    /// Adds the output of a command. Its exit code is ignored, because `fsck` and `doctor` fail when they
    /// have findings.
    fn add(&mut self, name: &str, result: &Finished) {
        assert!(!result.out.is_empty(), "`{name}` printed nothing: {}", result.err);
        for line in result.text().lines() {
            describe(&serde_json::from_str(line).expect("JSON"), &format!("{name} $"), &mut self.0);
        }
    }

    /// Runs commands whose words are separated by spaces.
    fn run(&mut self, cluster: &Daemons, commands: &[&str]) {
        for command in commands {
            let words: Vec<&str> = ["--json"].into_iter().chain(command.split(' ')).collect();
            self.add(command, &cluster.cairn(&words));
        }
    }
}

#[test]
fn released_json_keys_are_still_printed_with_their_types() {
    let mut cluster = Daemons::start(3);
    let mut facts = Facts::default();
    cluster.write_local("tree/file", &random_bytes(1, 3000));
    symlink("file", cluster.home().join("tree/link")).unwrap();
    facts.run(
        &cluster,
        &[
            "mkdir /d",
            "put -r tree /d",
            "ls /d/tree",
            "find /d",
            "du /d",
            "quota set /d --bytes 1GiB",
            "quota list",
            "df /d",
            "quota clear /d",
            "setfacl -m u:ann:rx /d/tree",
            "getfacl /d/tree",
            "get /d/tree/file fetched",
            "sync tree cairn:/synced",
            "cp /d/tree/file /d/copy",
            "concat /d/copy /d/copy /d/both",
            "touch /d/empty",
            "touch /d/copy",
            "chmod 600 /d/copy",
            "chown ann:staff /d/copy",
            "checksum --verify /d/copy",
            "sha256sum /d/copy",
            "class set standard --replicas 3 /d",
            "class show /d",
            "class list",
            "stat /d/tree/file",
            "df --why /d/tree/file",
            "snapshot create /d first",
            "snapshot keep /d --daily 1",
            "mv /d/copy /d/moved",
            "snapshot diff /d first",
            "snapshot rename /d first second",
            "snapshot list",
            "snapshot restore /d second",
            "snapshot delete --dry-run /d second",
            "snapshot delete /d second",
            "class unset /d",
            "rm /d/both",
            "trash",
            "restore /d/both",
            "trash empty",
            "clean",
            "df",
            "status",
            "stats",
            "stats --html page.html",
            "admin masters",
            "admin finish-restore",
            "admin recover-log /d/tree/file",
            "admin s3-public synced",
            "admin s3-versioning synced",
            "put --replication 4 tree/file /lacking",
        ],
    );
    facts.run(&cluster, &["feed enable /d", "feed list", "feed disable /d"]);
    let mirror =
        ["--json", "mirror", "run", "--once", "/synced", "/standby", "--source-master", cluster.master()];
    facts.add("mirror run", &cluster.cairn(&mirror));
    facts.run(&cluster, &["mirror status", "mirror promote /standby", "mirror demote /standby"]);
    // The master reports the missing replica a moment after the upload.
    until("fsck has a finding", || !cluster.cairn(&["--json", "fsck"]).out.is_empty());
    facts.run(&cluster, &["fsck"]);
    facts.add("doctor", &cluster.cairn(&["--json", "doctor", "--master-settings", "master.yaml"]));
    let key = cluster.cairn(&["--json", "admin", "s3-key", "create", "ann"]);
    facts.add("admin s3-key create", &key);
    facts.run(&cluster, &["admin s3-key list"]);
    let id = key.json()[0]["access_key"].as_str().unwrap().to_owned();
    facts.add("admin s3-key revoke", &cluster.cairn(&["--json", "admin", "s3-key", "revoke", &id]));
    let import = ["--json", "admin", "s3-key", "import", "ann"];
    facts.add("admin s3-key import", &cluster.cairn_with(&import, b"ann-app\nher own secret\n"));
    facts.add("health", &cluster.cairn(&["--json", "health"]));
    facts.add("drain", &cluster.cairn(&["--json", "drain", "--cancel", cluster.servers[0].address()]));
    facts.add("cairn-master audit", &cluster.run(MASTER, &["audit", "--json", "master"]));

    let invitation = create_authority(&cluster);
    cluster.master_daemon.restart();
    facts.add("join", &cluster.cairn(&["--json", "join", invitation_in(&invitation)]));
    join_as_user(&cluster, &["bob"]);
    facts.run(&cluster, &["invite ann", "members", "revoke bob"]);

    let released = listing::released("json-keys.txt", &facts.0);
    let incompatibilities = incompatibilities(&released, &facts.0);
    assert!(
        incompatibilities.is_empty(),
        "released programs read these keys, which are gone or changed: {incompatibilities:#?}"
    );
}

#[test]
fn comparison_reports_removed_and_retyped_keys_but_not_added_ones() {
    let facts = |json: &str| {
        let mut facts = BTreeSet::new();
        describe(&serde_json::from_str(json).unwrap(), "$", &mut facts);
        facts
    };
    let released = facts(r#"{"id": 1, "list": [{"key": null}]}"#);
    assert_eq!(
        incompatibilities(&released, &facts(r#"{"id": 2, "new": 3, "list": [{"key": "a"}]}"#)),
        [""; 0]
    );
    assert_eq!(
        incompatibilities(&released, &facts(r#"{"id": "1", "list": [{"key": 1}]}"#)),
        ["$.id: number"]
    );
    assert_eq!(
        incompatibilities(&released, &facts(r#"{"id": 1, "list": [{"keys": 1}]}"#)),
        ["$.list[].key: null"]
    );
}

/// Returns the sorted keys of a JSON object, separated by spaces.
fn keys(value: &Value) -> String {
    let mut keys: Vec<&str> = value.as_object().expect("an object").keys().map(String::as_str).collect();
    keys.sort_unstable();
    keys.join(" ")
}

#[test]
fn json_keys_are_the_documented_ones() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "/dir"]).ok();
    let source = dev.write_local("source", b"bytes");
    let target = dev.home().join("target");
    let run = |arguments: &[&str]| keys(&dev.json(arguments));
    let file = "acl changed_ns chunk_bytes crc32 default_acl extents group growing hole_bytes id length mode modified_ms modified_ns owner path \
         replication type";
    let put = "acl changed_ns chunk_bytes crc32 default_acl extents group growing hole_bytes id length mode modified_ms modified_ns owner path \
         replicas_lacking replication type";
    assert_eq!(run(&["put", &source, "/dir/file"]), put);
    assert_eq!(run(&["ls", "/dir"]), file);
    assert_eq!(
        run(&["stat", "/dir/file"]),
        "acl changed_ns chunk_bytes chunks class crc32 default_acl extents group growing hole_bytes id length mode modified_ms modified_ns \
         owner path replication type"
    );
    let chunk = &dev.json(&["stat", "/dir/file"])["chunks"][0];
    assert_eq!(keys(chunk), "chunk crc32 file_offset group hole index length replicas uuid version");
    assert_eq!(keys(&chunk["replicas"][0]), "address medium rack server");
    assert_eq!(run(&["get", "/dir/file", target.to_str().unwrap()]), "length path target");
    assert_eq!(run(&["checksum", "/dir/file"]), "crc32 path verified");
    assert_eq!(
        run(&["du", "/dir"]),
        "bytes directories files history_bytes history_files incomplete path replicated_bytes"
    );
    assert_eq!(
        run(&["df"]),
        "coded_bytes compression_saved_bytes dead_bytes dead_member_bytes file_bytes free_bytes history_bytes media other_bytes parity_bytes quarantine_bytes saved_bytes servers \
         shared_bytes snapshot_bytes total_bytes trash_bytes \
         trash_until_ms upload_bytes"
    );
    assert_eq!(run(&["rm", "/dir/file"]), "path trash");
    assert_eq!(run(&["restore"]), "by bytes deleted_ms expires_ms path trash type");
    assert_eq!(run(&["restore", "/dir/file"]), "path");
    assert_eq!(run(&["mv", "/dir/file", "/moved"]), "from path");
    assert_eq!(run(&["chmod", "600", "/moved"]), "mode path");
    assert_eq!(run(&["chown", "ann", "/moved"]), "group owner path");
    assert_eq!(run(&["mkdir", "/made"]), "path");
    assert_eq!(run(&["trash", "empty"]), "bytes entries");
    assert_eq!(
        run(&["status"]),
        "access awaits_finish_restore \
         backlog bytes_to_move chunks classes_pending cluster cold dead_after_ms directories duties encryption feature_level few_racks files headline health \
         log_bytes log_full log_index lost_scratch masters missing move_rate moves open_chunks outdated over_replicated recalls reclamation repairs \
         servers snapshot_bytes snapshot_trouble snapshot_trouble_since_ms snapshots starting stuck_tails trash under_replicated uploads uptime_ms \
         usage"
    );
    let status = dev.json(&["status"]);
    assert_eq!(
        keys(&status["servers"][0]),
        "address answer_us connected copied_bytes draining free_bytes last_heartbeat_ms live needed_for rack read_bytes replicas server slow \
         state sync_us total_bytes volumes written_bytes"
    );
    assert_eq!(
        run(&["stats"]),
        "access at_ms awaits_finish_restore \
         backlog bytes_to_move chunks classes_pending cluster cold copied_bytes_per_second dead_after_ms directories duties encryption feature_level few_racks \
         file_bytes files free_bytes headline health history log_bytes log_full log_index lost_scratch masters missing move_rate moves \
         open_chunks outdated over_replicated read_bytes_per_second recalls reclamation repairs servers snapshot_bytes snapshot_trouble \
         snapshot_trouble_since_ms snapshots starting stuck_tails total_bytes trash trash_bytes under_replicated upload_bytes uploads uptime_ms usage \
         written_bytes_per_second"
    );
    assert_eq!(
        keys(&dev.json(&["stats"])["history"]),
        "copied_bytes_per_second ended_ms_ago minutes read_bytes_per_second step_ms total_bytes used_bytes written_bytes_per_second"
    );
    // Random ids are strings: as numbers they could be beyond 2^53.
    let server = &status["servers"][0];
    for id in [
        &status["cluster"],
        &server["server"],
        &server["volumes"][0]["volume"],
        &chunk["replicas"][0]["server"],
    ] {
        assert!(id.as_str().is_some_and(|id| id.parse::<u64>().is_ok()), "{id}");
    }
    assert_eq!(
        keys(&dev.banner),
        "chunkservers chunkservers_http dir identity master master_http masters masters_http mount s3"
    );
    dev.cairn(&["status", "--wait"]).ok();
    assert_eq!(dev.cairn(&["--json", "fsck"]).ok(), "");
}
