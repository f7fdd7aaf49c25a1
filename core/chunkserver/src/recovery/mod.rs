//! Recovery at startup: rebuilds the chunkserver's state from its volumes, from their identities to the data
//! of each unsealed replica.

mod journal;
mod redo;
mod scan;
mod unquarantine;
mod verify;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use self::scan::{Phase, Recovery};
use super::context::Context;
use super::event::Event;
use super::out::Continuation;
use super::quarantine::Quarantine;
use super::store::Store;
use super::volume::identity::Identity;
use super::volume::{Volume, names};
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::invariant::Violation;
use cairn_core_types::reached;

/// The volumes that are still being recovered.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Recoveries {
    volumes: BTreeMap<u16, Box<Recovery>>,
}

/// The components that recovery fills with what it finds.
pub(super) struct RecoveryContext<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) store: &'a mut Store,
    pub(super) quarantine: &'a mut Quarantine,
}

/// How a volume's recovery ended.
pub(super) enum RecoveryEnd {
    /// The volume is in service.
    Ready,
    /// The volume takes no writes. The caller installs its sealed replicas with
    /// [`Recovery::install_read_only`].
    ReadOnly(Box<Recovery>),
    /// The volume cannot be used.
    Failed,
}

impl Recoveries {
    /// Returns whether every volume has either recovered or failed.
    pub(super) fn has_recovered(&self) -> bool {
        self.volumes.is_empty()
    }

    /// Returns whether a volume is being recovered, and has turned out to be formatted.
    pub(super) fn has_read_identity(&self, volume: u16) -> bool {
        self.volumes.get(&volume).is_some_and(|recovery| recovery.identity.is_some())
    }

    /// Starts recovery by reading the identity of every volume.
    pub(super) fn start_recovery(&mut self, cx: &mut Context) {
        for volume in 0..cx.setup.volumes {
            self.volumes.insert(volume, Box::default());
            let path = DiskPath::new(volume, names::IDENTITY);
            start_disk_op(cx, volume, 0, DiskRequest::Read { path, offset: 0, length: 4096 });
        }
    }

    pub(super) fn on_recovery(
        &mut self,
        env: &mut RecoveryContext,
        volume: u16,
        tag: u64,
        result: DiskResult,
    ) -> Option<RecoveryEnd> {
        // The volume may have failed while several reads were in flight.
        let mut recovery = self.volumes.remove(&volume)?;
        match recovery.recovery_step(env, volume, tag, result) {
            Ok(true) => match recovery.finish_recovery(env, volume) {
                Ok(()) => Some(RecoveryEnd::Ready),
                Err(error) => Some(fail(env.cx, volume, &error)),
            },
            Ok(false) => {
                self.volumes.insert(volume, recovery);
                self.pass_barrier(env);
                None
            }
            Err(DiskError::ReadOnly(reason)) if recovery.has_read_all() => {
                recovery.serve_sealed(env.cx, env.store, volume, &reason);
                Some(RecoveryEnd::ReadOnly(recovery))
            }
            Err(error) => Some(fail(env.cx, volume, &error)),
        }
    }

    /// Ends a volume's recovery with an error. The results of its operations in flight are ignored.
    pub(super) fn abandon(
        &mut self,
        cx: &mut Context,
        volume: u16,
        error: &DiskError,
    ) -> Option<RecoveryEnd> {
        self.volumes.remove(&volume).map(|_| fail(cx, volume, error))
    }

    /// Continues if all volumes have reached a phase in which they wait for each other.
    pub(super) fn pass_barrier(&mut self, env: &mut RecoveryContext) {
        let have_reached =
            |phase| !self.volumes.is_empty() && self.volumes.values().all(|recovery| recovery.phase == phase);
        if have_reached(Phase::Waiting) {
            self.compare_identities(env);
        } else if have_reached(Phase::Listed) {
            self.find_duplicates(env);
        }
    }

    /// Tells each volume which of its chunks another volume has too, and continues with the sidecars.
    fn find_duplicates(&mut self, env: &mut RecoveryContext) {
        let mut chunks: Vec<ChunkId> =
            self.volumes.values().flat_map(|recovery| recovery.files.keys().copied()).collect();
        chunks.sort_unstable();
        let repeated: Vec<ChunkId> =
            chunks.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect();
        for (volume, recovery) in &mut self.volumes {
            recovery.duplicated =
                repeated.iter().copied().filter(|chunk| recovery.files.contains_key(chunk)).collect();
            recovery.read_sidecars(env, *volume);
        }
    }

    /// Checks that all volumes belong to the same server, and formats the blank ones.
    fn compare_identities(&mut self, env: &mut RecoveryContext) {
        let known: Vec<(u16, Identity)> = self
            .volumes
            .iter()
            .filter_map(|(volume, recovery)| Some((*volume, recovery.identity?)))
            .collect();
        for (i, (volume, identity)) in known.iter().enumerate() {
            if let Some((other, _)) = known[..i].iter().find(|(_, earlier)| earlier.volume == identity.volume)
            {
                reached!("recovery.copied_volume");
                let text = format!(
                    "volumes {other} and {volume} are copies of {}, and neither knows what the other has \
            acknowledged; remove one of them from the configuration",
                    identity.volume
                );
                return env.cx.out.fail(text);
            }
            let other_server = env.cx.server.non_zero().is_some_and(|own| own != identity.server);
            let other_cluster = env
                .cx
                .cluster
                .non_zero()
                .zip(identity.cluster.non_zero())
                .is_some_and(|(own, found)| own != found);
            if other_server || other_cluster {
                reached!("recovery.foreign_volume");
                let text = format!(
                    "volume {volume} belongs to {} of {}, another one here to {} of {}; give each chunkserver its own directories",
                    identity.server, identity.cluster, env.cx.server, env.cx.cluster
                );
                return env.cx.out.fail(text);
            }
            env.cx.server = identity.server;
            if let Some(cluster) = identity.cluster.non_zero() {
                env.cx.cluster = cluster;
            }
        }
        if let Some(certified) =
            env.cx.setup.certified.filter(|id| env.cx.server.non_zero().is_some_and(|own| own != *id))
        {
            let text = format!(
                "the volumes here belong to {}, but this chunkserver's certificate is for {certified}: \
            use the directories of {certified}, or have {} join the cluster again",
                env.cx.server, env.cx.server
            );
            return env.cx.out.fail(text);
        }
        if env.cx.server.non_zero().is_none() {
            let unreadable = env.store.volumes.failures().next().map(|(_, reason)| {
                format!(
                    "{reason}. The other volumes are blank, so it is unknown which server this is: make the \
            volume readable, or remove it from the configuration to start as a new server"
                )
            });
            if env.cx.setup.certified.is_none()
                && let Some(text) = unreadable
            {
                return env.cx.out.fail(text);
            }
            let random_id = ServerId(env.cx.rng.u64() | 1);
            env.cx.server = env.cx.setup.certified.unwrap_or(random_id);
        }
        for (volume, mut recovery) in core::mem::take(&mut self.volumes) {
            match recovery.identity {
                Some(identity) => {
                    env.store.volumes[volume].set_identity(identity);
                    recovery.read_root(env.cx, volume);
                }
                None => recovery.format(env, volume),
            }
            self.volumes.insert(volume, recovery);
        }
    }

    /// Starts the session with the master once every volume has either recovered or failed.
    pub(super) fn check_recovered(&mut self, cx: &mut Context, store: &Store) {
        if !self.volumes.is_empty() || store.volumes.iter().any(Volume::is_starting) {
            return;
        }
        if store.volumes.failures().count() == usize::from(cx.setup.volumes) {
            return cx.out.fail("none of the volumes can be used; see the messages above");
        }
        cx.emit(Event::Recovered);
    }
}

fn fail(cx: &mut Context, volume: u16, error: &DiskError) -> RecoveryEnd {
    reached!("recovery.failed");
    cx.fail_volume(volume, "it can't be recovered", error);
    RecoveryEnd::Failed
}

/// Raises the alarm, and returns the error that ends the volume's recovery before it changes another file.
fn abandon(cx: &mut Context, violation: Violation) -> DiskError {
    cx.report_violation(violation);
    DiskError::Io("an invariant was violated".into())
}

fn start_disk_op(cx: &mut Context, volume: u16, tag: u64, request: DiskRequest) {
    cx.out.disk(request, Continuation::Recovery { volume, tag });
}
