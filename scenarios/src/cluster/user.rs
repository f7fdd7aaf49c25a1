//! Calls on behalf of an ordinary user. In a secure cluster, such a user gets no access to the other shards
//! of a stripe.

use cairn_core::client::{Caller, ClientRequest, ClientResult};
use cairn_core::message::Identity;
use runtime_sim::ClientHandle;

use crate::plan::Plan;
use crate::workload::appending::is_log;
use crate::workload::generate::Step;
use crate::workload::shared::is_shared;

/// A client whose calls are made as an ordinary user that owns no files.
pub struct AsUser<'a>(pub &'a ClientHandle);

impl Caller for AsUser<'_> {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        let identity = Identity { user: "reader".into(), groups: Vec::new() };
        self.0.call(ClientRequest::As { identity, request: Box::new(request) }).await
    }
}

/// The client of one user of the workload.
pub(crate) struct Account {
    pub(crate) client: ClientHandle,
    /// The ordinary user that makes the calls. If absent, root makes them.
    identity: Option<Identity>,
}

impl Account {
    /// Returns the account of the plan's user with this index.
    pub(crate) fn of(plan: &Plan, user: usize, client: ClientHandle) -> Account {
        // The models have no permissions, so users that write to the same files share an identity.
        let shares = |step: &Step| is_shared(&step.operation) || is_log(&step.operation);
        let name =
            if plan.users[user].iter().any(shares) { "team".to_owned() } else { format!("user{user}") };
        let identity = plan.ordinary_users.then(|| Identity { groups: vec![name.clone()], user: name });
        Account { client, identity }
    }
}

impl Caller for Account {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        let request = match self.identity.clone() {
            Some(identity) => ClientRequest::As { identity, request: Box::new(request) },
            None => request,
        };
        self.client.call(request).await
    }
}
