//! Compares the keys and value types of `--json` output with the released ones in `tests/released/json-keys.txt`.

#[path = "../../released/listing.rs"]
mod listing;

use std::collections::BTreeSet;

use super::*;

/// Lists whose entries exist only at certain moments. Their contents would make the comparison depend on timing.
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

/// The released keys that are gone or have another type. `null` fits any type, because many values are null until they are known.
fn breaks<'a>(released: &'a BTreeSet<String>, current: &BTreeSet<String>) -> Vec<&'a str> {
    let is_kept = |fact: &str| {
        let (path, kind) = fact.rsplit_once(' ').expect("a path and a type");
        let mut now = current.iter().filter_map(|other| other.strip_prefix(path)?.strip_prefix(' '));
        now.any(|other| other == kind || other == "null" || kind == "null")
    };
    released.iter().map(String::as_str).filter(|fact| !is_kept(fact)).collect()
}

#[derive(Default)]
struct Facts(BTreeSet<String>);

impl Facts {
    /// Adds the output of a command. Its exit code is ignored, because `fsck` and `doctor` fail when they have findings.
    fn add(&mut self, name: &str, done: &Done) {
        assert!(!done.out.is_empty(), "`{name}` printed nothing: {}", done.err);
        for line in done.text().lines() {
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
    let (mut cluster, mut facts) = (Daemons::start(3), Facts::default());
    cluster.local("tree/file", &noise(1, 3000));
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
            "put --replication 4 tree/file /lacking",
        ],
    );
    // The master reports the missing replica a moment after the upload.
    until("fsck has a finding", || !cluster.cairn(&["--json", "fsck"]).out.is_empty());
    facts.run(&cluster, &["fsck"]);
    facts.add("doctor", &cluster.cairn(&["--json", "doctor", "--master-settings", "master.yaml"]));
    let key = cluster.cairn(&["--json", "admin", "s3-key", "create", "ann"]);
    facts.add("admin s3-key create", &key);
    facts.run(&cluster, &["admin s3-key list"]);
    let id = key.json()[0]["access_key"].as_str().unwrap().to_owned();
    facts.add("admin s3-key revoke", &cluster.cairn(&["--json", "admin", "s3-key", "revoke", &id]));
    facts.add("drain", &cluster.cairn(&["--json", "drain", "--cancel", cluster.servers[0].address()]));
    facts.add("cairn-master audit", &cluster.run(MASTER, &["audit", "--json", "master"]));

    let invitation = secure(&cluster);
    cluster.master_daemon.restart();
    facts.add("join", &cluster.cairn(&["--json", "join", line(&invitation)]));
    member(&cluster, &["bob"]);
    facts.run(&cluster, &["invite ann", "members", "revoke bob"]);

    let released = listing::released("json-keys.txt", &facts.0);
    let breaks = breaks(&released, &facts.0);
    assert!(breaks.is_empty(), "released programs read these keys, which are gone or changed: {breaks:#?}");
}

#[test]
fn comparison_reports_removed_and_retyped_keys_but_not_added_ones() {
    let facts = |json: &str| {
        let mut facts = BTreeSet::new();
        describe(&serde_json::from_str(json).unwrap(), "$", &mut facts);
        facts
    };
    let released = facts(r#"{"id": 1, "list": [{"key": null}]}"#);
    assert_eq!(breaks(&released, &facts(r#"{"id": 2, "new": 3, "list": [{"key": "a"}]}"#)), [""; 0]);
    assert_eq!(breaks(&released, &facts(r#"{"id": "1", "list": [{"key": 1}]}"#)), ["$.id: number"]);
    assert_eq!(breaks(&released, &facts(r#"{"id": 1, "list": [{"keys": 1}]}"#)), ["$.list[].key: null"]);
}
