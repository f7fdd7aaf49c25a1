//! Coverage of all simulation runs in this process: which requests are sent, which log records the masters
//! write, and which coverage marks are reached. Code that no run uses is not checked.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use cairn_core::mark;
use cairn_core::master::command::Command;
use cairn_core::message::{MasterRequest, Message};

use crate::cluster::Cluster;
use crate::profile::Profile;

/// The sweeps that CI runs: profile, first seed and number of seeds.
pub const CI: &[(Profile, u64, u64)] =
    &[(Profile::All, 1_000, 24), (Profile::Short, 1, 100), (Profile::Kept, 1, 100), (Profile::Cold, 1, 12)];

/// Requests and log records that CI's runs need not reach, each with the reason.
pub const UNREACHED: &[(&str, &str)] = &[
    ("record.Adopt", "earlier releases wrote it; `catalog::tests` has it"),
    ("record.BorrowSnapshot", BORROWED),
    ("record.ForgetServer", "a server has to be away for days; `master::tests::service` has it"),
    ("record.Invite", MEMBERS),
    ("record.Join", MEMBERS),
    ("record.Revoke", MEMBERS),
    ("record.SetMemoryOnly", "each simulated chunkserver has a disk; `master::tests::classes` has it"),
    ("record.SetModified", "programs use SetAttributes; `catalog::tests` has it"),
    ("record.SkipChunkIds", "needs `--accept-backup` during a partition; `directed::split_brain` has it"),
    ("record.Tell", "a clock has to be right for an hour; `catalog::tests::members` has it"),
    ("request.AddMaster", "every storm with several masters begins with it, before anything is counted"),
    ("request.AskCleaning", "only daemons heed it; `cli::secure` has it"),
    ("request.BorrowSnapshot", BORROWED),
    ("request.CheckClass", "the checker of classes looks at the disks; `master::tests::classes` has it"),
    ("request.Invite", MEMBERS),
    ("request.Join", MEMBERS),
    ("request.ListClasses", "the checker of classes asks the catalog itself"),
    ("request.ListMembers", MEMBERS),
    ("request.RemoveMaster", "lost masters are taken out in storms of old disks, of which CI has a few"),
    ("request.Revoke", MEMBERS),
    ("request.SetModified", "programs use SetAttributes; `catalog::tests` has it"),
];
const BORROWED: &str =
    "only `cairn cp --at-once` asks; `catalog::tests::restores` and `cli::snapshots` have it";
const MEMBERS: &str = "members of simulated clusters have joined before; `cli::invitations` has others join";

static USED: Mutex<BTreeMap<(&str, &str), u64>> = Mutex::new(BTreeMap::new());

fn count(what: &'static str, name: &'static str) {
    *USED.lock().unwrap_or_else(PoisonError::into_inner).entry((what, name)).or_default() += 1;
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
    if let Some(place) = Command::OPS.iter().position(|its| *its == op) {
        count("record", Command::NAMES[place]);
    }
}

/// Returns the use count of every request, record and coverage mark, by name.
pub fn all() -> BTreeMap<String, u64> {
    let used = USED.lock().unwrap_or_else(PoisonError::into_inner);
    let kinds = [("request", MasterRequest::NAMES), ("record", Command::NAMES)];
    let kinds = kinds.into_iter().flat_map(|(what, names)| names.iter().map(move |name| (what, *name)));
    let counts = kinds.map(|kind| (format!("{}.{}", kind.0, kind.1), used.get(&kind).copied().unwrap_or(0)));
    let marks = mark::MARKS.iter().zip(&mark::COUNTS);
    let marks = marks.map(|(name, count)| ((*name).to_owned(), count.load(Ordering::Relaxed)));
    counts.chain(marks).collect()
}

/// Returns the names in `all` that were never used and have no directed test.
pub fn missed(all: &BTreeMap<String, u64>) -> Vec<&str> {
    let is_missed =
        |(name, count): &(&String, &u64)| **count == 0 && !mark::DIRECTED.contains(&name.as_str());
    all.iter().filter(is_missed).map(|(name, _)| name.as_str()).collect()
}
