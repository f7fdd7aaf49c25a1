//! Rebuilds the state of a volume's unsealed replicas, tombstones and damage from its journal records.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

use super::{Record, writer_sequences_record};
use crate::stream::dedup::WriterSequences;
use cairn_core_types::id::{BootId, ChunkId, ChunkVersion, SessionId, WriterId};
use cairn_core_types::message::{Grant, SealedChunk};

/// The replayed state of one unsealed replica.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Replayed {
    pub(crate) grant: Grant,
    pub(crate) position: u8,
    pub(crate) writer: WriterId,
    pub(crate) length: u64,
    pub(crate) record: u64,
    pub(crate) crcs: Vec<u32>,
    pub(crate) fence: Option<ChunkVersion>,
    pub(crate) marks: WriterSequences,
    /// Journaled data that the chunk file may lack, by offset.
    pub(crate) pieces: Vec<(u64, Bytes)>,
    /// The seal, if the journal recorded one.
    pub(crate) sealed: Option<SealedChunk>,
}

impl Replayed {
    /// Returns records that reproduce this state when replayed.
    pub(crate) fn records(&self) -> Vec<Record> {
        let chunk = self.grant.chunk;
        let version = self.grant.version;
        let grant = self.grant.clone();
        let position = self.position;
        let writer = self.writer;
        let mut records = alloc::vec![Record::Opened { grant, position, writer }];
        records.extend(writer_sequences_record(chunk, &self.marks));
        records.extend(self.pieces.iter().map(|(offset, bytes)| {
            let offset = *offset;
            let bytes = bytes.clone();
            Record::Bytes { chunk, version, offset, bytes }
        }));
        let length = self.length;
        let record = self.record;
        let crcs = self.crcs.clone();
        records.push(Record::Ready { chunk, version, length, record, first_block: 0, crcs });
        records.extend(self.fence.map(|fence| Record::Fenced { chunk, fence }));
        records.extend(self.sealed.map(|sealed| Record::Sealed { sealed }));
        records
    }

    /// Returns whether writing the journaled data into a file of `length` bytes leaves no hole.
    pub(crate) fn leaves_no_hole(&self, length: u64) -> bool {
        let mut end = length;
        self.pieces.iter().all(|(offset, bytes)| {
            let leaves_no_hole = *offset <= end;
            end = end.max(offset + bytes.len() as u64);
            leaves_no_hole
        })
    }
}

/// The state that results from replaying a journal.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Replay {
    pub(crate) replicas: BTreeMap<ChunkId, Replayed>,
    pub(crate) tombstones: BTreeMap<ChunkId, (ChunkVersion, SessionId)>,
    pub(crate) damaged: BTreeMap<ChunkId, ChunkVersion>,
    /// The machine boot during which the journal file was created.
    pub(crate) begun: Option<BootId>,
}

impl Replay {
    /// Returns records that reproduce this state when replayed.
    pub(crate) fn records(&self) -> Vec<Record> {
        let mut records: Vec<Record> = self.replicas.values().flat_map(Replayed::records).collect();
        for (chunk, (version, session)) in &self.tombstones {
            records.push(Record::Tombstone { chunk: *chunk, version: *version, session: *session });
        }
        for (chunk, version) in &self.damaged {
            records.push(Record::Damaged { chunk: *chunk, version: *version });
        }
        records
    }

    pub(crate) fn apply(&mut self, record: Record) {
        match record {
            Record::Opened { grant, position, writer } => {
                let has_same_version =
                    self.replicas.get(&grant.chunk).is_some_and(|r| r.grant.version == grant.version);
                if !has_same_version {
                    let replayed = Replayed {
                        grant,
                        position,
                        writer,
                        length: 0,
                        record: 0,
                        crcs: Vec::new(),
                        fence: None,
                        marks: WriterSequences::default(),
                        pieces: Vec::new(),
                        sealed: None,
                    };
                    self.replicas.insert(replayed.grant.chunk, replayed);
                }
            }
            Record::Ready { chunk, version, length, record, first_block, crcs } => {
                let Some(replica) = self.replicas.get_mut(&chunk).filter(|r| r.grant.version == version)
                else {
                    return;
                };
                if length >= replica.length && first_block as usize <= replica.crcs.len() {
                    replica.crcs.truncate(first_block as usize);
                    replica.crcs.extend(crcs);
                    replica.length = length;
                    replica.record = record;
                }
            }
            Record::Fenced { chunk, fence } => {
                if let Some(replica) = self.replicas.get_mut(&chunk) {
                    replica.fence = replica.fence.max(Some(fence));
                }
            }
            Record::Tombstone { chunk, version, session } => {
                self.tombstones.insert(chunk, (version, session));
            }
            Record::Damaged { chunk, version } => {
                self.damaged.insert(chunk, version);
            }
            Record::Begun { boot } => self.begun = Some(boot),
            Record::Marks { chunk, marks } => {
                if let Some(replica) = self.replicas.get_mut(&chunk) {
                    replica.marks.record(&marks);
                }
            }
            Record::Bytes { chunk, version, offset, bytes } => {
                if let Some(replica) = self.replicas.get_mut(&chunk).filter(|r| r.grant.version == version) {
                    replica.pieces.push((offset, bytes));
                }
            }
            Record::Sealed { sealed } => {
                if let Some(replica) = self.replicas.get_mut(&sealed.chunk) {
                    replica.sealed = Some(sealed).filter(|sealed| sealed.length == replica.length);
                }
            }
            Record::Forget { chunk } => {
                self.replicas.remove(&chunk);
                self.damaged.remove(&chunk);
            }
        }
    }
}
