//! Judges the result of a change by the model's prediction.

use cairn_core::error::ClientError;
use cairn_core::message::FileStatus;

use super::{Checked, Stop, Workspace, violation};
use crate::file_system::environment::{Failure, Skip};
use crate::file_system::model::Prediction;
use crate::file_system::{Attempt, Call};
use crate::operation::Outcome;

/// The result of a change, with the attributes in the response.
pub(super) type Sent = Result<Option<Box<FileStatus>>, Failure>;

impl Call {
    /// Returns the path whose attributes a response may carry.
    fn result_path(&self) -> Option<String> {
        self.paths().pop().filter(|_| !matches!(self, Call::MakeUnnamed { .. }))
    }
}

impl Workspace {
    pub(super) async fn change(&mut self, attempt: &Attempt) -> Checked<Outcome> {
        match &attempt.call {
            // The model cannot tell which of the held and locked files these replace.
            Call::RestoreSnapshot { .. } | Call::Demote { .. } => self.end_all_leases().await?,
            Call::Hold { .. } | Call::MakeUnnamed { .. } | Call::Lock { .. } => {
                self.begin_lease(attempt).await?
            }
            Call::Unlink { path, .. } | Call::Move { to: path, .. } if self.retains_open_file() => {
                self.state.retain(path)
            }
            _ => {}
        }
        let mut prediction = self.state.predict(attempt);
        let sent = match self.native_call(attempt).filter(|_| attempt.is_native()) {
            Some(call) => self.send_native(attempt, &call).await?,
            None => self.send(attempt, &mut prediction).await,
        };
        let outcome = self.judge(attempt, prediction, sent)?;
        if outcome == Outcome::Done {
            match &attempt.call {
                Call::Feed { directory, bytes, group } => {
                    self.on_feed_set(directory, *bytes, group.clone()).await?
                }
                Call::RestoreSnapshot { directory, name, .. } => self.check_restored(directory, name).await?,
                _ => {}
            }
        }
        Ok(outcome)
    }

    /// Moves the model to the states that a result implies.
    pub(super) fn judge(
        &mut self,
        attempt: &Attempt,
        prediction: Prediction,
        sent: Sent,
    ) -> Checked<Outcome> {
        self.environment.note(&format_args!("{}: {:?}", self.top, sent.as_ref().map(drop)));
        let Prediction { succeeded, mut refused, over_quota, interrupted, obstacle } = prediction;
        if matches!(attempt.call, Call::Restore { .. } | Call::Purge { .. })
            && !self.environment.keeps_trash()
        {
            refused.push(self.state.clone());
            if matches!(attempt.call, Call::Purge { .. }) && sent.is_ok() && succeeded.is_none() {
                // A purge skips an entry that has expired, for any user.
                return Ok(Outcome::Done);
            }
        }
        if let Some(after) = succeeded.as_ref().filter(|_| sent.is_ok())
            && let Some(path) = self.state.lost_locked_version(after, attempt)
        {
            return violation(
                path,
                "it is locked, but the call has removed it, changed it or ended its protection",
            );
        }
        let (states, outcome) = match &sent {
            Ok(_) if succeeded.is_none() => {
                return violation(&self.top, format!("the call has succeeded: {obstacle}"));
            }
            Ok(_) => (Vec::from_iter(succeeded), Outcome::Done),
            Err(Failure::Refused(error)) => (refused, Outcome::Refused(error.clone())),
            Err(Failure::OverQuota(error)) => (over_quota, Outcome::Failed(error.clone())),
            Err(Failure::NoEffect(error)) => return Ok(Outcome::Failed(error.clone())),
            Err(Failure::Interrupted(error) | Failure::Unknown(error)) => {
                (interrupted, Outcome::Unknown(error.clone()))
            }
            Err(Failure::Violation(text)) => return violation(&self.top, text),
        };
        self.possible = states;
        if !self.has_latest_level {
            self.possible.iter_mut().for_each(|state| state.forget_times());
        }
        match &self.possible[..] {
            [] => return violation(&self.top, format!("a valid call was rejected: {}", outcome.brief())),
            [_] => self.state = self.possible.remove(0),
            _ => {}
        }
        match (sent, attempt.call.result_path()) {
            (Err(Failure::Unknown(error)), _) => return Err(Stop::Abandon(error)),
            (Ok(Some(status)), Some(path)) => {
                let version = status.version.as_deref().copied();
                self.state.adopt_ids(version).or_else(|text| violation(&path, text))?;
                self.check_reply(attempt, &path, &status)?
            }
            _ => {}
        }
        Ok(outcome)
    }

    /// Gives up the directory after an error that leaves more possibilities than the model enumerates.
    pub(super) fn discard<T>(&self, error: &ClientError) -> Checked<T> {
        self.environment.note(&format_args!("{} is given up: {error}", self.top));
        Err(Stop::Discard(Skip::UnknownOutcome))
    }
}
