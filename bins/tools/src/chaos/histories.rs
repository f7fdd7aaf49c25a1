//! Checks that the masters have not diverged: the checkpoint and log on each disk must yield the same
//! catalog.
//!
//! A master with different records at the same indexes would serve a different file system as soon as it
//! became the leader.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cairn_core::log::{HEADER_BYTES, Scan};
use cairn_core::master::catalog::Catalog;
use cairn_core::master::checkpoint::{self, CheckpointReader};
use cairn_core::master::{check_segment, identity, read_record, segment_index};
use workload::violation::Violations;

use super::cluster::ChaosCluster;
use super::deadline::Deadline;
use super::participant::Participant;

/// The checker name for violations.
const NAME: &str = "histories";
/// Connected masters must agree within this time, regardless of other repairs.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The contents of a master's disk.
struct History {
    /// The newest checkpoint.
    catalog: Catalog,
    /// The log records by index, including any from before the checkpoint.
    records: BTreeMap<u64, (u8, Vec<u8>)>,
}

/// Waits until all masters agree, and returns the index of the last record compared.
pub(super) async fn check(cluster: &ChaosCluster, violations: &Violations) -> Result<u64> {
    let deadline = Deadline::after(AGREEMENT_TIMEOUT);
    loop {
        let mut histories = Vec::new();
        for master in 0..cluster.masters() {
            let disk = cluster.master_dir(master);
            let files = cluster.while_stopped(master, || read_files(disk)).await??;
            histories.push(tokio::task::block_in_place(|| parse_history(files)));
        }
        match histories.into_iter().collect::<Result<Vec<_>, String>>().and_then(|all| compare(&all)) {
            Ok(last) => return Ok(last),
            Err(text) if deadline.has_passed() => {
                violations.add(NAME, text);
                return Ok(0);
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// File names and contents.
type Files = Vec<(String, Vec<u8>)>;

/// Reads a master's identity, log and checkpoint files. The master must be stopped.
fn read_files(disk: &Path) -> std::io::Result<Files> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(disk)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == "cairn-master" || segment_index(&name).is_some() || checkpoint::index(&name).is_some() {
            files.push((name, std::fs::read(entry.path())?));
        }
    }
    files.sort();
    Ok(files)
}

fn parse_history(files: Files) -> Result<History, String> {
    let identity = files.iter().find(|(name, _)| name == "cairn-master").ok_or("a master has no log yet")?;
    let cluster = identity::decode(&identity.1)?;
    let mut catalog = Catalog::default();
    let newest = files.iter().filter_map(|(name, bytes)| Some((checkpoint::index(name)?, bytes))).max();
    if let Some((index, bytes)) = newest {
        let mut reader = CheckpointReader::new(cluster, index);
        reader.feed(bytes)?;
        catalog = reader.finish()?;
    }
    let mut records = BTreeMap::new();
    let mut segments: Vec<(u64, &Vec<u8>)> =
        files.iter().filter_map(|(name, bytes)| Some((segment_index(name)?, bytes))).collect();
    segments.sort_unstable();
    for (first, bytes) in segments {
        check_segment(bytes, cluster, first).map_err(|error| error.to_string())?;
        let mut scan = Scan::new(first);
        scan.feed(&bytes[HEADER_BYTES as usize..]);
        // A torn tail is ignored here; the master's own recovery deals with it.
        let end = scan.finish();
        while let Some((index, op, payload)) = scan.next_record() {
            // A repeated index supersedes the records from there on, which an earlier leader wrote.
            drop(records.split_off(&index));
            records.insert(index, (op, payload));
        }
        end.map_err(|damage| format!("the segment that begins with record {first} is {damage}"))?;
    }
    Ok(History { catalog, records })
}

impl History {
    fn last(&self) -> u64 {
        self.records.last_key_value().map_or(0, |(last, _)| *last).max(self.catalog.applied())
    }

    /// Returns the digest of the catalog after record `index`.
    fn digest(&self, index: u64) -> Result<u64, String> {
        let mut catalog = self.catalog.clone();
        if catalog.applied() > index {
            return Err(format!(
                "a master has a checkpoint beyond record {index}, where another master's log ends"
            ));
        }
        for number in catalog.applied() + 1..=index {
            let (op, payload) =
                self.records.get(&number).ok_or_else(|| format!("a master lacks record {number}"))?;
            catalog.apply(&read_record(number, *op, payload)?);
        }
        Ok(catalog.digest())
    }
}

/// Checks that all histories agree up to the end of the shortest, and returns that index.
fn compare(histories: &[History]) -> Result<u64, String> {
    let last = histories.iter().map(History::last).min().unwrap_or_default();
    let first = histories.first().ok_or("there is no master")?;
    for (master, other) in histories.iter().enumerate().skip(1) {
        let names = format!("{} and {}", Participant::Master(0), Participant::Master(master));
        if let Some(index) = first.records.iter().find_map(|(index, record)| {
            other
                .records
                .get(index)
                .is_some_and(|other_record| other_record != record && *index <= last)
                .then_some(index)
        }) {
            return Err(format!("{names} have different records under the number {index}"));
        }
        if first.digest(last)? != other.digest(last)? {
            return Err(format!("{names} have different catalogs after record {last}"));
        }
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use cairn_core::id::ClusterId;
    use cairn_core::master::command::{Change, Command};
    use cairn_core::time::UnixMs;

    use super::*;

    /// Builds a history of `Start` records with these timestamps.
    fn history(times: &[u64]) -> History {
        let record = |(at, change): (u64, Change)| {
            Command { origin: None, at: UnixMs(at), change, client_time: None }.encode()
        };
        let format = (0, Change::Format { cluster: ClusterId(7) });
        let starts = times.iter().map(|at| (*at, Change::Start {}));
        let records = [format].into_iter().chain(starts).map(record);
        History { catalog: Catalog::default(), records: (1..).zip(records).collect() }
    }

    #[test]
    fn lagging_history_agrees_and_diverged_history_does_not() {
        assert_eq!(compare(&[history(&[5, 6, 7]), history(&[5, 6])]), Ok(3));
        let error = compare(&[history(&[5, 6, 7]), history(&[5, 9, 7])]).unwrap_err();
        assert_eq!(error, "master and master2 have different records under the number 3");
        // The difference is now only in the checkpoints.
        let mut one = history(&[5, 6, 7]);
        let mut other = history(&[5, 9, 7]);
        for history in [&mut one, &mut other] {
            for (index, (op, payload)) in history.records.iter().take(3) {
                history.catalog.apply(&read_record(*index, *op, payload).unwrap());
            }
            history.records = history.records.split_off(&4);
        }
        let error = compare(&[one, other]).unwrap_err();
        assert_eq!(error, "master and master2 have different catalogs after record 4");
    }
}
