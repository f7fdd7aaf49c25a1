//! How far each replica is from the client.

use alloc::string::String;

use crate::host::Host;
use cairn_core_types::message::{MasterReply, ReplicaPlace, SmallFiles};

/// Nearer sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Distance {
    SameHost,
    SameRack,
    Remote,
}

/// The client's host and rack.
#[derive(Debug, Default)]
pub(crate) struct Locality {
    host: Host,
    /// The rack of the chunkserver on this host that the master has named last.
    rack: Option<String>,
}

impl Locality {
    pub(crate) fn set_host(&mut self, host: Host) {
        *self = Locality { host, rack: None };
    }

    /// Takes the rack of a chunkserver on this host, if the master's reply names one.
    pub(crate) fn learn_rack(&mut self, reply: &MasterReply) {
        let rack = match reply {
            MasterReply::Located(plan) | MasterReply::SmallFiles(SmallFiles { plan, .. }) => {
                let mut replicas = plan.extents.iter().flat_map(|extent| &extent.replicas);
                replicas.find(|replica| self.host.has(&replica.address)).map(|replica| &replica.rack)
            }
            MasterReply::LocatedEntries(page) => {
                page.servers.iter().find(|server| self.host.has(&server.address)).map(|server| &server.rack)
            }
            _ => None,
        };
        if rack.is_some() && rack != self.rack.as_ref() {
            self.rack = rack.cloned();
        }
    }

    pub(super) fn distance(&self, replica: &ReplicaPlace) -> Distance {
        if self.host.has(&replica.address) {
            Distance::SameHost
        } else if self.rack.as_ref() == Some(&replica.rack) {
            Distance::SameRack
        } else {
            Distance::Remote
        }
    }
}
