//! Where chunkservers were last. What they have the log never knows; but a master that starts can say who is missing.

use alloc::collections::BTreeMap;
use alloc::string::String;
use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::id::{Address, ServerId};

/// Where a chunkserver can be dialled, and its rack.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Place {
    /// Its address.
    pub address: Address,
    /// Its rack.
    pub rack: String,
}

/// The places of all chunkservers that belong to the cluster.
pub(super) type Places = BTreeMap<ServerId, Place>;

impl Catalog {
    /// Where a chunkserver was last.
    pub fn place(&self, server: ServerId) -> Option<&Place> {
        self.places.get(&server)
    }

    /// All chunkservers that belong to the cluster, and where each was last.
    pub fn places(&self) -> impl Iterator<Item = (ServerId, &Place)> {
        self.places.iter().map(|(server, place)| (*server, place))
    }

    /// Whether all chunkservers had nothing but memory when a leader last knew them all.
    pub(in crate::master) fn is_memory_only(&self) -> bool {
        self.memory_only
    }

    /// Whoever was at the address before had its disks replaced.
    pub(super) fn commit_place(&mut self, server: ServerId, place: Place) {
        self.places.retain(|_, other| other.address != place.address);
        self.places.insert(server, place);
    }
}
