//! Enforces `require_encryption`: no data may reach a plain volume.

use alloc::format;
use alloc::string::String;

use super::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::servers::Registration;
use cairn_core_types::config::ms;
use cairn_core_types::message::{VolumeCondition, VolumeStatus};
use cairn_core_types::reached;

/// Returns the reason to decline a chunkserver with a volume that is not known to be encrypted.
pub(crate) fn has_plain_volume(cx: &Context, registration: &Registration) -> Option<String> {
    if !cx.access.requires_encryption() {
        return None;
    }
    let is_plain = |volume: &VolumeStatus| match volume.encryption {
        Some(encryption) => !encryption.is_encrypted(),
        // Such a volume returns only with a new process, which registers again.
        None => !matches!(volume.condition, Some(VolumeCondition::Missing | VolumeCondition::Failed)),
    };
    let index = registration.volumes.iter().position(is_plain)?;
    reached!("servers.plain_volume");
    Some(match registration.volumes[index].encryption {
        Some(_) => format!(
            "this cluster requires encryption, and volume {index} of this chunkserver is not encrypted: give \
            it a key and empty directories, or set `encryption_declared` if its disks encrypt by other means"
        ),
        None => "this cluster requires encryption, which a chunkserver of this release does not report: \
            upgrade it"
            .into(),
    })
}

/// The open chunks that a leader has inherited. An earlier leader, without the requirement, may have granted
/// them to plain volumes, and their pipelines need no master.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct InheritedGrants {
    are_checked: bool,
}

impl InheritedGrants {
    /// Seals those with a replica on a chunkserver that this leader has not admitted. Chunkservers get half a
    /// lease to register, and the fences have the other half to arrive.
    pub(crate) fn seal_unverified(&mut self, cx: &Context, cluster: &Cluster, out: &mut Outbox) {
        if self.are_checked
            || !cx.access.requires_encryption()
            || cx.has_led_for_less_than(ms(cx.config.lease_ms / 2))
        {
            return;
        }
        self.are_checked = true;
        // After a restore, the granted servers may have passed the chunk on, and would seal it as empty.
        let uploads =
            cx.catalog.open_upload_chunks().filter(|chunk| !cx.catalog.predates_accepted_backup(*chunk));
        for chunk in uploads.chain(cx.catalog.open_tails().map(|(_, chunk)| chunk)) {
            let mut replicas = cx.catalog.open_chunk(chunk).into_iter().flat_map(|open| &open.members);
            if replicas.any(|replica| cluster.servers.by_id(replica.server).is_none()) {
                out.request_seal(chunk);
            }
        }
    }
}
