//! A model of a file that one user modifies in place: the set of contents that are consistent with the
//! responses it received.

use bytes::Bytes;

/// A match of this many bytes is unlikely to be a coincidence.
const MATCH_BYTES: usize = 8;

/// A modification of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Writes bytes at an offset, filling any gap with zeros.
    Write(u64, Bytes),
    /// Appends bytes.
    Add(Bytes),
    /// Truncates the file, or extends it with zeros.
    Length(u64),
}

impl Change {
    /// Returns the length that a file of `length` bytes has after this change.
    pub fn length_after(&self, length: u64) -> u64 {
        match self {
            Change::Write(offset, bytes) => length.max(offset + bytes.len() as u64),
            Change::Add(bytes) => length + bytes.len() as u64,
            Change::Length(length) => *length,
        }
    }

    fn apply(&self, to: &mut Vec<u8>) {
        match self {
            Change::Write(offset, bytes) => {
                let from = *offset as usize;
                let end = *offset as usize + bytes.len();
                to.resize(to.len().max(end), 0);
                to[from..end].copy_from_slice(bytes);
            }
            Change::Add(bytes) => to.extend_from_slice(bytes),
            Change::Length(length) => to.resize(*length as usize, 0),
        }
    }
}

/// All possible contents of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// Never empty. It has one element if the content is known.
    possible: Vec<Vec<u8>>,
    /// One possible content from before the last changes, for diagnosing stale reads.
    previous: Vec<u8>,
    /// Requested changes whose outcome is still pending, in order.
    pending: Vec<Change>,
}

impl Contents {
    /// Returns the model of an empty file.
    pub fn empty() -> Contents {
        Contents::of(Vec::new())
    }

    /// Returns the model of a file with these bytes.
    pub fn of(bytes: Vec<u8>) -> Contents {
        Contents { possible: vec![bytes], previous: Vec::new(), pending: Vec::new() }
    }

    /// Returns the content, if it is certain.
    pub fn known(&self) -> Option<&[u8]> {
        match &self.possible[..] {
            [one] if self.pending.is_empty() => Some(one),
            _ => None,
        }
    }

    /// Records a requested change.
    pub fn add_pending(&mut self, change: Change) {
        self.pending.push(change);
    }

    /// Returns the number of pending changes.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Returns the maximum length of the file after all pending changes.
    pub fn max_length(&self) -> u64 {
        let longest = self.possible.iter().map(Vec::len).max().unwrap_or_default() as u64;
        self.pending.iter().fold(longest, |length, change| change.length_after(length))
    }

    /// Returns the minimum length of the file, ignoring pending changes.
    pub fn min_length(&self) -> u64 {
        self.possible.iter().map(Vec::len).min().unwrap_or_default() as u64
    }

    /// Applies all pending changes, and returns their number.
    pub fn apply_pending(&mut self) -> u64 {
        if !self.pending.is_empty() {
            self.previous = self.possible[0].clone();
        }
        for change in &self.pending {
            self.possible.iter_mut().for_each(|content| change.apply(content));
        }
        self.finish_pending()
    }

    /// Records that any prefix of the pending changes may have been applied, each one atomically. Returns
    /// their number.
    pub fn mark_outcome_unknown(&mut self) -> u64 {
        let mut next = self.possible.clone();
        for change in &self.pending {
            next.iter_mut().for_each(|content| change.apply(content));
            self.possible.extend_from_slice(&next);
        }
        self.finish_pending()
    }

    /// Records that either all of the pending changes were applied, or none.
    pub fn mark_atomic_outcome_unknown(&mut self) {
        let previous = self.possible.clone();
        self.apply_pending();
        self.possible.extend(previous);
        self.finish_pending();
    }

    /// Discards the pending changes, which were never sent.
    pub fn discard_pending(&mut self) {
        self.pending.clear();
    }

    fn finish_pending(&mut self) -> u64 {
        self.possible.sort_unstable();
        self.possible.dedup();
        std::mem::take(&mut self.pending).len() as u64
    }

    /// Records that the last change appended `length` bytes at `offset`, which reveals the file's length.
    pub fn record_append_offset(&mut self, offset: u64, length: u64) -> Result<(), String> {
        let lengths: Vec<usize> = self.possible.iter().map(Vec::len).collect();
        self.possible.retain(|content| content.len() as u64 == offset + length);
        if self.possible.is_empty() {
            return Err(format!(
                "{length} bytes were appended at {offset}, but the possible lengths are now {lengths:?}"
            ));
        }
        Ok(())
    }

    /// Checks the result of reading the whole file, which becomes the only possible content.
    pub fn record_read(&mut self, bytes: &[u8]) -> Result<(), String> {
        let result = self.check(bytes);
        self.possible = vec![bytes.to_vec()];
        result
    }

    /// Checks that the file may have this content, and describes the difference if not.
    pub fn check(&self, bytes: &[u8]) -> Result<(), String> {
        if self.possible.iter().any(|content| content == bytes) {
            return Ok(());
        }
        let common =
            |content: &Vec<u8>| content.iter().zip(bytes).take_while(|(one, other)| one == other).count();
        let Some(closest) = self.possible.iter().max_by_key(|content| common(content)) else { return Ok(()) };
        let from = common(closest);
        let sample = &bytes[from..bytes.len().min(from + MATCH_BYTES)];
        let is_old =
            !sample.is_empty() && self.previous.get(from..).is_some_and(|old| old.starts_with(sample));
        Err(format!(
            "it has {} bytes, and from byte {from} on they are {}not the expected content of {} bytes",
            bytes.len(),
            if is_old { "the data from before the last change, " } else { "" },
            closest.len()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(offset: u64, bytes: &'static [u8]) -> Change {
        Change::Write(offset, Bytes::from_static(bytes))
    }

    /// Returns a file with `abcdef` and pending changes that make it `abXYef`, `abXYef\0\0Z`, `abXY` and
    /// `abXY!`.
    fn with_pending_changes() -> Contents {
        let mut contents = Contents::empty();
        contents.add_pending(Change::Add(Bytes::from_static(b"abcdef")));
        assert_eq!(contents.apply_pending(), 1);
        let changes =
            [write(2, b"XY"), write(8, b"Z"), Change::Length(4), Change::Add(Bytes::from_static(b"!"))];
        changes.into_iter().for_each(|change| contents.add_pending(change));
        contents
    }

    #[test]
    fn acknowledged_changes_leave_one_possible_content() {
        assert_eq!(with_pending_changes().max_length(), 5);
        let mut contents = with_pending_changes();
        assert_eq!(contents.apply_pending(), 4);
        assert_eq!((contents.possible.len(), contents.pending_count()), (1, 0));
        assert_eq!(contents.clone().record_read(b"abXY!"), Ok(()));
        for wrong in [&b"abXY"[..], b"abXY!!", b"abcY!", b""] {
            assert!(contents.clone().record_read(wrong).is_err(), "{wrong:?}");
        }
        let message = contents.record_read(b"abcY!").unwrap_err();
        assert!(message.starts_with("it has 5 bytes, and from byte 2 on"), "{message}");
        let mut contents = with_pending_changes();
        contents.discard_pending();
        assert_eq!(contents.record_read(b"abcdef"), Ok(()), "unsent changes never apply");
    }

    #[test]
    fn unknown_outcome_allows_any_prefix_until_a_read() {
        let mut contents = with_pending_changes();
        assert_eq!(contents.mark_outcome_unknown(), 4);
        assert_eq!(contents.possible.len(), 5);
        for possible in [&b"abcdef"[..], b"abXYef", b"abXYef\0\0Z", b"abXY", b"abXY!"] {
            let mut contents = contents.clone();
            assert_eq!(contents.record_read(possible), Ok(()), "{possible:?}");
            assert_eq!(contents.record_read(possible), Ok(()), "{possible:?}");
            assert!(contents.record_read(b"late").is_err(), "after {possible:?}");
        }
        for impossible in [&b"abXdef"[..], b"abcdef\0\0Z", b"abcd", b"abcdef!"] {
            assert!(contents.clone().record_read(impossible).is_err(), "{impossible:?}");
        }
    }

    #[test]
    fn append_offset_narrows_the_possible_contents() {
        let mut contents = with_pending_changes();
        contents.mark_outcome_unknown();
        contents.add_pending(Change::Add(Bytes::from_static(b"++")));
        contents.apply_pending();
        assert!(contents.clone().record_append_offset(7, 2).is_err());
        contents.record_append_offset(4, 2).unwrap();
        assert_eq!(contents.record_read(b"abXY++"), Ok(()));
    }
}
