//! Buffers the writes to a file that are not known to be stored.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};

use cairn_core_client::FileEdit;

/// The size of a batch, and the limit up to which consecutive writes are merged into one extent.
const BATCH_BYTES: usize = 8 << 20;
/// The master accepts 1,000 edits per request. One write may need zero fill before it, and may be split
/// across chunks.
const BATCH_WRITES: usize = 300;
/// This many writes count as a full batch, however short they are, because reads scan all of them.
const MANY_WRITES: usize = 2_048;

/// The offset of a write. `None` appends at whatever the end of the file is on arrival.
type Place = Option<u64>;

/// The writes of one file, in their order.
#[derive(Debug, Default)]
pub struct WriteBuffer {
    /// The writes that are in flight or must be resent.
    batch: Vec<(Place, Bytes)>,
    /// The file's length when the batch was sent.
    before: u64,
    waiting: VecDeque<(Place, BytesMut)>,
    /// The first part of a write whose remainder may follow. It is not added to a batch.
    begun: Option<(Place, BytesMut)>,
    bytes: usize,
    /// The memory of a stored batch, kept while more writes wait. Faulting in new pages for each batch costs
    /// more than copying the data.
    spare: Option<Bytes>,
}

fn follows((at, before): &(Place, BytesMut), place: Place) -> bool {
    at.map(|at| at + before.len() as u64) == place
}

fn extended<'a>(length: u64, writes: impl Iterator<Item = (Place, &'a [u8])>) -> u64 {
    writes.fold(length, |end, (at, bytes)| end.max(at.unwrap_or(end) + bytes.len() as u64))
}

impl WriteBuffer {
    /// Buffers a write, or the remainder of a partial one.
    pub fn write(&mut self, place: Place, bytes: &[u8]) {
        self.bytes += bytes.len();
        match self.begun.take_if(|begun| follows(begun, place)) {
            Some((at, mut whole)) => {
                whole.extend_from_slice(bytes);
                self.push(at, &whole);
            }
            None => {
                self.finish();
                self.push(place, bytes);
            }
        }
    }

    /// Buffers what may be the first part of a write. It is held back until the next write or
    /// [`WriteBuffer::finish`].
    pub fn begin(&mut self, place: Place, bytes: &[u8]) {
        self.finish();
        self.bytes += bytes.len();
        self.begun = Some((place, BytesMut::from(bytes)));
    }

    /// Overwrites data in place, if the latest buffered write to this range is not sent yet and contains all of it. Returns whether it did.
    pub fn replace(&mut self, offset: u64, bytes: &[u8]) -> bool {
        let end = offset + bytes.len() as u64;
        let mut newest_first = self.waiting.iter_mut().chain(&mut self.begun).rev();
        match newest_first.find(|(at, data)| at.is_none_or(|at| at < end && offset < at + data.len() as u64))
        {
            Some((Some(at), data)) if *at <= offset && end <= *at + data.len() as u64 => {
                data[(offset - *at) as usize..][..bytes.len()].copy_from_slice(bytes);
                true
            }
            _ => false,
        }
    }

    /// Treats the partial write as complete.
    pub fn finish(&mut self) {
        if let Some((place, bytes)) = self.begun.take() {
            self.push(place, &bytes);
        }
    }

    fn push(&mut self, place: Place, bytes: &[u8]) {
        match self.waiting.back_mut() {
            _ if bytes.is_empty() => {}
            Some(last) if follows(last, place) && last.1.len() + bytes.len() <= BATCH_BYTES => {
                last.1.extend_from_slice(bytes);
            }
            _ => {
                let spare = self.spare.take().and_then(|spare| spare.try_into_mut().ok());
                let mut buffer = spare.unwrap_or_else(|| BytesMut::with_capacity(bytes.len()));
                buffer.clear();
                buffer.extend_from_slice(bytes);
                self.waiting.push_back((place, buffer));
            }
        }
    }

    fn sent(&self) -> impl Iterator<Item = (Place, &[u8])> {
        self.batch.iter().map(|(at, bytes)| (*at, &bytes[..]))
    }

    fn unsent(&self) -> impl Iterator<Item = (Place, &[u8])> {
        self.waiting.iter().chain(&self.begun).map(|(at, bytes)| (*at, &bytes[..]))
    }

    /// A copy of all writes, oldest first.
    pub fn writes(&self) -> Vec<(Option<u64>, Bytes)> {
        self.sent().chain(self.unsent()).map(|(at, bytes)| (at, Bytes::copy_from_slice(bytes))).collect()
    }

    /// Returns the number of buffered bytes.
    pub fn len(&self) -> usize {
        self.bytes
    }

    /// Returns whether the buffer is empty.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the number of writes that are ready to send.
    pub fn due(&self) -> usize {
        self.batch.len() + self.waiting.len()
    }

    /// Returns the buffer's size in full batches.
    pub fn weight(&self) -> usize {
        (self.bytes / BATCH_BYTES).max(self.due() / MANY_WRITES)
    }

    /// Returns whether any buffered write is an append.
    pub fn has_appends(&self) -> bool {
        self.sent().chain(self.unsent()).any(|(at, _)| at.is_none())
    }

    /// Returns the file's length with all buffered writes, given the stored `length`, which may already
    /// include the batch in flight.
    pub fn end(&self, length: u64) -> u64 {
        extended(extended(self.length_before_batch(length), self.sent()).max(length), self.unsent())
    }

    /// Returns the offset at which the appends in flight were expected to land, or else the stored `length`.
    pub(super) fn length_before_batch(&self, length: u64) -> u64 {
        if self.sent().any(|(at, _)| at.is_none()) { self.before } else { length }
    }

    /// Returns the buffered data within a range. Appends are included only if the stored length is given, at the offsets that they get unless
    /// another client appends first.
    pub fn overlay(&self, offset: u64, length: usize, stored_length: Option<u64>) -> Overlay {
        let (range_end, mut overlay) = (offset.saturating_add(length as u64), Overlay::default());
        let mut file_end = stored_length.map(|stored| self.length_before_batch(stored));
        for (index, (place, bytes)) in self.sent().chain(self.unsent()).enumerate() {
            if index == self.batch.len() {
                file_end = file_end.max(stored_length);
            }
            let Some(at) = place.or(file_end) else { continue };
            let end = at + bytes.len() as u64;
            file_end = file_end.map(|file_end| file_end.max(end));
            overlay.is_provisional |= place.is_none();
            let (from, to) = (at.max(offset), range_end.min(end));
            overlay.reach = overlay.reach.max(to.saturating_sub(offset) as usize);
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
        if self.batch.is_empty() {
            let (is_placed, mut room) =
                (self.waiting.front().is_some_and(|(at, _)| at.is_some()), BATCH_BYTES);
            while self.batch.len() < BATCH_WRITES
                && let Some((at, bytes)) = self.waiting.front()
                && (self.batch.is_empty() || at.is_some() == is_placed && bytes.len() <= room)
            {
                room = room.saturating_sub(bytes.len());
                self.batch.extend(self.waiting.pop_front().map(|(at, bytes)| (at, bytes.freeze())));
            }
        }
        self.before = length;
        let (mut edits, mut end) = (Vec::new(), length);
        for (place, data) in self.batch.iter().cloned() {
            let Some(offset) = place else {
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
        self.bytes -= self.sent().map(|(_, bytes)| bytes.len()).sum::<usize>();
        let (batch, spare) = (core::mem::take(&mut self.batch), self.spare.take());
        let large = batch.iter().map(|(_, bytes)| bytes).find(|bytes| bytes.len() > BATCH_BYTES / 2);
        self.spare = large.cloned().or(spare).filter(|_| self.bytes > 0);
        batch.len()
    }

    /// Removes the first `stored_bytes` of the batch. The rest was not applied, and goes into the next batch.
    pub fn complete(&mut self, mut stored_bytes: usize) {
        if stored_bytes == self.sent().map(|(_, bytes)| bytes.len()).sum() {
            self.stored();
            return;
        }
        self.bytes -= stored_bytes;
        let mut rest = VecDeque::new();
        for (place, mut data) in core::mem::take(&mut self.batch) {
            let skipped = data.split_to(stored_bytes.min(data.len())).len();
            stored_bytes -= skipped;
            if !data.is_empty() {
                rest.push_back((place.map(|at| at + skipped as u64), BytesMut::from(data)));
            }
        }
        rest.append(&mut self.waiting);
        self.waiting = rest;
    }

    /// Follows a truncation to `length`, after which `stored_length` bytes are stored. No batch may be in flight.
    pub fn truncate(&mut self, length: u64, stored_length: u64) {
        let mut end = stored_length;
        for (place, data) in core::mem::take(self).writes() {
            let at = place.unwrap_or(end);
            end = end.max(at + data.len() as u64);
            self.write(place, &data[..length.saturating_sub(at).min(data.len() as u64) as usize]);
        }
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
    reach: usize,
    /// It depends on appends whose offsets may still change.
    pub is_provisional: bool,
}

impl Overlay {
    /// Returns whether the range has no buffered data.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns whether the buffered data replaces the first `length` bytes of the range, so that a read needs no chunkserver.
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
        if self.is_empty() && self.reach <= stored.len() {
            return stored;
        }
        let mut bytes = BytesMut::from(stored);
        bytes.resize(bytes.len().max(self.reach), 0);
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

    fn put(file: &mut Vec<u8>, place: Place, bytes: &[u8]) {
        let at = place.map_or(file.len(), |at| at as usize);
        file.resize(file.len().max(at + bytes.len()), 0);
        file[at..at + bytes.len()].copy_from_slice(bytes);
    }

    fn apply(file: &mut Vec<u8>, edits: Vec<FileEdit>) {
        for edit in edits {
            match edit {
                FileEdit::Append { data } => put(file, None, &data),
                FileEdit::Grow { length, .. } => put(file, Some(length), &[]),
                FileEdit::Write { offset, data } => {
                    assert!(offset as usize <= file.len(), "the master rejects a write beyond the end");
                    put(file, Some(offset), &data);
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn partial_write_is_batched_with_its_remainder() {
        let (mut held, head) = (WriteBuffer::default(), vec![1; BATCH_BYTES / 2]);
        held.write(None, &head);
        held.begin(None, &head);
        assert_eq!((held.due(), held.end(3)), (1, 3 + BATCH_BYTES as u64));
        held.write(None, b"rest");
        let mut lengths = Vec::new();
        while held.due() > 0 {
            let mut file = Vec::new();
            apply(&mut file, held.batch(0));
            lengths.push(file.len());
            held.stored();
        }
        assert_eq!(lengths, [head.len(), head.len() + 4]);
    }

    #[test]
    fn a_stream_reuses_the_memory_of_stored_batches_until_it_ends() {
        let (mut held, mut file) = (WriteBuffer::default(), Vec::new());
        let mut send = |held: &mut WriteBuffer| {
            apply(&mut file, held.batch(0));
            held.stored();
        };
        held.write(None, &vec![1; BATCH_BYTES]);
        held.write(None, &vec![2; BATCH_BYTES]);
        send(&mut held);
        held.write(None, b"end");
        assert_eq!(held.waiting[1].1.capacity(), BATCH_BYTES);
        send(&mut held);
        send(&mut held);
        assert!(held.is_empty() && held.spare.is_none());
        assert!(file == [vec![1; BATCH_BYTES], vec![2; BATCH_BYTES], b"end".to_vec()].concat());
    }

    proptest! {
        #[test]
        fn stored_and_buffered_data_together_match_all_writes(
            steps in proptest::collection::vec((0_u8..10, proptest::option::weighted(0.9, 0_u64..60), 1_usize..20), 1..60),
        ) {
            let (mut held, mut stored, mut model) = (WriteBuffer::default(), Vec::new(), Vec::new());
            let mut is_unanswered = false;
            for (mark, (step, place, length)) in steps.into_iter().enumerate() {
                let bytes = vec![mark as u8 + 1; length];
                match step {
                    0 if place.is_some_and(|offset| held.replace(offset, &bytes)) => {}
                    0..=3 => held.write(place, &bytes),
                    4 => held.begin(place, &bytes),
                    _ if core::mem::take(&mut is_unanswered) => drop(held.stored()),
                    5 => {
                        model.truncate(3 * length);
                        stored.truncate(model.len());
                        held.truncate(model.len() as u64, stored.len() as u64);
                    }
                    6 => {
                        // The master applies only the beginning of the batch.
                        held.batch(stored.len() as u64);
                        let Some((at, data)) = held.batch.first().cloned() else { continue };
                        put(&mut stored, at, &data[..length.min(data.len())]);
                        held.complete(length.min(data.len()));
                    }
                    _ => {
                        let edits = held.batch(stored.len() as u64);
                        apply(&mut stored, edits);
                        is_unanswered = true;
                    }
                }
                if step <= 4 {
                    put(&mut model, place, &bytes);
                }
                prop_assert_eq!(held.end(stored.len() as u64), model.len() as u64);
                let overlay = held.overlay(5, 10_000, Some(stored.len() as u64));
                let mut below = stored.get(5..).unwrap_or_default();
                if overlay.covers(below.len()) {
                    below = &[];
                }
                prop_assert_eq!(overlay.apply(Bytes::copy_from_slice(below)), model.get(5..).unwrap_or_default());
            }
        }
    }
}
