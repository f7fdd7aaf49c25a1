//! Changes the contents of files, in place and by appending.

use bytes::Bytes;
use cairn_core::client::{AppendMode, ClientRequest, ClientResponse, FileEdit};
use cairn_core::error::{ClientError, MasterError};

use super::Editor;
use crate::content::Content;
use crate::contents::Change;
use crate::operation::{Outcome, is_definite};
use crate::perform::{Caller, unexpected};
use crate::posix::Stroke;
use crate::posix::compare::{CheckError, Tried, broken, ignore_transient, must};
use crate::posix::state::Verdict;
use crate::quotas::is_over_quota;

impl Editor {
    /// Changes a file in place.
    pub(super) async fn edit(
        &mut self,
        client: &impl Caller,
        file: &str,
        strokes: &[Stroke],
    ) -> Tried<Outcome> {
        let path = format!("{}{file}", self.posix_session());
        let (Some(status), Some(was)) = (self.stat(client, file).await?, self.known(file)) else {
            return Ok(Outcome::Refused(MasterError::NotFound(path)));
        };
        let (edits, changes) = edits(strokes, was.len() as u64);
        let is_refused = changes.len() < edits.len();
        let (stops, exceeds) = self.quota_stops(file, was.len() as u64, &changes);
        let hole = match edits.last() {
            Some(FileEdit::Hole { length, .. }) => *length,
            _ => 0,
        };
        self.state.forget_time(file);
        let Some(contents) = self.state.contents_mut(file) else { return Ok(Outcome::Done) };
        let begins = match &edits[..] {
            [FileEdit::Write { offset, .. } | FileEdit::Hole { offset, .. }, ..] => *offset,
            [FileEdit::Cut { length }, ..] => *length,
            _ => was.len() as u64,
        };
        let before = contents.clone();
        changes.iter().for_each(|change| contents.ask(change.clone()));
        let request = ClientRequest::Edit {
            file: status.node,
            storage: (status.replication, 0),
            pack_key: status.pack_key,
            edits,
        };
        let outcome = match client.call(request).await {
            Err(error) if is_over_quota(&error) => {
                let (Some(&first), Some(&last)) = (stops.first(), stops.last()) else {
                    return broken(&path, format!("an edit that fits was refused: {error}"));
                };
                contents.forget();
                changes[..first].iter().for_each(|change| contents.ask(change.clone()));
                contents.done();
                changes[first..last].iter().for_each(|change| contents.ask(change.clone()));
                contents.doubt();
                Outcome::Failed(error)
            }
            Ok(_) if exceeds => return broken(&path, format!("{strokes:?} exceeded a quota")),
            Ok(_) if is_refused => return broken(&path, "bytes were written beyond its end"),
            Ok(ClientResponse::Edited { offset, length, .. }) => {
                contents.done();
                let ends = contents.known().unwrap_or_default().len() as u64;
                if (offset, length) != (begins, ends) {
                    let text =
                        format!("an edit at {begins} was reported at {offset} with a new length of {length}");
                    return broken(&path, format!("{text}, not {ends}"));
                }
                Outcome::Done
            }
            Ok(other) => return broken(&path, format!("unexpected response to an edit: {other:?}")),
            Err(ClientError::Master(refusal)) if is_definite(&refusal) => {
                contents.done();
                if !is_refused {
                    return broken(&path, format!("a valid edit was rejected: {refusal}"));
                }
                Outcome::Refused(refusal)
            }
            Err(error @ (ClientError::Closed | ClientError::BadHandle)) => {
                // A dead client's request may still arrive.
                if stops.is_empty() {
                    contents.done()
                } else {
                    contents.doubt()
                };
                let after = self.state.clone();
                self.state.contents_mut(file).into_iter().for_each(|contents| *contents = before.clone());
                self.leave(Some(after));
                return Ok(Outcome::Unknown(error));
            }
            Err(error) if !stops.is_empty() => {
                contents.doubt();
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
    fn quota_stops(&self, file: &str, mut length: u64, changes: &[Change]) -> (Vec<usize>, bool) {
        let mut stops = Vec::new();
        for (index, change) in changes.iter().enumerate() {
            let from = length;
            length = change.length_after(from);
            match self.state.judge_length(file, from, length) {
                Verdict::Fits => {}
                Verdict::Uncertain => stops.push(index),
                Verdict::Exceeds => return ([stops, vec![index]].concat(), true),
            }
        }
        (stops, false)
    }

    /// Checks that a hole that was just made takes no space.
    async fn check_holes(&self, client: &impl Caller, file: &str, length: u64) -> Tried<()> {
        match self.stat(client, file).await? {
            Some(status) if status.holes < length => {
                broken(&status.path, format!("it has a hole of {length} bytes, but reports {}", status.holes))
            }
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
    ) -> Tried<Outcome> {
        let path = format!("{}{file}", self.posix_session());
        let Some(was) = self.known(file) else { return Ok(Outcome::Done) };
        let request = ClientRequest::OpenAppend { path: path.clone(), mode: AppendMode::default() };
        let verdict = self.state.judge_append(file);
        let opened = match client.call(request).await {
            Err(error) if is_over_quota(&error) && verdict != Verdict::Fits => {
                return Ok(Outcome::Failed(error));
            }
            opened => must(&path, opened)?,
        };
        let (handle, length) = match opened {
            ClientResponse::Appending { handle, length, .. } => (handle, length),
            other => return Err(CheckError::Failed(unexpected("OpenAppend", &other))),
        };
        let end = was.len() as u64;
        let (expected, record) = (Some(end + u64::from(mistaken)), content.bytes(0, content.length.into()));
        self.state.set_growing(file, true);
        self.state.forget_time(file);
        let answer = client.call(ClientRequest::Append { handle, record: record.clone(), expected }).await;
        // The outcome of the record is already known.
        let _ = client.call(ClientRequest::Close { handle }).await;
        if length != end {
            return broken(&path, format!("it has {end} bytes, but was opened for appending with {length}"));
        }
        match answer {
            Err(error) if is_over_quota(&error) && verdict == Verdict::Fits => {
                broken(&path, format!("an append below the limit was refused: {error}"))
            }
            Err(error) if is_over_quota(&error) => Ok(Outcome::Failed(error)),
            Ok(_) if verdict == Verdict::Exceeds => {
                broken(&path, "a tail was opened although a quota is full")
            }
            Ok(ClientResponse::Appended { offset }) if !mistaken && offset == end => {
                self.add(file, record);
                self.maybe_read_back(client, file).await?;
                Ok(Outcome::Done)
            }
            Ok(answer) => {
                broken(&path, format!("it has {end} bytes, {expected:?} were expected: {answer:?}"))
            }
            Err(error @ ClientError::LengthDiffers { length, .. }) if !mistaken || length != end => {
                broken(&path, format!("it has {end} bytes, but: {error}"))
            }
            Err(ClientError::LengthDiffers { .. }) => Ok(Outcome::Refused(MasterError::Changed(path))),
            Err(error) => {
                let before = self.state.clone();
                self.add(file, record);
                let after = std::mem::replace(&mut self.state, before);
                self.leave((!mistaken).then_some(after));
                Ok(Outcome::Unknown(error))
            }
        }
    }

    fn add(&mut self, file: &str, record: Bytes) {
        if let Some(contents) = self.state.contents_mut(file) {
            contents.ask(Change::Add(record));
            contents.done();
        }
    }
}

/// Returns the edits to send, and the corresponding model changes, which stop at the first edit that must be
/// rejected.
fn edits(strokes: &[Stroke], mut length: u64) -> (Vec<FileEdit>, Vec<Change>) {
    let (mut edits, mut changes, mut is_refused) = (Vec::new(), Vec::new(), false);
    let all = |content: &Content| content.bytes(0, content.length.into());
    for stroke in strokes {
        let (edit, change) = match stroke {
            Stroke::Write { at, content } => {
                let (offset, data) = (u64::from(*at) % (length + 1), all(content));
                (FileEdit::Write { offset, data: data.clone() }, Change::Write(offset, data))
            }
            Stroke::Beyond { content } => {
                is_refused = true;
                (FileEdit::Write { offset: length + 1, data: all(content) }, Change::Length(length))
            }
            Stroke::Append { content } => {
                (FileEdit::Append { data: all(content) }, Change::Add(all(content)))
            }
            Stroke::Grow { by } => {
                let to = length + u64::from(*by);
                (FileEdit::Grow { from: length, length: to }, Change::Length(to))
            }
            Stroke::Cut { to } => {
                let to = u64::from(*to) % (length + 1);
                (FileEdit::Cut { length: to }, Change::Length(to))
            }
            Stroke::Hole { at, length: wanted, extends } => {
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
