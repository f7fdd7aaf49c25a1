//! Small objects share checks and log records, without any effect on the responses.

use super::*;

fn records(cluster: &Daemons) -> u64 {
    cluster.status().unwrap()["log_index"].as_u64().unwrap()
}

/// Stores objects until one takes a single log record, which shows that a pack is open.
fn open_pack(cluster: &Daemons, client: &Client) {
    let is_packed = |_| {
        let before = records(cluster);
        client.put_all(&["warm"]);
        records(cluster) == before + 1
    };
    assert!((0..100).any(is_packed), "every object takes several log records");
}

#[test]
fn small_object_is_stored_with_its_metadata_by_one_record() {
    let (cluster, _gateway, client) = start_with_bucket("small");
    open_pack(&cluster, &client);
    let put = client.call("PUT", "/small/a", &[("x-amz-meta-colour", "red"), ("x-amz-acl", "private")], b"a");
    let response = client.call("GET", "/small/a", &[], b"");
    assert_eq!(put.header("etag"), Some("\"0cc175b9c0f1b6a831c399e269772661\""));
    assert_eq!(
        (response.header("etag"), response.header("x-amz-meta-colour")),
        (put.header("etag"), Some("red"))
    );
    assert!(cluster.cairn(&["ls", "-l", "/small/a"]).ok().starts_with("-rw-------"));
    let replace = |etag| client.call("PUT", "/small/a", &[("if-match", etag)], b"").code();
    let etag = put.header("etag").unwrap();
    assert_eq!([replace(etag), replace(etag)], ["200", "412 PreconditionFailed"]);
    assert_eq!(client.get("a"), (200, Vec::new()));
}

#[test]
fn recent_check_of_a_directory_does_not_change_the_response() {
    let (cluster, _gateway, client) = start_with_bucket("small");
    open_pack(&cluster, &client);
    let put = |key: &str, headers| client.call("PUT", &format!("/small/{key}"), headers, b"data");
    let wrong_md5 = &[("content-md5", "DMF1ucDxtqgxw5niaXcmYQ==")][..];

    client.put_all(&["closed/first"]);
    cluster.cairn(&["chmod", "555", "/small/closed"]).ok();
    for headers in [wrong_md5, &[]] {
        let reply = put("closed/second", headers);
        assert!(reply.status == 403 && reply.text().contains("permission to write to this key"), "{reply:?}");
    }
    client.put_all(&["gone/first"]);
    cluster.cairn(&["rm", "-r", "/small/gone"]).ok();
    assert_eq!(put("gone/second", &[]).code(), "200");
    assert_eq!(put("gone", &[]).code(), "400 InvalidRequest");
    assert_eq!(put("never/first", wrong_md5).code(), "400 BadDigest");
    assert_eq!(cluster.cairn(&["ls", "/small"]).ok(), "closed/\ngone/\nwarm\n");
}

#[test]
fn concurrent_puts_and_deletes_get_their_own_results_and_leave_no_directory() {
    let (cluster, _gateway, client) = start_with_bucket("small");
    open_pack(&cluster, &client);
    let keys: Vec<String> = (0..24).map(|number| format!("top/{}/{number}", number % 2)).collect();
    let for_all = |keys: &[String], work: &(dyn Fn(&str) + Sync)| {
        std::thread::scope(|scope| keys.iter().for_each(|key| drop(scope.spawn(move || work(key)))));
    };
    for_all(&keys, &|key| client.put_all(&[key]));
    for_all(&keys, &|key| assert_eq!(client.get(key), (200, key.as_bytes().to_vec())));
    let with_missing = [&keys[..], &["top/0/missing".to_owned()]].concat();
    for_all(&with_missing, &|key| assert_eq!(client.code("DELETE", &format!("/small/{key}")), "204"));
    assert_eq!(cluster.cairn(&["ls", "/small"]).ok(), "warm\n");
}

#[test]
fn small_objects_are_packed_by_the_class_of_their_bucket() {
    let (cluster, gateway, ann) = start();
    let buckets = ["cold", "plain"].map(|name| new_bucket(&gateway, name, &ann));
    cluster.cairn(&["class", "set", "cold", "--replicas", "2", "/cold"]).ok();
    for n in 0..12 {
        for (bucket, name) in buckets.iter().zip(["cold", "plain"]) {
            assert_eq!(bucket.call("PUT", &format!("/{name}/{n}"), &[], &random_bytes(n, 3_000)).status, 200);
        }
    }
    let [cold, plain] = ["cold", "plain"]
        .map(|name| cluster.chunks_of(&Vec::from_iter((0..12).map(|n| format!("/{name}/{n}")))));
    assert!(cold.len() < 12 && cold.is_disjoint(&plain), "{cold:?} and {plain:?}");
}
