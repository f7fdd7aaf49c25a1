//! Replays the segments after the checkpoint, truncates a torn tail, and makes the end of the log durable.

use alloc::format;
use alloc::string::{String, ToString};

use super::{Recovery, SegmentError, State, Step, check_segment};
use crate::log::oplog::{Segment, segment_header, segment_name};
use cairn_core_types::disk::DiskRequest;
use cairn_core_types::limits::LOG_PIECE;
use cairn_core_types::log::{COMMIT_INDEX_VERSION, FileHeader, HEADER_BYTES, Scan};
use cairn_core_types::{reached, violation};

impl Recovery {
    /// Skips the segments that the checkpoint covers, and starts reading the next one.
    pub(super) fn first_segment(&mut self) -> Step {
        while let Some((next, _)) = self.segments.get(1)
            && *next <= self.checkpoint_index + 1
        {
            self.closed.extend(self.segments.pop_front());
        }
        match self.segments.front() {
            Some((first, _)) if *first <= self.checkpoint_index + 1 => {
                self.next_index = *first;
                self.next_segment()
            }
            first => {
                let first = first.map_or("nothing".to_string(), |(index, _)| segment_name(*index));
                let warnings: String = self.unusable.iter().map(|text| format!(" {text}.")).collect();
                self.damaged(format!(
                    "the operation log begins with {first}, and record {} is needed first: put the missing files back (from a \
                     backup or another disk); starting without them would lose files.{warnings}",
                    self.checkpoint_index + 1
                ))
            }
        }
    }

    fn next_segment(&mut self) -> Step {
        let Some((first_index, _)) = self.segments.front() else {
            return Step::WriteFailed(violation!("no log segment is left to replay").0);
        };
        // In a log of release 0.1.0, a segment may start at an earlier index, to replace uncommitted records.
        if *first_index > self.next_index {
            return self.damaged(format!(
                "the operation log ends at record {} but the next segment is {}: a segment between them is missing \
                 or was cut short; put it back from a backup",
                self.next_index - 1,
                segment_name(*first_index)
            ));
        }
        self.segment = Segment::blank(*first_index);
        self.read(None, 0)
    }

    fn read(&mut self, scan: Option<Scan>, offset: u64) -> Step {
        let request = DiskRequest::Read { path: self.segment.path.clone(), offset, length: LOG_PIECE.get() };
        self.request_disk(State::Read { scan, offset }, request)
    }

    pub(super) fn on_read(&mut self, scan: Option<Scan>, offset: u64, bytes: &[u8]) -> Step {
        self.bytes_read += bytes.len() as u64;
        let mut body = bytes;
        let mut scan = match scan {
            Some(scan) => scan,
            None => match check_segment(bytes, self.cluster, self.segment.first_index) {
                Ok(()) => {
                    body = &bytes[HEADER_BYTES as usize..];
                    self.segment.has_commit_index = FileHeader::version(bytes) == COMMIT_INDEX_VERSION;
                    Scan::new(self.segment.first_index)
                }
                Err(error) => return self.bad_header(&error, bytes.len() as u64),
            },
        };
        scan.feed(body);
        self.take_records(&mut scan);
        if bytes.len() as u64 == u64::from(LOG_PIECE.get()) {
            return self.read(Some(scan), offset + bytes.len() as u64);
        }
        self.end_of_segment(scan)
    }

    fn take_records(&mut self, scan: &mut Scan) {
        while let Some(record) = scan.next_record() {
            self.segment.continue_at(record.0, self.next_index);
            if record.0 == self.checkpoint_index
                && let Some(anchor) = &mut self.anchor
            {
                anchor.compare(record.1, &record.2);
            }
            // A batch that overwrites records after the checkpoint may start at an index that the checkpoint
            // covers.
            let replaces = record.0 < self.next_index && self.next_index > self.checkpoint_index + 1;
            self.next_index = record.0 + 1;
            self.bytes_since_checkpoint +=
                if record.0 > self.checkpoint_index { record.2.len() as u64 } else { 0 };
            if record.0 > self.checkpoint_index || replaces {
                self.found.records.push(record);
            }
        }
    }

    /// Handles an invalid segment header. The newest segment may have been created just before a crash, and
    /// then holds no records.
    fn bad_header(&mut self, error: &SegmentError, length: u64) -> Step {
        let torn = matches!(error, SegmentError::Unreadable(_));
        if torn && self.segments.len() == 1 && self.segment.first_index > 1 && length <= HEADER_BYTES {
            reached!("oplog.torn_segment_header");
            let request = DiskRequest::Truncate { path: self.segment.path.clone(), length: 0 };
            self.segment.end = 0;
            return self.request_disk(State::RemoveTornSegment, request);
        }
        Step::Failed(format!(
            "operation log {} at byte 0: {error}; if it is damaged, put it back from a backup. Nothing was changed",
            self.segment.path.name
        ))
    }

    fn end_of_segment(&mut self, mut scan: Scan) -> Step {
        let end = scan.finish();
        self.take_records(&mut scan);
        let name = self.segment.path.name.clone();
        let read = self.segments.pop_front();
        self.commit_index = self.commit_index.max(end.map_or(0, |end| end.commit_index));
        let (valid_end, torn, has_end_marker, durable) = match end {
            Ok(end) => (end.valid_end, end.torn, end.ends_with_end_marker, end.durable_end),
            Err(damage) => {
                return self.damaged(format!(
                    "operation log {name} is {damage}. Starting would lose acknowledged changes: put the file \
            back from a backup or another disk. Nothing was changed"
                ));
            }
        };
        if !self.segments.is_empty() {
            if torn > 0 {
                return self.damaged(format!(
                    "operation log {name} is damaged at byte {valid_end}: later segments show that it was complete. \
                     Put the file back from a backup. Nothing was changed"
                ));
            }
            self.closed.extend(read);
            return self.next_segment();
        }
        self.segment.end = valid_end;
        self.segment.durable_end = valid_end;
        self.segment.has_end_marker = has_end_marker || valid_end == HEADER_BYTES;
        self.unconfirmed_from = Some(if durable <= HEADER_BYTES { 0 } else { durable });
        if torn == 0 {
            return self.sync();
        }
        reached!("oplog.torn_tail");
        self.bytes = self.bytes.saturating_sub(torn);
        self.found.torn_bytes = torn;
        let request = DiskRequest::Truncate { path: self.segment.path.clone(), length: valid_end };
        self.request_disk(State::Truncate, request)
    }

    /// Rewrites the end of the log, starting at `from`, with its current contents.
    pub(super) fn rewrite_tail(&mut self, from: u64) -> Step {
        let left = self.segment.end.saturating_sub(from);
        if left == 0 {
            return self.sync();
        }
        reached!("oplog.written_again");
        let path = self.segment.path.clone();
        let length = left.min(u64::from(LOG_PIECE.get())) as u32;
        self.request_disk(State::Reread { from }, DiskRequest::Read { path, offset: from, length })
    }

    /// Makes the log's end and the newest file name durable before they are used, because both may be only in
    /// the page cache. An earlier failed sync may have marked the last batch's pages clean, so that batch is
    /// rewritten first.
    pub(super) fn sync(&mut self) -> Step {
        if self.segment.end == 0 {
            // The torn header was truncated, so write it again. Ordering does not matter, because the file
            // holds nothing else.
            self.segment.end = HEADER_BYTES;
            self.segment.durable_end = HEADER_BYTES;
            self.segment.has_end_marker = true;
            self.segment.has_commit_index = false;
            let data = alloc::vec![segment_header(self.cluster, self.segment.first_index)];
            let request =
                DiskRequest::Write { path: self.segment.path.clone(), offset: 0, data, create: false };
            return self.request_disk(State::Truncate, request);
        }
        if let Some(from) = self.unconfirmed_from.take() {
            return self.rewrite_tail(from);
        }
        let request = DiskRequest::Sync(self.segment.path.clone());
        self.request_disk(State::Sync, request)
    }
}
