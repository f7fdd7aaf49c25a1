//! Formats an empty directory for a new cluster.
//!
//! A crash at any step is safe: `cairn-master.new` is durable before the first segment is created, and is
//! renamed to `cairn-master` only when that segment is durable. A directory with only `cairn-master.new` has
//! never served clients and is formatted again. Segments without either file are never touched.

use bytes::Bytes;

use super::{IDENTITY, Recovery, State, Step};
use crate::log::identity;
use crate::log::oplog::{path, segment_header, segment_name};
use cairn_core_types::disk::DiskRequest;
use cairn_core_types::log::{BatchWriter, HEADER_BYTES};

/// Name of the identity file while the directory is being formatted.
pub(super) const NEW_IDENTITY: &str = "cairn-master.new";

/// The steps of formatting, in order.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(super) enum Format {
    WriteNew,
    SyncNew,
    SyncDirNew,
    RemoveSegment,
    WriteSegment,
    SyncSegment,
    SyncDirSegment,
    Rename,
    SyncDirDone,
}

impl Recovery {
    pub(super) fn format(&mut self, step: Format) -> Step {
        let segment = || path(&segment_name(1));
        let request = match step {
            Format::WriteNew => {
                let identity = Bytes::from(identity::encode(self.cluster));
                let data = alloc::vec![identity];
                DiskRequest::Write { path: path(NEW_IDENTITY), offset: 0, data, create: true }
            }
            Format::SyncNew => DiskRequest::Sync(path(NEW_IDENTITY)),
            Format::RemoveSegment => DiskRequest::Remove(segment()),
            Format::WriteSegment => {
                let mut batch = BatchWriter::new(HEADER_BYTES, HEADER_BYTES, 1);
                batch.push(self.first.0, &self.first.1);
                let batch = Bytes::from(batch.finish());
                self.segment.end = HEADER_BYTES + batch.len() as u64;
                self.segment.durable_end = self.segment.end;
                self.segment.has_end_marker = false;
                self.bytes = self.segment.end;
                let data = alloc::vec![segment_header(self.cluster, 1), batch];
                DiskRequest::Write { path: segment(), offset: 0, data, create: true }
            }
            Format::SyncSegment => DiskRequest::Sync(segment()),
            Format::Rename => DiskRequest::Rename { from: path(NEW_IDENTITY), to: path(IDENTITY) },
            Format::SyncDirNew | Format::SyncDirSegment | Format::SyncDirDone => {
                DiskRequest::SyncDir(path(""))
            }
        };
        self.request_disk(State::Format(step), request)
    }

    pub(super) fn on_format(&mut self, step: Format) -> Step {
        let next = match step {
            Format::WriteNew => Format::SyncNew,
            Format::SyncNew => Format::SyncDirNew,
            Format::SyncDirNew => Format::RemoveSegment,
            Format::RemoveSegment => Format::WriteSegment,
            Format::WriteSegment => Format::SyncSegment,
            Format::SyncSegment => Format::SyncDirSegment,
            Format::SyncDirSegment => Format::Rename,
            Format::Rename => Format::SyncDirDone,
            Format::SyncDirDone => {
                self.found.records.push((1, self.first.0, core::mem::take(&mut self.first.1)));
                self.next_index = 2;
                return self.opened();
            }
        };
        self.format(next)
    }
}
