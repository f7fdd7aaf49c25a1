//! Converts the master's results for the edits of a call into the call's response.

use alloc::vec::Vec;

use super::Job;
use crate::{BatchOutcome, ClientResponse, FileEdit};
use cairn_core_types::error::MasterError;
use cairn_core_types::message::{Deletion, Edit, Edited};

/// Combines the results of all edits of one call.
pub(super) fn outcome(job: &Job, results: Vec<Edited>) -> Result<ClientResponse, MasterError> {
    if matches!(job.changes.first(), Some(FileEdit::Batch { .. })) {
        return batch_outcome(job, results).map(ClientResponse::Batch);
    }
    if matches!(job.changes.first(), Some(FileEdit::Move { .. })) {
        return move_outcome(job, results);
    }
    let mut response = ClientResponse::Done;
    for result in results {
        response = match (result, response) {
            (Edited::Refused(error), _) => return Err(with_created_path(error, job)),
            (Edited::Admitted { .. }, response) => response,
            // The first result has the offset at which the data starts.
            (Edited::Done { length, content, .. }, ClientResponse::Edited { offset, .. })
            | (Edited::Done { offset, length, content }, _) => {
                ClientResponse::Edited { offset, length, content }
            }
            (Edited::Made(mut status), _) => {
                if let Some(path) = job.changes.first().and_then(FileEdit::created_path) {
                    status.path.clone_from(path);
                }
                if let Some(FileEdit::Publish(file)) = job.changes.first() {
                    status.notes.clone_from(&file.notes);
                }
                ClientResponse::Status(status)
            }
        };
    }
    Ok(response)
}

/// Each move succeeds or fails by itself.
fn move_outcome(job: &Job, results: Vec<Edited>) -> Result<ClientResponse, MasterError> {
    let mut skipped = Vec::new();
    for (part, result) in job.parts.iter().zip(results) {
        match (result, &part.edit) {
            (Edited::Refused(MasterError::Changed(_)), Edit::Move { offset, .. }) => skipped.push(*offset),
            (Edited::Refused(error), _) => return Err(error),
            _ => {}
        }
    }
    Ok(ClientResponse::Moved { skipped })
}

/// A mount resends what a rejection has left over, so it needs to know how much was stored before it.
fn batch_outcome(job: &Job, results: Vec<Edited>) -> Result<BatchOutcome, MasterError> {
    let mut outcome = BatchOutcome::default();
    for (part, result) in job.parts.iter().zip(results) {
        match result {
            Edited::Refused(error @ MasterError::Busy(_)) => return Err(error),
            Edited::Refused(error) => return Ok(BatchOutcome { refusal: Some(error), ..outcome }),
            Edited::Admitted { access, .. } => outcome.access = Some(access),
            Edited::Done { offset, length, content } => {
                outcome.version = Some((content, length));
                if let Edit::Write { piece, .. } | Edit::Append { piece, .. } = &part.edit {
                    if outcome.stored_bytes == 0 {
                        outcome.offset = offset;
                    }
                    outcome.stored_bytes += piece.length as usize;
                }
            }
            Edited::Made(_) => {
                return Err(MasterError::Protocol("a batch of writes has created a file".into()));
            }
        }
    }
    Ok(outcome)
}

/// Adds the path, which the master omits, to the error for a new file.
fn with_created_path(error: MasterError, job: &Job) -> MasterError {
    let Some(path) = job.changes.first().and_then(FileEdit::created_path) else { return error };
    match error {
        MasterError::NotFound(_) => MasterError::NotFound(path.clone()),
        MasterError::AlreadyExists(_) => MasterError::AlreadyExists(path.clone()),
        MasterError::Changed(_) => MasterError::Changed(path.clone()),
        error => {
            Deletion::Refused(error).at(path).err().unwrap_or_else(|| MasterError::Changed(path.clone()))
        }
    }
}
