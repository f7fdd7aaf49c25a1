//! Routes the calls of a mount that uses directory delegations, and their results, through [`Delegated`].

use alloc::boxed::Box;

use super::{Client, ClientEffects};
use crate::action::{Context, Requester};
use crate::delegation::{Delegated, DelegationCall, Out, QueueCopy, QueueReport};
use crate::{ClientRequest, ClientResponse};
use cairn_core_types::config::ms;
use cairn_core_types::id::CallId;
use cairn_core_types::machine::{Effect, Effects, Input, Level};

impl Client {
    /// Returns the number of delegated changes that may not be in the log yet, and the number of times that
    /// changes were lost.
    pub fn unsent(&self) -> (u64, u64) {
        self.delegated.as_ref().map_or((0, 0), |delegated| delegated.unsent())
    }

    /// Handles [`ClientRequest::Delegations`] before delegations are enabled.
    pub(super) fn on_delegation_call(
        &mut self,
        call: CallId,
        request: DelegationCall,
        effects: &mut ClientEffects,
    ) {
        let response = match request {
            DelegationCall::Poll { .. } => ClientResponse::Queue(QueueReport::Empty),
            _ => ClientResponse::Done,
        };
        if let DelegationCall::Begin { host, options } = request {
            self.delegated =
                Some(Box::new(Delegated::new(host, ms(self.config.operation_deadline_ms), options)));
        }
        effects.reply(call, Ok(response));
    }

    /// Returns a copy of the write-back queue, or its unreported loss, without handling an input.
    #[doc(hidden)]
    pub fn write_back_queue(&mut self) -> Option<QueueReport> {
        self.delegated.as_mut().map(|delegated| delegated.report(QueueCopy::Always))
    }

    /// Runs `work` and puts `delegated` back, also after a panic, so that the mount can still save its queue.
    pub(super) fn with_delegated(
        &mut self,
        delegated: Box<Delegated>,
        work: impl FnOnce(&mut Client, &mut Delegated),
    ) {
        struct Borrowed<'a>(&'a mut Client, Option<Box<Delegated>>);
        impl Drop for Borrowed<'_> {
            fn drop(&mut self) {
                self.0.delegated = self.1.take();
            }
        }
        if let Borrowed(client, Some(delegated)) = &mut Borrowed(self, Some(delegated)) {
            work(client, delegated);
        }
    }

    /// Handles one input while delegations are enabled. `delegated` sees each call first, and either responds
    /// itself or forwards requests to the client, whose responses go back to it.
    pub(super) fn serve_with_delegations(
        &mut self,
        delegated: &mut Delegated,
        input: Input<ClientRequest>,
        effects: &mut ClientEffects,
    ) {
        let mut client_effects = Effects::default();
        match input {
            Input::Call { call, request } => {
                delegated.on_call(self.now, call, self.identity.clone(), request)
            }
            Input::Wake => {
                self.serve(input, &mut client_effects);
                delegated.make_progress(self.now);
            }
            input => self.serve(input, &mut client_effects),
        }
        loop {
            for effect in client_effects.drain() {
                match effect {
                    Effect::Reply { call, response } => delegated.on_reply(self.now, call, response),
                    effect => effects.push(effect),
                }
            }
            match delegated.next_action() {
                None => break,
                Some(Out::Call(call, identity, request)) => {
                    self.on_call(Requester { call, identity }, request, &mut client_effects)
                }
                Some(Out::Reply(call, result)) => effects.reply(call, result),
                Some(Out::Open(call, identity, pack)) => {
                    let handle = self.handles.allocate();
                    let mut cx = Context::new(self.now, &self.config, &mut self.rng, &identity);
                    self.appenders.add_for_pack(&mut cx, handle, pack, "written data");
                    client_effects.reply(
                        call,
                        Ok(ClientResponse::Appending { handle, file: pack.file, length: 0, term: 0 }),
                    );
                }
            }
        }
        for violation in delegated.take_violations() {
            effects.note(Level::Alarm, violation.0);
        }
    }
}
