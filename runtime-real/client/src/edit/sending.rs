//! Sends a [`File`]'s buffered writes to the cluster, and handles failures.

use std::time::SystemTime;

use cairn_core::client::{Caller, ClientRequest, ClientResponse, FileEdit};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::master::levels;
use tokio::sync::MutexGuard;

use super::{File, State};
use crate::clock::unix_time;
use crate::{Boxed, Result};

impl State {
    pub(super) fn fail(&mut self, error: &ClientError) {
        (self.failed, self.failures) = (Some(error.clone()), self.failures + 1);
        self.go_on(error);
    }
}

/// Guards an append in flight. If its future is dropped, the outcome is unknown and resending could duplicate
/// the data, so the guard records a failure.
struct AppendGuard<'a>(Option<&'a File>);

impl Drop for AppendGuard<'_> {
    fn drop(&mut self) {
        if let Some(file) = self.0 {
            let text = "an append was cancelled in flight, so its outcome is unknown";
            file.state().fail(&ClientError::Timeout(text.into()));
        }
    }
}

impl File {
    /// Sends all writes buffered so far. Returns the lock that allows the next change.
    pub(super) fn sent(&self) -> Boxed<'_, MutexGuard<'_, ()>> {
        Box::pin(async { Ok(self.send_due(None).await?.0) })
    }

    /// Also returns whether `last` was applied: see [`File::sync_with`].
    pub(super) async fn send_due(&self, mut last: Option<FileEdit>) -> Result<(MutexGuard<'_, ()>, bool)> {
        let failures = self.state().failures;
        let turn = self.turn.lock().await;
        let mut due = {
            let state = self.state();
            state.check()?;
            // If an attempt failed while this call waited for the lock, it covered these writes too.
            state.failed.clone().filter(|_| state.failures > failures).map_or(Ok(state.held.due()), Err)?
        };
        let (mut is_again, mut is_applied) = (false, false);
        while due > 0 {
            let (mut edits, written) = {
                let mut state = self.state();
                let (length, written) = (state.stored.1, state.unsent.map_or_else(|| self.now(), |at| at.1));
                (state.held.batch(length), written)
            };
            let is_placed = !has_appends(&edits);
            let writes = edits.iter().filter(|edit| matches!(edit, FileEdit::Write { .. })).count();
            let extra = last.take_if(|_| is_placed && writes >= due);
            let has_extra = extra.is_some();
            edits.extend(extra);
            let stored = |state: &mut State| {
                due = due.saturating_sub(state.held.stored());
                state.failed = None;
                state.update_unsent(false);
            };
            let mut sent = self.change(edits, written, stored).await.map(drop);
            is_applied |= has_extra && sent.is_ok();
            // The extra edit must not make the data fail. Positioned writes can be resent.
            use MasterError::{InvalidArgument, PermissionDenied, Protocol};
            if has_extra
                && matches!(
                    sent,
                    Err(ClientError::Master(InvalidArgument(_) | PermissionDenied { .. } | Protocol(_)))
                )
            {
                continue;
            }
            // Another client has truncated the file. A rejected batch can be resent, unless it has appends,
            // which could be duplicated.
            let is_cut = matches!(&sent, Err(ClientError::Master(error @ MasterError::InvalidArgument(_))) if error.quota_violation().is_none());
            if is_cut && is_placed && !std::mem::replace(&mut is_again, true) {
                sent = self.look().await.map(drop);
            }
            sent.inspect_err(|error| self.state().fail(error))?;
        }
        Ok((turn, is_applied))
    }

    /// Applies edits. The caller must hold `turn`. `done` runs atomically with the update of the length.
    /// Returns the offset of the first bytes written.
    pub(super) async fn change(
        &self,
        mut edits: Vec<FileEdit>,
        written: SystemTime,
        done: impl FnOnce(&mut State),
    ) -> Result<u64> {
        let stamps = self.state().stamps();
        if stamps {
            let modified = unix_time(written);
            // A time that is set explicitly takes precedence.
            let place =
                edits.iter().take_while(|edit| !matches!(edit, FileEdit::SetAttributes { .. })).count();
            edits.insert(
                place,
                match self.cluster.last_feature_level().await? >= levels::SAFETY {
                    true => FileEdit::StampNs { modified },
                    false => FileEdit::Stamp { modified: modified.to_ms() },
                },
            );
        }
        let (before, pack_key) = {
            let state = self.state();
            if let Some(holder) = state.guard {
                edits.insert(0, FileEdit::Guard { holder });
            }
            (state.stored, state.pack_key)
        };
        let mut append_guard = AppendGuard(has_appends(&edits).then_some(self));
        let written_here = self.state().mounted.is_some().then(|| edits.clone());
        let answer = self
            .cluster
            .call(ClientRequest::Edit { file: self.node, storage: self.storage, pack_key, edits })
            .await;
        append_guard.0 = None;
        match answer.map_err(|error| self.with_path(error))? {
            ClientResponse::Edited { offset, length, content } => {
                if let Some(edits) = written_here {
                    let user = self.cluster.identity().user;
                    self.cluster.recent().stored(&user, (before.0, content), offset, &edits);
                }
                let mut state = self.state();
                state.hear(before, (content, length));
                if state.stored == (content, length) {
                    state.stamp = Some(written);
                }
                done(&mut state);
                Ok(offset)
            }
            other => unreachable!("unexpected response to Edit: {other:?}"),
        }
    }

    /// Adds the path to a permission error. The master knows an open file only by its id.
    fn with_path(&self, mut error: ClientError) -> ClientError {
        if let ClientError::Master(MasterError::PermissionDenied { path, .. }) = &mut error
            && path.is_empty()
        {
            path.clone_from(&self.path);
        }
        error
    }
}

fn has_appends(edits: &[FileEdit]) -> bool {
    edits.iter().any(|edit| matches!(edit, FileEdit::Append { .. }))
}
