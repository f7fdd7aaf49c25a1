//! Generates a request for each supported operation, and for each row of additional actions, from the
//! manual's tables. The listed actions and rights must suffice together, and each must be necessary.

use std::collections::{BTreeMap, BTreeSet};

use super::operations::{MANUAL, Row, rows, send_row_with};
use super::policies::{scoped, set_policy, statement};
use super::*;

/// An action, its resource after the bucket's name, and the right of a scoped key.
type Need = (String, &'static str, String);

/// Returns the variants of an operation's request, each with all that it needs.
fn variants(row: &Row) -> BTreeMap<String, BTreeSet<Need>> {
    let table = MANUAL.split("\n## ").find(|section| section.starts_with("Additional actions")).unwrap();
    let mut additional = BTreeMap::<String, Need>::new();
    for line in table.replace('`', "").lines() {
        if let ["", feature, names, action, right, ""] =
            line.split('|').map(str::trim).collect::<Vec<_>>()[..]
            && names.split(", ").any(|name| name == row.name)
        {
            let resource = if feature.starts_with("A source") { "/source*" } else { "/key" };
            additional.insert(feature.into(), (action.into(), resource, right.into()));
        }
    }
    // It matters only for a locked version, which `versions::access` has.
    additional.remove("A governance bypass");
    let is_on_object = row.target.contains("/key") || row.action.ends_with("Object");
    let main = (row.action.into(), if is_on_object { "/key" } else { "" }, row.right.into());
    let plain: BTreeSet<Need> = additional.remove("A source").into_iter().chain([main]).collect();
    let mut variants = BTreeMap::from([(String::new(), plain.clone())]);
    for (feature, need) in &additional {
        let mut needs = if feature == "A version id" { BTreeSet::new() } else { plain.clone() };
        needs.insert(need.clone());
        needs.extend((feature == "A source with tags").then(|| additional["Tags"].clone()));
        variants.insert(feature.clone(), needs);
    }
    variants
}

fn requests() -> Vec<Row> {
    rows().into_iter().filter(|row| row.is_supported && row.expected != "Any access key").collect()
}

fn start_with_sources() -> (Daemons, Daemon, Client) {
    let (cluster, gateway, ann) = start_with_bucket("team");
    assert_eq!(ann.code("PUT", "/team/source"), "200");
    assert_eq!(ann.call("PUT", "/team/source-with-tags", &[("x-amz-tagging", "a=b")], b"").status, 200);
    (cluster, gateway, ann)
}

/// Stores the object, and returns the id of an upload to it if the request needs one.
fn prepare(row: &Row, client: &Client) -> String {
    assert_eq!(client.code("PUT", "/team/key"), "200");
    if !row.target.contains("uploadId") {
        return String::new();
    }
    let upload = client.begin_upload("key", &[]);
    client.upload_part("key", &upload, 1, b"");
    upload
}

fn is_denied(reply: &Reply) -> bool {
    reply.status == 403 || reply.text().contains("AccessDenied")
}

fn is_served(reply: &Reply) -> bool {
    let lacks_setting = ["TagSet", "Configuration", "ConfigurationNotFoundError", "Policy"]
        .iter()
        .any(|end| reply.code().ends_with(end));
    reply.status / 100 == 2 && !reply.text().contains("<Error>")
        || reply.status == 404 && lacks_setting
        || ["409 BucketNotEmpty", "409 InvalidBucketState"].contains(&&*reply.code())
        || reply.status == 400 && reply.text().contains("no object lock")
}

#[test]
#[ignore = "slow"]
fn policy_must_allow_every_action_of_a_request_and_deny_none() {
    // One cluster would need most of a test's time limit on a slow machine.
    const SHARDS: usize = 4;
    std::thread::scope(|scope| {
        for shard in 0..SHARDS {
            scope.spawn(move || check_policies(requests().iter().skip(shard).step_by(SHARDS)));
        }
    });
}

fn check_policies<'a>(rows: impl Iterator<Item = &'a Row>) {
    let (cluster, gateway, ann) = start_with_sources();
    let [bob, root] = ["bob", "root"].map(|user| Client::new(&gateway, "team", Some(&key(&cluster, user))));
    let allow = |(action, resource, _): &Need| statement("Allow", "bob", action, resource);
    let all_needs: BTreeSet<Need> =
        requests().iter().flat_map(|row| variants(row).into_values().flatten()).collect();
    let everything = statement("Allow", "bob", "s3:*", "*");
    for row in rows {
        for (feature, needs) in variants(row) {
            set_policy(&ann, std::slice::from_ref(&everything));
            let upload = prepare(row, &bob);
            let name = row.name;
            let send = |client| send_row_with(row, client, &upload, &feature);
            for (action, resource, _) in &needs {
                let others = all_needs.iter().filter(|other| (&other.0, &other.1) != (action, resource));
                set_policy(&ann, &others.map(allow).collect::<Vec<_>>());
                assert!(is_denied(&send(&bob)), "{name} {feature:?} without an Allow of {action}");
                set_policy(&ann, &[everything.clone(), statement("Deny", "*", action, resource)]);
                // Not even a policy keeps the owner and root from the policy.
                let client = if action.ends_with("BucketPolicy") { &bob } else { &root };
                assert!(is_denied(&send(client)), "{name} {feature:?} with a Deny of {action}");
            }
            set_policy(&ann, &needs.iter().map(allow).collect::<Vec<_>>());
            let reply = send(&bob);
            assert!(is_served(&reply), "{name} {feature:?} with {needs:?}: {reply:?}");
        }
    }
}

#[test]
fn scoped_key_needs_every_right_of_a_request_and_no_other() {
    let (cluster, gateway, ann) = start_with_sources();
    let mut clients = BTreeMap::new();
    for row in &requests() {
        for (feature, needs) in variants(row) {
            let upload = prepare(row, &ann);
            let name = row.name;
            let mut send = |rights: Vec<&str>| {
                let new = |rights: &String| {
                    Client::new(&gateway, "team", Some(&scoped(&cluster, &["--allow", rights])))
                };
                send_row_with(row, clients.entry(rights.join(",")).or_insert_with_key(new), &upload, &feature)
            };
            let rights: BTreeSet<_> =
                needs.iter().map(|need| &*need.2).filter(|right| *right != "Any").collect();
            for right in &rights {
                let all = cairn_gateway::Right::ALL.map(cairn_gateway::Right::name);
                let reply = send(all.into_iter().filter(|other| other != right).collect());
                assert!(is_denied(&reply), "{name} {feature:?} without {right}: {reply:?}");
            }
            let reply = send(if rights.is_empty() { vec!["purge"] } else { rights.into_iter().collect() });
            assert!(is_served(&reply), "{name} {feature:?} with {needs:?}: {reply:?}");
        }
    }
}
