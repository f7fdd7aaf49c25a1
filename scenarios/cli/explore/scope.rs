//! The models that are checked exhaustively: small clusters, short scripts and a budget of faults.

use cairn_core::id::Durability;

use super::state::Budget;
use super::writer::Script;

/// One model.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope {
    /// The name used on the command line.
    pub(crate) name: &'static str,
    /// A one-line description.
    pub(crate) about: &'static str,
    pub(super) replication: u8,
    /// The number of servers that are not in the chunk's grant.
    pub(super) spares: u8,
    pub(super) quorum: u8,
    pub(super) durability: Durability,
    pub(super) writers: &'static [Script],
    pub(super) budget: Budget,
    /// Whether another crash may interrupt a restart.
    pub(super) die_in_recovery: bool,
    /// Whether the master waits for more votes than it needs, until its next tick.
    pub(super) waits_for_all_votes: bool,
    /// Restarted servers send heartbeats, which give them a lease.
    pub(super) heartbeats: bool,
    /// Whether disk operations complete, in issue order, before their node receives any other input, except
    /// for the slow ones that the budget allows. Crashes are explored at every point in between.
    pub(super) prompt: bool,
}

const NO_FAULTS: Budget =
    Budget { kills: 0, cuts: 0, losses: 0, master: 0, resets: 0, late: 0, ticks: 0, slow: 0 };
const ONE_RECORD: Script = Script { records: 1, resends: 0, reopens: 0, seals: true, backwards: false };
const TWO_RECORDS: Script = Script { records: 2, ..ONE_RECORD };
const RIVAL: Script = Script { seals: false, ..ONE_RECORD };

const BASE: Scope = Scope {
    name: "",
    about: "",
    replication: 3,
    spares: 0,
    quorum: 2,
    durability: Durability::Sync,
    writers: &[ONE_RECORD],
    budget: NO_FAULTS,
    die_in_recovery: false,
    waits_for_all_votes: false,
    heartbeats: false,
    prompt: false,
};

const ONE_REPLICA: Scope = Scope { replication: 1, quorum: 1, ..BASE };
const TWO_REPLICAS: Scope = Scope { replication: 2, ..BASE };
const THREE_REPLICAS: Scope = Scope { prompt: true, ..BASE };

/// All models, smallest first.
pub(crate) const SCOPES: &[Scope] = &[
    Scope {
        name: "alone-kill",
        about: "N=1 W=1: one record, one kill, also while it recovers",
        budget: Budget { kills: 1, ..NO_FAULTS },
        die_in_recovery: true,
        heartbeats: true,
        ..ONE_REPLICA
    },
    Scope {
        name: "spare",
        about: "N=1 W=1 and a spare server: one record, no faults, the seal at any time",
        spares: 1,
        ..ONE_REPLICA
    },
    Scope {
        name: "alone-gap",
        about: "N=1 W=1: two records, the second one comes first, both are sent again at any time",
        writers: &[Script { resends: 1, backwards: true, ..TWO_RECORDS }],
        ..ONE_REPLICA
    },
    Scope {
        name: "pair-calm",
        about: "N=2 W=2: one record, no faults, the seal at any time",
        ..TWO_REPLICAS
    },
    Scope {
        name: "pair-one",
        about: "N=2 W=1: one record, no faults, the seal at any time",
        quorum: 1,
        ..TWO_REPLICAS
    },
    Scope {
        name: "pair-resend",
        about: "N=2 W=2: one record, sent again at any time",
        writers: &[Script { resends: 1, ..ONE_RECORD }],
        ..TWO_REPLICAS
    },
    Scope {
        name: "pair-master",
        about: "N=2 W=2: one record, the master is killed or loses power",
        budget: Budget { master: 1, ..NO_FAULTS },
        ..TWO_REPLICAS
    },
    Scope {
        name: "pair-reopen",
        about: "N=2 W=2: one record, opened and sent again at any time, one kill",
        writers: &[Script { reopens: 1, ..ONE_RECORD }],
        budget: Budget { kills: 1, ..NO_FAULTS },
        heartbeats: true,
        ..TWO_REPLICAS
    },
    Scope {
        name: "pair-disk",
        about: "N=2 W=2: one record, one crash; the disk returns intact, blank, or with a corrupt \
            chunk or journal",
        budget: Budget { kills: 1, losses: 1, ..NO_FAULTS },
        ..TWO_REPLICAS
    },
    Scope {
        name: "alone",
        about: "N=1 W=1: one record, one kill, one power cut, also while it recovers, one reset connection",
        budget: Budget { kills: 1, cuts: 1, resets: 1, ..NO_FAULTS },
        die_in_recovery: true,
        heartbeats: true,
        ..ONE_REPLICA
    },
    Scope { name: "calm", about: "N=3 W=2: one record, no faults, the seal at any time", ..BASE },
    Scope {
        name: "pair-cut",
        about: "N=2 W=1: one record, one power cut of a server",
        quorum: 1,
        budget: Budget { cuts: 1, ..NO_FAULTS },
        ..TWO_REPLICAS
    },
    Scope {
        name: "pair-late",
        about: "N=2 W=2: one record, one late copy of any message of the protocol",
        budget: Budget { late: 1, ..NO_FAULTS },
        ..TWO_REPLICAS
    },
    Scope {
        name: "pair-rivals",
        about: "N=2 W=2: two writers with the same grant, one record each, one reset connection",
        writers: &[ONE_RECORD, RIVAL],
        budget: Budget { resets: 1, ..NO_FAULTS },
        ..TWO_REPLICAS
    },
    Scope {
        name: "pair-two",
        about: "N=2 W=2: two records, one kill",
        writers: &[TWO_RECORDS],
        budget: Budget { kills: 1, ..NO_FAULTS },
        ..TWO_REPLICAS
    },
    Scope {
        name: "kill",
        about: "N=3 W=2: one record, one kill of a server",
        budget: Budget { kills: 1, ..NO_FAULTS },
        ..BASE
    },
    Scope {
        name: "cut",
        about: "N=3 W=2: one record, one power cut of a server",
        budget: Budget { cuts: 1, ..NO_FAULTS },
        ..BASE
    },
    Scope {
        name: "patient",
        about: "N=3 W=2: one record, the master waits for all votes until a long time passes",
        budget: Budget { ticks: 1, ..NO_FAULTS },
        waits_for_all_votes: true,
        ..BASE
    },
    Scope {
        name: "trio-calm",
        about: "N=3 W=2, prompt disks: one record, no faults, the seal at any time",
        ..THREE_REPLICAS
    },
    Scope {
        name: "trio-slow",
        about: "N=3 W=2, prompt disks: one record, two slow disk operations",
        budget: Budget { slow: 2, ..NO_FAULTS },
        ..THREE_REPLICAS
    },
    Scope {
        name: "trio-rivals",
        about: "N=3 W=2, prompt disks: two writers with the same grant, one record each, one slow disk operation",
        writers: &[ONE_RECORD, RIVAL],
        budget: Budget { slow: 1, ..NO_FAULTS },
        ..THREE_REPLICAS
    },
    Scope {
        name: "trio-loss",
        about: "N=3 W=2, prompt disks: one record, one kill; the disk returns intact, blank or corrupt",
        budget: Budget { kills: 1, losses: 1, ..NO_FAULTS },
        ..THREE_REPLICAS
    },
    Scope {
        name: "trio-reopen",
        about: "N=3 W=2, prompt disks: one record, opened and sent again at any time, one kill",
        writers: &[Script { reopens: 1, ..ONE_RECORD }],
        budget: Budget { kills: 1, ..NO_FAULTS },
        ..THREE_REPLICAS
    },
    Scope {
        name: "trio-cut",
        about: "N=3 W=2, prompt disks: one record, one power cut of a server",
        budget: Budget { cuts: 1, ..NO_FAULTS },
        ..THREE_REPLICAS
    },
    Scope {
        name: "trio",
        about: "N=3 W=2, prompt disks: two writers, one record each, one kill; the disk returns \
            intact, blank or corrupt",
        writers: &[ONE_RECORD, RIVAL],
        budget: Budget { kills: 1, losses: 1, ..NO_FAULTS },
        ..THREE_REPLICAS
    },
];

impl Scope {
    /// Looks up a model by name.
    pub(crate) fn by_name(name: &str) -> Option<&'static Scope> {
        SCOPES.iter().find(|scope| scope.name == name)
    }
}
