//! Calls on behalf of an ordinary user. In a secure cluster, such a user gets no access to the other shards of a stripe.

use cairn_core::client::{Caller, ClientRequest, ClientResult};
use cairn_core::message::Identity;
use runtime_sim::ClientHandle;

/// A client whose calls are made as an ordinary user that owns no files.
pub struct AsUser<'a>(pub &'a ClientHandle);

impl Caller for AsUser<'_> {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        let identity = Identity { user: "reader".into(), groups: Vec::new() };
        self.0.call(ClientRequest::As { identity, request: Box::new(request) }).await
    }
}
