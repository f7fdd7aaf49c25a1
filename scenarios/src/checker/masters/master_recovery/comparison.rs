//! Decides whether the promises of a recovered master cover those of the live one.

use cairn_core::consensus::{Entry, PersistentState};
use cairn_core::master::catalog::Catalog;
use cairn_core::master::command::{Change, Command};
use cairn_core::master::{MasterPromises, RaftPromises, read_record};
use cairn_core::time::UnixMs;

/// What a recovered master would do, as the end of a sentence.
#[derive(Debug, PartialEq)]
pub(super) enum Broken {
    /// It lacks something. A damaged or full disk can cause that.
    Lost(String),
    /// It has the same records, but another state. No fault may cause that.
    Changed(String),
}

pub(super) fn compare(live: &MasterPromises, recovered: &MasterPromises) -> Result<(), Broken> {
    let MasterPromises { catalog, raft, acknowledged_index } = live;
    let RaftPromises { state, is_ballot_promised } = raft;
    let PersistentState { me, ballot, unapplied } = state;
    let found = &recovered.raft.state;
    if *me != 0 && found.me != *me {
        return Err(Broken::Lost(format!("have the id {:x} instead of {me:x}", found.me)));
    }
    // A vote binds a master only in its term. A master that has not voted may have a vote in flight.
    let keeps_ballot = found.ballot.term > ballot.term
        || found.ballot.term == ballot.term && [0, found.ballot.vote].contains(&ballot.vote);
    if *is_ballot_promised && !keeps_ballot {
        return Err(Broken::Lost(format!("have {:x?} instead of {ballot:x?}", found.ballot)));
    }
    // A received checkpoint replaces the records that it covers, and the uncommitted ones of earlier terms.
    let is_superseded =
        |entry: &Entry| entry.index <= recovered.catalog.applied() || entry.term < recovered.catalog.term();
    let mut acknowledged = unapplied.iter().take_while(|entry| entry.index <= *acknowledged_index);
    if let Some(entry) = acknowledged.find(|entry| !is_superseded(entry) && !found.unapplied.contains(entry))
    {
        return Err(Broken::Lost(format!("lack record {} of term {}", entry.index, entry.term)));
    }
    if recovered.catalog.applied() > catalog.applied() {
        // A checkpoint from another master, or an interrupted start, takes a recovery beyond the live
        // master's records.
        let Some(expected) = advance(live, &recovered.catalog)? else { return Ok(()) };
        return compare_catalogs(&expected, &recovered.catalog);
    }
    match advance(recovered, catalog)? {
        Some(replayed) => compare_catalogs(catalog, &replayed),
        None => Err(Broken::Lost(format!("lack record {}, which it has applied", catalog.applied()))),
    }
}

/// Applies a master's records up to the last one of `target`. Returns `None` if the master lacks that record.
fn advance(master: &MasterPromises, target: &Catalog) -> Result<Option<Catalog>, Broken> {
    let unapplied = &master.raft.state.unapplied;
    // The records of a single master have no term, and those from before the first election count as term 1.
    let is_last =
        |entry: &Entry| entry.index == target.applied() && [0, target.term().max(1)].contains(&entry.term);
    if master.catalog.applied() < target.applied() && !unapplied.iter().any(is_last) {
        return Ok(None);
    }
    let mut catalog = master.catalog.clone();
    for entry in unapplied.iter().take_while(|entry| entry.index <= target.applied()) {
        let command = match entry.op {
            0 => Command {
                origin: None,
                at: UnixMs(0),
                change: Change::Lead { term: entry.term },
                client_time: None,
            },
            op => read_record(entry.index, op, &entry.payload)
                .map_err(|error| Broken::Changed(format!("fail to decode a record: {error}")))?,
        };
        catalog.apply(&command);
    }
    Ok(Some(catalog))
}

fn compare_catalogs(expected: &Catalog, recovered: &Catalog) -> Result<(), Broken> {
    let index = expected.applied();
    let found = recovered.promises();
    let differing = expected.promises().into_iter().filter(|field| !found.contains(field));
    let names: Vec<&str> = differing.map(|(name, _)| name).collect();
    if !names.is_empty() {
        return Err(Broken::Changed(format!("have a catalog that differs in {names:?} at record {index}")));
    }
    // The digests leave out the indexes that recovery rebuilds.
    recovered
        .check_invariants()
        .map_err(|error| Broken::Changed(format!("have an inconsistent catalog at record {index}: {error}")))
}

#[cfg(test)]
mod tests {
    use cairn_core::consensus::Ballot;
    use cairn_core::id::ClusterId;

    use super::*;

    fn command(change: Change, at: u64) -> Command {
        Command { origin: None, at: UnixMs(at), change, client_time: None }
    }

    /// Returns a follower with the records 1 to `last`, of which it has applied `applied`. Record n has the
    /// time n.
    fn master(applied: u64, last: u64) -> MasterPromises {
        let mut catalog = Catalog::default();
        catalog.apply(&command(Change::Format { cluster: ClusterId(1) }, 1));
        for index in 2..=applied {
            catalog.apply(&command(Change::Start {}, index));
        }
        let unapplied = (applied + 1..=last).map(|index| record(index, index)).collect();
        let state = PersistentState { me: 7, ballot: Ballot { term: 3, vote: 9 }, unapplied };
        MasterPromises {
            catalog,
            raft: RaftPromises { state, is_ballot_promised: true },
            acknowledged_index: last,
        }
    }

    fn record(index: u64, at: u64) -> Entry {
        let (op, payload) = command(Change::Start {}, at).encode();
        Entry { index, term: 1, op, payload: payload.into() }
    }

    fn is_lost(live: &MasterPromises, recovered: &MasterPromises) -> bool {
        matches!(compare(live, recovered), Err(Broken::Lost(_)))
    }

    #[test]
    fn recovery_needs_the_acknowledged_records_whether_or_not_it_applies_them() {
        let live = MasterPromises { acknowledged_index: 5, ..master(3, 6) };
        for (applied, last) in [(1, 5), (3, 5), (3, 6), (6, 6), (9, 9)] {
            assert_eq!(compare(&live, &master(applied, last)), Ok(()), "{applied} of {last}");
        }
        assert!(is_lost(&live, &master(3, 4)));
        assert!(is_lost(&master(3, 3), &master(1, 2)));
        let mut overwritten = master(3, 5);
        overwritten.raft.state.unapplied[1] = record(5, 99);
        assert!(is_lost(&live, &overwritten));
    }

    #[test]
    fn recovery_needs_the_id_and_a_promised_ballot() {
        let with = |me, term, vote| {
            let mut master = master(2, 2);
            master.raft.state.me = me;
            master.raft.state.ballot = Ballot { term, vote };
            master
        };
        let mut live = with(7, 3, 9);
        assert!(!is_lost(&live, &with(7, 4, 0)));
        for recovered in [with(8, 3, 9), with(7, 2, 9), with(7, 3, 0), with(7, 3, 7)] {
            assert!(is_lost(&live, &recovered), "{:?}", recovered.raft);
        }
        live.raft.is_ballot_promised = false;
        assert!(!is_lost(&live, &with(7, 2, 9)));
    }

    #[test]
    fn different_catalog_is_found_whichever_master_has_applied_more() {
        let mut behind = master(2, 3);
        behind.raft.state.unapplied[0] = record(3, 99);
        for result in [compare(&master(3, 3), &behind), compare(&behind, &master(3, 3))] {
            assert!(matches!(&result, Err(Broken::Changed(text)) if text.contains("latest")), "{result:?}");
        }
    }
}
