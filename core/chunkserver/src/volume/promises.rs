//! Classifies a volume's state as durable or volatile: see the crate's `promises.rs`.

use super::Volume;
use super::identity::Identity;
use cairn_core_types::id::{ClusterId, ServerId, VolumeId};

/// The ids under which a volume's replicas are granted and reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumePromises {
    /// 0 until the volume has recorded its cluster.
    pub cluster: ClusterId,
    pub server: ServerId,
    pub volume: VolumeId,
}

impl Volume {
    pub(crate) fn promises(&self) -> VolumePromises {
        let Volume {
            identity: Identity { cluster, server, volume },
            // Volatile: each process tries the disk again.
            state: _,
            is_hung: _,
            fault: _,
            adopting: _,
            // Volatile: measured again.
            space: _,
            files: _,
            inodes_used: _,
            inodes_used_at_poll: _,
            written: _,
            written_at_poll: _,
            // Volatile: recovery lists the directories.
            leftovers: _,
            dirs: _,
            has_lost_directory: _,
            quarantined: _,
            quarantine_number: _,
        } = *self;
        VolumePromises { cluster, server, volume }
    }
}
