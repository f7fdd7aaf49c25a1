//! Changes the contents of files, in place and by appending.

use bytes::Bytes;
use cairn_core::client::{AppendMode, ClientRequest, ClientResponse, FileEdit};
use cairn_core::error::{ClientError, MasterError};

use super::PosixUser;
use crate::content::Content;
use crate::contents::Change;
use crate::operation::{Outcome, is_definite};
use crate::perform::{Caller, unexpected};
use crate::posix::EditStep;
use crate::posix::compare::{CheckError, CheckResult, expect_exists, ignore_transient, violation};
use crate::posix::state::QuotaVerdict;
use crate::quotas::is_over_quota;

impl PosixUser {
    /// Changes a file in place.
    pub(super) async fn edit(
        &mut self,
        client: &impl Caller,
        file: &str,
        strokes: &[EditStep],
    ) -> CheckResult<Outcome> {
        let path = format!("{}{file}", self.working_directory());
        let (Some(status), Some(original)) = (self.stat(client, file).await?, self.known_content(file))
        else {
            return Ok(Outcome::Refused(MasterError::NotFound(path)));
        };
        let (edits, changes) = edits(strokes, original.len() as u64);
        let is_refused = changes.len() < edits.len();
        let (refusable, exceeds) = self.refusable_changes(file, original.len() as u64, &changes);
        let hole = match edits.last() {
            Some(FileEdit::Hole { length, .. }) => *length,
            _ => 0,
        };
        self.state.forget_time(file);
        let Some(contents) = self.state.contents_mut(file) else { return Ok(Outcome::Done) };
        let start = match &edits[..] {
            [FileEdit::Write { offset, .. } | FileEdit::Hole { offset, .. }, ..] => *offset,
            [FileEdit::Cut { length }, ..] => *length,
            _ => original.len() as u64,
        };
        let before = contents.clone();
        changes.iter().for_each(|change| contents.add_pending(change.clone()));
        let request = ClientRequest::Edit {
            file: status.node,
            storage: (status.replication, 0),
            pack_key: status.pack_key,
            edits,
        };
        let outcome = match client.call(request).await {
            Err(error) if is_over_quota(&error) => {
                let (Some(&first), Some(&last)) = (refusable.first(), refusable.last()) else {
                    return violation(&path, format!("an edit that fits was refused: {error}"));
                };
                contents.discard_pending();
                changes[..first].iter().for_each(|change| contents.add_pending(change.clone()));
                contents.apply_pending();
                changes[first..last].iter().for_each(|change| contents.add_pending(change.clone()));
                contents.mark_outcome_unknown();
                Outcome::Failed(error)
            }
            Ok(_) if exceeds => return violation(&path, format!("{strokes:?} exceeded a quota")),
            Ok(_) if is_refused => return violation(&path, "bytes were written beyond its end"),
            Ok(ClientResponse::Edited { offset, length, .. }) => {
                contents.apply_pending();
                let new_length = contents.known().unwrap_or_default().len() as u64;
                if (offset, length) != (start, new_length) {
                    let text =
                        format!("an edit at {start} was reported at {offset} with a new length of {length}");
                    return violation(&path, format!("{text}, not {new_length}"));
                }
                Outcome::Done
            }
            Ok(other) => return violation(&path, format!("unexpected response to an edit: {other:?}")),
            Err(ClientError::Master(refusal)) if is_definite(&refusal) => {
                contents.apply_pending();
                if !is_refused {
                    return violation(&path, format!("a valid edit was rejected: {refusal}"));
                }
                Outcome::Refused(refusal)
            }
            Err(error @ (ClientError::Closed | ClientError::BadHandle)) => {
                // A dead client's request may still arrive.
                if refusable.is_empty() {
                    contents.apply_pending()
                } else {
                    contents.mark_outcome_unknown()
                };
                let after = self.state.clone();
                self.state.contents_mut(file).into_iter().for_each(|contents| *contents = before.clone());
                self.abandon_directory(Some(after));
                return Ok(Outcome::Unknown(error));
            }
            Err(error) if !refusable.is_empty() => {
                contents.mark_outcome_unknown();
                return Ok(Outcome::Unknown(error));
            }
            Err(error) => {
                // The edit was either applied or not, and cannot take effect later.
                contents.mark_atomic_outcome_unknown();
                return Ok(Outcome::Unknown(error));
            }
        };
        self.state.set_growing(file, false);
        if hole > 0 && outcome == Outcome::Done {
            ignore_transient(self.check_holes(client, file, hole).await)?;
        }
        self.maybe_read_back(client, file).await?;
        Ok(outcome)
    }

    /// Returns the indices of the changes that a quota may refuse, and whether it must refuse the last of
    /// them.
    fn refusable_changes(&self, file: &str, mut length: u64, changes: &[Change]) -> (Vec<usize>, bool) {
        let mut refusable = Vec::new();
        for (index, change) in changes.iter().enumerate() {
            let from = length;
            length = change.length_after(from);
            match self.state.quota_verdict_for_length(file, from, length) {
                QuotaVerdict::Fits => {}
                QuotaVerdict::Uncertain => refusable.push(index),
                QuotaVerdict::Exceeds => return ([refusable, vec![index]].concat(), true),
            }
        }
        (refusable, false)
    }

    /// Checks that a hole that was just made takes no space.
    async fn check_holes(&self, client: &impl Caller, file: &str, length: u64) -> CheckResult<()> {
        match self.stat(client, file).await? {
            Some(status) if status.holes < length => violation(
                &status.path,
                format!("it has a hole of {length} bytes, but reports {}", status.holes),
            ),
            _ => Ok(()),
        }
    }

    /// Appends a record conditionally at the expected end of the file.
    pub(super) async fn append(
        &mut self,
        client: &impl Caller,
        file: &str,
        content: Content,
        mistaken: bool,
    ) -> CheckResult<Outcome> {
        let path = format!("{}{file}", self.working_directory());
        let Some(original) = self.known_content(file) else { return Ok(Outcome::Done) };
        let request = ClientRequest::OpenAppend { path: path.clone(), mode: AppendMode::default() };
        let verdict = self.state.quota_verdict_for_append(file);
        let opened = match client.call(request).await {
            Err(error) if is_over_quota(&error) && verdict != QuotaVerdict::Fits => {
                return Ok(Outcome::Failed(error));
            }
            opened => expect_exists(&path, opened)?,
        };
        let (handle, length) = match opened {
            ClientResponse::Appending { handle, length, .. } => (handle, length),
            other => return Err(CheckError::Failed(unexpected("OpenAppend", &other))),
        };
        let end = original.len() as u64;
        let expected = Some(end + u64::from(mistaken));
        let record = content.bytes(0, content.length.into());
        self.state.set_growing(file, true);
        self.state.forget_time(file);
        let response = client.call(ClientRequest::Append { handle, record: record.clone(), expected }).await;
        // The outcome of the record is already known.
        let _ = client.call(ClientRequest::Close { handle }).await;
        if length != end {
            return violation(
                &path,
                format!("it has {end} bytes, but was opened for appending with {length}"),
            );
        }
        match response {
            Err(error) if is_over_quota(&error) && verdict == QuotaVerdict::Fits => {
                violation(&path, format!("an append below the limit was refused: {error}"))
            }
            Err(error) if is_over_quota(&error) => Ok(Outcome::Failed(error)),
            Ok(_) if verdict == QuotaVerdict::Exceeds => {
                violation(&path, "a tail was opened although a quota is full")
            }
            Ok(ClientResponse::Appended { offset }) if !mistaken && offset == end => {
                self.record_append(file, record);
                self.maybe_read_back(client, file).await?;
                Ok(Outcome::Done)
            }
            Ok(response) => {
                violation(&path, format!("it has {end} bytes, {expected:?} were expected: {response:?}"))
            }
            Err(error @ ClientError::LengthDiffers { length, .. }) if !mistaken || length != end => {
                violation(&path, format!("it has {end} bytes, but: {error}"))
            }
            Err(ClientError::LengthDiffers { .. }) => Ok(Outcome::Refused(MasterError::Changed(path))),
            Err(error) => {
                let before = self.state.clone();
                self.record_append(file, record);
                let after = std::mem::replace(&mut self.state, before);
                self.abandon_directory((!mistaken).then_some(after));
                Ok(Outcome::Unknown(error))
            }
        }
    }

    fn record_append(&mut self, file: &str, record: Bytes) {
        if let Some(contents) = self.state.contents_mut(file) {
            contents.add_pending(Change::Add(record));
            contents.apply_pending();
        }
    }
}

/// Returns the edits to send, and the corresponding model changes, which stop at the first edit that must be
/// rejected.
fn edits(strokes: &[EditStep], mut length: u64) -> (Vec<FileEdit>, Vec<Change>) {
    let mut edits = Vec::new();
    let mut changes = Vec::new();
    let mut is_refused = false;
    let bytes_of = |content: &Content| content.bytes(0, content.length.into());
    for edit_step in strokes {
        let (edit, change) = match edit_step {
            EditStep::Write { at, content } => {
                let offset = u64::from(*at) % (length + 1);
                let data = bytes_of(content);
                (FileEdit::Write { offset, data: data.clone() }, Change::Write(offset, data))
            }
            EditStep::Beyond { content } => {
                is_refused = true;
                (FileEdit::Write { offset: length + 1, data: bytes_of(content) }, Change::Length(length))
            }
            EditStep::Append { content } => {
                (FileEdit::Append { data: bytes_of(content) }, Change::Add(bytes_of(content)))
            }
            EditStep::Grow { by } => {
                let to = length + u64::from(*by);
                (FileEdit::Grow { from: length, length: to }, Change::Length(to))
            }
            EditStep::Cut { to } => {
                let to = u64::from(*to) % (length + 1);
                (FileEdit::Cut { length: to }, Change::Length(to))
            }
            EditStep::Hole { at, length: wanted, extends } => {
                let offset = u64::from(*at) % (length + 1);
                let room = if *extends || offset == length { u64::MAX } else { length - offset };
                let length = room.min(u64::from(*wanted));
                (FileEdit::Hole { offset, length }, Change::Write(offset, vec![0; length as usize].into()))
            }
        };
        edits.push(edit);
        if !is_refused {
            length = change.length_after(length);
            changes.push(change);
        }
    }
    (edits, changes)
}
