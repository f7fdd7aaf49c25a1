//! Tests of ACLs, and of what new files inherit.

use super::*;
use crate::acls::MAX_ACLS_PER_USER;
use cairn_core_types::access::acl::Acl;
use cairn_core_types::message::{CreationMode, NodeAcls};

const FILE_MODE: u16 = CreationMode::encode(0o666, 0o027);
const CREATED: [&str; 6] = ["/d/append", "/d/node", "/d/upload", "/d/small", "/d/copy", "/d/object"];

fn set_acl(user: &str, file: FileId, acl: Acl, expected: Option<NodeAcls>) -> Change {
    Change::SetAcl {
        identity: caller(user),
        file,
        access: Some(acl),
        default: None,
        remove_default: false,
        expected,
    }
}

fn publish_new(user: &str, from: &str, to: &str) -> Change {
    let identity = caller(user);
    let from = from.into();
    let to = to.into();
    let notes = String::new();
    Change::PublishNew {
        identity,
        from,
        to,
        replaces: Replaces::Anything,
        notes,
        mode: FILE_MODE,
        undelete_ms: DAY,
    }
}

impl Fixture {
    fn may_locate(&self, user: &str, path: &str) -> bool {
        self.catalog.plan(&caller(user), path, 0, 1, 1).is_ok()
    }

    fn begin_with_mode(&mut self, path: &str, mode: u16) -> UploadId {
        let change = Change::BeginUpload {
            identity: caller("ann"),
            path: path.into(),
            replace: false,
            mode,
            options: OPTIONS,
        };
        let MasterReply::Upload { upload, .. } = self.ok(change) else { panic!() };
        upload
    }

    /// Creates the first five files of [`CREATED`], each in its own way.
    fn create_in_every_way(&mut self, mode: u16) {
        let identity = caller("ann");
        let path = CREATED[1].into();
        let target = String::new();
        self.ok(create("ann", CREATED[0], mode));
        self.ok(Change::MakeNode { identity, path, mode, kind: FileKind::Regular, target, options: OPTIONS });
        let upload = self.begin_with_mode(CREATED[2], mode);
        self.ok(complete("ann", upload, 0));
        let pack = self.pack("ann");
        self.edit(
            "ann",
            pack,
            vec![Edit::Make { path: CREATED[3].into(), replace: false, mode, modified: None, piece: None }],
        );
        let identity = caller("ann");
        let sources = vec![CREATED[0].into()];
        let to = CREATED[4].into();
        self.ok(Change::Concat { identity, sources, to, replace: false, mode, undelete_ms: DAY });
    }

    fn make_team_directory(&mut self) {
        self.directories(&["/d"]);
        self.ok(chown("root", "/d", None, Some("team")));
        self.ok(chmod("root", "/d", 0o2775));
    }
}

#[test]
fn every_way_of_creating_a_file_inherits_the_group_and_the_default_acl() {
    for (default, mode) in [(None, 0o640), (Some(acl_for_bob()), 0o660)] {
        let mut fixture = Fixture::at_latest_level();
        fixture.make_team_directory();
        fixture.ok(set_default("ann", fixture.id_of("/d"), default.clone()));
        fixture.create_in_every_way(FILE_MODE);
        fixture.ok(create("ann", "/staged", 0o600));
        fixture.ok(publish_new("ann", "/staged", CREATED[5]));
        fixture.catalog = fixture.checkpointed();
        let access = Acl::new(mode, default.clone().and_then(|acl| acl.extended));
        for path in CREATED {
            let status = fixture.status_at(path);
            assert_eq!(
                (&*status.group, status.acls()),
                ("team", NodeAcls { access: access.clone(), default: None }),
                "{path}"
            );
            assert_eq!(fixture.may_locate("bob", path), default.is_some());
        }
        assert_eq!(fixture.catalog.acl_count(), u64::from(default.is_some()));
    }
}

#[test]
fn only_root_and_members_of_the_group_can_set_the_set_group_id_bit() {
    let mut fixture = Fixture::at_latest_level();
    fixture.make_team_directory();
    fixture.ok(create("ann", "/d/f", 0o755));
    fixture.ok(create("ann", "/own", 0o755));
    for (user, path, mode) in [("ann", "/d/f", 0o755), ("root", "/d/f", 0o2755), ("ann", "/own", 0o2755)] {
        fixture.ok(chmod(user, path, 0o2755));
        assert_eq!(fixture.status_at(path).mode, mode, "{user} {path}");
    }
}

#[test]
fn records_of_the_released_level_keep_their_meaning() {
    let mut fixture = Fixture::at_level(levels::ERASURE_CODING);
    fixture.make_team_directory();
    fixture.create_in_every_way(0o644);
    let groups: Vec<_> = CREATED[..5].iter().map(|path| fixture.status_at(path).group).collect();
    assert_eq!(groups, ["anns", "team", "anns", "anns", "anns"]);
    fixture.refused_for("exceeds 7777", create("ann", "/f", FILE_MODE));
}

#[test]
fn directories_pass_the_default_acl_on_but_links_and_renames_inherit_nothing() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    fixture.ok(set_default("ann", fixture.id_of("/d"), Some(acl_for_bob())));
    let mode = CreationMode::encode(0o777, 0o077);
    fixture.ok(Change::Mkdir { identity: caller("ann"), path: "/d/a/b".into(), parents: true, mode });
    assert_eq!(
        fixture.status_at("/d/a/b").acls(),
        NodeAcls { access: acl_for_bob(), default: Some(acl_for_bob()) }
    );
    let link = fixture.status_of(make_symlink("/d/link", "t"));
    assert_eq!((link.mode, link.acl), (0o777, None));
    fixture.refused_for("symbolic link", set_acl("ann", link.node, acl_for_bob(), None));
    fixture.ok(create("ann", "/f", 0o644));
    fixture.ok(rename("ann", "/f", "/d/f", false));
    assert_eq!(fixture.status_at("/d/f").acl, None);
}

#[test]
fn the_umask_applies_if_the_default_acl_is_gone_when_an_upload_completes() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    fixture.ok(set_default("ann", fixture.id_of("/d"), Some(acl_for_bob())));
    let upload = fixture.begin_with_mode("/d/f", FILE_MODE);
    fixture.ok(set_default("ann", fixture.id_of("/d"), None));
    assert_eq!(fixture.status_of(complete("ann", upload, 0)).acls().access, Acl::new(0o640, None));
}

#[test]
fn an_inherited_acl_adds_at_most_four_bytes_to_a_file() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let plain = fixture.status_of(create("ann", "/d/a", 0o660)).node;
    fixture.ok(set_default("ann", fixture.id_of("/d"), Some(acl_for_bob())));
    let inheriting = fixture.status_of(create("ann", "/d/b", 0o660)).node;
    let [plain, inheriting] =
        [plain, inheriting].map(|file| fixture.catalog.namespace.existing_node(file).write().len());
    assert!((plain + 1..=plain + 4).contains(&inheriting), "{plain} and {inheriting}");
}

#[test]
fn an_acl_decides_access_and_chmod_changes_its_mask() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    fixture.put("ann", "/d/f", 10, false);
    let directory = fixture.id_of("/d");
    let file = fixture.id_of("/d/f");
    let crc = |fixture: &Fixture| fixture.catalog.stat(&caller("bob"), "/d/f").unwrap().crc;
    assert_eq!((fixture.may_locate("bob", "/d/f"), crc(&fixture)), (false, 0));
    for node in [directory, file] {
        assert_eq!(fixture.status_of(set_acl("ann", node, acl_for_bob(), None)).mode, 0o770);
    }
    assert!(fixture.may_locate("bob", "/d/f") && crc(&fixture) != 0 && !fixture.may_locate("eve", "/d/f"));
    fixture.ok(mkdir("bob", "/d/sub"));
    fixture.ok(chmod("ann", "/d/f", 0o610));
    assert!(!fixture.may_locate("bob", "/d/f"));
    assert_eq!(fixture.catalog.acl_count(), 1);
}

#[test]
fn invalid_unauthorized_and_outdated_changes_of_acls_are_rejected() {
    let mut fixture = Fixture::at_latest_level();
    let status = fixture.status_of(create("ann", "/f", 0o666));
    let file = status.node;
    fixture.refused_for("ownership", set_acl("bob", file, acl_for_bob(), None));
    fixture.refused_for("only a directory", set_default("ann", file, Some(acl_for_bob())));
    fixture.refused_for("user name", set_acl("ann", file, acl_for_user(""), None));
    fixture.refused_for(
        "only read, write and execute",
        set_acl("ann", file, Acl { mode: 0o4777, extended: None }, None),
    );
    fixture.refused_for("ownership", publish_new("bob", "/f", "/f"));
    fixture.ok(set_acl("ann", file, acl_for_bob(), Some(status.acls())));
    fixture
        .refused_for("changed concurrently", set_acl("ann", file, acl_for_user("eve"), Some(status.acls())));
}

#[test]
fn a_user_can_add_only_a_bounded_number_of_acls() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.status_of(create("ann", "/f", 0o666)).node;
    for number in 0..MAX_ACLS_PER_USER {
        fixture.catalog.namespace.acls.intern(acl_for_user(&number.to_string()).extended.as_ref(), "ann");
    }
    assert!(fixture.catalog.check(&set_acl("ann", file, acl_for_bob(), None)).is_err());
    fixture.ok(set_acl("root", file, acl_for_bob(), None));
    fixture.ok(set_acl("ann", file, acl_for_user("7"), None));
}

#[test]
fn a_change_of_acls_makes_the_leader_check_running_appenders() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let file = fixture.status_of(create("ann", "/d/log", 0o666)).node;
    fixture.open_tail("bob", file);
    for node in [file, fixture.id_of("/d")] {
        assert_eq!(
            fixture.apply(set_acl("ann", node, acl_for_user("eve"), None)).events,
            [Event::PermissionsChanged(node)]
        );
    }
    assert!(fixture.catalog.may_be_restricted(file));
}

#[test]
fn a_snapshot_keeps_its_acls_and_a_restore_brings_them_back() {
    let mut fixture = Fixture::with_directories(&["/d", "/d/sub"]);
    fixture.put("ann", "/d/f", 10, false);
    let directory = fixture.id_of("/d/sub");
    let file = fixture.id_of("/d/f");
    let set_all = |fixture: &mut Fixture, acl: Acl| {
        fixture.ok(set_acl("ann", file, acl.clone(), None));
        fixture.ok(set_default("ann", directory, Some(acl)));
    };
    set_all(&mut fixture, acl_for_bob());
    fixture.ok(snapshot("ann", "/d", "s"));
    set_all(&mut fixture, acl_for_user("eve"));
    fixture.catalog = fixture.checkpointed();
    assert!(fixture.may_locate("bob", "/d/.snapshot/s/f") && !fixture.may_locate("bob", "/d/f"));
    assert_eq!(fixture.diff_lines("ann", "s", None).unwrap().len(), 2);
    fixture.ok(restore_snapshot("ann", "/d", "s", "before"));
    assert_eq!(fixture.status_at("/d/f").acls().access, acl_for_bob());
    assert_eq!(fixture.status_at("/d/sub").acls().default, Some(acl_for_bob()));
}
