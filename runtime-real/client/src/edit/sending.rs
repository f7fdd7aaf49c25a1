//! Sends a [`File`]'s buffered writes to the cluster, and handles failures.

use cairn_core_client::{Caller, ClientRequest, ClientResponse, FileEdit};
use cairn_core_types::error::{ClientError, MasterError};
use tokio::sync::MutexGuard;

use super::{BufferChange, File, State};
use crate::{Boxed, Result};

impl State {
    pub(super) fn fail(&mut self, error: &ClientError) {
        self.failed = Some(error.clone());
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
    pub(super) fn flush_and_lock(&self) -> Boxed<'_, MutexGuard<'_, ()>> {
        Box::pin(self.send_due())
    }

    async fn send_due(&self) -> Result<MutexGuard<'_, ()>> {
        let guard = self.send_lock.lock().await;
        self.state().check()?;
        let mut due = self.state().write_buffer.due();
        let mut is_retry = false;
        while due > 0 {
            let edits = {
                let mut state = self.state();
                let length = state.stored.1;
                state.write_buffer.batch(length)
            };
            let has_fixed_offsets = !has_appends(&edits);
            let on_stored = |state: &mut State| {
                due = due.saturating_sub(state.write_buffer.stored());
                state.update_unsent(BufferChange::Removed);
            };
            let mut sent = self.change(edits, on_stored).await.map(drop);
            // Another client has truncated the file. A rejected batch can be resent, unless it has appends,
            // which could be duplicated.
            let may_be_truncated = matches!(&sent, Err(ClientError::Master(error @ MasterError::InvalidArgument(_))) if error.quota_violation().is_none());
            if may_be_truncated && has_fixed_offsets && !std::mem::replace(&mut is_retry, true) {
                sent = self.fetch_version().await.map(drop);
            }
            sent.inspect_err(|error| self.state().fail(error))?;
        }
        Ok(guard)
    }

    /// Applies edits. The caller must hold `send_lock`. `on_stored` runs atomically with the update of the
    /// length. Returns the offset of the first bytes written.
    pub(super) async fn change(
        &self,
        mut edits: Vec<FileEdit>,
        on_stored: impl FnOnce(&mut State),
    ) -> Result<u64> {
        let (before, pack_key) = {
            let state = self.state();
            if let Some(holder) = state.guard {
                edits.insert(0, FileEdit::Guard { holder });
            }
            (state.stored, state.pack_key)
        };
        let mut append_guard = AppendGuard(has_appends(&edits).then_some(self));
        let response = self
            .cluster
            .call(ClientRequest::Edit { file: self.node, storage: self.storage, pack_key, edits })
            .await;
        append_guard.0 = None;
        match response.map_err(|error| self.with_path(error))? {
            ClientResponse::Edited { offset, length, content } => {
                let mut state = self.state();
                state.update_version(before, (content, length));
                on_stored(&mut state);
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
