//! Lists the promises of a live chunkserver that those of a recovered one do not cover. It knows nothing of
//! faults: the caller decides which losses they excuse.

use cairn_core::chunkserver::promises::{
    ChunkserverPromises, Contents, LeaderPromises, Prefix, ReplicaPromises, TombstonePromise, VolumePromises,
};
use cairn_core::id::{ChunkId, ClusterId};
use cairn_core::message::{MAX_WRITER_SEQUENCES, WriterMark};
use cairn_core::payload::BLOCK_BYTES;

/// What a promise is about.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Subject {
    /// The identity or the leader's position, on the volume with this index.
    Volume(u16),
    /// A tombstone in the journal of the volume with this index.
    Tombstone(u16),
    Replica(ChunkId),
    /// The knowledge that a replica is damaged.
    Damage(ChunkId),
}

/// Returns each broken promise, and what the recovered server would do, as the end of a sentence.
pub(super) fn broken_promises(
    live: &ChunkserverPromises,
    recovered: &ChunkserverPromises,
) -> Vec<(Subject, String)> {
    let ChunkserverPromises { volumes, replicas, tombstones, leader } = live;
    let mut broken = Vec::new();
    for ((index, ids), found) in (0..).zip(volumes).zip(&recovered.volumes) {
        let VolumePromises { cluster, server, volume } = *ids;
        if (found.server, found.volume) != (server, volume)
            || ![ClusterId(0), found.cluster].contains(&cluster)
        {
            broken.push((
                Subject::Volume(index),
                format!("have {found:?} on volume {index} instead of {ids:?}"),
            ));
        }
    }
    for (&chunk, replica) in replicas {
        let subject = match replica.contents {
            Contents::Damaged { .. } => Subject::Damage(chunk),
            _ => Subject::Replica(chunk),
        };
        if let Some(text) = broken_replica(replica, recovered.replicas.get(&chunk)) {
            broken.push((subject, format!("{text} of {chunk} {}", replica.version)));
        }
    }
    for (chunk, &TombstonePromise { version, volume }) in tombstones {
        if recovered.tombstones.get(chunk).is_none_or(|found| found.version < version) {
            broken.push((Subject::Tombstone(volume), format!("lose the tombstone of {chunk} {version}")));
        }
    }
    broken.extend(broken_leader(leader, &recovered.leader));
    broken
}

fn broken_replica(live: &ReplicaPromises, recovered: Option<&ReplicaPromises>) -> Option<String> {
    let ReplicaPromises { volume, version, contents } = live;
    let Some(found) = recovered else {
        return match contents {
            Contents::Sealed { .. } => Some("lose its sealed replica".into()),
            // An absent replica votes like an empty one (chunk protocol, rule 3).
            Contents::Unsealed(prefix) if prefix.acknowledged > 0 => Some("lose its unsealed replica".into()),
            _ => None,
        };
    };
    match (contents, &found.contents) {
        (Contents::Damaged { .. }, Contents::Damaged { .. }) => None,
        // A good duplicate may take the place of a damaged replica.
        (Contents::Damaged { is_recorded }, _) => {
            (*is_recorded && found.volume == *volume).then(|| "forget the damage".into())
        }
        (_, Contents::Damaged { .. }) => {
            Some("find corruption, although no damage was injected, in its replica".into())
        }
        (Contents::Sealed { length, crc }, Contents::Sealed { length: found_length, crc: found_crc })
            if (found.version, found_length, found_crc) == (*version, length, crc) =>
        {
            None
        }
        (Contents::Sealed { .. }, _) => Some(format!("have {found:?} instead of its sealed replica")),
        (Contents::Unsealed(prefix), _) if !is_promised(prefix) => None,
        // The seal was in flight.
        (Contents::Unsealed(_), Contents::Sealed { .. }) if found.version > *version => None,
        (Contents::Unsealed(prefix), Contents::Unsealed(found_prefix)) if found.version == *version => {
            broken_prefix(prefix, found_prefix)
        }
        (Contents::Unsealed(_), _) => Some(format!("have {found:?} instead of its unsealed replica")),
    }
}

/// Returns whether an unsealed replica has acknowledged a byte or voted.
fn is_promised(prefix: &Prefix) -> bool {
    prefix.acknowledged > 0 || prefix.fence.is_some()
}

fn broken_prefix(live: &Prefix, found: &Prefix) -> Option<String> {
    let Prefix { grant, position, writer, acknowledged, length, record, crcs, sequences, fence } = live;
    if found.length < *acknowledged {
        return Some(format!("have {} bytes, but acknowledged {acknowledged}", found.length));
    }
    if fence.is_some() && found.fence != *fence {
        return Some(format!("have the fence {:?} instead of {fence:?} on its replica", found.fence));
    }
    if (&found.grant, found.position, found.writer) != (grant, *position, *writer) {
        return Some("have another grant, position or writer in its replica".into());
    }
    // At different lengths, only the whole blocks are comparable.
    let whole_blocks = (acknowledged / BLOCK_BYTES) as usize;
    let has_same_bytes = if found.length == *length {
        (&found.crcs, found.record) == (crcs, *record)
    } else {
        found.crcs.get(..whole_blocks) == crcs.get(..whole_blocks)
    };
    if !has_same_bytes {
        return Some("have other checksums or another last record in its replica".into());
    }
    // A vote reports only the latest writers (chunk protocol, rule 15).
    let mut reported: Vec<&WriterMark> =
        sequences.iter().filter(|batch| batch.end <= *acknowledged).collect();
    reported.sort_by_key(|batch| batch.end);
    let is_kept = |batch: &WriterMark| {
        found
            .sequences
            .iter()
            .any(|other| other == batch || other.writer == batch.writer && other.number > batch.number)
    };
    let lost = reported.into_iter().rev().take(MAX_WRITER_SEQUENCES).find(|batch| !is_kept(batch))?;
    Some(format!("forget {lost:?} in its replica"))
}

fn broken_leader(live: &LeaderPromises, found: &LeaderPromises) -> Option<(Subject, String)> {
    let LeaderPromises { position, lineage, written } = *live;
    let (written, volume) = written?;
    let has_reached = found.position.is_some_and(|found| {
        (found.run, found.began) == (written.run, written.began) && found.index >= written.index
    });
    let text = if !has_reached {
        format!("report the leader's position as {:?}, but has recorded {written:?}", found.position)
    } else if found.position == position && lineage.is_some() && found.lineage != lineage {
        format!("report the leader's lineage as {:?} instead of {lineage:?}", found.lineage)
    } else {
        return None;
    };
    Some((Subject::Volume(volume), text))
}

#[cfg(test)]
mod tests {
    use cairn_core::id::{ChunkVersion, Durability, ServerId, VolumeId, WriterId};
    use cairn_core::message::{Grant, Lineage, LogPosition};
    use cairn_core::time::UnixMs;

    use super::*;

    const UNSEALED: ChunkId = ChunkId(1);
    const SEALED: ChunkId = ChunkId(2);
    const DAMAGED: ChunkId = ChunkId(3);
    const ABSENT: ChunkId = ChunkId(4);
    const VERSION: ChunkVersion = ChunkVersion(1);
    const POSITION: LogPosition = LogPosition { run: 2, began: UnixMs(5), index: 9 };

    type Edit = fn(&mut ChunkserverPromises);

    /// Returns a server with one promise of each kind. Its unsealed replica has acknowledged one of two
    /// blocks.
    fn server() -> ChunkserverPromises {
        let grant = Grant {
            cluster: ClusterId(1),
            chunk: UNSEALED,
            version: VERSION,
            members: Vec::new(),
            addresses: Vec::new(),
            replication: 3,
            quorum: 2,
            durability: Durability::Sync,
            capacity: 4 * BLOCK_BYTES,
            tokens: Default::default(),
        };
        let batch = |n| WriterMark { writer: WriterId(n), number: 1, end: n * BLOCK_BYTES };
        let prefix = Prefix {
            grant,
            position: 0,
            writer: WriterId(1),
            acknowledged: BLOCK_BYTES,
            length: 2 * BLOCK_BYTES,
            record: 2,
            crcs: vec![11, 12],
            sequences: vec![batch(1), batch(2)],
            fence: Some(VERSION),
        };
        let replicas = [
            (UNSEALED, Contents::Unsealed(prefix)),
            (SEALED, Contents::Sealed { length: 10, crc: 13 }),
            (DAMAGED, Contents::Damaged { is_recorded: true }),
        ];
        let lineage = Some(Lineage { accepted: None, changed: UnixMs(6) });
        ChunkserverPromises {
            volumes: vec![VolumePromises { cluster: ClusterId(1), server: ServerId(2), volume: VolumeId(3) }],
            replicas: replicas
                .map(|(chunk, contents)| (chunk, ReplicaPromises { volume: 0, version: VERSION, contents }))
                .into(),
            tombstones: [(ABSENT, TombstonePromise { version: VERSION, volume: 0 })].into(),
            leader: LeaderPromises { position: Some(POSITION), lineage, written: Some((POSITION, 0)) },
        }
    }

    fn replica(server: &mut ChunkserverPromises, chunk: ChunkId) -> &mut ReplicaPromises {
        server.replicas.get_mut(&chunk).unwrap()
    }

    fn prefix(server: &mut ChunkserverPromises) -> &mut Prefix {
        let Contents::Unsealed(prefix) = &mut replica(server, UNSEALED).contents else {
            panic!("it is unsealed")
        };
        prefix
    }

    fn broken_by(edit: Edit) -> Vec<Subject> {
        let mut recovered = server();
        edit(&mut recovered);
        broken_promises(&server(), &recovered).into_iter().map(|(subject, _)| subject).collect()
    }

    #[test]
    fn each_forgotten_promise_is_reported_with_its_subject() {
        let cases: &[(Subject, Edit)] = &[
            (Subject::Volume(0), |server| server.volumes[0].volume = VolumeId(4)),
            (Subject::Volume(0), |server| server.volumes[0].cluster = ClusterId(0)),
            (Subject::Tombstone(0), |server| server.tombstones.clear()),
            (Subject::Volume(0), |server| {
                server.leader.position = Some(LogPosition { index: 8, ..POSITION })
            }),
            (Subject::Volume(0), |server| server.leader.lineage = None),
            (Subject::Replica(SEALED), |server| server.replicas.retain(|chunk, _| *chunk != SEALED)),
            (Subject::Replica(SEALED), |server| replica(server, SEALED).version = ChunkVersion(2)),
            (Subject::Replica(UNSEALED), |server| server.replicas.retain(|chunk, _| *chunk != UNSEALED)),
            (Subject::Replica(UNSEALED), |server| prefix(server).length = BLOCK_BYTES - 1),
            (Subject::Replica(UNSEALED), |server| prefix(server).fence = None),
            (Subject::Replica(UNSEALED), |server| prefix(server).position = 1),
            (Subject::Replica(UNSEALED), |server| prefix(server).crcs[1] = 0),
            (Subject::Replica(UNSEALED), |server| prefix(server).sequences.clear()),
            (Subject::Damage(DAMAGED), |server| {
                replica(server, DAMAGED).contents = Contents::Sealed { length: 1, crc: 1 };
            }),
        ];
        for (case, (subject, edit)) in cases.iter().enumerate() {
            assert_eq!(broken_by(*edit), [*subject], "case {case}");
        }
    }

    #[test]
    fn work_in_flight_may_be_lost_or_completed() {
        let cases: &[Edit] = &[
            |server| {
                let prefix = prefix(server);
                prefix.length = BLOCK_BYTES;
                prefix.crcs.pop();
                prefix.sequences.pop();
            },
            |server| {
                let contents = Contents::Sealed { length: 1, crc: 1 };
                *replica(server, UNSEALED) =
                    ReplicaPromises { volume: 0, version: ChunkVersion(2), contents };
            },
            |server| server.leader.position = Some(LogPosition { index: 10, ..POSITION }),
        ];
        for (case, edit) in cases.iter().enumerate() {
            assert_eq!(broken_by(*edit), [], "case {case}");
        }
    }
}
