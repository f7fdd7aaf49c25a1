//! Tests of delegations under quotas and default ACLs.

use super::*;
use cairn_core_types::message::{
    ALLOWANCE_BYTES, ALLOWANCE_INODES, Changed, DelegatedChange, MasterRequest, QuotaLimits, Step,
};
use cairn_core_types::path::numbered;

const CLIENT: ClientId = ClientId(1);

/// A holder of delegations.
#[derive(Default)]
struct Mount {
    holder: FileId,
    pack: FileId,
    last: Changed,
    is_old: bool,
}

impl Mount {
    fn request(&self, number: FileId, change: DelegatedChange) -> Change {
        let Mount { holder, pack, .. } = *self;
        let steps = vec![Step { number, at: UnixMs(0), change, precise: None }];
        let identity = caller("ann");
        let first = self.last.done;
        Change::Changes {
            identity,
            client: CLIENT,
            holder,
            pack,
            first,
            steps,
            options: OPTIONS,
            undelete_ms: DAY,
        }
    }

    fn is_granted(&mut self, fixture: &mut Fixture, change: DelegatedChange) -> bool {
        let number = if self.is_old { FileId(0) } else { Step::KNOWS_QUOTAS_AND_ACLS };
        let Ok(MasterReply::Changed(changed)) = fixture.apply(self.request(number, change)).reply else {
            return false;
        };
        self.holder = changed.loan.as_ref().unwrap().holder;
        self.last = *changed;
        true
    }

    fn gets_tree(&mut self, fixture: &mut Fixture, path: &str) -> bool {
        let directory = fixture.id_of(path);
        self.is_granted(fixture, DelegatedChange::BorrowTree { directory, host: "host".into() })
    }

    fn gets_new(&mut self, fixture: &mut Fixture, parent: &str) -> bool {
        let path = format!("{}/new/", numbered(fixture.id_of(parent)));
        self.is_granted(fixture, DelegatedChange::Borrow { path, mode: 0o755, host: "host".into() })
    }

    fn send(&mut self, fixture: &mut Fixture, change: DelegatedChange) -> &Changed {
        let number = FileId(self.last.numbers.last().unwrap().from);
        let MasterReply::Changed(changed) = fixture.ok(self.request(number, change)) else { panic!() };
        self.last = *changed;
        &self.last
    }
}

fn make(directory: FileId, name: u64) -> DelegatedChange {
    let path = format!("{}/{name}", numbered(directory));
    DelegatedChange::Make { path, mode: 0o644, kind: FileKind::Regular, target: String::new() }
}

#[test]
fn a_delegation_needs_room_for_a_whole_allowance() {
    for (bytes, inodes, is_granted) in [(0, 0, true), (1, 0, false), (0, 1, false)] {
        let mut fixture = Fixture::with_directories(&["/q"]);
        fixture.limit("/q", Some(ALLOWANCE_BYTES - bytes), Some(ALLOWANCE_INODES - inodes));
        assert_eq!(Mount::default().gets_tree(&mut fixture, "/q"), is_granted);
    }
}

#[test]
fn an_older_mount_gets_no_delegation_under_a_quota_or_default_acl() {
    let mut fixture = Fixture::with_directories(&["/q", "/acl", "/acl/sub", "/plain"]);
    fixture.limit("/q", Some(1 << 40), None);
    fixture.ok(set_default("ann", fixture.id_of("/acl/sub"), Some(acl_for_bob())));
    let mut old = Mount { is_old: true, ..Mount::default() };
    assert!(!old.gets_tree(&mut fixture, "/q") && !old.gets_tree(&mut fixture, "/acl"));
    assert!(!old.gets_new(&mut fixture, "/q") && !old.gets_new(&mut fixture, "/acl/sub"));
    assert_eq!(fixture.names("/q"), ["new"]);
    assert!(old.gets_tree(&mut fixture, "/plain"));
    assert!(Mount::default().gets_tree(&mut fixture, "/acl"));
}

#[test]
fn the_delegations_of_a_holder_span_no_quota_boundary() {
    let mut fixture = Fixture::with_directories(&["/q", "/q/a", "/q/b", "/q/c", "/q/c/inner", "/other"]);
    fixture.limit("/q", Some(1 << 40), None);
    fixture.limit("/q/c/inner", Some(1 << 40), None);
    let mut mount = Mount::default();
    let granted =
        ["/q/a", "/q/b", "/q/c", "/q/c/inner", "/other"].map(|path| mount.gets_tree(&mut fixture, path));
    assert_eq!(granted, [true, true, false, false, false]);
}

#[test]
fn quotas_acls_and_usage_recall_a_delegation_but_free_space_does_not() {
    let mut fixture = Fixture::with_directories(&["/q", "/q/a"]);
    assert!(Mount::default().gets_tree(&mut fixture, "/q/a"));
    let top = fixture.id_of("/q");
    let limits = QuotaLimits { bytes: Some(1), ..QuotaLimits::default() };
    let set_quota = Change::SetQuota { identity: caller("root"), path: "/q".into(), limits, merge: false };
    for change in [set_quota, set_default("ann", top, Some(acl_for_bob()))] {
        let applied =
            fixture.catalog.apply(&Command { origin: None, at: UnixMs(1), client_time: None, change });
        assert_eq!(applied.reply, Err(recall_pending()));
    }
    let recalls = |request| fixture.catalog.conflicting_holders_for_read(ClientId(2), &request).len();
    assert_eq!(recalls(MasterRequest::Usage { path: "/q".into() }), 1);
    assert_eq!(recalls(MasterRequest::StatFileSystem { file: fixture.id_of("/q/a") }), 0);
}

#[test]
fn a_full_quota_recalls_in_the_response_and_rejects_only_what_exceeds_the_allowance() {
    const PIECE: u32 = 4 << 20;
    let mut fixture = Fixture::with_directories(&["/q", "/q/a"]);
    let file = fixture.status_of(create("ann", "/q/a/f", 0o644)).node;
    let other = fixture.status_of(create("ann", "/q/other", 0o644)).node;
    fixture.limit("/q", Some(ALLOWANCE_BYTES + u64::from(PIECE)), None);
    let options = StorageOptions { chunk_bytes: PIECE.into(), ..OPTIONS };
    let MasterReply::Pack(pack) = fixture.ok(Change::BeginPack { identity: caller("ann"), options }) else {
        panic!()
    };
    fixture.open_tail("ann", pack.file);
    let mut mount = Mount { pack: pack.file, ..Mount::default() };
    assert!(mount.gets_tree(&mut fixture, "/q/a"));
    let piece = Piece { at: 0, length: PIECE, crc: 0 };
    let write = || DelegatedChange::Edits { edits: vec![Edit::Append { file, piece }] };
    assert!(!mount.send(&mut fixture, write()).recall);
    // Another client takes all that is left.
    fixture.edit("ann", pack.file, vec![Edit::Fill { file: other, length: ALLOWANCE_BYTES, piece }]);
    assert!(!fixture.catalog.may_refill_allowance(mount.holder));
    for _ in 0..ALLOWANCE_BYTES / u64::from(PIECE) {
        assert!(matches!(mount.send(&mut fixture, write()), Changed { recall: true, refusal: None, .. }));
        fixture.catalog = fixture.checkpointed();
    }
    assert!(
        mount
            .send(&mut fixture, write())
            .refusal
            .as_ref()
            .is_some_and(|error| error.quota_violation().is_some())
    );
    assert_eq!(fixture.used("/q").0, 2 * ALLOWANCE_BYTES + u64::from(PIECE));
    fixture.ok(Change::EndPack { identity: caller("ann"), pack: mount.holder });
    assert!(fixture.catalog.allowances.is_empty());
}

#[test]
fn a_quota_that_is_set_after_a_revocation_does_not_reject_the_replay() {
    let mut fixture = Fixture::with_directories(&["/q"]);
    let mut mount = Mount::default();
    let top = fixture.id_of("/q");
    assert!(mount.gets_tree(&mut fixture, "/q"));
    fixture.ok(Change::RevokeDelegations { holder: mount.holder });
    fixture.limit("/q", Some(0), Some(0));
    for name in 0..ALLOWANCE_INODES {
        assert_eq!(mount.send(&mut fixture, make(top, name)).refusal, None);
    }
    assert!(mount.send(&mut fixture, make(top, ALLOWANCE_INODES)).refusal.is_some());
}
