//! Serving programs while the queue is blocked because the cluster is full.
//!
//! Normally every request waits behind the queue. That would leave no way to free space through this mount,
//! so reads and deletions overtake a blocked queue. A deletion that overtakes a write departs from the prefix
//! guarantee, which is why the mount saves the queue on a local disk first.

use super::memory::{self, Listings, LocalOutcome};
use super::{Call, Delegated, Holding, Out, Wait};
use crate::{ClientRequest, FileEdit};
use cairn_core_types::error::MasterError;
use cairn_core_types::message::MasterRequest;
use cairn_core_types::time::Time;
use cairn_core_types::violation;

/// Whether a lack of space is blocking the queue.
#[derive(Debug, Default)]
pub(super) struct SpaceShortage {
    /// The master's response to the last renewal, if it says that the cluster is full.
    pub(super) error: Option<MasterError>,
    /// The queue has fallen behind since the cluster became full.
    is_behind: bool,
    /// The mount has saved a copy of the queue.
    pub(super) is_saved: bool,
}

impl Holding {
    /// Brings [`SpaceShortage`] up to date.
    pub(super) fn update_shortage(&mut self, now: Time) {
        let is_out_of_space = self.shortage.error.is_some() && !self.queue.is_empty();
        let is_behind = is_out_of_space && (self.shortage.is_behind || self.queue.is_late(now));
        if is_behind && !self.shortage.is_behind {
            // The requests that invalidated these files in memory are still waiting behind the queue.
            self.queue.changed_files().for_each(|file| self.memory.revalidate_status(file));
        }
        self.shortage.is_behind = is_behind;
    }

    pub(super) fn needs_copy(&self) -> bool {
        self.shortage.is_behind && !self.shortage.is_saved
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.shortage.is_behind && self.shortage.is_saved
    }
}

impl Delegated {
    /// Serves a call from memory, forwards it ahead of the queue, rejects it, or makes it wait for free
    /// space.
    pub(super) fn dispatch_while_blocked(&mut self, now: Time, mut call: Call) {
        let moment = self.moment(now);
        let Some(Holding { memory, queue, identity, shortage, .. }) = &mut self.holding else {
            return self.abandon(&call, violation!("a mount without delegations has a blocked queue"));
        };
        let is_holder = call.identity == *identity;
        let may_overtake = match &call.request {
            ClientRequest::Master(MasterRequest::Unlink { path, keep_ms, .. }) => {
                let Some(node) = memory.node_at(path).filter(|node| queue.mentions(*node)) else {
                    self.deletions_in_flight.insert(call.id, path.clone());
                    return self.forward(call);
                };
                let is_permanent = keep_ms.is_some();
                let outcome = if is_holder {
                    memory.execute(&call.request, Some(queue.next_id()), moment)
                } else {
                    None
                };
                match outcome {
                    Some(LocalOutcome::Applied { response, entry, .. }) => {
                        // A file that goes to the trash needs its data.
                        if is_permanent {
                            queue.discard_data(node);
                        }
                        queue.push(now, entry);
                        return self.out.push_back(Out::Reply(call.id, Ok(response)));
                    }
                    Some(LocalOutcome::Known(result)) => {
                        return self.out.push_back(Out::Reply(call.id, result));
                    }
                    _ => false,
                }
            }
            ClientRequest::Master(MasterRequest::PurgeTrash { .. }) => true,
            // The master refuses the files that it does not know yet, and holds the others.
            ClientRequest::Master(MasterRequest::HoldFiles { .. }) => true,
            ClientRequest::Edit { file, edits, .. } => {
                let needs_no_space = |edit: &FileEdit| {
                    matches!(
                        edit,
                        FileEdit::Cut { .. }
                            | FileEdit::Hole { .. }
                            | FileEdit::Stamp { .. }
                            | FileEdit::StampNs { .. }
                            | FileEdit::Guard { .. }
                            | FileEdit::Batch { .. }
                    )
                };
                edits.iter().all(needs_no_space) && !queue.mentions(*file)
            }
            request if memory::is_change(request) => false,
            request => {
                if is_holder
                    && let Some(LocalOutcome::Known(result)) = memory.read(request, Listings::MayBeOutdated)
                {
                    return self.out.push_back(Out::Reply(call.id, result));
                }
                // The master may not know the name yet.
                if let ClientRequest::Master(MasterRequest::Stat { path }) = request
                    && let Some(file) = memory.node_at(path)
                {
                    call.request = ClientRequest::Master(MasterRequest::StatFile { file });
                }
                memory::file_read_by(&call.request).is_none_or(|file| {
                    !memory.may_contain(file)
                        || memory.contains(file) && !queue.changed_files().any(|changed| changed == file)
                })
            }
        };
        let is_deletion = matches!(call.request, ClientRequest::Master(MasterRequest::Unlink { .. }));
        match shortage.error.clone() {
            _ if may_overtake => self.forward(call),
            // While a change waits, the kernel holds its directory's lock, which would keep `ls` and `rm`
            // out.
            Some(no_space) if memory::depends_on_earlier_changes(&call.request) && !is_deletion => {
                self.out.push_back(Out::Reply(call.id, Err(no_space.into())));
            }
            _ => self.waiting.push_back((call, Wait::Redispatch)),
        }
    }
}
