//! For which content and length the bytes hold that the kernel keeps of a file.
//!
//! The kernel fills the page in which a file ends with zeros. Told of a greater length, it takes that first and drops its pages afterwards: whoever
//! reads in between gets the zeros. So what is out of date is dropped before the kernel is told.

use crate::id::FileId;

/// What the kernel may keep of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cached {
    content: FileId,
    length: u64,
    /// The content that came of this machine's last change, which went through the kernel.
    own: FileId,
}

impl Cached {
    /// Of a file of which it keeps nothing yet.
    pub fn new((content, length): (FileId, u64)) -> Cached {
        Cached { content, length, own: content }
    }

    /// From which byte on the kernel has to forget before it hears of this content and length, if at all. `is_strict`: somebody opens or locks the
    /// file, and must see also what others changed just before this machine did.
    pub fn outdated(&mut self, (content, length): (FileId, u64), is_strict: bool) -> Option<u64> {
        if length < self.length && !is_strict {
            // The kernel drops all by itself then. It must hear of it at once: after a drop it ignores the answers that are under way.
            self.length = length;
            return None;
        }
        let is_same = content == self.content || content == self.own && !is_strict;
        match is_same && length >= self.length {
            true => (length > self.length).then_some(self.length),
            false => Some(0),
        }
    }

    /// It has forgotten the bytes from there on.
    pub fn dropped(&mut self, from: u64, (content, length): (FileId, u64)) {
        self.length = length;
        if from == 0 {
            self.content = content;
        }
    }

    /// Up to where it may know the file.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// It has passed these bytes on, and knows them. Of a gap before them it knows nothing: others may have written there.
    pub fn written(&mut self, bytes: core::ops::Range<u64>) {
        if bytes.start <= self.length {
            self.length = self.length.max(bytes.end);
        }
    }

    /// It has given the file this length itself.
    pub fn resized(&mut self, length: u64) {
        self.length = length;
    }

    /// What it passed on has become this content.
    pub fn sent(&mut self, content: FileId) {
        self.own = content;
    }

    /// What it passed on was refused.
    pub fn spoil(&mut self) {
        (self.content, self.own) = (FileId(0), FileId(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_dropped_before_it_moves_and_all_when_others_wrote_over_it() {
        let (first, second, third) = (FileId(5), FileId(6), FileId(7));
        let mut cached = Cached::new((first, 10));
        assert_eq!(cached.outdated((first, 10), true), None);
        assert_eq!(cached.outdated((first, 15), false), Some(10));
        assert_eq!(cached.outdated((first, 15), false), Some(10), "nobody is told before it is done");
        cached.dropped(10, (first, 15));
        cached.written(15..20);
        cached.written(30..40);
        cached.sent(second);
        assert_eq!(cached.outdated((second, 20), false), None);
        assert_eq!(cached.outdated((second, 20), true), Some(0));
        assert_eq!(cached.outdated((third, 20), false), Some(0));
        assert_eq!(cached.outdated((third, 3), false), None);
        assert_eq!(cached.outdated((third, 3), false), Some(0));
        cached.dropped(0, (third, 3));
        assert_eq!(cached.outdated((third, 3), true), None);
        cached.spoil();
        assert_eq!(cached.outdated((third, 3), false), Some(0));
    }
}
