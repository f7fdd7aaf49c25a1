//! Checks that a chunk's version only increases, and that its seal never changes (invariant 4).

use std::collections::BTreeMap;

use cairn_core::id::{ChunkId, ChunkVersion};
use cairn_core::master::Master;
use cairn_core::message::{MasterReply, Message, SealedChunk, ToServer};

use crate::cluster::Cluster;
use crate::cluster::masters::{Term, term_of};
use crate::violation::Violations;

const NAME: &str = "versions";

#[derive(Default)]
struct State {
    granted: BTreeMap<ChunkId, ChunkVersion>,
    sealed: BTreeMap<ChunkId, SealedChunk>,
}

impl State {
    fn on_sealed(&mut self, sealed: &SealedChunk, violations: &Violations) {
        let first = self.sealed.entry(sealed.chunk).or_insert(*sealed);
        if first != sealed {
            violations.add(NAME, format!("sealed as {first:?}, and again as {sealed:?}"));
        }
        if let Some(granted) = self.granted.get(&sealed.chunk)
            && *granted >= sealed.version
        {
            violations.add(
                NAME,
                format!("{} was granted at {granted} and sealed at {}", sealed.chunk, sealed.version),
            );
        }
    }
}

/// Tracks every grant and seal, and the applied log index.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let mut state = State::default();
    let violations_handle = violations.clone();
    cluster.world.observe_messages(move |_, _, _, message| match message {
        Message::MasterReply {
            result: Ok(MasterReply::Grant(grant) | MasterReply::Tail { grant, .. }),
            ..
        } => {
            let latest_version = state.granted.entry(grant.chunk).or_insert(grant.version);
            // Responses can be reordered, so compare versions with the seal and not with each other.
            *latest_version = grant.version.max(*latest_version);
            if let Some(sealed) = state.sealed.get(&grant.chunk)
                && grant.version > sealed.version
            {
                violations_handle
                    .add(NAME, format!("{} was granted at {} after {sealed:?}", grant.chunk, grant.version));
            }
        }
        Message::MasterReply { result: Ok(MasterReply::Sealed(sealed)), .. }
        | Message::ToServer(ToServer::Seal { sealed, .. } | ToServer::Copy { sealed, .. }) => {
            state.on_sealed(sealed, &violations_handle);
        }
        _ => {}
    });
    let violations_handle = violations.clone();
    let mut applied = 0;
    let mut term = Term::default();
    let mut was_ready = false;
    cluster.world.observe_master(move |_, master: &Master| {
        let ready = master.is_ready() && master.raft_status().leads && term_of(master) >= term;
        // A recovering or deposed master has applied less. Once a master serves, it must have applied
        // everything that was ever applied.
        if ready {
            // The leader of abandoned masters may have applied records that the accepted history lacks.
            if std::mem::replace(&mut term, term_of(master)).0 != term.0 {
                applied = 0;
            }
            let index = master.applied_index();
            if index < applied {
                violations_handle.add(
                    NAME,
                    format!("the log went back from {applied} to {index}; ready before: {was_ready}"),
                );
            }
            applied = index;
        }
        was_ready = ready;
    });
}
