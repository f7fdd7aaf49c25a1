use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use proptest::prelude::*;

use super::edit::{Edit, Recalculate, apply};
use super::text::{SyntaxProblem, parse_entries, parse_removals};
use super::*;

fn acl(text: &str) -> Acl {
    text.parse().unwrap()
}

fn permissions(acl: &Acl) -> Permissions<'_> {
    Permissions { owner: "own", group: "grp", mode: acl.mode, directory: false, acl: acl.extended.as_ref() }
}

/// `caller` is the user and then the groups, separated by spaces.
fn identity(caller: &str) -> Identity {
    let mut names = caller.split(' ').map(String::from);
    Identity { user: names.next().unwrap(), groups: names.collect() }
}

#[test]
fn access_is_decided_as_on_linux() {
    for (text, caller, needs, expected) in [
        // The owner's entry applies unmasked, even if a named entry is for the same user.
        ("u::rw,u:own:-,g::-,m::r,o::-", "own", WRITE, true),
        ("u::-,u:own:rw,g::rw,o::rw", "own grp", READ, false),
        // A named user is masked, and never falls back to a group.
        ("u::-,u:ann:rw,g::-,m::r,o::rw", "ann", READ, true),
        ("u::-,u:ann:rw,g::-,m::r,o::rw", "ann", WRITE, false),
        ("u::-,u:ann:-,g::rw,o::rw", "ann grp", READ, false),
        // One group entry must grant everything, and a matching one hides `other`.
        ("u::-,g::r,g:x:w,o::rw", "bob grp x", WRITE, true),
        ("u::-,g::r,g:x:w,o::rw", "bob grp x", READ | WRITE, false),
        ("u::-,g::r,g:x:w,o::rw", "bob x", READ, false),
        ("u::-,g::r,g:x:w,o::rw", "bob y", READ | WRITE, true),
        // The group bits of the mode are not the owning group's.
        ("u::-,u:ann:rw,g::-,o::-", "bob grp", READ, false),
        // With an empty mask, named entries count as others, but the owning group does not.
        ("u::-,u:ann:-,g::r,g:x:-,m::-,o::r", "ann", READ, true),
        ("u::-,u:ann:-,g::r,g:x:-,m::-,o::r", "bob x", READ, true),
        ("u::-,u:ann:r,g::r,m::-,o::r", "ann grp", READ, false),
        ("u::-,g::-,o::-", "root", READ | WRITE, true),
        ("u::rw,g::-,o::-", "root", EXECUTE, false),
        ("u::-,u:ann:x,g::-,o::-", "root", EXECUTE, true),
    ] {
        let Identity { user, groups } = identity(caller);
        assert_eq!(
            permissions(&acl(text)).allows(&user, &groups, needs),
            expected,
            "{text} {caller} {needs}"
        );
    }
}

#[test]
fn default_acl_replaces_the_umask() {
    let default = acl("u::rwx,g::rx,g:x:rwx,o::-");
    let minimal = acl("u::rwx,g::rwx,o::r");
    let creator = identity("ann a");
    let new = |default, kind, mode| {
        inherit(Parent { mode: 0o755, group: "grp", default }, &creator, NewNode { kind, mode, umask: 0o077 })
    };
    let plain = |mode| Inherited { mode, group: "a", access: None, default: None };
    let access = default.extended.as_ref();
    assert_eq!(new(None, NodeKind::File, 0o666), plain(0o600));
    assert_eq!(new(Some(&minimal), NodeKind::File, 0o666), plain(0o664));
    assert_eq!(new(Some(&default), NodeKind::File, 0o4646), Inherited { access, ..plain(0o4640) });
    assert_eq!(
        new(Some(&default), NodeKind::Directory, 0o777),
        Inherited { access, default: Some(&default), ..plain(0o770) }
    );
    assert_eq!(new(Some(&default), NodeKind::Symlink, 0o777), plain(0o777));
}

#[test]
fn set_group_id_directory_passes_on_its_group() {
    for (caller, kind, mode, expected) in [
        ("ann a", NodeKind::Directory, 0o755, 0o2755),
        ("ann a", NodeKind::File, 0o2755, 0o755),
        ("ann a", NodeKind::File, 0o2745, 0o2745),
        ("ann a grp", NodeKind::File, 0o2755, 0o2755),
        ("root", NodeKind::File, 0o2755, 0o2755),
    ] {
        let parent = Parent { mode: 0o2777, group: "grp", default: None };
        let creator = identity(caller);
        let new = inherit(parent, &creator, NewNode { kind, mode, umask: 0 });
        assert_eq!((new.mode, new.group), (expected, "grp"), "{caller} {mode:o}");
    }
}

#[test]
fn oversized_and_invalid_acls_are_rejected() {
    let validate_users = |count: usize, width: usize| {
        let users = (0..count).map(|index| (format!("{index:0width$}"), 4)).collect();
        ExtendedAcl { users, ..ExtendedAcl::default() }.validate()
    };
    assert_eq!(validate_users(32, 32), Ok(()));
    assert_eq!(validate_users(33, 2), Err(AclError::TooManyEntries));
    assert_eq!(validate_users(32, 33), Err(AclError::TooLarge));
    assert_eq!(validate_users(1, 256), Err(AclError::InvalidName(Qualifier::User)));
    assert_eq!(
        ExtendedAcl { group: 8, ..ExtendedAcl::default() }.validate(),
        Err(AclError::InvalidPermissions)
    );
    assert_eq!(Acl { mode: 0o1777, extended: None }.validate(), Err(AclError::InvalidPermissions));
    assert_eq!(
        "u::r,g::r,o::r,g:a\\012b:r".parse::<Acl>(),
        Err(AclError::InvalidName(Qualifier::Group).into())
    );
}

#[test]
fn syntax_errors_name_the_entry_and_the_problem() {
    use SyntaxProblem::{Form, Name, Permissions, UnexpectedPermissions};
    for (text, problem) in [
        ("u:ann", Permissions),
        ("u:ann:", Permissions),
        ("u:ann:rr", Permissions),
        ("u:ann:8", Permissions),
        ("x:ann:r", Form),
        ("m:ann:r", Form),
        ("d:u:ann:r:r", Form),
        (":r", Form),
        ("u:\\377:r", Name),
    ] {
        let error = parse_entries(&format!("o::r, {text} # comment")).unwrap_err();
        assert_eq!((error.entry.as_str(), error.problem), (text, problem));
    }
    assert_eq!(parse_removals("u:ann:r").unwrap_err().problem, UnexpectedPermissions);
    assert_eq!(acl("u::7\n group : : 5 # x\nann:r-,m:w,o:0,"), acl("u::rwx,u:ann:r,g::rx,m::w,o::-"));
}

#[test]
fn edits_recalculate_the_mask_as_setfacl_does() {
    use Recalculate::{Always, Never, UnlessGiven};
    let modify = |text| Edit::Modify(parse_entries(text).unwrap());
    let remove = |text| Edit::Remove(parse_removals(text).unwrap());
    let plain = "u::rw,g::r,o::-";
    let masked = "u::rw,u:ann:rwx,g::rw,m::r,o::-";
    for (before, edit, recalculate, after) in [
        (plain, modify("u:ann:wX"), UnlessGiven, Ok("u::rw,u:ann:w,g::r,m::rw,o::-")),
        (plain, modify("u:ann:w"), Never, Ok("u::rw,u:ann:w,g::r,m::r,o::-")),
        (plain, modify("u:ann:w,m::x"), UnlessGiven, Ok("u::rw,u:ann:w,g::r,m::x,o::-")),
        (plain, modify("u:ann:w,m::x"), Always, Ok("u::rw,u:ann:w,g::r,m::rw,o::-")),
        (masked, modify("o::X"), UnlessGiven, Ok("u::rw,u:ann:rwx,g::rw,m::rwx,o::x")),
        (masked, modify("d:u:bob:r"), UnlessGiven, Ok(masked)),
        (masked, remove("u:ann"), UnlessGiven, Ok("u::rw,g::rw,m::rw,o::-")),
        (masked, Edit::RemoveAll, UnlessGiven, Ok(plain)),
        (masked, remove("m::"), UnlessGiven, Err("mask::")),
        (masked, remove("u::"), UnlessGiven, Err("user::")),
        (masked, Edit::Set(parse_entries("u::r,o::r").unwrap()), UnlessGiven, Err("group::")),
    ] {
        let expected = after.map(|text| (acl(text), None)).map_err(AclError::MissingEntry);
        let edits = [edit];
        assert_eq!(apply(&edits, recalculate, &acl(before), None, false), expected, "{before} {edits:?}");
    }
    let edited = apply(&[modify("d:g:x:rX")], UnlessGiven, &acl(masked), None, true);
    assert_eq!(edited, Ok((acl(masked), Some(acl("u::rw,g::rw,g:x:rx,m::rwx,o::-")))));
}

#[test]
fn attribute_has_the_layout_of_linux_and_hides_unknown_names() {
    let id_of = |_, name: &str| (name == "ann").then_some(1000);
    let decode = |bytes: &[u8]| xattr::decode(bytes, |_, id| (id == 1000).then(|| "ann".into()));
    let stored = acl("u::rw,u:ann:r,u:far:w,g::-,o::-");
    let entries: [&[u8]; 6] = [
        b"\x02\0\0\0",
        b"\x01\0\x06\0\xff\xff\xff\xff",
        b"\x02\0\x04\0\xe8\x03\0\0",
        b"\x04\0\0\0\xff\xff\xff\xff",
        b"\x10\0\x06\0\xff\xff\xff\xff",
        b"\x20\0\0\0\xff\xff\xff\xff",
    ];
    assert_eq!(xattr::encode(&stored, id_of), entries.concat());
    let mut written = decode(&entries.concat()).unwrap().unwrap();
    assert_eq!(written, acl("u::rw,u:ann:r,g::-,m::rw,o::-"));
    xattr::keep_unmapped(&mut written, &stored, id_of);
    assert_eq!(written, stored);

    let decode_entries =
        |order: &[usize]| decode(&order.iter().flat_map(|at| entries[*at]).copied().collect::<Vec<_>>());
    assert_eq!(decode_entries(&[0]), Ok(None));
    assert_eq!(decode_entries(&[0, 1, 2, 3, 5]), Err(AclError::MissingEntry("mask::")));
    assert_eq!(decode_entries(&[0, 1, 2, 2, 3, 4, 5]), Err(AclError::DuplicateEntry(Qualifier::User)));
    assert_eq!(decode_entries(&[0, 3, 1, 5]), Err(AclError::MalformedAttribute));
    assert_eq!(decode_entries(&[0, 0]), Err(AclError::MalformedAttribute));
    assert_eq!(decode(b"\x01\0\0\0"), Err(AclError::UnsupportedVersion(1)));
}

fn acls(name: &'static str) -> impl Strategy<Value = Acl> {
    let named = || prop::collection::btree_map(name, 0..8u8, 0..4);
    let extended =
        (0..8u8, named(), named()).prop_map(|(group, users, groups)| ExtendedAcl { group, users, groups });
    (0..0o1000u16, prop::option::of(extended)).prop_map(|(mode, extended)| Acl { mode, extended })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(512)
    })]

    #[test]
    fn text_round_trips(acl in acls("[ a:,#\\\\07é\u{a0}]{1,5}")) {
        prop_assert_eq!(acl.to_string().parse(), Ok(acl));
    }

    #[test]
    fn arbitrary_text_is_rejected_or_gives_a_valid_acl(text in "((d:)?[ugmox]:(a|\\\\[0-7]{3}|):?[rwxX7-]{0,2}[,\n#:]){0,5}") {
        fuzz::acl_text(text.as_bytes());
    }

    #[test]
    fn attributes_round_trip_and_survive_damage(acl in acls("[1-9][0-9]{0,5}"), at: prop::sample::Index, byte: u8) {
        let mut bytes = xattr::encode(&acl, |_, name| name.parse().ok());
        prop_assert_eq!(xattr::decode(&bytes, |_, id| Some(id.to_string())), Ok(Some(acl)));
        *at.get_mut(&mut bytes) = byte;
        fuzz::acl_xattr(&bytes);
        fuzz::acl_xattr(&bytes[..at.index(bytes.len())]);
    }

    #[test]
    fn could_allow_is_true_exactly_if_some_membership_allows(acl in acls("[abc]"), needs in 0..8u16) {
        let memberships = ["a", "a grp", "a a", "a b", "a c"].map(identity);
        let is_allowed = memberships.iter().any(|caller| permissions(&acl).allows("a", &caller.groups, needs));
        prop_assert_eq!(permissions(&acl).could_allow("a", needs), is_allowed);
    }
}
