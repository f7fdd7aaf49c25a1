//! Hand-written file histories, each with and without a linearizability violation.

use cairn_core::error::{ClientError, MasterError};
use cairn_core::time::Time;

use super::super::Entry;
use super::super::history::{Call, Recorder};
use super::super::objects::{HistoryVerdict, check_history};
use super::super::search::MAX_SEARCH_STEPS;
use crate::content::Content;
use crate::operation::{Operation, Outcome};

const ROOT: &str = "/shared";
const A: &str = "/shared/a";
const B: &str = "/shared/b";

/// A history written as a list of calls with their intervals.
#[derive(Default)]
struct HistoryBuilder(Vec<Entry<Call>>);

impl HistoryBuilder {
    fn add(mut self, interval: (u64, u64), operation: Operation, outcome: Outcome) -> HistoryBuilder {
        let returned = (!matches!(outcome, Outcome::Unknown(_))).then_some(interval.1);
        let call = Call {
            caller: format!("client{}", interval.0 % 3),
            operation,
            outcome,
            invoked_at: Time(interval.0),
        };
        self.0.push(Entry { call, invoked: interval.0, returned });
        self
    }

    fn put(self, interval: (u64, u64), path: &str, number: u32) -> HistoryBuilder {
        self.add(interval, put(path, number, true), stored(number))
    }

    fn lost_put(self, at: u64, path: &str, number: u32) -> HistoryBuilder {
        self.add((at, 0), put(path, number, true), lost())
    }

    fn create(self, interval: (u64, u64), path: &str, number: u32) -> HistoryBuilder {
        self.add(interval, put(path, number, false), stored(number))
    }

    fn get(self, interval: (u64, u64), path: &str, number: u32) -> HistoryBuilder {
        let content = content(number);
        let length = u64::from(content.length);
        let read = Outcome::Read { length, content: Some(content), crc: content.crc() };
        self.add(interval, Operation::Get { path: path.into() }, read)
    }

    fn missing(self, interval: (u64, u64), path: &str) -> HistoryBuilder {
        self.add(interval, Operation::Get { path: path.into() }, not_found())
    }

    fn stat(self, interval: (u64, u64), path: &str, number: u32) -> HistoryBuilder {
        let content = content(number);
        let length = u64::from(content.length);
        let attributes = Outcome::Attributes { directory: false, length, crc: content.crc() };
        self.add(interval, Operation::Stat { path: path.into() }, attributes)
    }

    fn delete(self, interval: (u64, u64), path: &str) -> HistoryBuilder {
        self.add(interval, delete(path), Outcome::Done)
    }

    fn rename(self, interval: (u64, u64), from: &str, to: &str) -> HistoryBuilder {
        let rename = Operation::Rename { from: from.into(), to: to.into(), replace: false };
        self.add(interval, rename, Outcome::Done)
    }

    fn list(self, interval: (u64, u64), names: &[(&str, u32)]) -> HistoryBuilder {
        let entry =
            |(name, number): &(&str, u32)| ((*name).to_owned(), false, u64::from(content(*number).length));
        let names = Outcome::Names(names.iter().map(entry).collect());
        self.add(interval, Operation::List { path: ROOT.into() }, names)
    }

    fn verdict(&self) -> HistoryVerdict {
        check_history(&self.0, ROOT, MAX_SEARCH_STEPS)
    }

    fn assert_linearizable(self) -> HistoryBuilder {
        let verdict = self.verdict();
        assert_eq!(verdict.contradictions, Vec::<String>::new());
        assert_eq!(verdict.undecided, 0);
        self
    }

    /// Asserts that the history is not linearizable, and that the reported call contains `expected_call`.
    fn assert_contradiction(self, expected_call: &str) {
        let contradictions = self.verdict().contradictions;
        let [text] = contradictions.as_slice() else { panic!("{contradictions:?} instead of one") };
        let headline = text.split("fits no order").next().unwrap_or_default();
        assert!(headline.contains(expected_call), "{text}\ndoes not name {expected_call}");
    }
}

fn content(number: u32) -> Content {
    Content { number, length: 100 + number }
}

fn put(path: &str, number: u32, replace: bool) -> Operation {
    Operation::put(path, content(number), replace, 10, Default::default())
}

fn stored(number: u32) -> Outcome {
    Outcome::Stored { length: content(number).length.into(), crc: content(number).crc() }
}

fn delete(path: &str) -> Operation {
    Operation::Delete { path: path.into(), recursive: false }
}

fn lost() -> Outcome {
    Outcome::Unknown(ClientError::Timeout("the master".into()))
}

fn not_found() -> Outcome {
    Outcome::Refused(MasterError::NotFound("it".into()))
}

fn exists() -> Outcome {
    Outcome::Refused(MasterError::AlreadyExists("it".into()))
}

#[test]
fn stale_read_is_rejected() {
    let base = || HistoryBuilder::default().put((1, 2), A, 1).put((3, 6), A, 2);
    base().get((4, 5), A, 1).get((4, 8), A, 1).get((7, 9), A, 2).assert_linearizable();
    base().get((7, 8), A, 1).assert_contradiction("Get /shared/a");
}

#[test]
fn lost_update_is_rejected() {
    let base = || HistoryBuilder::default().put((1, 2), A, 1).put((3, 4), A, 2);
    base().get((5, 6), A, 2).assert_linearizable();
    base().missing((5, 6), A).assert_contradiction("Get /shared/a");
}

#[test]
fn read_of_deleted_file_is_rejected() {
    let base = || HistoryBuilder::default().put((1, 2), A, 1).delete((3, 4), A);
    base().missing((5, 6), A).assert_linearizable();
    base().get((5, 6), A, 1).assert_contradiction("Get /shared/a");
}

#[test]
fn conditional_delete_of_another_version_is_rejected() {
    let delete_seen = |base: HistoryBuilder, interval, number| {
        let seen = content(number);
        let delete_seen = Outcome::DeletedIfMatched { length: u64::from(seen.length), crc: seen.crc() };
        base.add(interval, Operation::DeleteSeen { path: A.into() }, delete_seen)
    };
    let base = || HistoryBuilder::default().put((1, 2), A, 1).put((3, 6), A, 2);
    delete_seen(base(), (4, 7), 1).get((8, 9), A, 2).assert_linearizable();
    delete_seen(base(), (4, 7), 2).missing((8, 9), A).assert_linearizable();
    delete_seen(base(), (4, 7), 1).missing((8, 9), A).assert_contradiction("Get /shared/a");
    delete_seen(base(), (7, 8), 1).assert_contradiction("DeleteSeen /shared/a");
}

#[test]
fn read_of_uncommitted_data_is_rejected() {
    // The put failed before its commit, or was rejected, but a reader still saw it.
    let failed = Outcome::Failed(ClientError::WriteRefused("no quorum".into()));
    HistoryBuilder::default()
        .add((1, 2), put(A, 1, true), failed)
        .get((3, 4), A, 1)
        .assert_contradiction("Get /shared/a");
    let base = || HistoryBuilder::default().put((1, 2), A, 1).add((3, 4), put(A, 2, false), exists());
    base().get((5, 6), A, 1).assert_linearizable();
    base().get((5, 6), A, 2).assert_contradiction("Get /shared/a");
}

#[test]
fn non_monotonic_stat_is_rejected() {
    let base = || HistoryBuilder::default().put((1, 2), A, 1).put((3, 20), A, 2);
    base().stat((4, 5), A, 1).stat((6, 7), A, 2).stat((8, 9), A, 2).assert_linearizable();
    base().stat((4, 5), A, 2).stat((6, 7), A, 1).assert_contradiction("Stat /shared/a");
}

#[test]
fn two_successful_exclusive_creates_are_rejected() {
    let base = || HistoryBuilder::default().create((1, 4), A, 1);
    base().add((2, 3), put(A, 2, false), exists()).assert_linearizable();
    base().create((2, 3), A, 2).assert_contradiction("Put /shared/a");
    base().delete((2, 3), A).create((2, 5), A, 2).assert_linearizable();
}

#[test]
fn change_with_lost_response_applies_at_most_once() {
    let base = || HistoryBuilder::default().put((1, 2), A, 1).lost_put(3, A, 2);
    base().get((4, 5), A, 1).get((60, 70), A, 2).get((80, 90), A, 2).assert_linearizable();
    base().get((4, 5), A, 1).get((60, 70), A, 1).assert_linearizable();
    base().get((4, 5), A, 2).get((6, 7), A, 1).assert_contradiction("Get /shared/a");
    base().get((4, 5), A, 2).delete((6, 7), A).get((8, 9), A, 2).assert_contradiction("Get /shared/a");
    // A call cannot take effect before its invocation.
    HistoryBuilder::default().get((1, 2), A, 2).lost_put(3, A, 2).assert_contradiction("Get /shared/a");
}

#[test]
fn rename_that_keeps_the_source_is_rejected() {
    let base = || HistoryBuilder::default().put((1, 2), A, 1).rename((3, 4), A, B);
    base().missing((5, 6), A).get((7, 8), B, 1).assert_linearizable();
    base().get((5, 6), B, 1).get((7, 8), A, 1).assert_contradiction("Get /shared/a");
    base().missing((5, 6), B).assert_contradiction("Get /shared/b");
}

#[test]
fn non_atomic_listing_is_rejected() {
    // Each name alone is consistent with some moment of the listing, but no single moment has all of them.
    let base = || {
        HistoryBuilder::default().put((1, 2), A, 1).put((3, 4), B, 2).delete((5, 6), A).put(
            (8, 9),
            "/shared/c",
            3,
        )
    };
    base().list((4, 7), &[("a", 1), ("b", 2)]).list((4, 10), &[("b", 2), ("c", 3)]).assert_linearizable();
    base().list((4, 10), &[("a", 1), ("b", 2), ("c", 3)]).assert_contradiction("List /shared");
    base().list((7, 8), &[("a", 1), ("b", 2)]).assert_contradiction("List /shared");
}

#[test]
fn report_names_the_contradiction_and_the_possible_states() {
    let mut base = HistoryBuilder::default();
    for i in 0..40 {
        base = base.put((10 * i + 1, 10 * i + 2), A, i as u32);
    }
    let base = base.get((401, 402), A, 7).get((403, 404), A, 39);
    let text = base.verdict().contradictions.remove(0);
    assert!(
        text.starts_with("/shared/a: 0.000000s client2 Get /shared/a → read #7(107) [401–402]"),
        "{text}"
    );
    assert!(text.contains("The possible states before it were {/shared/a=#39(139)}."), "{text}");
    assert!(text.contains("40 calls before its response, the last 14 of them:"), "{text}");
    assert!(!text.contains("403"), "{text}");
}

#[test]
fn recorder_keeps_unanswered_calls_as_unknown() {
    let recorder = Recorder::default();
    let first = recorder.record_invocation("client0", &put(A, 1, true), Time(1));
    let _never_answered = recorder.record_invocation("client1", &delete(A), Time(2));
    recorder.record_response(first, &stored(1));
    let history = recorder.history();
    assert_eq!((history[0].invoked, history[0].returned), (1, Some(3)));
    assert_eq!((history[1].invoked, history[1].returned), (2, None));
    let verdict = check_history(&history, ROOT, MAX_SEARCH_STEPS);
    assert_eq!((verdict.objects, verdict.calls), (1, 2));
    assert!(verdict.contradictions.is_empty());
}
