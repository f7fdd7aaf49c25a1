//! Versioned buckets: the history of a key, and how it is listed. The bucket is `/b`.

mod features;
mod guard;
mod locks;

use super::*;
use cairn_core_types::error::Reason;
use cairn_core_types::message::{
    ObjectLock, RemoveIf, VersionAction, VersionChange, VersionId, VersionOutcome, VersioningAction,
};

const NULL: VersionId = VersionId::NULL;

fn set_versioning(path: &str, action: VersioningAction) -> Change {
    Change::SetVersioning { identity: caller("root"), path: path.into(), action, undelete_ms: DAY }
}

fn change_versions(user: &str, changes: &[(&str, VersionAction)]) -> Change {
    let changes = changes.iter().map(|&(key, action)| VersionChange { key: key.into(), action }).collect();
    Change::ChangeVersions {
        identity: caller(user),
        path: "/b".into(),
        changes,
        options: OPTIONS,
        undelete_ms: DAY,
    }
}

fn removal(version: VersionId) -> VersionAction {
    VersionAction::Remove { version, condition: RemoveIf::Always, bypasses_governance: false }
}

fn reason_of(outcome: VersionOutcome) -> Option<Reason> {
    if let VersionOutcome::Refused(error) = outcome { error.reason() } else { None }
}

fn bucket() -> Fixture {
    let mut fixture = Fixture::with_directories(&["/b", "/staging"]);
    fixture.ok(set_versioning("/b", VersioningAction::Enable));
    fixture
}

impl Fixture {
    /// Returns the change that publishes a new file of `length` bytes as `key`.
    fn staged(&mut self, key: &str, length: u64, lock: Option<ObjectLock>) -> Change {
        self.put("ann", "/staging/next", length, true);
        let identity = caller("ann");
        let from = "/staging/next".into();
        let to = format!("/b/{key}");
        let replaces = Replaces::Anything;
        let notes = String::new();
        match lock {
            Some(lock) => Change::PublishLocked {
                identity,
                from,
                to,
                replaces,
                notes,
                mode: 0o644,
                lock,
                undelete_ms: DAY,
            },
            None => Change::PublishNew { identity, from, to, replaces, notes, mode: 0o644, undelete_ms: DAY },
        }
    }

    fn put_version(&mut self, key: &str, length: u64) -> VersionId {
        let publish = self.staged(key, length, None);
        self.status_of(publish).version.unwrap().id()
    }

    fn change_key(&mut self, user: &str, key: &str, action: VersionAction) -> VersionOutcome {
        let reply = self.ok(change_versions(user, &[(key, action)]));
        let MasterReply::VersionsChanged { mut outcomes } = reply else { panic!("{reply:?}") };
        outcomes.remove(0)
    }

    #[track_caller]
    fn change_version_ok(&mut self, key: &str, action: VersionAction) -> VersionId {
        match self.change_key("root", key, action) {
            VersionOutcome::Done { version, .. } => version,
            other => panic!("{other:?}"),
        }
    }

    fn mark_deleted(&mut self, key: &str) -> VersionId {
        self.change_version_ok(key, VersionAction::Delete { only: None })
    }

    fn version_page(
        &self,
        directory: &str,
        after: Option<(&str, Option<VersionId>)>,
        limit: u32,
    ) -> Vec<FileStatus> {
        let (after, after_version) = after.map_or((None, None), |(name, version)| (Some(name), version));
        let range = VersionRange { directory, after, after_version, limit };
        self.checkpointed().list_versions(&caller("root"), "/b", range).unwrap().entries
    }

    /// Describes each entry by its name and its length, and checks that pages of one entry agree.
    fn versions(&self, directory: &str) -> Vec<String> {
        let all = self.version_page(directory, None, 1_000);
        for (index, entry) in all.iter().enumerate() {
            let after = (&*entry.path, entry.version.as_ref().map(|version| version.id()));
            assert_eq!(self.version_page(directory, Some(after), 1).first(), all.get(index + 1));
        }
        all.iter().map(describe).collect()
    }
}

fn describe(entry: &FileStatus) -> String {
    let Some(version) = &entry.version else { return format!("{}/", entry.path) };
    let content = if version.is_marker { "marker".into() } else { entry.length.to_string() };
    let null = if version.is_null { " null" } else { "" };
    let latest = if version.is_latest { " latest" } else { "" };
    format!("{} {content}{null}{latest}", entry.path)
}

#[test]
fn overwrites_and_deletes_keep_every_version() {
    let mut fixture = Fixture::with_directories(&["/b", "/staging"]);
    fixture.put("ann", "/b/k", 1, false);
    assert_eq!(fixture.versions(""), ["k 1 null latest"]);
    fixture.ok(set_versioning("/b", VersioningAction::Enable));
    let second = fixture.put_version("k", 2);
    let marker = fixture.mark_deleted("k");
    assert!(second < marker && second.0 >= 1_000_000, "ids increase, and are at least the time");
    assert_eq!(fixture.versions(""), ["k marker latest", "k 2", "k 1 null"]);
    assert_eq!(fixture.trash_of("root"), [""; 0]);

    fixture.change_version_ok("k", removal(marker));
    assert_eq!(fixture.status_at("/b/k").length, 2);
    fixture.change_version_ok("k", removal(second));
    assert_eq!(fixture.versions(""), ["k 1 null latest"]);
    assert_eq!(fixture.names("/b"), ["k"], "the empty history is pruned");
    assert_eq!(fixture.change_key("root", "k", removal(second)), VersionOutcome::Absent);
    assert_eq!(fixture.trash_of("root").len(), 1, "only the version with data can be restored");
}

#[test]
fn small_files_become_versions_in_one_record() {
    let mut fixture = bucket();
    let (pack, chunk) = fixture.open_pack("ann");
    fixture.seal_tail(chunk, 10);
    let publish = |length| Edit::Publish {
        path: "/b/k".into(),
        replaces: Replaces::Anything,
        mode: 0o644,
        notes: String::new(),
        piece: Some(piece(0, length)),
    };
    let results = fixture.edit("ann", pack, vec![publish(1), publish(2), publish(3)]);
    assert!(results.iter().all(|result| matches!(result, Edited::Made(status) if status.version.is_some())));
    assert_eq!(fixture.versions(""), ["k 3 latest", "k 2", "k 1"]);
}

#[test]
fn suspension_keeps_one_null_version_in_its_place() {
    let mut fixture = bucket();
    fixture.put_version("k", 1);
    fixture.ok(set_versioning("/b", VersioningAction::Suspend));
    assert_eq!([fixture.put_version("k", 2), fixture.put_version("k", 3)], [NULL; 2]);
    fixture.ok(set_versioning("/b", VersioningAction::Enable));
    fixture.put_version("k", 4);
    fixture.put_version("k", 5);
    assert_eq!(fixture.versions(""), ["k 5 latest", "k 4", "k 3 null", "k 1"]);
    fixture.ok(set_versioning("/b", VersioningAction::Suspend));
    assert_eq!(fixture.mark_deleted("k"), NULL);
    assert_eq!(fixture.versions(""), ["k marker null latest", "k 5", "k 4", "k 1"]);
    fixture.change_version_ok("k", removal(NULL));
    assert_eq!(fixture.versions(""), ["k 5 latest", "k 4", "k 1"]);
}

#[test]
fn listing_continues_after_a_version_that_was_removed() {
    let mut fixture = bucket();
    let [_, _, third] = [1, 2, 3].map(|length| fixture.put_version("k", length));
    fixture.change_version_ok("k", removal(third));
    let rest = fixture.version_page("", Some(("k", Some(third))), 10);
    assert_eq!(Vec::from_iter(rest.iter().map(describe)), ["k 2 latest", "k 1"]);
}

#[test]
fn a_name_can_be_a_key_and_a_prefix_that_exists_only_in_history() {
    let mut fixture = bucket();
    fixture.put_version("a", 1);
    let marker = fixture.mark_deleted("a");
    fixture.directories(&["/b/a"]);
    fixture.put_version("a/-", 2);
    fixture.put_version("a/z", 3);
    let in_the_way = fixture.change_key("root", "a", removal(marker));
    assert_eq!(in_the_way, VersionOutcome::Refused(MasterError::IsADirectory(String::new())));

    let [_, inner] = ["a/-", "a/z"].map(|key| fixture.mark_deleted(key));
    fixture.ok(delete("ann", "/b/a", false));
    assert_eq!(fixture.versions(""), ["a marker latest", "a 1", "a/"]);
    assert_eq!(fixture.versions("a"), ["- marker latest", "- 2", "z marker latest", "z 3"]);
    assert_eq!(fixture.versions(".cairn-versions"), [""; 0]);
    let no_directory = fixture.change_key("root", "a/z", removal(inner));
    assert_eq!(no_directory, VersionOutcome::Refused(MasterError::NotFound(String::new())));
    assert_eq!(fixture.versions("a").len(), 4, "a refusal changes nothing");
}

#[test]
fn conditional_removals_spare_a_version_whose_place_has_changed() {
    let mut fixture = bucket();
    let only = fixture.put_version("k", 1);
    let remove =
        |version, condition| VersionAction::Remove { version, condition, bypasses_governance: false };
    let changed = VersionOutcome::Refused(MasterError::Changed(String::new()));
    assert_eq!(fixture.change_key("root", "k", remove(only, RemoveIf::Noncurrent)), changed);
    let marker = fixture.mark_deleted("k");
    assert_eq!(fixture.change_key("root", "k", remove(marker, RemoveIf::LoneMarker)), changed);
    fixture.change_version_ok("k", remove(only, RemoveIf::Noncurrent));
    fixture.change_version_ok("k", remove(marker, RemoveIf::LoneMarker));
    fixture.ok(delete("ann", "/b", false));
    fixture.empty_trash();
    assert!(!fixture.catalog.has_versioned_buckets());
}

#[test]
fn markers_need_write_permission_and_other_changes_need_root() {
    let mut fixture = bucket();
    fixture.ok(chmod("ann", "/b", 0o755));
    let version = fixture.put_version("k", 1);
    let delete = VersionAction::Delete { only: None };
    for (user, key, action) in
        [("bob", "k", delete), ("bob", "no/such", delete), ("ann", "k", removal(version))]
    {
        let outcome = fixture.change_key(user, key, action);
        assert!(
            matches!(outcome, VersionOutcome::Refused(MasterError::PermissionDenied { .. })),
            "{outcome:?}"
        );
    }
    for key in [".cairn-versions", "a/.cairn-version-null", "", "a/../k", &["a"; 101].join("/")] {
        let outcome = fixture.change_key("ann", key, delete);
        assert!(matches!(outcome, VersionOutcome::Refused(MasterError::InvalidPath { .. })), "{outcome:?}");
    }
    assert_eq!(fixture.versions(""), ["k 1 latest"]);
    assert!(fixture.catalog.list_versions(&caller("ann"), "/b", VersionRange::default()).is_err());
}

#[test]
fn turning_versioning_off_moves_the_history_to_the_trash() {
    let mut fixture = bucket();
    fixture.put_version("k", 1);
    fixture.put_version("k", 2);
    assert_eq!(fixture.catalog.history_usage(&caller("ann"), "/").unwrap().bytes, 1);
    fixture.ok(set_versioning("/b", VersioningAction::TurnOff));
    assert_eq!(fixture.catalog.history_usage(&caller("ann"), "/").unwrap().bytes, 0);
    assert_eq!(fixture.trash_of("root").len(), 1);
    fixture.ok(rename("ann", "/b/k", "/b/moved", false));
    let pack = fixture.pack("ann");
    fixture.edit("ann", pack, vec![Edit::Cut { file: fixture.id_of("/b/moved"), length: 1 }]);
    fixture.ok(set_versioning("/b", VersioningAction::Enable));
    fixture.put_version("moved", 3);
    assert_eq!(fixture.versions(""), ["moved 3 latest", "moved 1 null"]);
}

#[test]
fn other_users_neither_list_the_history_nor_get_at_it_through_the_trash() {
    let mut fixture = Fixture::with_directories(&["/b", "/staging"]);
    fixture.put("ann", "/b/k", 1, false);
    fixture.ok(chmod("ann", "/b", 0o777));
    fixture.ok(set_versioning("/b", VersioningAction::Enable));
    fixture.put_version("k", 2);
    let first = |user| fixture.catalog.list(&caller(user), "/b", None, 1).unwrap().entries.remove(0).path;
    assert_eq!([first("ann"), first("root")], ["k", ".cairn-versions"]);
    fixture.ok(set_versioning("/b", VersioningAction::Suspend));
    fixture.change_key("bob", "k", VersionAction::Delete { only: None });
    assert_eq!(fixture.versions(""), ["k marker null latest", "k 2"]);
    assert_eq!([fixture.trash_of("ann").len(), fixture.trash_of("bob").len()], [1, 0]);
}
