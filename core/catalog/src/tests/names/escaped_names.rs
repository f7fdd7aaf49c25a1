//! Tests of names in escaped form.

use super::*;

#[test]
fn escaped_names_need_level_7() {
    let mut fixture = Fixture::at_level(levels::ERASURE_CODING);
    let change = mkdir("ann", &cairn_core_types::name::escape(b"/men\xfa"));
    let refusal = fixture.catalog.check_new_names(&change).unwrap_err().to_string();
    assert!(refusal.contains("until all masters are upgraded"), "{refusal}");
    // A record that an earlier release logged keeps its outcome.
    fixture.refused_for("it has a control character", change.clone());

    fixture.ok(raise(levels::POSIX_FILES));
    fixture.catalog.check_new_names(&change).unwrap();
    fixture.ok(change);
    assert!(fixture.checkpointed().file_at("/men\u{91}FA").is_some());
}
