//! The host on which a client runs.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use cairn_core_types::id::Address;

/// The host on which a client runs. The runtime resolves host names; the client only compares them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Host {
    /// Every host name and IP address under which a chunkserver on this host may advertise itself.
    pub names: Vec<String>,
    /// Whether to request one replica of each new chunk on this host.
    pub has_local_writes: bool,
}

impl Host {
    /// Returns whether `address` is on this host.
    pub fn has(&self, address: &Address) -> bool {
        let host = address.host();
        self.names.iter().any(|name| name.eq_ignore_ascii_case(host))
    }
}
