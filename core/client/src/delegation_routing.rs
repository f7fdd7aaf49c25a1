//! Routes the calls of a mount that uses directory delegations, and their results, through [`Delegated`].

use alloc::boxed::Box;

use super::appender::{Appender, Target};
use super::machine::{Client, Fx};
use super::{ClientRequest, ClientResponse};
use crate::delegation::{Delegated, DelegationCall, Out, QueueReport};
use cairn_core_types::config::ms;
use cairn_core_types::id::{CallId, ExclusiveWriter, WriterId};
use cairn_core_types::machine::{Effect, Effects, Input};
use cairn_core_types::time::Time;

impl Client {
    /// Returns the number of delegated changes that may not be in the log yet, and the number of times that
    /// changes were lost.
    pub fn unsent(&self) -> (u64, u64) {
        self.delegated.as_ref().map_or((0, 0), |delegated| delegated.unsent())
    }

    /// Handles [`ClientRequest::Delegations`] before delegations are enabled.
    pub(super) fn on_delegation_call(&mut self, call: CallId, asked: DelegationCall, fx: &mut Fx) {
        let response = match asked {
            DelegationCall::Poll { .. } => ClientResponse::Queue(QueueReport::Empty),
            _ => ClientResponse::Done,
        };
        if let DelegationCall::Begin { host, options } = asked {
            self.delegated =
                Some(Box::new(Delegated::new(host, ms(self.config.operation_deadline_ms), options)));
        }
        fx.reply(call, Ok(response));
    }

    /// Handles one input while delegations are enabled. `delegated` sees each call first, and either responds
    /// itself or forwards requests to the client, whose responses go back to it.
    pub(super) fn serve_with_delegations(
        &mut self,
        delegated: &mut Delegated,
        now: Time,
        input: Input<ClientRequest>,
        fx: &mut Fx,
    ) {
        let mut wanted = Effects::default();
        match input {
            Input::Call { call, request } => delegated.on_call(now, call, self.identity.clone(), request),
            Input::Wake => {
                self.serve(now, input, &mut wanted);
                delegated.go_on(now);
            }
            input => self.serve(now, input, &mut wanted),
        }
        loop {
            for effect in wanted.drain() {
                match effect {
                    Effect::Reply { call, response } => delegated.on_reply(now, call, response),
                    effect => fx.push(effect),
                }
            }
            match delegated.next_action() {
                None => return,
                Some(Out::Call(call, identity, request)) => {
                    self.on_call(now, call, identity, request, &mut wanted)
                }
                Some(Out::Reply(call, result)) => fx.reply(call, result),
                Some(Out::Open(call, identity, pack)) => {
                    let (handle, file, chunk_bytes) = (self.next_handle(), pack.file, pack.chunk_bytes);
                    let (term, writer) = (ExclusiveWriter::NONE, WriterId(self.rng.u64() | 1));
                    let target =
                        Target { handle, path: "written data".into(), file, term, writer, chunk_bytes };
                    self.appenders.insert(handle, Appender::new(target, identity, None, now));
                    wanted.reply(call, Ok(ClientResponse::Appending { handle, file, length: 0, term: 0 }));
                }
            }
        }
    }
}
