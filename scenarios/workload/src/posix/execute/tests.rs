//! Tests that the model accepts correct responses and reports wrong ones.

use std::cell::RefCell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use cairn_core::client::{ClientResponse, ClientResult};
use cairn_core::id::{HandleId, TrashId};
use cairn_core::message::FileKind;

use super::*;
use crate::contents::Change;
use crate::posix::EditStep;

/// A client that returns scripted responses, popped from the end.
struct Scripted(RefCell<Vec<ClientResult>>);

impl Caller for Scripted {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        self.0.borrow_mut().pop().unwrap_or_else(|| panic!("unexpected request {request:?}"))
    }
}

const OLD: Content = Content { number: 1, length: 100 };
const NEW: Content = Content { number: 2, length: 10 };

fn store(path: &str) -> PosixOp {
    PosixOp::Store { path: path.into(), content: OLD, replace: true }
}

fn make(path: &str) -> PosixOp {
    PosixOp::Make { path: path.into(), what: EmptyNode::Directory }
}

/// Returns a user with one file in one directory.
fn editor() -> PosixUser {
    let mut editor = PosixUser::new("/desk".into(), Storage::default(), true);
    editor.is_created = true;
    for posix_op in [make("/d0"), store("/d0/f0")] {
        editor.state.apply(&posix_op).unwrap();
    }
    editor
}

fn perform(
    editor: &mut PosixUser,
    posix_op: &PosixOp,
    responses: impl IntoIterator<Item = ClientResult>,
) -> Outcome {
    with_script(responses, async |client| editor.perform(client, posix_op).await)
}

/// Runs `operation` against a client that returns `responses` in order, and checks that it used them all.
fn with_script<T>(
    responses: impl IntoIterator<Item = ClientResult>,
    operation: impl AsyncFnOnce(&Scripted) -> T,
) -> T {
    let mut responses: Vec<ClientResult> = responses.into_iter().collect();
    responses.reverse();
    let scripted = Scripted(RefCell::new(responses));
    let outcome = pin!(operation(&scripted)).poll(&mut Context::from_waker(Waker::noop()));
    assert!(scripted.0.borrow().is_empty(), "some scripted responses were not used");
    let Poll::Ready(outcome) = outcome else { panic!("the operation is still pending") };
    outcome
}

fn replied(reply: MasterReply) -> ClientResult {
    Ok(ClientResponse::Master(reply))
}

fn timeout() -> ClientResult {
    Err(ClientError::Timeout("master".into()))
}

/// Returns the expected attributes of the file.
fn status() -> FileStatus {
    let mut status = FileStatus::default();
    (status.length, status.crc, status.mode, status.names) = (100, OLD.crc(), 0o644, 1);
    status
}

#[test]
fn wrong_success_or_wrong_rejection_is_a_violation() {
    let unlink = PosixOp::Unlink { path: "/d0".into(), kept: false, mistaken: false };
    let refusal = || Err(ClientError::Master(MasterError::NotEmpty("/desk-0/d0".into())));
    assert!(matches!(perform(&mut editor(), &unlink, [refusal()]), Outcome::Refused(_)));
    let done = || replied(MasterReply::Trashed(TrashId(1)));
    let Outcome::Broken(text) = perform(&mut editor(), &unlink, [done()]) else {
        panic!("removing a non-empty directory must be a violation")
    };
    assert!(text.ends_with("had to be rejected: the directory is not empty"), "{text}");
    let delete = PosixOp::Delete { path: "/d0".into(), recursive: true };
    assert!(matches!(perform(&mut editor(), &delete, [refusal()]), Outcome::Broken(_)));
    let mut editor = editor();
    assert_eq!(perform(&mut editor, &delete, [done()]), Outcome::Done);
    assert!(editor.state.node("/d0/f0").is_none());
}

#[test]
fn directory_is_abandoned_after_change_with_unknown_outcome() {
    let mut editor = editor();
    assert!(matches!(perform(&mut editor, &make("/d1"), [timeout()]), Outcome::Unknown(_)));
    let [(working_directory, states)] = &editor.abandoned[..] else { panic!("{:?}", editor.abandoned) };
    let exists: Vec<bool> = states.iter().map(|state| state.node("/d1").is_some()).collect();
    assert_eq!(
        (working_directory.as_str(), &exists[..], editor.working_directory().as_str()),
        ("/desk-0", &[false, true][..], "/desk-1")
    );
}

#[test]
fn edit_with_unknown_outcome_is_all_or_nothing() {
    let strokes = vec![EditStep::Write { at: 0, content: NEW }, EditStep::Append { content: NEW }];
    let edit = PosixOp::Edit { file: "/d0/f0".into(), strokes };
    let stat_response = || replied(MasterReply::Status(status()));
    let edited = |length| Ok(ClientResponse::Edited { offset: 0, length, content: FileId(9) });
    assert_eq!(perform(&mut editor(), &edit, [stat_response(), edited(110)]), Outcome::Done);
    assert!(matches!(perform(&mut editor(), &edit, [stat_response(), edited(100)]), Outcome::Broken(_)));
    let mut editor = editor();
    assert!(matches!(perform(&mut editor, &edit, [stat_response(), timeout()]), Outcome::Unknown(_)));
    assert_eq!(editor.state.uncertain_file().as_deref(), Some("/d0/f0"));
    let (old, new) = (OLD.bytes(0, 100), NEW.bytes(0, 10));
    let half = [&new[..], &old[10..]].concat();
    let contents = editor.state.contents_mut("/d0/f0").unwrap();
    assert_eq!(contents.check(&old), Ok(()));
    assert_eq!(contents.check(&[&half[..], &new[..]].concat()), Ok(()));
    assert!(contents.check(&half).is_err());
}

#[test]
fn wrong_attributes_are_detected() {
    let state = editor().state;
    assert_eq!(state.check_status("/d0/f0", &status(), false), Ok(()));
    let wrong: [fn(&mut FileStatus); 6] = [
        |status| status.length = 99,
        |status| status.crc = 1,
        |status| status.mode = 0o600,
        |status| status.names = 2,
        |status| status.directory = true,
        |status| status.kind = FileKind::Link,
    ];
    for (number, wrong) in wrong.into_iter().enumerate() {
        let mut status = status();
        wrong(&mut status);
        assert!(state.check_status("/d0/f0", &status, false).is_err(), "{number}");
    }
}

#[test]
fn snapshot_is_immutable_and_blocks_deleting_its_directory() {
    let mut state = editor().state;
    let snapshot = PosixOp::Snapshot { directory: "/d0".into(), name: "s".into() };
    let delete = |path: &str| PosixOp::Delete { path: path.into(), recursive: true };
    for posix_op in [snapshot, delete("/d0/f0")] {
        state.apply(&posix_op).unwrap();
    }
    let (frozen, path) = state.find("/d0/.snapshot/s/f0").unwrap();
    assert_eq!(frozen.node(&path).unwrap().contents().unwrap().known(), Some(&OLD.bytes(0, 100)[..]));
    assert!(state.clone().apply(&delete("/d0")).is_err());
    let to = String::from("/back");
    let concat =
        PosixOp::Concat { sources: vec!["/d0/.snapshot/s/f0".into()], past: true, to, replace: false };
    state.apply(&concat).unwrap();
    state.apply(&PosixOp::DropSnapshot { directory: "/d0".into(), name: "s".into() }).unwrap();
    state.apply(&delete("/d0")).unwrap();
    assert_eq!(state.entries(""), ["back"].into());
}

#[test]
fn stat_by_id_may_differ_only_while_the_file_is_changing() {
    let with_extents = |extents| {
        let mut status = status();
        status.extents = extents;
        status
    };
    // The first stat by path returned one extent. The responses then alternate between id and path.
    let passes = |extents: &[u32]| {
        let responses = extents.iter().map(|count| replied(MasterReply::Status(with_extents(*count))));
        with_script(responses, async |client| editor().compare_stat_by_id(client, &with_extents(1)).await)
            .is_ok()
    };
    assert!(passes(&[1]));
    assert!(passes(&[2, 2, 2]), "compaction split the extent");
    assert!(passes(&[2, 1, 1]), "compaction split the extent and joined it again");
    assert!(!passes(&[2, 1, 2, 1]));
}

#[test]
fn only_a_file_with_a_tail_may_be_opened_with_more_than_its_length() {
    let open = PosixOp::Open { file: "/d0/f0".into(), then: Vec::new() };
    let opened = |length| Ok(ClientResponse::Opened { handle: HandleId(1), length, file: FileId(9) });
    for (is_growing, length, is_broken) in
        [(false, 100, false), (false, 200, true), (true, 200, false), (true, 99, true)]
    {
        let mut editor = editor();
        editor.state.set_growing("/d0/f0", is_growing);
        let outcome = perform(&mut editor, &open, [opened(length), timeout(), timeout()]);
        assert_eq!(matches!(outcome, Outcome::Broken(_)), is_broken, "{is_growing} {length}");
    }
}

#[test]
fn uncertain_content_is_read_before_the_next_operation_on_an_open_file() {
    let mut editor = editor();
    editor.state.apply(&store("/d0/f1")).unwrap();
    // An edit that a quota refuses can leave a file in this state.
    let contents = editor.state.contents_mut("/d0/f1").unwrap();
    contents.add_pending(Change::Length(0));
    contents.mark_outcome_unknown();
    let opened = || Ok(ClientResponse::Opened { handle: HandleId(1), length: 100, file: FileId(9) });
    let data = || Ok(ClientResponse::Data(vec![OLD.bytes(0, 100)]));
    let (released, done) = (|| Ok(ClientResponse::Done), replied(MasterReply::Done));
    let responses = [opened(), opened(), data(), released(), done, data(), released()];
    let then = [PosixOp::Snapshot { directory: "/d0".into(), name: "s".into() }];
    let outcome = with_script(responses, async |client| editor.with_open_file(client, "/d0/f0", &then).await);
    assert!(matches!(outcome, Ok(Outcome::Done)));
    let (snapshot, path) = editor.state.find("/d0/.snapshot/s/f1").unwrap();
    assert_eq!(snapshot.node(&path).unwrap().contents().unwrap().known(), Some(&OLD.bytes(0, 100)[..]));
}
