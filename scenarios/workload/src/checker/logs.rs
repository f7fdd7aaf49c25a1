//! Checks files with concurrent appenders (invariant 46). Each record must be complete and contiguous,
//! present exactly once if it was acknowledged and at most once otherwise, and in the same order for all
//! readers.
//!
//! Records are self-describing ([`Content`]), so a file can be parsed without knowing what was written.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use cairn_core::client::{Caller, ClientRequest, ClientResult};
use cairn_core::error::ClientError;

use crate::content::Content;
use crate::operation::{Operation, Outcome};

pub const NAME: &str = "logs";

/// What writers and readers have observed of each file.
#[derive(Clone, Debug, Default)]
pub struct Ledger(Arc<Mutex<BTreeMap<String, Log>>>);

/// A client that appends to one file, and notes what its errors claim.
pub struct Appender<'a, C> {
    pub client: &'a C,
    pub ledger: &'a Ledger,
    pub path: &'a str,
}

impl<C: Caller> Caller for Appender<'_, C> {
    fn call(&self, request: ClientRequest) -> impl Future<Output = ClientResult> {
        let record = if let ClientRequest::Append { record, .. } = &request {
            Content::from_header(record)
        } else {
            None
        };
        let call = self.client.call(request);
        async move {
            let result = call.await;
            self.ledger.with_log(self.path, |log| match &result {
                Err(ClientError::WriteRefused(_)) => log.refused.extend(record),
                Err(ClientError::LengthDiffers { length, .. }) => log.reported_lengths.push(*length),
                _ => {}
            });
            result
        }
    }
}

#[derive(Debug, Default)]
struct Log {
    /// Acknowledged records, by offset.
    acknowledged: BTreeMap<u64, Content>,
    refused: BTreeSet<Content>,
    /// The lengths that conditional appends were told.
    reported_lengths: Vec<u64>,
    /// The records of each append session, in the order in which they were sent.
    sessions: Vec<Vec<Content>>,
    /// The ranges that a session wrote exclusively, with its records.
    exclusive_ranges: Vec<(std::ops::Range<u64>, BTreeSet<Content>)>,
    /// The CRC32 of each prefix that a reader has seen, by length.
    read: BTreeMap<u64, u32>,
    /// The furthest offset that a follower has reached.
    followed: u64,
}

impl Log {
    /// Returns the end offset of the last acknowledged record.
    fn end(&self) -> u64 {
        self.acknowledged.last_key_value().map_or(0, |(offset, record)| offset + u64::from(record.length))
    }
}

impl Ledger {
    fn with_log<T>(&self, path: &str, update: impl FnOnce(&mut Log) -> T) -> T {
        let mut files = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        update(files.entry(path.to_owned()).or_default())
    }

    /// Returns the paths of all known files.
    pub fn paths(&self) -> Vec<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).keys().cloned().collect()
    }

    /// Returns whether no record of a file was acknowledged.
    pub fn is_blank(&self, path: &str) -> bool {
        self.with_log(path, |log| log.acknowledged.is_empty())
    }

    /// Finds a file whose followers have not read all acknowledged bytes: `(path, bytes read, bytes
    /// acknowledged)`.
    pub fn lagging(&self) -> Option<(String, u64, u64)> {
        let files = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        files.iter().find_map(|(path, log)| {
            (log.followed < log.end()).then(|| (path.clone(), log.followed, log.end()))
        })
    }

    /// Returns the total bytes that followers have read.
    pub fn followed(&self) -> u64 {
        let files = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        files.values().map(|log| log.followed).sum()
    }

    /// Records that a follower has read the first `length` bytes, with this CRC32.
    pub fn record_followed(&self, path: &str, length: u64, crc: u32) {
        self.record_read(path, length, crc);
        self.with_log(path, |log| log.followed = log.followed.max(length));
    }

    /// Records that an operation is starting. Returns the minimum length that it must observe.
    pub fn begin(&self, operation: &Operation) -> u64 {
        match operation {
            Operation::Append { path, first, lengths, .. } => self.with_log(path, |log| {
                log.sessions.push(records(*first, lengths).collect());
                log.end()
            }),
            Operation::ReadLog { path } => self.with_log(path, |log| log.end()),
            _ => 0,
        }
    }

    /// Checks and records the outcome of an operation. `min_length` is the value that `begin` returned.
    pub fn record_outcome(
        &self,
        operation: &Operation,
        outcome: &Outcome,
        min_length: u64,
    ) -> Result<(), String> {
        match (operation, outcome) {
            (
                Operation::Append { path, first, lengths, .. },
                Outcome::Appended(offsets) | Outcome::AppendedExclusively(_, offsets),
            ) => self.with_log(path, |log| {
                if let (Outcome::AppendedExclusively(start, _), Some(last)) =
                    (outcome, offsets.iter().flatten().max())
                {
                    log.exclusive_ranges.push((*start..*last, records(*first, lengths).collect()));
                }
                for (record, offset) in records(*first, lengths).zip(offsets) {
                    let Some(offset) = *offset else { continue };
                    if offset < min_length {
                        let text = format!("{path}: {} was placed at {offset}", record.brief());
                        return Err(format!(
                            "{text}, but the file had {min_length} bytes before it was sent"
                        ));
                    }
                    if let Some(other) = log.acknowledged.insert(offset, record) {
                        let one = record.brief();
                        let other = other.brief();
                        return Err(format!("{path}: {one} and {other} were both placed at {offset}"));
                    }
                }
                Ok(())
            }),
            (Operation::ReadLog { path }, Outcome::Log { stat, bytes }) => {
                let length = (bytes.len() as u64).min(*stat);
                if length < min_length {
                    return Err(format!(
                        "{path}: {min_length} bytes were acknowledged, but stat then returned {stat} and a read {}",
                        bytes.len()
                    ));
                }
                self.record_read(path, bytes.len() as u64, crc32fast::hash(bytes));
                parse_records(path, bytes).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Records that a reader has seen the first `length` bytes, with this CRC32.
    pub fn record_read(&self, path: &str, length: u64, crc: u32) {
        self.with_log(path, |log| log.read.insert(length, crc));
    }

    /// Checks a whole file after all users have finished, and returns its number of records.
    pub fn check_file(&self, path: &str, bytes: &[u8]) -> Result<u64, String> {
        let found = parse_records(path, bytes)?;
        self.with_log(path, |log| {
            let mut offsets_by_record = BTreeMap::new();
            for (offset, record) in &found {
                if let Some(first) = offsets_by_record.insert(*record, *offset) {
                    let record = record.brief();
                    return Err(format!("{path}: {record} is there twice, at {first} and at {offset}"));
                }
            }
            for (offset, record) in &log.acknowledged {
                if offsets_by_record.get(record) != Some(offset) {
                    let actual = offsets_by_record.get(record);
                    let record = record.brief();
                    return Err(format!(
                        "{path}: {record} was acknowledged at {offset}, but is at {actual:?}"
                    ));
                }
            }
            if let Some(record) = log.refused.iter().find(|record| offsets_by_record.contains_key(record)) {
                return Err(format!("{path}: {} was refused, but is there", record.brief()));
            }
            let is_boundary = |length: u64| {
                length == bytes.len() as u64 || found.iter().any(|(offset, _)| *offset == length)
            };
            if let Some(length) = log.reported_lengths.iter().find(|length| !is_boundary(**length)) {
                return Err(format!(
                    "{path}: a conditional append was told a length of {length}, which it never had"
                ));
            }
            let mut sent: BTreeSet<Content> = BTreeSet::new();
            for session in &log.sessions {
                sent.extend(session);
                let order: Vec<u64> =
                    session.iter().filter_map(|record| offsets_by_record.get(record).copied()).collect();
                if !order.is_sorted() {
                    return Err(format!("{path}: records of one writer are out of order: {order:?}"));
                }
            }
            for (range, owner_records) in &log.exclusive_ranges {
                let other = found
                    .iter()
                    .find(|(offset, record)| range.contains(offset) && !owner_records.contains(record));
                if let Some((offset, record)) = other {
                    let record = record.brief();
                    return Err(format!(
                        "{path}: {record} is at {offset}, where another writer had exclusive access"
                    ));
                }
            }
            if let Some(unknown) = offsets_by_record.keys().find(|record| !sent.contains(record)) {
                return Err(format!("{path}: {} was never written", unknown.brief()));
            }
            // Go in order of length, so that each byte is hashed only once.
            let mut hasher = crc32fast::Hasher::new();
            let mut hashed = 0;
            for (length, crc) in &log.read {
                let added = bytes.get(hashed..*length as usize);
                hasher.update(added.unwrap_or_default());
                hashed = *length as usize;
                if added.is_none() || hasher.clone().finalize() != *crc {
                    return Err(format!(
                        "{path}: an earlier read of the first {length} bytes returned different data"
                    ));
                }
            }
            Ok(found.len() as u64)
        })
    }
}

/// Returns the records of a session.
pub fn records(first: u32, lengths: &[u32]) -> impl Iterator<Item = Content> + '_ {
    (first..).zip(lengths).map(|(number, length)| Content { number, length: *length })
}

/// Parses a file into its records and their offsets.
fn parse_records(path: &str, bytes: &[u8]) -> Result<Vec<(u64, Content)>, String> {
    let mut found = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let rest = &bytes[at..];
        let record = Content::from_header(rest).filter(|record| record.length >= 8);
        let whole = record.and_then(|record| Some((record, rest.get(..record.length as usize)?)));
        let Some((record, body)) = whole else {
            return Err(format!("{path}: there is no whole record at {at} of {}", bytes.len()));
        };
        if let Some(position) = record.first_difference(0, body) {
            return Err(format!("{path}: {} at {at} is wrong from byte {position} on", record.brief()));
        }
        found.push((at as u64, record));
        at += record.length as usize;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: &str = "/log0";

    fn append(first: u32, lengths: &[u32]) -> Operation {
        let path = PATH.to_owned();
        let lengths = lengths.to_vec();
        Operation::Append { path, first, lengths, storage: Default::default(), at_once: true, alone: false }
    }

    fn file(records: &[(u32, u32)]) -> Vec<u8> {
        let bytes = |&(number, length): &(u32, u32)| Content { number, length }.bytes(0, 1 << 20).to_vec();
        records.iter().flat_map(bytes).collect()
    }

    fn ledger() -> Ledger {
        let ledger = Ledger::default();
        let session = append(1, &[10, 20, 30]);
        let min_length = ledger.begin(&session);
        ledger
            .record_outcome(&session, &Outcome::Appended(vec![Some(0), Some(10), None]), min_length)
            .unwrap();
        ledger
    }

    #[test]
    fn ordered_log_passes_with_or_without_unacknowledged_record() {
        for records in [&[(1, 10), (2, 20)][..], &[(1, 10), (2, 20), (3, 30)]] {
            assert_eq!(ledger().check_file(PATH, &file(records)), Ok(records.len() as u64));
        }
    }

    #[test]
    fn lost_duplicated_torn_moved_or_unknown_records_are_detected() {
        let wrong = [
            &[(2, 20), (1, 10)][..],
            &[(1, 10)],
            &[(1, 10), (2, 20), (2, 20)],
            &[(1, 10), (2, 20), (3, 30), (3, 30)],
            &[(1, 10), (2, 20), (4, 9)],
        ];
        for records in wrong {
            assert!(ledger().check_file(PATH, &file(records)).is_err(), "{records:?}");
        }
        let mut torn = file(&[(1, 10), (2, 20), (3, 30)]);
        torn.pop();
        assert!(ledger().check_file(PATH, &torn).is_err());
    }

    #[test]
    fn foreign_record_in_exclusive_range_is_detected() {
        let check_log = |records| {
            let ledger = ledger();
            let exclusive = append(4, &[10, 10]);
            let min_length = ledger.begin(&exclusive);
            ledger
                .record_outcome(
                    &exclusive,
                    &Outcome::AppendedExclusively(30, vec![Some(30), Some(70)]),
                    min_length,
                )
                .unwrap();
            ledger.check_file(PATH, &file(records))
        };
        assert!(
            check_log(&[(1, 10), (2, 20), (4, 10), (3, 30), (5, 10)])
                .unwrap_err()
                .contains("exclusive access")
        );
    }

    #[test]
    fn earlier_reads_must_be_prefixes_of_the_final_file() {
        let ledger = ledger();
        let whole = file(&[(1, 10), (2, 20)]);
        let read = Operation::ReadLog { path: PATH.to_owned() };
        let min_length = ledger.begin(&read);
        let short = Outcome::Log { stat: 10, bytes: file(&[(1, 10)]) };
        assert!(ledger.record_outcome(&read, &short, min_length).is_err(), "30 bytes were acknowledged");
        let all = Outcome::Log { stat: 30, bytes: whole.clone() };
        assert_eq!(ledger.record_outcome(&read, &all, min_length), Ok(()));
        assert_eq!(ledger.check_file(PATH, &whole), Ok(2));
        ledger.record_read(PATH, 10, 7);
        assert!(ledger.check_file(PATH, &whole).is_err());
    }
}
