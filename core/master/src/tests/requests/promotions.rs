//! The leader decides whether a standby may be promoted.

use super::*;
use cairn_core_types::error::Reason;
use cairn_core_types::message::{FileToDelete, StandbyAction};

fn act(rig: &mut Rig, action: StandbyAction) -> RequestResult {
    rig.call(MasterRequest::Standby { path: "/d".into(), action })
}

/// Repeats the request as a client does.
fn reason_against_promotion(rig: &mut Rig) -> Option<Reason> {
    let mut results = core::iter::repeat_with(|| act(rig, StandbyAction::PromoteIfComplete)).take(10);
    let result = results.find(|result| !matches!(result, Err(MasterError::Busy(_)))).expect("the scan ends");
    result.err().map(|error| error.reason().expect("a reason"))
}

#[test]
fn standby_that_was_never_filled_is_promoted_only_by_force() {
    let mut rig = Rig::with_servers(3);
    act(&mut rig, StandbyAction::Create).unwrap();
    assert_eq!(reason_against_promotion(&mut rig), Some(Reason::StandbyIncomplete));
    act(&mut rig, StandbyAction::Promote).unwrap();
    act(&mut rig, StandbyAction::Demote).unwrap();
    assert_eq!(reason_against_promotion(&mut rig), None, "a demoted directory may be empty");
}

#[test]
fn only_lost_data_inside_a_standby_prevents_its_promotion() {
    for (path, expected) in [("/d/z", Some(Reason::StandbyIncomplete)), ("/outside", None)] {
        let mut rig = Rig::with_servers(3);
        rig.mkdir("/d").unwrap();
        (0..9).for_each(|number| _ = rig.mkdir(&format!("/d/{number}")).unwrap());
        file(&mut rig, path);
        act(&mut rig, StandbyAction::Demote).unwrap();
        rig.advance(20_000, &[]);
        assert_eq!(reason_against_promotion(&mut rig), expected, "{path}");
    }
}

#[test]
fn promotion_waits_while_all_holders_of_a_chunk_are_disconnected() {
    for (disconnected, is_promoted) in [(2, true), (3, false)] {
        let mut rig = Rig::with_servers(3);
        rig.mkdir("/d").unwrap();
        file(&mut rig, "/d/f");
        act(&mut rig, StandbyAction::Demote).unwrap();
        (1..=disconnected).for_each(|server| rig.disconnect(server));
        let result = act(&mut rig, StandbyAction::PromoteIfComplete);
        assert_eq!(result.is_ok(), is_promoted, "{result:?}");
        assert!(is_promoted || matches!(result, Err(MasterError::Unavailable(_))), "{result:?}");
    }
}

#[test]
fn standby_rejects_a_bulk_deletion_even_if_its_working_tree_lacks_the_file() {
    let mut rig = Rig::with_servers(3);
    act(&mut rig, StandbyAction::Create).unwrap();
    let files = Vec::from([FileToDelete { path: "/d/f".into(), only: None }]);
    let error = rig.call(MasterRequest::DeleteFiles { files }).unwrap_err();
    assert_eq!(error.reason(), Some(Reason::ReadOnlySnapshot));
}
