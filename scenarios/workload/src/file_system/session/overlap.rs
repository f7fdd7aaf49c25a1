//! Calls that overlap with others: an open file, an unfinished upload, and two changes that race.

use cairn_core::client::{Caller, ClientRequest};
use cairn_core::error::ClientError;
use cairn_core::id::UploadId;
use cairn_core::message::MasterRequest;

use super::changes::Sent;
use super::compare::same_data;
use super::queries::answered;
use super::{Checked, Library, Stop, Workspace, violation};
use crate::appending::join_all;
use crate::file_system::environment::Failure;
use crate::file_system::model::{Prediction, State};
use crate::file_system::{Attempt, Call, Interface, identity};
use crate::operation::Outcome;
use crate::perform::{master, open, read};

/// Returns whether a call is one request by path, which does not depend on what its caller has seen.
fn is_atomic(attempt: &Attempt) -> bool {
    match &attempt.call {
        Call::Mode { .. } | Call::Chown { .. } => !attempt.is_by_id(),
        Call::Make { .. }
        | Call::MakeAll { .. }
        | Call::Delete { .. }
        | Call::DeleteWithSnapshots { .. }
        | Call::Move { .. }
        | Call::Rename { .. }
        | Call::Exchange { .. }
        | Call::Snapshot { .. }
        | Call::DropSnapshot { .. }
        | Call::RenameSnapshot { .. } => true,
        _ => false,
    }
}

/// Returns the states that a call can leave with this result.
fn states_after(state: &State, attempt: &Attempt, sent: &Sent) -> Vec<State> {
    let Prediction { succeeded, refused, over_quota, .. } = state.predict(attempt);
    match sent {
        Ok(_) => Vec::from_iter(succeeded),
        Err(Failure::OverQuota(_)) => over_quota,
        Err(_) => refused,
    }
}

impl Workspace {
    /// Makes the attempts that overlap with another one. A failed request does not end the series.
    pub(super) async fn run_meanwhile(&mut self, attempts: &[Attempt]) -> Checked {
        for attempt in attempts {
            match self.attempt(attempt).await {
                Ok(_) | Err(Stop::Failed(_)) => {}
                Err(stop) => return Err(stop),
            }
        }
        Ok(())
    }

    /// Like `run_meanwhile`, and then finds out which state that has left.
    pub(super) async fn run_meanwhile_to_known_state(&mut self, attempts: &[Attempt]) -> Checked {
        self.run_meanwhile(attempts).await?;
        match self.resolve().await {
            Err(Stop::Failed(error)) => Err(Stop::Abandon(error)),
            resolved => resolved,
        }
    }

    /// Returns whether a permanent deletion must retain its file for long, because a reader has it open.
    pub(super) fn retains_open_file(&self) -> bool {
        self.has_open_file && self.environment.keeps_trash()
    }

    /// Opens a file, and checks that the handle still reads the original data after other calls.
    pub(super) async fn read_across(&mut self, attempt: &Attempt, path: &str) -> Checked<Outcome> {
        let user = &self.library(attempt);
        let opened = open(user, &self.absolute(path)).await;
        let Some(((handle, length), entry)) =
            answered(path, opened, self.state.look_up_data(&attempt.identity(), path))?
        else {
            return Ok(Outcome::Done);
        };
        let was_open = std::mem::replace(&mut self.has_open_file, true);
        let others = self.run_meanwhile(&attempt.meanwhile).await;
        self.has_open_file = was_open;
        let original = entry.node.file().map(|file| file.data.clone()).unwrap_or_default();
        let result = read(user, handle, 0, original.len() as u32).await;
        // A failed release only costs the client memory.
        let _ = user.call(ClientRequest::Release { handle }).await;
        others?;
        // While the end of a tail is unknown, the length is an upper bound.
        if length != original.len() as u64 && !(entry.node.may_have_tail() && length > original.len() as u64)
        {
            return violation(path, format!("it was opened with {length} bytes, but has {}", original.len()));
        }
        let may_free_data = |other: &Attempt| match other.call {
            Call::Edit { .. }
            | Call::Purge { .. }
            | Call::DropSnapshot { .. }
            | Call::DeleteWithSnapshots { .. } => true,
            Call::Mirror { .. } | Call::Promote { .. } | Call::RenameSnapshot { .. } => true,
            Call::Unlink { .. } | Call::Move { .. } if other.is_native() => true,
            _ => !self.environment.keeps_trash(),
        };
        match result {
            Ok(data) => same_data(&data.concat(), &original)
                .or_else(|text| violation(path, format!("through its handle, {text}")))?,
            Err(error @ ClientError::Stale(_)) if !attempt.meanwhile.iter().any(may_free_data) => {
                return violation(path, format!("reading its handle has failed: {error}"));
            }
            Err(error) => return Ok(Outcome::Failed(error)),
        }
        Ok(Outcome::Done)
    }

    /// Completes an upload after other calls. It takes effect at its end, under the rules of that moment.
    pub(super) async fn upload_across(&mut self, attempt: &Attempt) -> Checked<Outcome> {
        let first = self.state.predict(attempt);
        let (handle, upload) = match self.begin_upload(attempt).await {
            Ok(begun) => begun,
            Err(failure) => return self.judge(attempt, first, Err(failure)),
        };
        self.check_foreign_upload(attempt, upload).await?;
        if let Err(stop) = self.run_meanwhile_to_known_state(&attempt.meanwhile).await {
            // If this fails, the upload expires.
            let _ = self.library(attempt).call(ClientRequest::Abort { handle }).await;
            return Err(stop);
        }
        let mut prediction = self.state.predict(attempt);
        // The client may have learned of an obstacle at the start, and report it only now.
        prediction.refused.extend(first.refused.first().map(|_| self.state.clone()));
        prediction.over_quota.extend(first.over_quota.first().map(|_| self.state.clone()));
        let sent = self.complete_upload(attempt, handle).await;
        self.judge(attempt, prediction, sent)
    }

    /// No other user may continue or end an upload.
    async fn check_foreign_upload(&self, attempt: &Attempt, upload: UploadId) -> Checked {
        let other_user = Library { identity: Some(identity("outsider")), ..self.root() };
        let requests = [
            MasterRequest::KeepUpload { upload },
            MasterRequest::OpenChunk { upload, ordinal: 0, avoid: Vec::new() },
            MasterRequest::CompleteUpload { upload, length: 0 },
            MasterRequest::AbortUpload { upload },
        ];
        let request = &requests[usize::from(attempt.variant) % requests.len()];
        // A small file has no upload, and the abort of one that has ended succeeds.
        let has_upload =
            async || master(&self.library(attempt), MasterRequest::KeepUpload { upload }).await.is_ok();
        if has_upload().await
            && master(&other_user, request.clone()).await.is_ok()
            && (!matches!(request, MasterRequest::AbortUpload { .. }) || self.environment.now().is_some())
        {
            return violation(&self.top, format!("the master has accepted {request} from another user"));
        }
        Ok(())
    }

    /// Returns the attempt that races with this one, if the model can check the pair.
    pub(super) fn rival(&self, attempt: &Attempt) -> Option<Attempt> {
        let rival = Attempt {
            interface: Interface::Library,
            meanwhile: Vec::new(),
            ..attempt.meanwhile.first()?.clone()
        };
        let mut rival = self.state.adapt(&rival);
        // Either may take the name of the other.
        rival.meanwhile.push(Attempt::by("root", Call::Look));
        let is_simple = self.has_latest_level && self.state.standbys.is_empty() && !self.has_open_file;
        (is_simple && is_atomic(attempt) && is_atomic(&rival)).then_some(rival)
    }

    /// Sends two changes at once. Their results and the tree must be those of one of the two orders.
    pub(super) async fn race(&mut self, first: &Attempt, second: &Attempt) -> Checked<Outcome> {
        let attempts = [first, second];
        let results = join_all(attempts.map(|attempt| self.send_request(attempt)).into_iter()).await;
        self.environment.note(&format_args!("{}: races with {}: {results:?}", self.top, second.brief()));
        for result in &results {
            match result {
                Err(Failure::Violation(text)) => return violation(&self.top, text),
                Err(Failure::NoEffect(error) | Failure::Interrupted(error) | Failure::Unknown(error)) => {
                    return self.discard(error);
                }
                _ => {}
            }
        }
        for [earlier, later] in [[0, 1], [1, 0]] {
            for between in states_after(&self.state, attempts[earlier], &results[earlier]) {
                self.possible.extend(states_after(&between, attempts[later], &results[later]));
            }
        }
        if self.possible.is_empty() {
            return violation(
                &self.top,
                format!("no order explains {results:?} for it and {}", second.brief()),
            );
        }
        // The tree may be the same in both orders, while the trash is not.
        for state in &mut self.possible {
            state.trash.forget();
            state.new_names.clear();
            state.classes = state.classes.take().filter(|classes| classes.is_empty());
        }
        Ok(Outcome::Done)
    }
}
