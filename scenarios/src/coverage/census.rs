//! Coverage of all simulation runs in this process: which requests are sent, which log records the masters
//! write, and which coverage marks are reached. Code that no run uses is not checked.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use cairn_core::coverage;
use cairn_core::master::command::Command;
use cairn_core::message::{MasterRequest, Message};

use crate::cluster::Cluster;
use crate::plan::profile::Profile;

/// The sweeps that CI runs: profile, first seed and number of seeds.
pub const CI: &[(Profile, u64, u64)] = &[
    (Profile::All, 1_000, 24),
    (Profile::Small, 1, 100),
    (Profile::Regressions, 1, 100),
    (Profile::Cold, 1, 12),
    (Profile::Space, 4, 2),
];

/// Requests and log records that CI's runs need not reach, each with the reason.
pub const UNREACHED: &[(&str, &str)] = &[
    ("record.AdjustClock", "needs a wrong clock at the latest level; covered by `master::tests::leadership`"),
    ("record.Adopt", "only earlier releases wrote it; covered by `catalog::tests`"),
    ("record.BorrowSnapshot", ONLY_ATOMIC_COPY),
    ("record.ForgetServer", "a server must be offline for days; covered by `master::tests::service`"),
    ("record.Invite", ALREADY_JOINED),
    ("record.Join", ALREADY_JOINED),
    ("record.MergeHoles", ONLY_OLD_HOLES),
    ("record.PublishLocked", "few runs publish a large object with a lock; the default sweep sends it"),
    ("record.Revoke", ALREADY_JOINED),
    ("record.SetLifecycle", "no gateway is simulated; covered by `master::tests::status::duties`"),
    ("record.SetMemoryOnly", "every simulated chunkserver has a disk; covered by `master::tests::classes`"),
    ("record.SetModified", "few runs set a time by path; the default sweep sends it"),
    ("record.SkipChunkIds", "needs `--accept-backup` during a partition; covered by `directed::split_brain`"),
    ("record.StepClock", "needs an hour of downtime; covered by `master::tests::leadership`"),
    ("record.RecordTime", "a clock must be correct for an hour; covered by `catalog::tests::principals`"),
    ("request.AddMaster", "sent at the start of every run with several masters, before counting begins"),
    ("request.AskCleaning", "only `cairn compact` sends it; covered by `cli::secure`"),
    ("request.BorrowSnapshot", ONLY_ATOMIC_COPY),
    (
        "request.CheckClass",
        "the storage class checker inspects the disks; covered by `master::tests::classes`",
    ),
    (
        "request.FinishRestore",
        "few runs restore a backup with an open append log; covered by `master::tests::accepted`",
    ),
    ("request.Invite", ALREADY_JOINED),
    ("request.Join", ALREADY_JOINED),
    ("request.ListFeeds", "few runs let a cursor expire; the default sweep sends it"),
    ("request.ListMembers", ALREADY_JOINED),
    ("request.MergeHoles", ONLY_OLD_HOLES),
    (
        "request.RecoverLog",
        "few runs lose two replicas of one open chunk; covered by `directed::lost_quorum`",
    ),
    ("request.RemoveMaster", "few runs remove a master"),
    ("request.Revoke", ALREADY_JOINED),
];
const ONLY_ATOMIC_COPY: &str = "only `cairn cp --at-once` sends it; covered by `catalog::tests::snapshots::restores` and `cli::snapshots`";
const ONLY_OLD_HOLES: &str = "few runs make a long hole before their upgrade; covered by `directed::holes`";
const ALREADY_JOINED: &str = "simulated principals have already joined; covered by `cli::invitations`";

static USE_COUNTS: Mutex<BTreeMap<(&str, &str), u64>> = Mutex::new(BTreeMap::new());

fn count(category: &'static str, name: &'static str) {
    *USE_COUNTS.lock().unwrap_or_else(PoisonError::into_inner).entry((category, name)).or_default() += 1;
}

/// Counts the requests that are sent to masters.
pub(crate) fn watch(cluster: &Cluster) {
    cluster.world.observe_messages(|_, _, _, message| {
        if let Message::MasterRequest { body, .. } = message {
            count("request", body.name());
        }
    });
}

/// Counts a record of a master's log.
pub(crate) fn record(op: u8) {
    if let Some(index) = Command::OPS.iter().position(|known_op| *known_op == op) {
        count("record", Command::NAMES[index]);
    }
}

/// Returns the use count of every request, record and coverage mark, by name.
pub fn use_counts() -> BTreeMap<String, u64> {
    let used = USE_COUNTS.lock().unwrap_or_else(PoisonError::into_inner);
    let kinds = [("request", MasterRequest::NAMES), ("record", Command::NAMES)];
    let kinds =
        kinds.into_iter().flat_map(|(category, names)| names.iter().map(move |name| (category, *name)));
    let counts = kinds.map(|kind| (format!("{}.{}", kind.0, kind.1), used.get(&kind).copied().unwrap_or(0)));
    let marks = coverage::COVERAGE_MARKS.iter().zip(&coverage::COUNTS);
    let marks = marks.map(|(name, count)| ((*name).to_owned(), count.load(Ordering::Relaxed)));
    counts.chain(marks).collect()
}

/// Returns why runs need not use a request or a log record.
pub fn reason_for_missing(name: &str) -> Option<&'static str> {
    UNREACHED.iter().find(|(exempt_name, _)| *exempt_name == name).map(|(_, reason)| *reason)
}

/// Returns the names in `use_counts` that were never used and have no directed test.
pub fn missed(use_counts: &BTreeMap<String, u64>) -> Vec<&str> {
    let is_missed =
        |(name, count): &(&String, &u64)| **count == 0 && !coverage::DIRECTED.contains(&name.as_str());
    use_counts.iter().filter(is_missed).map(|(name, _)| name.as_str()).collect()
}
