//! Serves the check of a whole path, which precedes every `open`, from memory.
//!
//! The mount knows its delegated trees, but not the directories above them. It asks the master once whether a
//! path leads to a delegated directory. The answer holds as long as the delegation, because moving any
//! ancestor recalls it.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Call, Delegated, InternalCall, Out, State};
use crate::{ClientRequest, ClientResponse, ClientResult};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{MasterReply, MasterRequest};
use cairn_core_types::time::Time;

/// A request for the beginning of a call's path.
#[derive(Debug)]
pub(super) struct RouteCheck {
    call: Call,
    holder: FileId,
    prefix: String,
    /// The delegated directories that have the name in which the prefix ends.
    candidates: Vec<FileId>,
}

impl Delegated {
    /// Asks whether a call's path enters a delegated tree, if that is not known yet. Otherwise it returns the
    /// call.
    pub(super) fn check_route(&mut self, call: Call, checked_bytes: usize) -> Option<Call> {
        let (Some(holding), ClientRequest::Master(MasterRequest::Stat { path })) =
            (&self.holding, &call.request)
        else {
            return Some(call);
        };
        let is_served = holding.state == State::Serving && call.identity == holding.identity;
        if !is_served {
            return Some(call);
        }
        let Some((prefix, candidates)) = holding.memory.unchecked_prefix(path, checked_bytes) else {
            return Some(call);
        };
        let request = ClientRequest::Master(MasterRequest::Stat { path: prefix.into() });
        let identity = call.identity.clone();
        let prefix = prefix.into();
        let check = RouteCheck { call, holder: holding.holder, prefix, candidates };
        self.call(identity, request, InternalCall::Route(Box::new(check)));
        None
    }

    pub(super) fn on_route_checked(&mut self, now: Time, check: RouteCheck, result: ClientResult) {
        let RouteCheck { call, holder, prefix, candidates } = check;
        let Some(holding) = self.holding.as_mut().filter(|holding| holding.holder == holder) else {
            return self.dispatch(now, call);
        };
        match result {
            Ok(ClientResponse::Master(MasterReply::Status(status))) if candidates.contains(&status.node) => {
                holding.memory.add_route(status.node, prefix);
                self.dispatch(now, call);
            }
            Ok(_) => {
                if let Some(call) = self.check_route(call, prefix.len()) {
                    self.forward_in_order(now, call);
                }
            }
            // The whole path fails where its beginning does.
            Err(error) => self.out.push_back(Out::Reply(call.id, Err(error))),
        }
    }
}
