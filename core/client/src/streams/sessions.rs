//! The sessions of streams. All streams of one user share a pack without data, with which their leases end.
//! The client renews it for as long as it has streams.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use crate::action::{Origin, unexpected};
use crate::edits::PackEnv;
use crate::timers::TimerOwner;
use cairn_core_types::config::ms;
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{Durability, FileId};
use cairn_core_types::message::{Identity, Lock, MasterReply, MasterRequest, StorageOptions};
use cairn_core_types::time::Span;

/// A sixth of [`PACK_TIMEOUT`](cairn_core_types::message::PACK_TIMEOUT). An unused session ends after one to
/// two of these intervals.
const RENEWAL_INTERVAL: Span = Span::from_ms(5_000);

#[derive(Debug)]
struct Session {
    identity: Arc<Identity>,
    /// Set once the master has begun the pack.
    holder: Option<FileId>,
    streams: usize,
    /// A stream has left since the last renewal.
    was_used: bool,
    /// New streams use another session, so that this one ends with its last stream.
    is_retired: bool,
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    by_number: BTreeMap<u64, Session>,
    last_number: u64,
}

impl Sessions {
    pub(super) fn len(&self) -> usize {
        self.by_number.len()
    }

    pub(super) fn holder(&self, number: u64) -> Option<FileId> {
        self.by_number.get(&number)?.holder
    }

    /// Adds a stream to the session of `identity`, which is begun if necessary. Returns its number.
    pub(super) fn join(&mut self, env: &mut PackEnv<'_>, identity: &Arc<Identity>) -> u64 {
        let is_usable = |session: &Session| !session.is_retired && session.identity == *identity;
        if let Some((number, session)) = self.by_number.iter_mut().find(|(_, session)| is_usable(session)) {
            session.streams += 1;
            return *number;
        }
        self.last_number += 1;
        let options = StorageOptions { durability: Durability::Sync, ..StorageOptions::default() };
        let origin = Origin::Session(self.last_number);
        env.cx.request_as(identity.clone(), MasterRequest::BeginPack { options }, origin);
        let session = Session {
            identity: identity.clone(),
            holder: None,
            streams: 1,
            was_used: false,
            is_retired: false,
        };
        self.by_number.insert(self.last_number, session);
        self.last_number
    }

    pub(super) fn leave(&mut self, env: &mut PackEnv<'_>, number: u64) {
        let Some(session) = self.by_number.get_mut(&number) else { return };
        session.streams -= 1;
        session.was_used = true;
        if session.is_retired && session.streams == 0 {
            self.end(env, number);
        }
    }

    /// Marks a session that has ended at the master, or that may have a lease which no stream will release.
    pub(super) fn retire(&mut self, number: u64) {
        self.by_number.entry(number).and_modify(|session| session.is_retired = true);
    }

    /// Handles the response to the beginning or a renewal. Fails if the session could not be begun.
    pub(super) fn on_response(
        &mut self,
        env: &mut PackEnv<'_>,
        number: u64,
        result: Result<MasterReply, ClientError>,
    ) -> Result<(), ClientError> {
        let Some(session) = self.by_number.get_mut(&number) else { return Ok(()) };
        match result {
            Ok(MasterReply::Pack(pack)) => session.holder = Some(pack.file),
            result if session.holder.is_none() => {
                self.by_number.remove(&number);
                return Err(
                    result.map_or_else(|error| error, |reply| unexpected("beginning a session", &reply))
                );
            }
            Err(ClientError::Master(MasterError::UploadGone(_))) => session.is_retired = true,
            _ => {}
        }
        // A master whose uploads expire sooner than packs applies that limit to both.
        let interval = RENEWAL_INTERVAL.min(ms(env.cx.config.keep_upload_ms.max(1)));
        env.timers.set(TimerOwner::Session(number), Some(env.cx.now + interval));
        Ok(())
    }

    pub(super) fn on_due(&mut self, env: &mut PackEnv<'_>, number: u64) {
        let Some(session) = self.by_number.get_mut(&number) else { return };
        let is_needed = core::mem::take(&mut session.was_used) || session.streams > 0;
        match session.holder {
            Some(holder) if is_needed => {
                // This read renews the pack without a log record.
                let body = MasterRequest::TestLock { holder, file: holder, lock: Lock::default() };
                env.cx.request_as(session.identity.clone(), body, Origin::Session(number));
            }
            _ => self.end(env, number),
        }
    }

    fn end(&mut self, env: &mut PackEnv<'_>, number: u64) {
        env.timers.set(TimerOwner::Session(number), None);
        if let Some(Session { identity, holder: Some(pack), .. }) = self.by_number.remove(&number) {
            // If this fails, the pack expires.
            env.cx.request_as(identity, MasterRequest::EndPack { pack }, Origin::Ignored);
        }
    }
}
