//! The handle through which a test calls a simulated client.

use cairn_core::client::{Caller, ClientRequest, ClientResult};
use cairn_core::error::ClientError;

use crate::world::World;

/// Calls a client state machine. The handle outlives the client's process: after a restart it calls the new
/// one.
#[derive(Clone, Debug)]
pub struct ClientHandle {
    pub(crate) world: World,
    pub(crate) name: String,
}

impl ClientHandle {
    /// Returns the client's node name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sends a request and waits for the response. Fails with [`ClientError::Closed`] if the client's process
    /// is down or dies.
    pub async fn call(&self, request: ClientRequest) -> ClientResult {
        self.world.call(&self.name, request).await.unwrap_or(Err(ClientError::Closed))
    }
}

impl Caller for ClientHandle {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        ClientHandle::call(self, request).await
    }
}
