//! Caches data that a mount has just stored, for applications that read it back. The kernel only caches pages
//! that a single write filled completely.
//!
//! Under one content id bytes are only appended, so entries never become stale.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use cairn_core_client::FileEdit;
use cairn_core_types::id::FileId;

const MAX_BYTES: usize = 64 << 20;
/// A larger batch is treated as streaming and is not cached, because it would evict everything else.
const STREAM_BYTES: usize = 4 << 20;
/// The memory overhead charged for each cached range.
const PART_OVERHEAD_BYTES: usize = 512;

/// Keyed by content id. The oldest content is evicted first.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    contents: BTreeMap<FileId, Content>,
    weight: usize,
}

#[derive(Debug)]
struct Content {
    /// The user who wrote it. Only the master knows whether other users may read it.
    user: String,
    /// Non-overlapping ranges, by offset.
    parts: BTreeMap<u64, Bytes>,
    weight: usize,
}

impl Content {
    fn put(&mut self, offset: u64, bytes: &[u8]) {
        let end = offset + bytes.len() as u64;
        let earlier = self.parts.range(..end).rev();
        let covered: Vec<(u64, Bytes)> = earlier
            .take_while(|(at, part)| **at + part.len() as u64 > offset)
            .map(|(at, part)| (*at, part.clone()))
            .collect();
        for (at, part) in covered {
            self.parts.remove(&at);
            if at < offset {
                self.parts.insert(at, part.slice(..(offset - at) as usize));
            }
            if at + part.len() as u64 > end {
                self.parts.insert(end, part.slice((end - at) as usize..));
            }
        }
        // Copy the bytes, which may be a slice that keeps a larger buffer alive.
        self.parts.insert(offset, Bytes::copy_from_slice(bytes));
        self.weight += bytes.len() + PART_OVERHEAD_BYTES;
    }
}

impl Recent {
    /// Caches the edits of one log record, which changed a file's content id from `before` to `content`.
    /// Appends started at `end`.
    pub(super) fn stored(
        &mut self,
        user: &str,
        before: FileId,
        content: FileId,
        mut end: u64,
        edits: &[FileEdit],
    ) {
        // If the content id changed, drop the earlier data: other clients may have written in between.
        let cached_content =
            self.take(before).filter(|cached_content| before == content && cached_content.user == user);
        let written = edits.iter().filter_map(|edit| match edit {
            FileEdit::Write { offset, data } => Some((*offset, data)),
            FileEdit::Append { data } => {
                end += data.len() as u64;
                Some((end - data.len() as u64, data))
            }
            _ => None,
        });
        let written: Vec<(u64, &Bytes)> = written.filter(|(_, data)| !data.is_empty()).collect();
        if written.iter().map(|(_, data)| data.len()).sum::<usize>() > STREAM_BYTES {
            return;
        }
        let mut cached_content = cached_content.unwrap_or_else(|| Content {
            user: user.into(),
            parts: BTreeMap::new(),
            weight: PART_OVERHEAD_BYTES,
        });
        written.into_iter().for_each(|(offset, data)| cached_content.put(offset, data));
        self.take(content);
        self.weight += cached_content.weight;
        self.contents.insert(content, cached_content);
        while self.weight > MAX_BYTES
            && let Some((_, oldest)) = self.contents.pop_first()
        {
            self.weight -= oldest.weight;
        }
    }

    fn take(&mut self, content: FileId) -> Option<Content> {
        self.contents.remove(&content).inspect(|taken| self.weight -= taken.weight)
    }

    /// Returns a range of a content, if all of it is cached.
    pub(super) fn read(&self, user: &str, content: FileId, range: std::ops::Range<u64>) -> Option<Bytes> {
        let mut from = range.start;
        let to = range.end;
        let cached_content =
            self.contents.get(&content).filter(|cached_content| cached_content.user == user)?;
        let mut bytes = BytesMut::new();
        while from < to {
            let (at, part) = cached_content.parts.range(..=from).next_back()?;
            let end = Some(to.min(at + part.len() as u64)).filter(|end| *end > from)?;
            bytes.extend_from_slice(&part[(from - at) as usize..(end - at) as usize]);
            from = end;
        }
        Some(bytes.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core_types::rng::Rng;

    const FIRST: FileId = FileId(5);
    const SECOND: FileId = FileId(6);

    fn write(offset: u64, data: &[u8]) -> FileEdit {
        FileEdit::Write { offset, data: Bytes::copy_from_slice(data) }
    }

    #[test]
    fn reads_return_the_latest_writes_and_miss_on_gaps() {
        let mut rng = Rng::new(1);
        for _ in 0..300 {
            let mut model = [None; 40];
            let mut edits = Vec::new();
            let mut recent = Recent::default();
            for mark in 0..rng.below(9) as u8 {
                let at = rng.below(25);
                let length = rng.below(15);
                let data: Vec<u8> = (0..length as u8).map(|index| mark * 16 + index).collect();
                data.iter().zip(&mut model[at as usize..]).for_each(|(byte, cell)| *cell = Some(*byte));
                edits.push(write(at, &data));
            }
            recent.stored("ann", FIRST, FIRST, 0, &edits);
            for (from, to) in (0..40).flat_map(|from| (from..40).map(move |to| (from, to))) {
                let wanted: Option<Vec<u8>> = model[from..to].iter().copied().collect();
                assert_eq!(recent.read("ann", FIRST, from as u64..to as u64).map(Vec::from), wanted);
            }
        }
    }

    #[test]
    fn cache_is_scoped_to_the_content_id_and_the_writer() {
        let mut recent = Recent::default();
        let append = |data| FileEdit::Append { data: Bytes::from_static(data) };
        recent.stored("ann", FIRST, FIRST, 0, &[write(0, b"one")]);
        recent.stored("ann", FIRST, FIRST, 3, &[append(b"two"), append(b"three")]);
        assert_eq!(recent.read("ann", FIRST, 0..11).unwrap(), "onetwothree");
        assert_eq!(recent.read("bob", FIRST, 0..11), None);
        recent.stored("ann", FIRST, SECOND, 0, &[write(0, b"ONE")]);
        assert_eq!(recent.read("ann", SECOND, 0..3).unwrap(), "ONE");
        assert_eq!(recent.read("ann", SECOND, 0..4), None);
    }

    #[test]
    fn oldest_content_is_evicted_and_streams_are_not_cached() {
        let mut recent = Recent::default();
        let edits = [write(0, &[7; 1 << 20])];
        for number in 1..=100 {
            recent.stored("ann", FileId(number), FileId(number), 0, &edits);
        }
        recent.stored("ann", FileId(101), FileId(101), 0, &[write(0, &vec![7; STREAM_BYTES + 1])]);
        let cached = (1..=101).filter(|number| recent.read("ann", FileId(*number), 0..1).is_some());
        assert_eq!(cached.collect::<Vec<u64>>(), (38..=100).collect::<Vec<u64>>());
    }
}
