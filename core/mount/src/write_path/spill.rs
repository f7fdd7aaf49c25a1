//! Moves mapped pages that do not fit into the buffers to the runtime's local disk.
//!
//! They can be neither refused nor left waiting: the kernel limits the dirty pages of a whole mount, so the
//! pages of one stalled file would block the mappings of all others.

use bytes::Bytes;

use super::admission::STALL_TIMEOUT;
use super::calls::{Progress, Step, Task};
use super::inode::Inode;
use super::{Output, Write, WritePath};
use cairn_core_types::id::{CallId, FileId};
use cairn_core_types::time::Time;

/// Where the data of a waiting write is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Residence {
    /// It may be spilled from this time on.
    Memory(Time),
    Spilling,
    Spilled,
}

impl WritePath {
    /// Handles the result of an [`Output::Spill`]. With `None`, the pages wait for memory or for another
    /// attempt.
    pub fn on_spilled(&mut self, file: FileId, call: CallId, copy: Option<Bytes>) {
        self.update(file, |path, inode| {
            let Some(task) = inode.tasks.iter_mut().find(|task| task.id == call) else { return };
            task.residence = Residence::Memory(path.now + STALL_TIMEOUT);
            if let (Some(Step::Admit(_, data)), Some(copy)) = (task.steps.front_mut(), copy) {
                *data = copy;
                task.residence = Residence::Spilled;
            }
        });
    }

    pub(super) fn spill(
        &mut self,
        inode: &mut Inode,
        task: &mut Task,
        write: &Write,
        data: &Bytes,
    ) -> Progress {
        match (task.residence, write.offset) {
            (Residence::Spilled, Some(offset)) => {
                inode.finish_partial();
                self.begin_write(inode, task.target, write);
                let old_length = inode.buffer.len();
                inode.buffer.spill(offset, data.clone());
                inode.accepted_bytes += (inode.buffer.len() - old_length) as u64;
                inode.on_buffer_shrunk();
                inode.raise_barriers();
                return Progress::Done;
            }
            (Residence::Memory(from), _) if self.now >= from => {
                task.residence = Residence::Spilling;
                self.outputs.push(Output::Spill(inode.file, task.id, data.clone()));
            }
            _ => {}
        }
        self.blocked.insert(inode.file);
        Progress::Waiting
    }
}
