//! Installs a checkpoint received from another master in place of the directory's contents.
//!
//! The checkpoint is complete and durable under a special name. The existing log is read first, because this
//! master may have acknowledged records beyond the checkpoint during the transfer. The master then compares
//! both and decides; an unreadable log is replaced at once. The last step gives the checkpoint its normal
//! name, so after a crash the installation starts over.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;

use super::{IDENTITY, Recovery, State, Step, segment_index};
use crate::log::checkpoint::CheckpointReader;
use crate::log::oplog::{path, segment_header, segment_name};
use crate::log::{checkpoint, identity};
use cairn_core_catalog::Catalog;
use cairn_core_types::disk::{DiskPath, DiskRequest, Entry};
use cairn_core_types::limits::LOG_PIECE;
use cairn_core_types::reached;

impl Recovery {
    /// Reads the received checkpoint, so that the master can compare it with the log.
    pub(super) fn read_received(&mut self, index: u64) -> Step {
        self.read_received_piece(index, None, 0)
    }

    fn read_received_piece(
        &mut self,
        index: u64,
        reader: Option<Box<CheckpointReader>>,
        offset: u64,
    ) -> Step {
        let path = path(&checkpoint::received_name(index));
        let request = DiskRequest::Read { path, offset, length: LOG_PIECE.get() };
        self.request_disk(State::ReadingReceived { index, reader, offset }, request)
    }

    pub(super) fn on_received_piece(
        &mut self,
        index: u64,
        reader: Option<Box<CheckpointReader>>,
        offset: u64,
        bytes: &[u8],
    ) -> Step {
        // The header names the checkpoint's cluster.
        let reader = reader.or_else(|| {
            let cluster = checkpoint::owner(bytes, index)?;
            Some(Box::new(CheckpointReader::new(cluster, index)))
        });
        let Some(mut reader) = reader else { return self.on_received_read(index, None) };
        if reader.feed(bytes).is_err() {
            return self.on_received_read(index, None);
        }
        if bytes.len() as u64 == u64::from(LOG_PIECE.get()) {
            return self.read_received_piece(index, Some(reader), offset + bytes.len() as u64);
        }
        let catalog = reader.finish().ok();
        self.on_received_read(index, catalog)
    }

    pub(super) fn on_received_read(&mut self, index: u64, catalog: Option<Catalog>) -> Step {
        self.found.received_checkpoint = Some((index, catalog.map(Box::new)));
        self.opened()
    }

    /// Starts installing the received checkpoint.
    pub(super) fn install_received(&mut self, index: u64, entries: &[Entry]) -> Step {
        let is_old = |name: &str| segment_index(name).is_some() || checkpoint::index(name).is_some();
        let old = entries.iter().filter(|entry| is_old(&entry.name)).map(|entry| path(&entry.name)).collect();
        let request = DiskRequest::Read {
            path: path(&checkpoint::received_name(index)),
            offset: 0,
            length: checkpoint::HEADER_BYTES as u32,
        };
        self.request_disk(State::ReceivedHeader { index, old }, request)
    }

    /// Plans the installation, unless the checkpoint's header is damaged.
    pub(super) fn on_received_header(&mut self, index: u64, old: Vec<DiskPath>, header: &[u8]) -> Step {
        let taken = path(&checkpoint::received_name(index));
        let sync_names = || DiskRequest::SyncDir(path(""));
        let Some(cluster) = checkpoint::owner(header, index) else {
            // Without the file, the directory could look empty and be formatted for a new cluster.
            if !self.joins {
                return Step::Failed(format!(
                    "{} is damaged, and the directory has no usable log: start this master with its peers, so \
                     that it receives another copy, or restore a backup. Nothing was changed",
                    taken.name
                ));
            }
            return self.next_install_step(index, VecDeque::from([DiskRequest::Remove(taken), sync_names()]));
        };
        reached!("recovery.takes_copy");
        let write = |name: &str, bytes: Bytes| {
            let data = alloc::vec![bytes];
            let write = DiskRequest::Write { path: path(name), offset: 0, data, create: true };
            [write, DiskRequest::Sync(path(name))]
        };
        // Without the identity file, leftover segments cannot be mistaken for a valid log.
        let mut steps = VecDeque::from([DiskRequest::Remove(path(IDENTITY)), sync_names()]);
        steps.extend(old.into_iter().map(DiskRequest::Remove));
        steps.push_back(sync_names());
        steps.extend(write(&segment_name(index + 1), segment_header(cluster, index + 1)));
        steps.extend(write(IDENTITY, identity::encode(cluster).into()));
        steps.push_back(sync_names());
        steps.push_back(DiskRequest::Rename { from: taken, to: path(&checkpoint::name(index)) });
        steps.push_back(sync_names());
        self.next_install_step(index, steps)
    }

    pub(super) fn next_install_step(&mut self, index: u64, mut steps: VecDeque<DiskRequest>) -> Step {
        match steps.pop_front() {
            Some(request) => self.request_disk(State::Copy { index, steps }, request),
            None => self.start(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::recovery::IfBlank;
    use cairn_core_types::disk::DiskError;
    use cairn_core_types::id::ClusterId;

    #[test]
    fn failed_write_of_an_installation_does_not_condemn_the_log() {
        let fail = |state: State, error: DiskError| {
            Recovery { state, ..Recovery::new(ClusterId(1), (0, Vec::new()), IfBlank::Join) }
                .on_disk(Err(error))
        };
        let last_step = || State::Copy { index: 5, steps: VecDeque::new() };
        let io = || DiskError::Io("bad sector".into());
        assert!(matches!(fail(last_step(), DiskError::NoSpace), Step::WriteFailed(_)));
        assert!(matches!(fail(last_step(), io()), Step::WriteFailed(_)));
        let unreadable = fail(State::ReceivedHeader { index: 5, old: Vec::new() }, io());
        assert!(matches!(unreadable, Step::Failed(_)), "an unreadable checkpoint needs another copy");
    }

    #[test]
    fn damaged_checkpoint_is_removed_only_by_a_master_that_would_not_format() {
        let recover = |joins: bool| {
            Recovery::new(ClusterId(1), (0, Vec::new()), if joins { IfBlank::Join } else { IfBlank::Format })
                .on_received_header(5, Vec::new(), b"damaged")
        };
        assert!(matches!(recover(false), Step::Failed(_)));
        assert!(matches!(recover(true), Step::Disk { request: DiskRequest::Remove(_), .. }));
    }
}
