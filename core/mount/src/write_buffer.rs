//! Buffers the writes to a file that are not known to be stored.

mod spilled;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};

use cairn_core_types::limits::Limit;

use self::spilled::SpilledPages;
use cairn_core_client::FileEdit;

/// The size of a batch, and the limit up to which consecutive writes are merged into one extent.
const BATCH_BYTES: usize = 8 << 20;
/// The client copies a batch into memory that no budget counts if the batch is spilled.
const SPILLED_BATCH_BYTES: usize = 2 << 20;
/// The master accepts 1,000 edits per request. One write may need zero fill before it, and may be split
/// across chunks.
const MAX_BATCH_WRITES: Limit<usize> = Limit::new("write_buffer.batch_writes", 300, 1);
/// This many writes count as a full batch, however short they are, because reads scan all of them.
const FULL_BATCH_WRITES: usize = 2_048;

/// The offset of a write. `None` appends at whatever the end of the file is on arrival.
type WriteOffset = Option<u64>;

/// The writes of one file, in their order.
#[derive(Debug, Default)]
pub struct WriteBuffer {
    /// The writes that are in flight or must be resent.
    batch: Vec<(WriteOffset, Bytes)>,

    length_when_sent: u64,
    waiting: VecDeque<(WriteOffset, BytesMut)>,
    /// The first part of a write whose remainder may follow. It is not added to a batch.
    partial: Option<(WriteOffset, BytesMut)>,
    /// The size of the above.
    bytes: usize,
    /// They are newer than all other writes.
    spilled: SpilledPages,
    /// The spilled pages in flight, which stay in `spilled` meanwhile. If there are any, `batch` is empty.
    spilled_batch: Vec<(u64, Bytes)>,
    /// The memory of a stored batch, kept while more writes wait. Faulting in new pages for each batch costs
    /// more than copying the data.
    spare: Option<Bytes>,
}

fn is_contiguous(previous: &(WriteOffset, BytesMut), position: WriteOffset) -> bool {
    let (at, data) = previous;
    at.map(|at| at + data.len() as u64) == position
}

fn length_after<'a>(length: u64, writes: impl Iterator<Item = (WriteOffset, &'a [u8])>) -> u64 {
    writes.fold(length, |end, (at, bytes)| end.max(at.unwrap_or(end) + bytes.len() as u64))
}

impl WriteBuffer {
    /// Buffers a write, or the remainder of a partial one.
    pub fn write(&mut self, position: WriteOffset, bytes: &[u8]) {
        self.bytes += bytes.len();
        match self.partial.take_if(|partial| is_contiguous(partial, position)) {
            Some((at, mut whole)) => {
                whole.extend_from_slice(bytes);
                self.push(at, &whole);
            }
            None => {
                self.finish();
                self.push(position, bytes);
            }
        }
    }

    /// Buffers what may be the first part of a write. It is held back until the next write or
    /// [`WriteBuffer::finish`].
    pub fn begin(&mut self, position: WriteOffset, bytes: &[u8]) {
        self.finish();
        self.bytes += bytes.len();
        self.partial = Some((position, BytesMut::from(bytes)));
    }

    /// Overwrites data in place, if the latest buffered write to this range is not sent yet and contains all
    /// of it. Returns whether it did.
    pub fn replace(&mut self, offset: u64, bytes: &[u8]) -> bool {
        let end = offset + bytes.len() as u64;
        let mut newest_first = self.waiting.iter_mut().chain(&mut self.partial).rev();
        match newest_first.find(|(at, data)| at.is_none_or(|at| at < end && offset < at + data.len() as u64))
        {
            Some((Some(at), data)) if *at <= offset && end <= *at + data.len() as u64 => {
                data[(offset - *at) as usize..][..bytes.len()].copy_from_slice(bytes);
                true
            }
            _ => false,
        }
    }

    /// Buffers a write whose data is not in memory. Only such writes may follow, until all of them are
    /// stored.
    pub fn spill(&mut self, offset: u64, data: Bytes) {
        self.finish();
        self.spilled.insert(offset, data);
    }

    /// Returns whether any spilled write is left.
    pub fn has_spilled(&self) -> bool {
        self.spilled.count() > 0
    }

    /// Treats the partial write as complete.
    pub fn finish(&mut self) {
        if let Some((position, bytes)) = self.partial.take() {
            self.push(position, &bytes);
        }
    }

    fn push(&mut self, position: WriteOffset, bytes: &[u8]) {
        match self.waiting.back_mut() {
            _ if bytes.is_empty() => {}
            Some(last) if is_contiguous(last, position) && last.1.len() + bytes.len() <= BATCH_BYTES => {
                last.1.extend_from_slice(bytes);
            }
            _ => {
                let spare = self.spare.take().and_then(|spare| spare.try_into_mut().ok());
                let mut buffer = spare.unwrap_or_else(|| BytesMut::with_capacity(bytes.len()));
                buffer.clear();
                buffer.extend_from_slice(bytes);
                self.waiting.push_back((position, buffer));
            }
        }
    }

    fn sent(&self) -> impl Iterator<Item = (WriteOffset, &[u8])> {
        self.batch.iter().map(|(at, bytes)| (*at, &bytes[..]))
    }

    fn unsent(&self) -> impl Iterator<Item = (WriteOffset, &[u8])> {
        self.waiting.iter().chain(&self.partial).map(|(at, bytes)| (*at, &bytes[..]))
    }

    /// A copy of all writes, oldest first.
    pub fn writes(&self) -> Vec<(Option<u64>, Bytes)> {
        let copies = self.sent().chain(self.unsent()).map(|(at, bytes)| (at, Bytes::copy_from_slice(bytes)));
        copies.chain(self.spilled.iter().map(|(at, data)| (Some(at), data.clone()))).collect()
    }

    /// Returns the number of buffered bytes.
    pub fn len(&self) -> usize {
        self.bytes + self.spilled.len()
    }

    /// Returns how many of them are in memory.
    pub fn resident_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn batch_bytes(&self) -> usize {
        let spilled = self.spilled_batch.iter().map(|(_, bytes)| bytes);
        self.batch.iter().map(|(_, bytes)| bytes).chain(spilled).map(Bytes::len).sum()
    }

    /// Returns whether the buffer is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of writes that are ready to send.
    pub fn due(&self) -> usize {
        self.batch.len() + self.waiting.len() + self.spilled.count()
    }

    /// Returns the buffer's size in full batches.
    pub fn weight(&self) -> usize {
        (self.bytes / BATCH_BYTES).max(self.due() / FULL_BATCH_WRITES)
    }

    /// Returns whether any buffered write is an append.
    pub fn has_appends(&self) -> bool {
        self.sent().chain(self.unsent()).any(|(at, _)| at.is_none())
    }

    /// Returns the file's length with all buffered writes, given the stored `length`, which may already
    /// include the batch in flight.
    pub fn end(&self, length: u64) -> u64 {
        length_after(length_after(self.length_before_batch(length), self.sent()).max(length), self.unsent())
            .max(self.spilled.end())
    }

    /// Returns the offset at which the appends in flight were expected to land, or else the stored `length`.
    pub(super) fn length_before_batch(&self, length: u64) -> u64 {
        if self.sent().any(|(at, _)| at.is_none()) { self.length_when_sent } else { length }
    }

    /// Returns the buffered data within a range. Appends are included only if the stored length is given, at
    /// the offsets that they get unless another client appends first.
    pub fn overlay(&self, offset: u64, length: usize, stored_length: Option<u64>) -> Overlay {
        let range_end = offset.saturating_add(length as u64);
        let mut overlay = Overlay::default();
        let mut file_end = stored_length.map(|stored| self.length_before_batch(stored));
        // The last of the spilled pages may extend the file.
        let spilled = self.spilled.within(offset, range_end).chain(self.spilled.iter().next_back());
        let spilled = spilled.map(|(at, data)| (Some(at), &data[..]));
        for (index, (position, bytes)) in self.sent().chain(self.unsent()).chain(spilled).enumerate() {
            if index == self.batch.len() {
                file_end = file_end.max(stored_length);
            }
            let Some(at) = position.or(file_end) else { continue };
            let end = at + bytes.len() as u64;
            file_end = file_end.map(|file_end| file_end.max(end));
            overlay.is_provisional |= position.is_none();
            let from = at.max(offset);
            let to = range_end.min(end);
            overlay.extended_length = overlay.extended_length.max(to.saturating_sub(offset) as usize);
            if from < to {
                let part = &bytes[(from - at) as usize..(to - at) as usize];
                overlay.parts.push(((from - offset) as usize, Bytes::copy_from_slice(part)));
            }
        }
        overlay
    }

    /// Returns the next batch for a file of `length` bytes, and the same one again until
    /// [`WriteBuffer::stored`] is called. A batch never mixes appends and positioned writes.
    pub fn batch(&mut self, length: u64) -> Vec<FileEdit> {
        if self.bytes == 0 && self.spilled_batch.is_empty() {
            let mut bytes = 0;
            let fits = |(_, data): &(u64, &Bytes)| {
                let is_below_limit = bytes < SPILLED_BATCH_BYTES;
                bytes += data.len();
                is_below_limit
            };
            let pages = self.spilled.iter().take(MAX_BATCH_WRITES.get()).take_while(fits);
            self.spilled_batch = pages.map(|(at, data)| (at, data.clone())).collect();
        } else if self.batch.is_empty() && self.spilled_batch.is_empty() {
            let is_positioned = self.waiting.front().is_some_and(|(at, _)| at.is_some());
            let mut room = BATCH_BYTES;
            while self.batch.len() < MAX_BATCH_WRITES.get()
                && let Some((at, bytes)) = self.waiting.front()
                && (self.batch.is_empty() || at.is_some() == is_positioned && bytes.len() <= room)
            {
                room = room.saturating_sub(bytes.len());
                self.batch.extend(self.waiting.pop_front().map(|(at, bytes)| (at, bytes.freeze())));
            }
        }
        self.length_when_sent = length;
        let mut edits = Vec::new();
        let mut end = length;
        let spilled = self.spilled_batch.iter().map(|(at, data)| (Some(*at), data.clone()));
        for (position, data) in self.batch.iter().cloned().chain(spilled) {
            let Some(offset) = position else {
                edits.push(FileEdit::Append { data });
                continue;
            };
            if offset > end {
                edits.push(FileEdit::Grow { from: end, length: offset });
            }
            end = end.max(offset + data.len() as u64);
            edits.push(FileEdit::Write { offset, data });
        }
        edits
    }

    /// Removes the batch once it is stored. Returns its number of writes.
    pub fn stored(&mut self) -> usize {
        if !self.spilled_batch.is_empty() {
            return self.complete_spilled(usize::MAX);
        }
        self.bytes -= self.batch_bytes();
        let batch = core::mem::take(&mut self.batch);
        let spare = self.spare.take();
        let large = batch.iter().map(|(_, bytes)| bytes).find(|bytes| bytes.len() > BATCH_BYTES / 2);
        if self.bytes > 0 {
            self.spare = large.cloned().or(spare);
        }
        batch.len()
    }

    /// Removes the first `stored_bytes` of the batch. The rest was not applied, and goes into the next batch.
    pub fn complete(&mut self, mut stored_bytes: usize) {
        if stored_bytes == self.batch_bytes() {
            self.stored();
            return;
        }
        if self.complete_spilled(stored_bytes) > 0 {
            return;
        }
        self.bytes -= stored_bytes;
        let mut rest = VecDeque::new();
        for (position, mut data) in core::mem::take(&mut self.batch) {
            let skipped = data.split_to(stored_bytes.min(data.len())).len();
            stored_bytes -= skipped;
            if !data.is_empty() {
                rest.push_back((position.map(|at| at + skipped as u64), BytesMut::from(data)));
            }
        }
        rest.append(&mut self.waiting);
        self.waiting = rest;
    }

    /// Does the same for a batch of spilled pages, and returns its number of writes.
    fn complete_spilled(&mut self, mut stored_bytes: usize) -> usize {
        let batch = core::mem::take(&mut self.spilled_batch);
        for (offset, data) in &batch {
            self.spilled.on_stored(*offset, data, stored_bytes);
            stored_bytes = stored_bytes.saturating_sub(data.len());
        }
        batch.len()
    }

    /// Follows a truncation to `length`, after which `stored_length` bytes are stored. No batch may be in
    /// flight.
    pub fn truncate(&mut self, length: u64, stored_length: u64) {
        let mut end = stored_length;
        let mut spilled = core::mem::take(&mut self.spilled);
        for (position, data) in core::mem::take(self).writes() {
            let at = position.unwrap_or(end);
            end = end.max(at + data.len() as u64);
            self.write(position, &data[..length.saturating_sub(at).min(data.len() as u64) as usize]);
        }
        end = end.max(spilled.end());
        spilled.remove(length, u64::MAX);
        self.spilled = spilled;
        // The new end lies in the gap before a removed write.
        if end >= length && self.end(stored_length) < length {
            self.write(Some(length - 1), &[0]);
        }
    }
}

/// The buffered data within a range of a file.
#[derive(Debug, Default)]
pub struct Overlay {
    /// Oldest first, at offsets relative to the range.
    parts: Vec<(usize, Bytes)>,
    /// How far into the range the buffered writes extend the file.
    extended_length: usize,
    /// It depends on appends whose offsets may still change.
    pub is_provisional: bool,
}

impl Overlay {
    /// Returns whether the range has no buffered data.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns whether the buffered data replaces the first `length` bytes of the range, so that a read needs
    /// no chunkserver.
    pub fn covers(&self, length: usize) -> bool {
        let mut ranges: Vec<(usize, usize)> =
            self.parts.iter().map(|(at, part)| (*at, at + part.len())).collect();
        ranges.sort_unstable();
        let covered =
            ranges.into_iter().fold(0, |end, (from, to)| if from <= end { end.max(to) } else { end });
        !self.is_empty() && covered >= length
    }

    /// Returns the stored bytes of the range with the buffered data on top.
    pub fn apply(self, stored: Bytes) -> Bytes {
        if self.is_empty() && self.extended_length <= stored.len() {
            return stored;
        }
        let mut bytes = BytesMut::from(stored);
        bytes.resize(bytes.len().max(self.extended_length), 0);
        for (at, part) in self.parts {
            bytes[at..at + part.len()].copy_from_slice(&part);
        }
        bytes.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::prelude::*;

    fn write_at(file: &mut Vec<u8>, position: WriteOffset, bytes: &[u8]) {
        let at = position.map_or(file.len(), |at| at as usize);
        file.resize(file.len().max(at + bytes.len()), 0);
        file[at..at + bytes.len()].copy_from_slice(bytes);
    }

    fn apply(file: &mut Vec<u8>, edits: Vec<FileEdit>) {
        for edit in edits {
            match edit {
                FileEdit::Append { data } => write_at(file, None, &data),
                FileEdit::Grow { length, .. } => write_at(file, Some(length), &[]),
                FileEdit::Write { offset, data } => {
                    assert!(offset as usize <= file.len(), "the master rejects a write beyond the end");
                    write_at(file, Some(offset), &data);
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn partial_write_is_batched_with_its_remainder() {
        let mut buffer = WriteBuffer::default();
        let head = vec![1; BATCH_BYTES / 2];
        buffer.write(None, &head);
        buffer.begin(None, &head);
        assert_eq!((buffer.due(), buffer.end(3)), (1, 3 + BATCH_BYTES as u64));
        buffer.write(None, b"rest");
        let mut lengths = Vec::new();
        while buffer.due() > 0 {
            let mut file = Vec::new();
            apply(&mut file, buffer.batch(0));
            lengths.push(file.len());
            buffer.stored();
        }
        assert_eq!(lengths, [head.len(), head.len() + 4]);
    }

    #[test]
    fn a_stream_reuses_the_memory_of_stored_batches_until_it_ends() {
        let mut buffer = WriteBuffer::default();
        let mut file = Vec::new();
        let mut send = |buffer: &mut WriteBuffer| {
            apply(&mut file, buffer.batch(0));
            buffer.stored();
        };
        buffer.write(None, &vec![1; BATCH_BYTES]);
        buffer.write(None, &vec![2; BATCH_BYTES]);
        send(&mut buffer);
        buffer.write(None, b"end");
        assert_eq!(buffer.waiting[1].1.capacity(), BATCH_BYTES);
        send(&mut buffer);
        send(&mut buffer);
        assert!(buffer.is_empty() && buffer.spare.is_none());
        assert!(file == [vec![1; BATCH_BYTES], vec![2; BATCH_BYTES], b"end".to_vec()].concat());
    }

    proptest! {
            #[test]
            fn stored_and_buffered_data_together_match_all_writes(
                steps in proptest::collection::vec((0_u8..10, proptest::option::weighted(0.9, 0_u64..60), 1_usize..20), 1..60),
            ) {
                let mut buffer = WriteBuffer::default();
    let mut stored = Vec::new();
    let mut model = Vec::new();
                let mut is_unanswered = false;
                for (index, (step, position, length)) in steps.into_iter().enumerate() {
                    let bytes = vec![index as u8 + 1; length];
                    match step {
                        0..=4 if buffer.has_spilled() && position.is_none() => continue,
                        0..=4 if let Some(offset) = position && (buffer.has_spilled() || length % 7 == 0) => {
                            buffer.spill(offset, bytes.clone().into());
                        }
                        0 if position.is_some_and(|offset| buffer.replace(offset, &bytes)) => {}
                        0..=3 => buffer.write(position, &bytes),
                        4 => buffer.begin(position, &bytes),
                        _ if core::mem::take(&mut is_unanswered) => drop(buffer.stored()),
                        5 => {
                            model.truncate(3 * length);
                            stored.truncate(model.len());
                            buffer.truncate(model.len() as u64, stored.len() as u64);
                        }
                        6 => {
                            // The master applies only the beginning of the batch.
                            buffer.batch(stored.len() as u64);
                            let spilled = buffer.spilled_batch.first().map(|(at, data)| (Some(*at), data.clone()));
                            let Some((at, data)) = buffer.batch.first().cloned().or(spilled) else { continue };
                            write_at(&mut stored, at, &data[..length.min(data.len())]);
                            buffer.complete(length.min(data.len()));
                        }
                        _ => {
                            let edits = buffer.batch(stored.len() as u64);
                            apply(&mut stored, edits);
                            is_unanswered = true;
                        }
                    }
                    if step <= 4 {
                        write_at(&mut model, position, &bytes);
                    }
                    prop_assert_eq!(buffer.end(stored.len() as u64), model.len() as u64);
                    let overlay = buffer.overlay(5, 10_000, Some(stored.len() as u64));
                    let mut stored_part = stored.get(5..).unwrap_or_default();
                    if overlay.covers(stored_part.len()) {
                        stored_part = &[];
                    }
                    prop_assert_eq!(overlay.apply(Bytes::copy_from_slice(stored_part)), model.get(5..).unwrap_or_default());
                }
            }
        }
}
