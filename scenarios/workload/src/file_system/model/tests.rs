//! Checks rules whose results are known from a local disk or from the manual.

use super::State;
use crate::content::Content;
use crate::file_system::{Attempt, BucketAction, Call, EmptyNode, KeyAction, KeyChange, Term};

fn store(path: &str, length: u32) -> Call {
    let content = Content { number: length, length };
    Call::Store { path: path.into(), content, replace: true, overwrite: false, metadata: None }
}

fn delete(path: &str) -> Call {
    Call::Delete { path: path.into(), recursive: true }
}

fn chmod(path: &str, mode: u16) -> Call {
    Call::Mode { path: path.into(), mode }
}

/// Returns the state after calls that must all succeed.
fn after(calls: impl IntoIterator<Item = (&'static str, Call)>) -> State {
    let mkdir = ("root", Call::Make { path: "/d".into(), what: EmptyNode::Directory });
    [mkdir].into_iter().chain(calls).fold(State::default(), |state, (user, call)| {
        let prediction = state.predict(&Attempt::by(user, call));
        assert!(prediction.refused.is_empty() && prediction.over_quota.is_empty(), "{}", prediction.obstacle);
        prediction.succeeded.expect("nothing stands in its way")
    })
}

fn allows(state: &State, user: &str, call: Call) -> bool {
    state.predict(&Attempt::by(user, call)).succeeded.is_some()
}

#[test]
fn sticky_directory_lets_only_owners_remove_a_file() {
    let state = after([("root", chmod("/d", 0o1777)), ("ann", store("/d/f", 10))]);
    assert_eq!(["ann", "bob", "root"].map(|user| allows(&state, user, delete("/d/f"))), [true, false, true]);
}

#[test]
fn quota_counts_growth_and_applies_to_a_restore() {
    let quota =
        Call::Quota { directory: "/d".into(), bytes: Some(50), inodes: None, snapshots: None, merge: false };
    let calls = [("root", store("/d/f", 100)), ("root", quota)];
    let state = after(calls.clone());
    assert_eq!([150, 151].map(|length| allows(&state, "root", store("/d/f", length))), [true, false]);
    let refilled = after(calls.into_iter().chain([("root", delete("/d/f")), ("root", store("/d/g", 51))]));
    let restore = refilled.predict(&Attempt::by("root", Call::Restore { path: "/d/f".into(), to: None }));
    assert!(restore.succeeded.is_none() && !restore.over_quota.is_empty());
}

#[test]
fn snapshot_keeps_its_files_and_its_directory() {
    let snapshot = Call::Snapshot { directory: "/d".into(), name: "s".into() };
    let state = after([("root", store("/d/f", 10)), ("root", snapshot), ("root", store("/d/f", 20))]);
    let length =
        |path| state.look_up(&crate::file_system::identity("root"), path).map(|entry| entry.node.length());
    assert_eq!([length("/d/.snapshot/s/f"), length("/d/f")], [Ok(10), Ok(20)]);
    assert!(!allows(&state, "root", delete("/d")));
}

#[test]
fn denied_call_is_worth_making_but_one_on_a_missing_name_is_not() {
    let state = after([("root", store("/d/f", 10))]);
    assert!(!state.is_pointless(&Attempt::by("ann", chmod("/d/f", 0o777))));
    assert!(state.is_pointless(&Attempt::by("ann", chmod("/d/missing", 0o777))));
}

fn versioning(action: BucketAction) -> (&'static str, Call) {
    ("root", Call::Versioning { directory: "/d".into(), action })
}

fn put_object(length: u32) -> (&'static str, Call) {
    let content = Content { number: length, length };
    let metadata = Some(String::new());
    ("root", Call::Store { path: "/d/f".into(), content, replace: true, overwrite: false, metadata })
}

#[test]
fn suspended_bucket_replaces_only_the_null_version() {
    let enabled = [put_object(1), versioning(BucketAction::Enable), put_object(2)];
    let state = after(enabled.into_iter().chain([versioning(BucketAction::Suspend), put_object(3)]));
    let lengths =
        state.versions_of("/d", "/f").into_iter().map(|(path, _)| state.node(&path).unwrap().length());
    assert_eq!(Vec::from_iter(lengths), [3, 2]);
    assert_eq!(state.trash.entries().len(), 1);
    assert!(!allows(&state, "root", store("/d/f", 4)) && !allows(&state, "root", delete("/d")));
}

#[test]
fn only_a_governance_retention_can_be_bypassed() {
    for is_compliance in [false, true] {
        let lock = BucketAction::Lock(Some(Term { is_compliance, days: 1 }));
        let state = after([versioning(BucketAction::Enable), versioning(lock), put_object(1)]);
        let version = state.versions_of("/d", "/f")[0].1.id.0;
        let removes = |bypasses_governance| {
            let change =
                KeyChange { key: "/f".into(), version, action: KeyAction::Remove, bypasses_governance };
            state.predict_key_change(&Attempt::by("root", Call::Look), "/d", &change).succeeded.is_some()
        };
        assert_eq!([false, true].map(removes), [false, !is_compliance]);
    }
}
