//! Recovery at startup: rebuilds the chunkserver's state from its volumes, from their identities to the data
//! of each unsealed replica.

mod journal;
mod redo;
mod scan;
mod tail;
mod unquarantine;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use self::scan::{Phase, Recovery};
use super::context::Context;
use super::event::Event;
use super::out::Then;
use super::quarantine::Quarantine;
use super::store::Store;
use super::volume::identity::Identity;
use super::volume::{Volume, names};
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::reached;

/// The volumes that are still being recovered.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Recoveries {
    volumes: BTreeMap<u16, Box<Recovery>>,
}

/// How a volume's recovery ended.
pub(super) enum RecoveryEnd {
    /// The volume is in service.
    Ready,
    /// The volume takes no writes. The caller installs its sealed replicas with [`Recovery::install_read_only`].
    ReadOnly(Box<Recovery>),
    /// The volume cannot be used.
    Failed,
}

impl Recoveries {
    /// Returns whether every volume has either recovered or failed.
    pub(super) fn has_recovered(&self) -> bool {
        self.volumes.is_empty()
    }

    /// Starts recovery by reading the identity of every volume.
    pub(super) fn start_recovery(&mut self, cx: &mut Context) {
        for volume in 0..cx.setup.volumes {
            self.volumes.insert(volume, Box::default());
            let path = DiskPath::new(volume, names::IDENTITY);
            recovery_disk(cx, volume, 0, DiskRequest::Read { path, offset: 0, length: 4096 });
        }
    }

    pub(super) fn on_recovery(
        &mut self,
        cx: &mut Context,
        store: &mut Store,
        quarantine: &mut Quarantine,
        index: u16,
        tag: u64,
        result: DiskResult,
    ) -> Option<RecoveryEnd> {
        let mut recovery = self.volumes.remove(&index)?;
        match recovery.recovery_step(cx, store, quarantine, index, tag, result) {
            Ok(true) => {
                recovery.finish_recovery(cx, store, quarantine, index);
                Some(RecoveryEnd::Ready)
            }
            Ok(false) => {
                self.volumes.insert(index, recovery);
                self.pass_barrier(cx, store, quarantine);
                None
            }
            Err(DiskError::ReadOnly(why)) if recovery.has_read_all() => {
                recovery.serve_sealed(cx, store, index, &why);
                Some(RecoveryEnd::ReadOnly(recovery))
            }
            Err(error) => {
                reached!("recovery.failed");
                cx.fail_volume(index, "it can't be recovered", &error);
                Some(RecoveryEnd::Failed)
            }
        }
    }

    /// Continues if all volumes have reached a phase in which they wait for each other.
    pub(super) fn pass_barrier(&mut self, cx: &mut Context, store: &mut Store, quarantine: &mut Quarantine) {
        let have_reached =
            |phase| !self.volumes.is_empty() && self.volumes.values().all(|r| r.phase == phase);
        if have_reached(Phase::Waiting) {
            self.compare_identities(cx, store, quarantine);
        } else if have_reached(Phase::Listed) {
            self.find_duplicates(cx, store, quarantine);
        }
    }

    /// Tells each volume which of its chunks another volume has too, and continues with the sidecars.
    fn find_duplicates(&mut self, cx: &mut Context, store: &mut Store, quarantine: &mut Quarantine) {
        let mut chunks: Vec<ChunkId> = self.volumes.values().flat_map(|r| r.files.keys().copied()).collect();
        chunks.sort_unstable();
        let repeated: Vec<ChunkId> = chunks.windows(2).filter(|it| it[0] == it[1]).map(|it| it[0]).collect();
        for (index, r) in &mut self.volumes {
            r.duplicated = repeated.iter().copied().filter(|chunk| r.files.contains_key(chunk)).collect();
            r.read_sidecars(cx, store, quarantine, *index);
        }
    }

    /// Checks that all volumes belong to the same server, and formats the blank ones.
    fn compare_identities(&mut self, cx: &mut Context, store: &mut Store, quarantine: &mut Quarantine) {
        let known: Vec<(u16, Identity)> =
            self.volumes.iter().filter_map(|(index, r)| Some((*index, r.identity?))).collect();
        for (i, (index, identity)) in known.iter().enumerate() {
            if let Some((other, _)) = known[..i].iter().find(|(_, o)| o.volume == identity.volume) {
                reached!("recovery.copied_volume");
                let text = format!(
                    "volumes {other} and {index} are copies of {}, and neither knows what the other has \
            acknowledged; remove one of them from the configuration",
                    identity.volume
                );
                return cx.out.halt(text, true);
            }
            let other_server = cx.server.0 != 0 && identity.server != cx.server;
            let other_cluster =
                cx.cluster.0 != 0 && identity.cluster.0 != 0 && identity.cluster != cx.cluster;
            if other_server || other_cluster {
                reached!("recovery.foreign_volume");
                let text = format!(
                    "volume {index} belongs to {} of {}, another one here to {} of {}; give each chunkserver its own directories",
                    identity.server, identity.cluster, cx.server, cx.cluster
                );
                return cx.out.halt(text, true);
            }
            cx.server = identity.server;
            if identity.cluster.0 != 0 {
                cx.cluster = identity.cluster;
            }
        }
        if let Some(certified) = cx.setup.certified.filter(|id| cx.server.0 != 0 && *id != cx.server) {
            let text = format!(
                "the volumes here belong to {}, but this chunkserver's certificate is for {certified}: \
            use the directories of {certified}, or have {} join the cluster again",
                cx.server, cx.server
            );
            return cx.out.halt(text, true);
        }
        if cx.server.0 == 0 {
            let unreadable = store.volumes.failures().next().map(|(_, why)| {
                format!(
                    "{why}. The other volumes are blank, so it is unknown which server this is: make the \
            volume readable, or remove it from the configuration to start as a new server"
                )
            });
            if let Some(text) = unreadable.filter(|_| cx.setup.certified.is_none()) {
                return cx.out.halt(text, true);
            }
            let drawn = ServerId(cx.rng.u64() | 1);
            cx.server = cx.setup.certified.unwrap_or(drawn);
        }
        for (index, mut r) in core::mem::take(&mut self.volumes) {
            match r.identity {
                Some(identity) => {
                    store.volumes[index].set_identity(identity);
                    r.read_root(cx, index);
                }
                None => r.format(cx, store, quarantine, index),
            }
            self.volumes.insert(index, r);
        }
    }

    /// Starts the session with the master once every volume has either recovered or failed.
    pub(super) fn check_recovered(&mut self, cx: &mut Context, store: &Store) {
        if !self.volumes.is_empty() || store.volumes.iter().any(Volume::is_starting) {
            return;
        }
        if !store.volumes.iter().any(Volume::serves) {
            return cx.out.halt("none of the volumes can be used; see the messages above", true);
        }
        cx.emit(Event::Recovered);
    }
}

fn recovery_disk(cx: &mut Context, volume: u16, tag: u64, request: DiskRequest) {
    cx.out.disk(request, Then::Recovery { volume, tag });
}
