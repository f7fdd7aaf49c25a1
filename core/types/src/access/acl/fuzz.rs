//! Fuzz targets for the two external forms of an ACL.

use alloc::string::{String, ToString};

use super::edit::{Edit, Recalculate, apply};
use super::text::{parse_entries, parse_removals};
use super::{Acl, xattr};

/// Fuzzes the text parser. Edits give valid ACLs or an error, and a printed ACL parses to itself.
pub fn acl_text(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let start: Acl = "u::rwx,u:ann:r,g::rx,g:staff:w,o::-".parse().expect("a valid ACL");
    let edits = [
        parse_entries(&text).map(Edit::Modify),
        parse_entries(&text).map(Edit::Set),
        parse_removals(&text).map(Edit::Remove),
    ];
    for edit in edits.into_iter().flatten() {
        let Ok((access, default)) = apply(&[edit], Recalculate::UnlessGiven, &start, None, true) else {
            continue;
        };
        for acl in default.into_iter().chain([access]) {
            assert_eq!(acl.to_string().parse(), Ok(acl));
        }
    }
}

/// Fuzzes the decoder of extended attributes. An accepted value is valid and survives encoding.
pub fn acl_xattr(input: &[u8]) {
    let decode = |bytes: &[u8]| xattr::decode(bytes, |_, id| Some(id.to_string()));
    assert_eq!(xattr::mode_without_acl(0o4700, input), 0o4700);
    if let Ok(Some(acl)) = decode(input) {
        assert_eq!(acl.validate(), Ok(()));
        let node = super::Permissions {
            owner: "",
            group: "",
            mode: acl.mode,
            directory: false,
            acl: acl.extended.as_ref(),
        };
        assert_eq!(xattr::mode_without_acl(acl.mode, input), node.mode_without_acl());
        let bytes = xattr::encode(&acl, |_, name| name.parse().ok());
        assert_eq!(bytes.len(), input.len());
        assert_eq!(decode(&bytes), Ok(Some(acl)));
    }
}
