//! Changes and reads the versions of keys (invariants 102 and 103).

use cairn_core::error::MasterError;
use cairn_core::message::{
    FileStatus, MasterReply, MasterRequest, ObjectVersion, Replaces, VersionAction, VersionChange, VersionId,
    VersionOutcome,
};

use super::observe::PAGE;
use super::queries::{answered, granted};
use super::{Checked, Workspace, expect, violation};
use crate::file_system::environment::Failure;
use crate::file_system::model::rights::{READ, SEARCH};
use crate::file_system::model::{Refusal, Totals, Version, history_of, is_within};
use crate::file_system::{Attempt, Call, KeyAction, KeyChange};
use crate::operation::Outcome;
use crate::perform::{master, status};

/// The place of an entry in a listing: its name, and its version unless it is a directory.
type Place = (String, Option<Version>);

/// Returns a key or a directory as requests name it.
fn without_slash(key: &str) -> String {
    key.trim_start_matches('/').into()
}

fn version_of(status: &FileStatus) -> ObjectVersion {
    status.version.as_deref().copied().unwrap_or_default()
}

impl Workspace {
    /// A wall clock may have been stepped during a call, which the model must know before it judges it.
    fn recheck_clock(&mut self) {
        self.state.wall_time.accuracy = self.environment.wall_time().accuracy;
    }

    pub(super) async fn publish_locked(&mut self, attempt: &Attempt) -> Checked<Outcome> {
        let sent = self.send_request(attempt).await;
        self.recheck_clock();
        self.judge(attempt, self.state.predict(attempt), sent)
    }

    async fn version_change(&self, bucket: &str, change: &KeyChange) -> Result<VersionChange, Failure> {
        let KeyChange { ref key, action, bypasses_governance, .. } = *change;
        let version = VersionId(change.version);
        let action = match action {
            KeyAction::Delete(only) => match self.replaces(&format!("{bucket}{key}"), only).await? {
                Replaces::File(id) => VersionAction::Delete { only: Some(id) },
                _ => VersionAction::Delete { only: None },
            },
            KeyAction::Retain(term) => {
                let retention = term.map(|term| term.beginning(self.state.wall_time.now));
                VersionAction::SetRetention { version, retention, bypasses_governance }
            }
            KeyAction::LegalHold(is_on) => VersionAction::SetLegalHold { version, is_on },
            _ => VersionAction::Remove { version, condition: action.condition(), bypasses_governance },
        };
        Ok(VersionChange { key: without_slash(key), action })
    }

    pub(super) async fn change_versions(
        &mut self,
        attempt: &Attempt,
        bucket: &str,
        changes: &[KeyChange],
    ) -> Checked<Outcome> {
        let reply = async {
            let mut sent = Vec::new();
            for change in changes {
                sent.push(self.version_change(bucket, change).await?);
            }
            let request = MasterRequest::ChangeVersions { path: self.absolute(bucket), changes: sent };
            master(&self.library(attempt), request).await.map_err(Failure::of_change)
        };
        let reply = reply.await;
        self.recheck_clock();
        match reply {
            Ok(MasterReply::VersionsChanged { outcomes }) if outcomes.len() == changes.len() => {
                self.environment.note(&format_args!("{}: {outcomes:?}", self.top));
                for (change, outcome) in changes.iter().zip(outcomes) {
                    self.judge_key_change(attempt, bucket, change, outcome)?;
                }
                Ok(Outcome::Done)
            }
            Ok(other) => violation(bucket, format!("the response is {other}")),
            Err(failure) => self.judge(attempt, self.state.predict(attempt), Err(failure)),
        }
    }

    fn judge_key_change(
        &mut self,
        attempt: &Attempt,
        bucket: &str,
        change: &KeyChange,
        outcome: VersionOutcome,
    ) -> Checked {
        let versions = self.state.versions_of(bucket, &change.key);
        let mut subject = versions.into_iter().find(|(_, version)| version.id.0 == change.version);
        let adds_marker = matches!(change.action, KeyAction::Delete(_));
        let sent = match &outcome {
            VersionOutcome::Done { .. } => Ok(None),
            VersionOutcome::Absent if subject.is_some() && !adds_marker => {
                return violation(bucket, format!("{change:?} does not find its version"));
            }
            VersionOutcome::Absent => Err(Failure::Refused(MasterError::NotFound(change.key.clone()))),
            VersionOutcome::Refused(error) => Err(Failure::of_change(error.clone().into())),
        };
        self.judge(attempt, self.state.predict_key_change(attempt, bucket, change), sent)?;
        let VersionOutcome::Done { version, is_marker } = outcome else { return Ok(()) };
        if adds_marker {
            let marker = ObjectVersion { sequence: version.0, is_null: false, ..ObjectVersion::default() };
            self.state.adopt_ids([marker]).or_else(|text| violation(bucket, text))?;
            subject = self.state.versions_of(bucket, &change.key).into_iter().next();
        }
        if subject
            .as_ref()
            .is_some_and(|(_, subject)| (subject.id, subject.is_marker) == (version, is_marker))
        {
            Ok(())
        } else {
            violation(bucket, format!("{change:?} reports {outcome:?}, expected {subject:?}"))
        }
    }

    /// Checks the attributes that root has got for one of the versions of a key.
    fn check_version(&mut self, bucket: &str, key: &str, status: &FileStatus) -> Checked {
        let seen = version_of(status);
        let versions = self.state.versions_of(bucket, key);
        match versions.iter().position(|(_, version)| version.id == seen.id()) {
            Some(index)
                if seen.is_latest == (index == 0) && seen.is_marker == versions[index].1.is_marker =>
            {
                self.check_reply(&Attempt::by("root", Call::Look), &versions[index].0, status)
            }
            _ => violation(bucket, format!("{key:?} has {seen:?}, expected one of {versions:?}")),
        }
    }

    pub(super) async fn stat_version(&mut self, attempt: &Attempt, path: &str) -> Checked {
        let Some(bucket) = self.state.bucket_above(path) else { return Ok(()) };
        let keys = Vec::from_iter(self.state.keys(bucket).into_keys().chain(["/missing"]));
        let key = keys[usize::from(attempt.variant) % keys.len()].to_owned();
        let versions = self.state.versions_of(bucket, &key);
        let ids = versions.iter().map(|(_, version)| version.id).chain([VersionId::NULL]);
        let ids = Vec::from_iter(ids.map(Some).chain([None]));
        let version = ids[usize::from(attempt.variant / 7) % ids.len()];
        let expected = versions.iter().find(|(_, other)| version.is_none_or(|id| id == other.id));
        let expected = expected.filter(|_| attempt.user == "root").ok_or(Refusal::Denied);
        let request =
            MasterRequest::StatVersion { path: self.absolute(bucket), key: without_slash(&key), version };
        let result = status(&self.library(attempt), "StatVersion", request).await;
        let Some((status, (file, _))) = answered(bucket, result, expected)? else { return Ok(()) };
        if status.path != self.absolute(file) {
            return violation(
                file,
                format!("version {version:?} of {key:?} is said to be {:?}", status.path),
            );
        }
        self.check_version(bucket, &key, &status)
    }

    /// Returns the entries that the listing of a bucket's directory must have.
    fn places(&self, bucket: &str, directory: &str) -> Vec<Place> {
        let mut places = Vec::new();
        for (key, versions) in self.state.keys(bucket) {
            let Some(below) = key.strip_prefix(&format!("{directory}/")) else { continue };
            match below.split_once('/') {
                Some((name, _)) => places.push((name.to_owned(), None)),
                None => places.extend(versions.iter().map(|(_, version)| (below.to_owned(), Some(*version)))),
            }
        }
        places.sort_by_key(|(name, version)| (name.clone(), version.is_none()));
        places.dedup();
        places
    }

    /// Lists all versions of a bucket. The attempts in `meanwhile` are made after the first page, and each page
    /// must continue exactly where the last has ended.
    pub(super) async fn list_versions(
        &mut self,
        bucket: &str,
        limit: u32,
        mut meanwhile: &[Attempt],
    ) -> Checked {
        let mut directories = vec![String::new()];
        while let Some(directory) = directories.pop() {
            let mut last: Option<Place> = None;
            let mut has_more = true;
            while has_more && self.state.bucket_above(bucket) == Some(bucket) {
                let request = MasterRequest::ListVersions {
                    path: self.absolute(bucket),
                    directory: without_slash(&directory),
                    after: last.as_ref().map(|(name, _)| name.clone()),
                    after_version: last.as_ref().and_then(|(_, version)| Some(version.as_ref()?.id)),
                    limit,
                };
                let reply = expect(bucket, master(&self.root(), request).await)?;
                let MasterReply::Entries { entries, more } = reply else { return violation(bucket, reply) };
                last = self.check_page((bucket, &directory), last, &entries, more)?;
                has_more = more;
                let below = entries.iter().filter(|status| status.directory);
                directories.extend(below.map(|status| format!("{directory}/{}", status.path)));
                self.run_meanwhile_to_known_state(std::mem::take(&mut meanwhile)).await?;
            }
        }
        Ok(())
    }

    /// Returns the place of the page's last entry.
    fn check_page(
        &mut self,
        (bucket, directory): (&str, &str),
        mut last: Option<Place>,
        entries: &[FileStatus],
        has_more: bool,
    ) -> Checked<Option<Place>> {
        let places = self.places(bucket, directory);
        let follows = |(name, version): &&Place| match &last {
            Some((after, Some(cursor))) if name == after => {
                // A `null` version is wherever the key has it now.
                let current =
                    places.iter().filter(|(other, _)| other == after).filter_map(|(_, other)| *other);
                let moved = current.into_iter().find(|other| other.id == cursor.id);
                let cursor = moved.or((cursor.id != VersionId::NULL).then_some(*cursor));
                version.zip(cursor).is_none_or(|(version, cursor)| version.order < cursor.order)
            }
            last => last.as_ref().is_none_or(|(after, _)| name > after),
        };
        let mut expected = Vec::from_iter(places.iter().filter(follows).cloned()).into_iter().peekable();
        for status in entries {
            let id = (!status.directory).then(|| version_of(status).id());
            let is_next =
                |(name, version): &Place| *name == status.path && version.map(|version| version.id) == id;
            last = match expected.next_if(is_next) {
                // Keys need not continue below a directory.
                None if status.directory && expected.peek().is_none_or(|(name, _)| *name > status.path) => {
                    Some((status.path.clone(), None))
                }
                None => {
                    let text =
                        format!("{:?} {id:?} follows {last:?}, expected {:?}", status.path, expected.peek());
                    return violation(bucket, format!("in the versions of {directory:?}, {text}"));
                }
                place => place,
            };
            if !status.directory {
                self.check_version(bucket, &format!("{directory}/{}", status.path), status)?;
            }
        }
        match expected.next().filter(|_| !has_more || entries.is_empty()) {
            Some(lost) => violation(bucket, format!("the versions of {directory:?} end before {lost:?}")),
            None => Ok(last),
        }
    }

    pub(super) async fn query_versions(&mut self, attempt: &Attempt, path: &str) -> Checked {
        let Some(bucket) = self.state.bucket_above(path) else { return Ok(()) };
        let limit = if attempt.meanwhile.is_empty() { PAGE } else { 2 };
        self.list_versions(bucket, 1 + u32::from(attempt.variant) % limit, &attempt.meanwhile).await
    }

    /// A user learns the size of the history of those buckets that it may list.
    pub(super) async fn check_history_usage(&self, attempt: &Attempt, directory: &str) -> Checked {
        let is_directory = self.state.is_directory(directory);
        if !is_directory
            || self.state.standby_above(directory).is_some()
            || self.state.has_standby_below(directory)
        {
            return Ok(());
        }
        let may_list = |path: &str| {
            let entry = self.state.look_up(&attempt.identity(), path);
            entry.and_then(|entry| granted(granted(entry, attempt, READ)?, attempt, SEARCH))
        };
        let needs = if self.state.bucket_above(directory) == Some(directory) { READ | SEARCH } else { 0 };
        let allowed = self
            .state
            .look_up(&attempt.identity(), directory)
            .and_then(|entry| granted(entry, attempt, needs));
        let request = MasterRequest::HistoryUsage { path: self.absolute(directory) };
        let result = master(&self.library(attempt), request).await;
        let Some((reply, _)) = answered(directory, result, allowed)? else {
            return Ok(());
        };
        let MasterReply::Usage(usage) = reply else { return violation(directory, reply) };
        let buckets =
            self.state.buckets().filter(|bucket| is_within(bucket, directory) && may_list(bucket).is_ok());
        let totals =
            Vec::from_iter(buckets.map(|bucket| Totals::of(&self.state.tree(&history_of(bucket, "")))));
        let expected = totals.iter().fold((0, 0), |sum, totals| (sum.0 + totals.files, sum.1 + totals.bytes));
        if (usage.files, usage.bytes) == expected {
            Ok(())
        } else {
            violation(directory, format!("its history has {usage:?}, expected {totals:?}"))
        }
    }
}
