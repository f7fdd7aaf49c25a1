//! Edits that nobody answered. The request may still be on its way. When its callers have been told they go on, and write something newer, which
//! it must not undo. So the pack ends first: of one that has ended the master carries nothing out.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::Job;
use crate::client::action::{Action, Origin};
use crate::client::machine::{Client, Fx};
use crate::client::timers::Sleeper;
use crate::config::ms;
use crate::error::{ClientError, MasterError};
use crate::id::UploadId;
use crate::message::{MasterReply, MasterRequest, PACK_SILENCE};
use crate::time::{Span, Time};

/// What the master's silence and the client's may differ by.
const MARGIN: Span = Span::from_ms(2_000);

impl Client {
    /// Has a pack end whose edits for `jobs` were given up.
    pub(super) fn end_unheard(
        &mut self,
        now: Time,
        number: u64,
        mut jobs: VecDeque<Job>,
        error: ClientError,
        fx: &mut Fx,
    ) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        let Some(open) = pack.open else { return };
        // Later changes of the same files wait for these, in whatever pack they are.
        pack.asked = jobs.len();
        jobs.append(&mut pack.jobs);
        (pack.jobs, pack.is_full, pack.unheard) = (jobs, true, Some(error));
        let (identity, body) = (pack.identity.clone(), MasterRequest::EndPack { pack: open.file });
        self.timers.set(Sleeper::Pack(number), None);
        // A master that can't be told ends the pack by itself, as soon as it has heard nothing of it for long enough.
        let patience = ms(self.config.operation_deadline_ms).max(PACK_SILENCE + MARGIN);
        let (then, deadline) = (Origin::PackEnded(number), now + patience);
        self.perform(now, Vec::from([Action::Ask { identity, body, then, deadline }]), fx);
    }

    /// Such a pack has ended, whatever the master said.
    pub(in crate::client) fn on_pack_ended(
        &mut self,
        now: Time,
        number: u64,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        let Some(error) = pack.unheard.take() else { return };
        let rest = pack.jobs.split_off(core::mem::take(&mut pack.asked));
        for job in core::mem::replace(&mut pack.jobs, rest) {
            fx.reply(job.call, Err(error.clone()));
        }
        // The others were never sent: they go into another pack, if there is a master.
        pack.jobs.iter_mut().for_each(|job| job.is_again = false);
        let why = match result {
            Err(error @ ClientError::Timeout(_)) => error,
            _ => ClientError::Master(MasterError::UploadGone(UploadId(number))),
        };
        self.fail_pack(now, number, &why, fx);
        self.pump_all(now, fx);
    }
}
