//! Writes and attribute changes of delegated files. Only lengths and times are kept in memory; data is always
//! read from the cluster.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;

use super::{LocalOutcome, Memory, NextStep, applied, stored_change_time};
use crate::delegation::clock::is_plausible;
use crate::delegation::queue::{Entry, MAX_IDS_PER_STEP, MAX_STEP_BYTES};
use crate::{ClientResponse, FileEdit};
use cairn_core_types::access::acl::{SET_GROUP_ID, SET_ID};
use cairn_core_types::config::MAX_NAME_BYTES;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{DelegatedChange, Edit, FileKind, FileStatus, MasterReply, Piece};
use cairn_core_types::payload::MAX_BATCH;
use cairn_core_types::time::NOW;
use cairn_core_types::time::UnixNs;

/// Larger files, and files with more edits, gain nothing from a delegation because data transfer dominates.
const MAX_FILE_BYTES: u64 = MAX_STEP_BYTES;
pub(super) const MAX_EDITS: usize = 1_000;

/// The attributes that a call sets.
pub(super) struct NewAttributes<'a> {
    pub(super) mode: Option<u16>,
    pub(super) owner: &'a Option<String>,
    pub(super) group: &'a Option<String>,
    pub(super) modified: Option<UnixNs>,
}

/// A file's state while one call edits it.
struct EditedFile {
    status: FileStatus,
    next_step: NextStep,
    numbers: u64,
    edits: Vec<Edit>,
}

impl EditedFile {
    /// Replaces a range with `length` bytes. A pure append keeps the content id.
    fn splice(&mut self, replaced: Range<u64>, length: u64) {
        let Range { start: from, end: to } = replaced;
        if from < to {
            self.status.id = FileId(self.next_step.first_id.0 + self.numbers);
            self.numbers += 1;
        }
        if from < to || length > 0 {
            self.status.length = self.status.length - (to - from) + length;
            self.status.set_times(self.next_step.at.time, None);
            self.status.extents = u32::from(self.status.length > 0);
        }
    }

    /// Sets the time of a write. `before` is the change time before the call.
    fn stamp(&mut self, modified: UnixNs, previous_change_time: UnixNs) {
        let now = self.next_step.at.time;
        let modified = if is_plausible(modified, now) { modified } else { now };
        self.status.set_times(modified, Some(previous_change_time).filter(|time| *time > modified));
    }
}

impl Memory {
    pub(super) fn edit(
        &mut self,
        next_step: NextStep,
        file: FileId,
        changes: &[FileEdit],
    ) -> Option<LocalOutcome> {
        let node = self.reachable(file).filter(|node| {
            node.is_status_current && !node.status.directory && node.status.kind == FileKind::Regular
        })?;

        // The master decides which set-ID bits a write clears.
        if node.status.mode & SET_ID != 0 && !self.is_root() {
            return None;
        }
        let previous_change_time = stored_change_time(&node.status).unwrap_or(node.status.modified_at());
        let mut editing =
            EditedFile { status: node.status.clone(), next_step, numbers: 0, edits: Vec::new() };
        let mut first_offset = None;
        let mut bytes = Vec::new();
        let record_bytes = MAX_BATCH.min(self.resolved_options.chunk_bytes).max(1) as usize;
        for change in changes {
            let length = editing.status.length;
            let (offset, data) = match change {
                FileEdit::Write { offset, data } if *offset <= length => (*offset, data),
                FileEdit::Append { data } => (length, data),
                FileEdit::Cut { length: new_length } => {
                    first_offset.get_or_insert(length.min(*new_length));
                    editing.splice(length.min(*new_length)..length, 0);
                    editing.edits.push(Edit::Cut { file, length: *new_length });
                    continue;
                }
                FileEdit::Stamp { modified } => {
                    editing.stamp((*modified).into(), previous_change_time);
                    editing.edits.push(Edit::Stamp { file, modified: *modified });
                    continue;
                }
                FileEdit::StampNs { modified } if next_step.at.is_log_upgraded => {
                    editing.stamp(*modified, previous_change_time);
                    editing.edits.push(Edit::StampNs { file, modified: *modified });
                    continue;
                }
                // The delegation's allowance covers the data.
                FileEdit::Batch { .. } => continue,
                _ => return None,
            };
            if offset + data.len() as u64 > MAX_FILE_BYTES {
                return None;
            }
            first_offset.get_or_insert(offset);
            for at in (0..data.len()).step_by(record_bytes) {
                let offset = offset + at as u64;
                let part = data.slice(at..data.len().min(at + record_bytes));
                editing
                    .splice(offset..editing.status.length.min(offset + part.len() as u64), part.len() as u64);
                let piece = Piece { at: 0, length: part.len() as u32, crc: crc32fast::hash(&part) };
                editing.edits.push(Edit::Write { file, offset, piece });
                bytes.push(part);
            }
        }
        let EditedFile { status, numbers, edits, .. } = editing;
        let step_bytes: u64 = bytes.iter().map(|part| part.len() as u64).sum();
        if edits.is_empty() || edits.len() > MAX_IDS_PER_STEP as usize || step_bytes > MAX_STEP_BYTES {
            return None;
        }
        let node = self.nodes.get_mut(&file)?;
        node.room = node.room.checked_sub(edits.len())?;
        let response = ClientResponse::Edited {
            offset: first_offset.unwrap_or(status.length),
            length: status.length,
            content: status.id,
        };
        node.status = status;
        let step = next_step.with(DelegatedChange::Edits { edits });
        Some(LocalOutcome::Applied {
            response,
            entry: Entry { step, bytes, numbers, files: Vec::from([file]) },
            removes_permissions: false,
        })
    }

    pub(super) fn set_attributes(
        &mut self,
        next_step: NextStep,
        file: FileId,
        attributes: NewAttributes<'_>,
    ) -> Option<LocalOutcome> {
        let NewAttributes { mode, owner, group, modified } = attributes;
        let at = next_step.at;
        let old = &self.reachable(file).filter(|node| node.is_status_current)?.status;
        let is_name =
            |name: &String| (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control);
        let may_chown = self.is_root() && owner.iter().chain(group).all(is_name);
        let sets_owner = owner.is_some() || group.is_some();
        if mode.is_some_and(|mode| mode > 0o7777) || sets_owner && !may_chown {
            return None;
        }
        if mode.is_some_and(|mode| mode & SET_GROUP_ID != 0) && !self.may_set_group_id(&old.group) {
            return None;
        }
        // The master decides which set-ID bits a change of owner clears.
        if sets_owner && mode.is_none() && !old.directory && old.mode & SET_ID != 0 {
            return None;
        }
        let mut new = old.clone();
        new.mode = mode.unwrap_or(old.mode);
        new.owner = owner.as_ref().unwrap_or(&old.owner).clone();
        new.group = group.as_ref().unwrap_or(&old.group).clone();
        let requested_time = modified.map(|modified| if modified == NOW.into() { at.time } else { modified });
        new.set_times(requested_time.unwrap_or(old.modified_at()), Some(at.time));
        let group_bits_equal_other_bits = (old.mode >> 3 ^ old.mode) & 7 == 0 && old.acl.is_none();
        let restricts_access = old.mode & !new.mode != 0
            || old.owner != new.owner && old.owner != "root"
            || old.group != new.group && !group_bits_equal_other_bits;
        let response = ClientResponse::Master(MasterReply::Status(new.clone().with_path(file.to_string())));
        self.nodes.get_mut(&file)?.status = new;

        let change = DelegatedChange::Attributes {
            file,
            mode,
            owner: owner.clone(),
            group: group.clone(),
            modified: modified.map(UnixNs::to_ms),
        };
        let mut outcome = applied(response, next_step, change, &[file]);
        if let Some(LocalOutcome::Applied { removes_permissions, entry, .. }) = &mut outcome {
            *removes_permissions = restricts_access;
            if let Some(times) = &mut entry.step.precise {
                times.modified = modified.filter(|at| !at.is_whole_ms());
            }
        }
        outcome
    }
}
