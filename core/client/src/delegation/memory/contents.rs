//! Writes and attribute changes of delegated files. Only lengths and times are kept in memory; data is always
//! read from the cluster.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Answer, Memory, Turn, done, step, stored_change_time, told};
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

/// A file's state while one call edits it.
struct Editing {
    status: FileStatus,
    turn: Turn,
    numbers: u64,
    edits: Vec<Edit>,
}

impl Editing {
    /// Replaces a range with `length` bytes. A pure append keeps the content id.
    fn splice(&mut self, (from, to): (u64, u64), length: u64) {
        if from < to {
            self.status.id = FileId(self.turn.0.0 + self.numbers);
            self.numbers += 1;
        }
        if from < to || length > 0 {
            self.status.length = self.status.length - (to - from) + length;
            self.status.set_times(self.turn.1.time, None);
            self.status.extents = u32::from(self.status.length > 0);
        }
    }

    /// Sets the time of a write. `before` is the change time before the call.
    fn stamp(&mut self, modified: UnixNs, before: UnixNs) {
        let now = self.turn.1.time;
        let modified = if is_plausible(modified, now) { modified } else { now };
        self.status.set_times(modified, Some(before).filter(|before| *before > modified));
    }
}

impl Memory {
    pub(super) fn edit(
        &mut self,
        turn: Turn,
        file: FileId,
        (replicas, quorum): (u8, u8),
        changes: &[FileEdit],
    ) -> Option<Answer> {
        let stored = self.options.1;
        let node = self.reachable(file).filter(|node| {
            node.is_known && !node.status.directory && node.status.kind == FileKind::Regular
        })?;
        (replicas <= stored.replication && quorum <= stored.quorum).then_some(())?;
        // The master decides which set-ID bits a write clears.
        (node.status.mode & SET_ID == 0 || self.is_root()).then_some(())?;
        let before = stored_change_time(&node.status).unwrap_or(node.status.modified_at());
        let mut now = Editing { status: node.status.clone(), turn, numbers: 0, edits: Vec::new() };
        let (mut first, mut bytes, record) =
            (None, Vec::new(), MAX_BATCH.min(stored.chunk_bytes).max(1) as usize);
        for change in changes {
            let length = now.status.length;
            let (offset, data) = match change {
                FileEdit::Write { offset, data } if *offset <= length => (*offset, data),
                FileEdit::Append { data } => (length, data),
                FileEdit::Cut { length: wanted } => {
                    first.get_or_insert(length.min(*wanted));
                    now.splice((length.min(*wanted), length), 0);
                    now.edits.push(Edit::Cut { file, length: *wanted });
                    continue;
                }
                FileEdit::Stamp { modified } => {
                    now.stamp((*modified).into(), before);
                    now.edits.push(Edit::Stamp { file, modified: *modified });
                    continue;
                }
                FileEdit::StampNs { modified } if turn.1.is_upgraded => {
                    now.stamp(*modified, before);
                    now.edits.push(Edit::StampNs { file, modified: *modified });
                    continue;
                }
                // The delegation's allowance covers the data.
                FileEdit::Batch { .. } => continue,
                _ => return None,
            };
            (offset + data.len() as u64 <= MAX_FILE_BYTES).then_some(())?;
            first.get_or_insert(offset);
            for at in (0..data.len()).step_by(record) {
                let (offset, part) = (offset + at as u64, data.slice(at..data.len().min(at + record)));
                now.splice((offset, now.status.length.min(offset + part.len() as u64)), part.len() as u64);
                let piece = Piece { at: 0, length: part.len() as u32, crc: crc32fast::hash(&part) };
                now.edits.push(Edit::Write { file, offset, piece });
                bytes.push(part);
            }
        }
        let Editing { status, numbers, edits, .. } = now;
        (1..=MAX_IDS_PER_STEP as usize).contains(&edits.len()).then_some(())?;
        (bytes.iter().map(|part| part.len() as u64).sum::<u64>() <= MAX_STEP_BYTES).then_some(())?;
        let node = self.nodes.get_mut(&file)?;
        node.room = node.room.checked_sub(edits.len())?;
        let response = ClientResponse::Edited {
            offset: first.unwrap_or(status.length),
            length: status.length,
            content: status.id,
        };
        node.status = status;
        let step = step(turn, DelegatedChange::Edits { edits });
        Some(Answer::Done {
            response,
            entry: Entry { step, bytes, numbers, files: Vec::from([file]) },
            removes_permissions: false,
        })
    }

    pub(super) fn set_attributes(
        &mut self,
        turn @ (_, at): Turn,
        file: FileId,
        mode: Option<u16>,
        (owner, group): (&Option<String>, &Option<String>),
        modified: Option<UnixNs>,
    ) -> Option<Answer> {
        let old = &self.reachable(file).filter(|node| node.is_known)?.status;
        let is_name =
            |name: &String| (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control);
        let may_give = self.is_root() && owner.iter().chain(group).all(is_name);
        (mode.is_none_or(|mode| mode <= 0o7777) && (may_give || owner.is_none() && group.is_none()))
            .then_some(())?;
        let may_keep_bits =
            mode.is_none_or(|mode| mode & SET_GROUP_ID == 0) || self.may_set_group_id(&old.group);
        may_keep_bits.then_some(())?;
        // The master decides which set-ID bits a change of owner clears.
        let is_chown = mode.is_none() && (owner.is_some() || group.is_some());
        (!is_chown || old.directory || old.mode & SET_ID == 0).then_some(())?;
        let mut new = old.clone();
        new.mode = mode.unwrap_or(old.mode);
        new.owner = owner.as_ref().unwrap_or(&old.owner).clone();
        new.group = group.as_ref().unwrap_or(&old.group).clone();
        let given = modified.map(|modified| if modified == NOW.into() { at.time } else { modified });
        new.set_times(given.unwrap_or(old.modified_at()), Some(at.time));
        let group_bits_equal_other_bits = (old.mode >> 3 ^ old.mode) & 7 == 0 && old.acl.is_none();
        let takes = old.mode & !new.mode != 0
            || old.owner != new.owner && old.owner != "root"
            || old.group != new.group && !group_bits_equal_other_bits;
        let response = told(MasterReply::Status(new.clone().with_path(file.to_string())));
        self.nodes.get_mut(&file)?.status = new;
        let (owner, group) = (owner.clone(), group.clone());
        let change =
            DelegatedChange::Attributes { file, mode, owner, group, modified: modified.map(UnixNs::to_ms) };
        let mut answer = done(response, turn, change, &[file]);
        if let Some(Answer::Done { removes_permissions, entry, .. }) = &mut answer {
            *removes_permissions = takes;
            entry
                .step
                .precise
                .iter_mut()
                .for_each(|times| times.modified = modified.filter(|at| !at.is_whole_ms()));
        }
        answer
    }
}
