//! `ListObjectVersions`, compared with a model.

use std::collections::BTreeMap;

use runtime_real::client::{VersionAction, VersionChange, VersionOutcome};

use super::*;

/// Each key's ids, newest first, and whether each is a marker.
type Model = BTreeMap<String, Vec<(String, bool)>>;

fn expected(model: &Model, prefix: &str, delimiter: &str) -> (Vec<Entry>, Vec<String>) {
    let mut entries = Vec::new();
    let mut prefixes = Vec::new();
    for (key, versions) in model.iter().filter(|(key, _)| key.starts_with(prefix)) {
        match key[prefix.len()..].find(delimiter).filter(|_| !delimiter.is_empty()) {
            Some(at) => prefixes.push(key[..prefix.len() + at + 1].to_owned()),
            None => entries.extend(versions.iter().enumerate().map(|(at, (id, is_marker))| Entry {
                key: key.clone(),
                id: id.clone(),
                is_marker: *is_marker,
                is_latest: at == 0,
            })),
        }
    }
    prefixes.dedup();
    (entries, prefixes)
}

/// Adds delete markers directly, which is much faster, and returns their ids newest first.
pub(super) fn add_markers(cluster: &Daemons, key: &str, count: usize) -> Vec<String> {
    with_client(cluster, "ann", async |client| {
        let changes =
            vec![VersionChange { key: key.into(), action: VersionAction::Delete { only: None } }; count];
        let mut ids = Vec::new();
        for batch in changes.chunks(1_000) {
            for outcome in client.change_versions("/team", batch.to_vec()).await.unwrap() {
                let VersionOutcome::Done { version, .. } = outcome else { panic!("{outcome:?}") };
                ids.push(version.to_string());
            }
        }
        ids.reverse();
        ids
    })
}

#[test]
fn pages_of_any_size_list_each_version_once_in_s3_order() {
    let (_cluster, _gateway, ann) = start_with_bucket("team");
    let mut model = Model::new();
    let mut record =
        |key: &str, id: String, is_marker| model.entry(key.into()).or_default().insert(0, (id, is_marker));
    for key in ["a-b", "d/", "d/old"] {
        assert_eq!(ann.code("PUT", &format!("/team/{key}")), "200");
        record(key, "null".into(), false);
    }
    assert_eq!(ann.set_versioning("Enabled"), "200");
    // `a` is a key and a prefix, `g/h/` exists only in the history, and `k` is an object with keys below it.
    let steps =
        "+a +a -a +a/x +a/x +a-b -a-b +a.c/y -a.c/y +a0 +d/old +g/h/i -g/h/i -g-never +k/l -k/l +k +k";
    for (sign, key) in steps.split(' ').map(|step| step.split_at(1)) {
        record(key, if sign == "+" { ann.store(key, "") } else { ann.mark(key) }, sign == "-");
    }
    assert_eq!(ann.set_versioning("Suspended"), "200");
    record("a0", ann.mark("a0"), true);
    assert_eq!(ann.set_versioning("Enabled"), "200");
    record("a0", ann.store("a0", ""), false);

    for prefix in ["", "a", "a/", "a.", "d/", "g", "g/", "g/h/i", "k/", "z"] {
        for delimiter in ["", "/", "-"] {
            for size in [1, 2, 1_000] {
                let query = format!("&prefix={prefix}&delimiter={delimiter}&max-keys={size}");
                assert_eq!(ann.list_all(&query), expected(&model, prefix, delimiter), "{query}");
            }
        }
    }
    let (all, _) = expected(&model, "", "");
    for marker in ["a", "a-", "a/", "g-never", "g/h", "k"] {
        let page = ann.team("GET", &format!("?versions&key-marker={marker}"), &[], "").text();
        assert_eq!(
            entries_in(&page),
            Vec::from_iter(all.iter().filter(|entry| *entry.key > *marker).cloned())
        );
    }
    for query in ["key-marker=a&version-id-marker=x", "version-id-marker=null"] {
        assert_eq!(ann.code("GET", &format!("/team?versions&{query}")), "400 InvalidArgument");
    }
    ann.store("z%20%26", "");
    assert_eq!(ann.list_all("&prefix=z&encoding-type=url").0[0].key, "z%20%26");

    // Tools empty a bucket page by page, so each marker names a version that is gone.
    let mut markers = String::new();
    loop {
        let page = entries_in(&ann.team("GET", &format!("?versions&max-keys=7{markers}"), &[], "").text());
        let Some(last) = page.last() else { break };
        let versions = Vec::from_iter(page.iter().map(|entry| (&*entry.key, &*entry.id)));
        assert!(!ann.delete_versions(&versions, &[]).contains("<Error>"), "{versions:?}");
        if !last.key.starts_with('z') {
            markers = format!("&key-marker={}&version-id-marker={}", last.key, last.id);
        }
    }
    assert_eq!(ann.code("DELETE", "/team"), "204");
}

#[test]
fn key_with_more_versions_than_a_page_hides_no_neighbor() {
    let (cluster, _gateway, ann) = start_versioned();
    let markers = add_markers(&cluster, "a", 2_100);
    let [beside, below] = ["a-b", "a/b"].map(|key| ann.store(key, ""));
    assert!(ann.ids() == [markers, vec![beside.clone(), below.clone()]].concat());
    let after = entries_in(&ann.team("GET", "?versions&key-marker=a", &[], "").text());
    assert_eq!(Vec::from_iter(after.into_iter().map(|entry| entry.id)), [beside, below]);
}

#[test]
fn page_continues_after_a_null_version_that_is_gone() {
    let (_cluster, _gateway, ann) = start_with_bucket("team");
    ann.put_all(&["a"]);
    assert_eq!(ann.set_versioning("Enabled"), "200");
    let oldest = ann.store("b", "");
    assert_eq!(ann.set_versioning("Suspended"), "200");
    ann.mark("b");
    assert_eq!(ann.set_versioning("Enabled"), "200");
    let [a, b] = ["a", "b"].map(|key| ann.store(key, ""));
    let mut markers = String::new();
    for (key, newer) in [("a", a), ("b", b)] {
        let page = ann.team("GET", &format!("?versions&max-keys=2{markers}"), &[], "").text();
        assert_eq!(Vec::from_iter(entries_in(&page).into_iter().map(|entry| entry.id)), [&*newer, "null"]);
        assert_eq!(ann.version("DELETE", key, "null").status, 204);
        let id = element(&page, "NextVersionIdMarker").unwrap();
        markers = format!("&key-marker={key}&version-id-marker={id}");
    }
    let page = ann.team("GET", &format!("?versions{markers}"), &[], "").text();
    assert_eq!(Vec::from_iter(entries_in(&page).into_iter().map(|entry| entry.id)), [oldest]);
}
