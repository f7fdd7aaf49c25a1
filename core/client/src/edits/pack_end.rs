//! Handles edits that timed out. Such a request may still arrive later, and must not overwrite what the
//! caller writes after seeing the error. The client therefore ends the pack before it reports the error: the
//! master applies no edits from an ended pack.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::{Job, MAX_PACK_RETRIES};
use crate::action::{Action, Origin};
use crate::machine::{Client, Fx};
use crate::timers::Sleeper;
use cairn_core_types::config::ms;
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::UploadId;
use cairn_core_types::message::{MasterReply, MasterRequest, PACK_TIMEOUT};
use cairn_core_types::time::{Span, Time};

/// Allows for the difference between the master's and the client's measurement of the silence.
const MARGIN: Span = Span::from_ms(2_000);

impl Client {
    /// Handles the response to edits that include buffered data, and therefore never time out.
    pub(crate) fn on_flushed(
        &mut self,
        now: Time,
        number: u64,
        sent: Time,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        // The callers of the other jobs have given up, so those must not move to a new pack if this one has expired.
        if now > sent + ms(self.config.operation_deadline_ms)
            && let Some(pack) = self.packs.packs.get_mut(&number)
        {
            for job in &mut pack.jobs {
                job.retries_left = if job.is_buffered() { MAX_PACK_RETRIES } else { 0 };
            }
        }
        self.on_edited(now, number, result, fx);
    }

    /// Ends a pack after the request for `jobs` timed out.
    pub(super) fn end_timed_out_pack(
        &mut self,
        now: Time,
        number: u64,
        mut jobs: VecDeque<Job>,
        error: ClientError,
        fx: &mut Fx,
    ) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        let Some(open) = pack.open else { return };
        // Later edits of the same files wait for these jobs, whichever pack they are in.
        pack.asked = jobs.len();
        jobs.append(&mut pack.jobs);
        (pack.jobs, pack.is_full, pack.timed_out) = (jobs, true, Some(error));
        let (identity, body) = (pack.identity.clone(), MasterRequest::EndPack { pack: open.file });
        self.timers.set(Sleeper::Pack(number), None);
        // An unreachable master ends the pack itself after `PACK_TIMEOUT`, so wait at least that long.
        let timeout = ms(self.config.operation_deadline_ms).max(PACK_TIMEOUT + MARGIN);
        let (then, deadline) = (Origin::PackEnded(number), now + timeout);
        self.perform(now, Vec::from([Action::Ask { identity, body, then, deadline }]), fx);
    }

    /// Fails the timed-out jobs. The pack has now ended, whatever the master's response was.
    pub(crate) fn on_pack_ended(
        &mut self,
        now: Time,
        number: u64,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        let Some(error) = pack.timed_out.take() else { return };
        let rest = pack.jobs.split_off(core::mem::take(&mut pack.asked));
        for job in core::mem::replace(&mut pack.jobs, rest) {
            fx.reply(job.call, Err(error.clone()));
        }
        // The remaining jobs were never sent. They move to another pack if a master is reachable.
        pack.jobs.iter_mut().for_each(|job| job.retries_left = job.retries_left.max(1));
        let why = match result {
            Err(error @ ClientError::Timeout(_)) => error,
            _ => ClientError::Master(MasterError::UploadGone(UploadId(number))),
        };
        self.fail_pack(now, number, &why, fx);
        self.pump_all(now, fx);
    }
}
