//! Describes the fault tolerance of erasure-coded data, now and after a drain.

use std::collections::BTreeMap;

use cairn_common::output;
use cairn_core::id::ServerId;
use cairn_core::master::{code_for, fits_racks};
use cairn_core::message::{ClusterStatus, ColdStatus, FaultTolerance, Medium, ServerStatus};
use runtime_real::status::counted;

/// Formats a fault tolerance, such as `survives the loss of any 2 chunkservers, or of 1 rack`.
pub(super) fn survives(FaultTolerance { servers, racks }: FaultTolerance) -> String {
    match (servers, racks) {
        (0, _) => "does not survive the loss of another chunkserver".to_owned(),
        (_, 0) => format!("survives the loss of any {}", counted(servers.into(), "chunkserver")),
        _ => format!(
            "survives the loss of any {}, or of {}",
            counted(servers.into(), "chunkserver"),
            counted(racks.into(), "rack")
        ),
    }
}

/// Describes what the existing stripes survive, compared with their guarantee. Returns `None` if there are no
/// stripes, or if the master is too old to report it.
pub(super) fn describe_stripes(cold: &ColdStatus) -> Option<String> {
    let guaranteed = cold.guaranteed?;
    let Some(tolerance) = cold.tolerance else {
        return Some("has a fault tolerance that the master is still computing".to_owned());
    };
    let mut text = survives(tolerance);
    if tolerance.servers < guaranteed.servers {
        text.push_str(&format!(" (it should survive {})", guaranteed.servers));
    }
    if tolerance.racks < guaranteed.racks {
        text.push_str("; the loss of a rack would destroy some of it");
    }
    Some(text)
}

fn eligible_servers(status: &ClusterStatus) -> impl Iterator<Item = &ServerStatus> {
    let has_disk =
        |server: &ServerStatus| server.volumes.iter().any(|volume| volume.medium != Some(Medium::Ram));
    status.servers.iter().filter(move |server| server.live && !server.draining && has_disk(server))
}

fn servers_per_rack<'a>(servers: impl Iterator<Item = &'a ServerStatus>) -> Vec<usize> {
    let mut racks: BTreeMap<&str, usize> = BTreeMap::new();
    servers.for_each(|server| *racks.entry(&server.rack).or_default() += 1);
    racks.into_values().collect()
}

/// Returns a clause such as `; they are then encoded as 2+2`, if a code fits the remaining chunkservers.
pub(super) fn reencoding_clause(status: &ClusterStatus, drained: ServerId) -> String {
    let racks = servers_per_rack(eligible_servers(status).filter(|server| server.server != drained));
    code_for(&racks).map(|code| format!("; they are then encoded as {code}")).unwrap_or_default()
}

/// Returns why a drain needs `--force`, if the remaining racks cannot hold the existing stripes.
pub(super) fn rack_objection(status: &ClusterStatus, drained: ServerId) -> Option<String> {
    let address = &eligible_servers(status).find(|server| server.server == drained)?.address;
    let remaining = || eligible_servers(status).filter(|server| server.server != drained);
    let cold = status.cold.as_ref()?;
    let racks = servers_per_rack(remaining());
    let code = cold.codes.iter().rfind(|code| !fits_racks(**code, &racks))?;
    Some(format!(
        "without {address} the racks have {} chunkservers, and {code} stripes would not survive the loss of a rack: their chunks return to \
         replicas, which takes up to {} more, and {} are free there{}",
        racks.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
        output::size(cold.saved_bytes),
        output::size(remaining().map(|server| server.free_bytes).fold(0, u64::saturating_add)),
        reencoding_clause(status, drained),
    ))
}

/// Returns any other warning for the operator before a drain starts.
pub(super) fn drain_warning(status: &ClusterStatus, drained: ServerId) -> Option<String> {
    let address = &eligible_servers(status).find(|server| server.server == drained)?.address;
    let remaining = || eligible_servers(status).filter(|server| server.server != drained);
    let code = status.cold.as_ref()?.codes.iter().max_by_key(|code| code.width())?;
    if servers_per_rack(eligible_servers(status)).len() > 1 && servers_per_rack(remaining()).len() == 1 {
        return Some(format!(
            "without {address} all chunkservers are in one rack, and no data survives the loss of that rack"
        ));
    }
    let with_room =
        servers_per_rack(remaining().filter(|server| server.volumes.iter().any(|volume| volume.writable)));
    let count: usize = with_room.iter().sum();
    let loses_racks = with_room.len() < 2 && servers_per_rack(remaining()).len() > 1;
    let may_not_fit = count < code.width() || loses_racks || !fits_racks(*code, &with_room);
    if count >= remaining().count() || !may_not_fit {
        return None;
    }
    Some(format!(
        "only {count} of the remaining chunkservers have free space, which may be too few for {code} stripes: \
            {address} is needed until they can keep their fault tolerance without it"
    ))
}

#[cfg(test)]
mod tests {
    use cairn_core::erasure::Code;
    use cairn_core::id::{Address, VolumeId};
    use cairn_core::message::VolumeStatus;

    use super::*;

    /// Builds a cluster with one chunkserver per character, which names its rack. Upper case marks a full
    /// server.
    fn cluster(racks: &str, code: Code) -> ClusterStatus {
        let server = |(id, rack): (u64, char)| ServerStatus {
            server: ServerId(id),
            address: Address::new(&format!("s{id}")),
            rack: rack.to_lowercase().to_string(),
            live: true,
            last_heartbeat_ms: 0,
            replicas: 1,
            total_bytes: 2,
            free_bytes: 1,
            volumes: vec![VolumeStatus {
                volume: VolumeId(id),
                total_bytes: 2,
                free_bytes: 1,
                writable: rack.is_lowercase(),
                condition: None,
                quarantine_bytes: 0,
                medium: None,
                encryption: None,
                compression_saved_bytes: 0,
            }],
            connected: true,
            draining: false,
            needed_for: None,
            traffic: None,
            paths: Vec::new(),
            pace: None,
            slow: false,
            reported: true,
        };
        let cold = ColdStatus { codes: vec![code], ..ColdStatus::default() };
        let servers = (0..).zip(racks.chars()).map(server).collect();
        ClusterStatus { servers, cold: Some(Box::new(cold)), ..ClusterStatus::default() }
    }

    #[test]
    fn draining_the_first_server_is_refused_or_warned_about_if_stripes_would_not_fit() {
        for (racks, (data, parity), objection, warning) in [
            ("aaabbcc", (4, 2), None, None),
            ("ccaaabb", (4, 2), Some("encoded as 3+2"), None),
            ("bbbcccaaaa", (6, 3), Some("encoded as 4+2"), None),
            ("bbaaa", (2, 2), Some("racks have 3, 1 chunkservers"), None),
            ("baaaa", (2, 2), None, Some("in one rack")),
            ("aaaaaAA", (4, 2), None, Some("only 4 of the remaining")),
        ] {
            let status = cluster(racks, Code { data, parity });
            let found = [rack_objection(&status, ServerId(0)), drain_warning(&status, ServerId(0))];
            for (found, expected) in found.iter().zip([objection, warning]) {
                assert_eq!(found.is_some(), expected.is_some(), "{racks}: {found:?}");
                assert!(
                    found.as_deref().unwrap_or_default().contains(expected.unwrap_or_default()),
                    "{found:?}"
                );
            }
        }
    }
}
