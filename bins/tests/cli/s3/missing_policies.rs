//! A bucket that has been separated from its Deny is not served.

use super::policies::{set_policy, statement};
use super::settings::{CORS, settings_file};
use super::*;

pub(super) const MARK: &str = "trusted.cairn.s3-policy";
const DENIED: &str = "403 AccessDenied";
const MISSING: &str = "503 ServiceUnavailable";

fn deny(owner: &Client, resource: &str) {
    set_policy(owner, &[statement("Deny", "*", "s3:GetObject", resource)]);
}

/// Makes a gateway forget the settings that it has cached, and returns the result of reading `secret`.
fn read_secret(client: &Client) -> String {
    client.code("PUT", "/scratch");
    assert_eq!(client.code("DELETE", "/scratch"), "204");
    client.code("GET", "/team/secret")
}

fn mirror(source: &Daemons, target: &Daemons, paths: &str) {
    target.cairn_line(&format!("mirror run --once {paths} --source-master {}", source.master())).ok();
}

#[test]
fn bucket_refuses_requests_from_the_deletion_of_its_deny_until_the_owner_decides() {
    let (cluster, gateway, ann) = start();
    let ann = super::versions::locked_bucket(&gateway, "team", &ann);
    let bob = Client::new(&gateway, "team", Some(&key(&cluster, "bob")));
    ann.put_all(&["secret"]);
    deny(&ann, "/secret");
    assert_eq!(read_secret(&ann), DENIED);
    cluster.cairn(&["rm", "-r", "/.s3/buckets"]).ok();
    assert_eq!(ann.call("PUT", "/team?cors", &[], CORS.as_bytes()).code(), MISSING);
    assert_eq!([read_secret(&ann), bob.code("DELETE", "/team?policy")], [MISSING; 2]);
    deny(&ann, "/secret");
    assert_eq!(read_secret(&ann), DENIED);

    let file = settings_file(&cluster, "team");
    cluster.cairn(&["rm", &file]).ok();
    assert_eq!(read_secret(&ann), MISSING);
    assert_eq!([ann.code("DELETE", "/team?policy"), read_secret(&ann)], ["204", "200"]);
    cluster.cairn(&["rm", &file]).ok();
    assert_eq!(read_secret(&ann), "200");
}

#[test]
fn deny_of_an_earlier_release_is_marked_when_a_gateway_starts() {
    let (cluster, _gateway, ann) = start_with_bucket("team");
    let text = serde_json::json!({ "Statement": statement("Deny", "*", "s3:GetObject", "/*") }).to_string();
    let policy = serde_json::json!({ "text": text, "bucket": "team", "owner": "ann", "groups": [] });
    let file = settings_file(&cluster, "team");
    cluster.put(&file, serde_json::json!({ "policy": policy }).to_string().as_bytes());
    let _upgraded = cluster.gateway("upgraded");
    until("the bucket is marked", || {
        with_client(&cluster, "root", async |client| {
            let directory = client.stat("/team").await.unwrap().node;
            client.xattrs(directory).await.unwrap().iter().any(|xattr| xattr.name == MARK)
        })
    });
    cluster.cairn(&["rm", &file]).ok();
    assert_eq!(read_secret(&ann), MISSING);
}

#[test]
fn mark_that_a_snapshot_lacks_returns_after_its_restore() {
    let (cluster, _gateway, ann) = start_with_bucket("team");
    ann.put_all(&["secret"]);
    cluster.cairn(&["snapshot", "create", "/team", "before"]).ok();
    deny(&ann, "/secret");
    cluster.cairn(&["snapshot", "restore", "/team", "before"]).ok();
    until("the bucket is marked again", || {
        assert_eq!(read_secret(&ann), DENIED);
        with_client(&cluster, "root", async |client| {
            let directory = client.stat("/team").await.unwrap().node;
            client.xattrs(directory).await.unwrap().iter().any(|xattr| xattr.name == MARK)
        })
    });
}

#[test]
fn each_side_of_a_mirror_needs_a_policy_as_recent_as_the_others_deny() {
    let (east, _east_gateway, in_east) = start_with_bucket("team");
    in_east.put_all(&["secret"]);
    deny(&in_east, "/other");
    let (west, west_gateway, ann) = start();
    mirror(&east, &west, "/team /team");
    let in_west = Client::new(&west_gateway, "team", Some(&ann));
    assert_eq!(read_secret(&in_west), MISSING);
    deny(&in_west, "/another");
    assert_eq!(read_secret(&in_west), "200");

    west.cairn_line("mirror promote /team").ok();
    deny(&in_west, "/secret");
    east.cairn_line("mirror demote /team").ok();
    mirror(&west, &east, "--rewind /team /team");
    east.cairn_line("mirror promote /team").ok();
    assert_eq!(read_secret(&in_east), MISSING);
    deny(&in_east, "/secret");
    assert_eq!(read_secret(&in_east), DENIED);
}

#[test]
fn mirrored_settings_do_not_apply_to_the_bucket_that_has_their_number() {
    let (east, _east_gateway, in_east) = start_with_bucket("team");
    assert_eq!(in_east.call("PUT", "/team?cors", &[], CORS.as_bytes()).status, 200);
    let (west, _west_gateway, in_west) = start_with_bucket("team");
    mirror(&east, &west, "/.s3/buckets /arrived");
    west.cairn_line("mirror promote /arrived").ok();
    let arrived = settings_file(&east, "team").replace("/.s3/buckets", "/arrived");
    west.cairn(&["mv", &arrived, &settings_file(&west, "team")]).ok();
    assert_eq!(in_west.code("GET", "/team?cors"), "404 NoSuchCORSConfiguration");
    assert_eq!(in_west.call("PUT", "/team?cors", &[], CORS.as_bytes()).status, 200);
    assert_eq!(in_west.code("GET", "/team?cors"), "200");
}
