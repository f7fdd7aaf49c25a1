//! Handles edits that timed out. Such a request may still arrive later, and must not overwrite what the
//! caller writes after seeing the error. The client therefore ends the pack before it reports the error: the
//! master applies no edits from an ended pack.

use alloc::collections::VecDeque;

use super::{Job, MAX_PACK_RETRIES, Pack, PackEnv, Packs};
use crate::action::{Action, Origin};
use crate::timers::TimerOwner;
use cairn_core_types::config::ms;
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::UploadId;
use cairn_core_types::message::{MasterReply, MasterRequest, PACK_TIMEOUT};
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{invariant_violated, violation};

/// Allows for the difference between the master's and the client's measurement of the silence.
const PACK_TIMEOUT_MARGIN: Span = Span::from_ms(2_000);

impl Packs {
    /// Handles the response to edits that include buffered data, and therefore never time out.
    pub(crate) fn on_flushed(
        &mut self,
        env: &mut PackEnv<'_>,
        number: u64,
        sent: Time,
        result: Result<MasterReply, ClientError>,
    ) {
        // The callers of the other jobs have given up, so those must not move to a new pack if this one has
        // expired.
        if env.cx.now > sent + ms(env.cx.config.operation_deadline_ms)
            && let Some(pack) = self.packs.get_mut(&number)
        {
            for job in &mut pack.jobs {
                job.retries_left = if job.is_buffered() { MAX_PACK_RETRIES } else { 0 };
            }
        }
        self.on_edited(env, number, result);
    }

    /// Ends a pack after the request for `jobs` timed out.
    pub(super) fn end_timed_out_pack(
        &mut self,
        env: &mut PackEnv<'_>,
        number: u64,
        mut jobs: VecDeque<Job>,
        error: ClientError,
    ) {
        let Some(pack @ &mut Pack { open: Some(open), .. }) = self.packs.get_mut(&number) else {
            let error =
                env.cx.raise_alarm(violation!("edits were sent for pack {number}, which is not open"));
            return jobs.iter().for_each(|job| env.cx.reply(job.call, Err(error.clone())));
        };
        // Later edits of the same files wait for these jobs, whichever pack they are in.
        pack.jobs_in_flight = jobs.len();
        jobs.append(&mut pack.jobs);
        pack.jobs = jobs;
        pack.is_full = true;
        pack.timed_out = Some(error);
        let identity = pack.settings.identity.clone();
        let body = MasterRequest::EndPack { pack: open.file };
        env.timers.set(TimerOwner::Pack(number), None);
        // An unreachable master ends the pack itself after `PACK_TIMEOUT`, so wait at least that long.
        let timeout = ms(env.cx.config.operation_deadline_ms).max(PACK_TIMEOUT + PACK_TIMEOUT_MARGIN);
        let origin = Origin::PackEnded(number);
        let deadline = env.cx.now + timeout;
        env.cx.actions.push(Action::RequestMaster { identity, body, origin, deadline });
    }

    /// Fails the timed-out jobs. The pack has now ended, whatever the master's response was.
    pub(crate) fn on_pack_ended(
        &mut self,
        env: &mut PackEnv<'_>,
        number: u64,
        result: Result<MasterReply, ClientError>,
    ) {
        let Some(pack) = self.packs.get_mut(&number) else {
            return invariant_violated!(env.cx, "pack {number} was removed while it was being ended");
        };
        let error = pack
            .timed_out
            .take()
            .unwrap_or_else(|| env.cx.raise_alarm(violation!("pack {number} was ended without a timeout")));
        let rest = pack.jobs.split_off(core::mem::take(&mut pack.jobs_in_flight));
        for job in core::mem::replace(&mut pack.jobs, rest) {
            env.cx.reply(job.call, Err(error.clone()));
        }
        // The remaining jobs were never sent. They move to another pack if a master is reachable.
        pack.jobs.iter_mut().for_each(|job| job.retries_left = job.retries_left.max(1));
        let cause = match result {
            Err(error @ ClientError::Timeout(_)) => error,
            _ => ClientError::Master(MasterError::UploadGone(UploadId(number))),
        };
        self.fail_pack(env, number, &cause);
        self.pump_all(env);
    }
}
