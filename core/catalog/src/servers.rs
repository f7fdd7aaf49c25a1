//! The last known address and rack of each chunkserver. The log does not record their replicas, but with this
//! table a master that has just started can name the missing servers.

use alloc::collections::BTreeMap;
use alloc::string::String;
use serde::{Deserialize, Serialize};

use super::Catalog;
use cairn_core_types::id::{Address, ServerId};

/// The address and rack of a chunkserver.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerLocation {
    /// The address at which it accepts connections.
    pub address: Address,
    /// The name of its rack.
    pub rack: String,
}

/// The locations of all chunkservers of the cluster.
pub(super) type ServerLocations = BTreeMap<ServerId, ServerLocation>;

impl Catalog {
    /// Returns the last known location of a chunkserver.
    pub fn place(&self, server: ServerId) -> Option<&ServerLocation> {
        self.places.get(&server)
    }

    /// Iterates over all chunkservers of the cluster, with their last known locations.
    pub fn places(&self) -> impl Iterator<Item = (ServerId, &ServerLocation)> {
        self.places.iter().map(|(server, location)| (*server, location))
    }

    /// Whether all chunkservers had only memory volumes when a leader last knew them all.
    pub fn is_memory_only(&self) -> bool {
        self.memory_only
    }

    /// Records a server's location. Any earlier server at the same address is forgotten, because its disks
    /// must have been replaced.
    pub(super) fn commit_set_server(&mut self, server: ServerId, location: ServerLocation) {
        self.places.retain(|_, other| other.address != location.address);
        self.places.insert(server, location);
    }
}
