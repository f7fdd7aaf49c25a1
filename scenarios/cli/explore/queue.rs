//! The messages in flight in one direction of a connection. States are copied hundreds of millions of times,
//! so the queue stores its few messages inline.

/// Interned message numbers, oldest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Queue {
    len: u8,
    /// Zero beyond `len`, so that equal queues compare as equal.
    messages: [u32; Queue::CAPACITY],
}

impl Queue {
    /// No model has more messages in flight in one direction.
    const CAPACITY: usize = 7;

    pub(super) fn push(&mut self, message: u32) {
        assert!(self.len() < Queue::CAPACITY, "a model has more messages in flight than a queue holds");
        self.messages[self.len()] = message;
        self.len += 1;
    }

    /// Removes the first message, which must exist.
    pub(super) fn take(&mut self) -> u32 {
        let first = self[0];
        self.messages.copy_within(1.., 0);
        self.messages[Queue::CAPACITY - 1] = 0;
        self.len -= 1;
        first
    }

    pub(super) fn clear(&mut self) {
        *self = Queue::default();
    }
}

impl std::ops::Deref for Queue {
    type Target = [u32];

    fn deref(&self) -> &[u32] {
        &self.messages[..usize::from(self.len)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_is_fifo_and_equals_default_when_drained() {
        let mut queue = Queue::default();
        (1..=7).for_each(|message| queue.push(message));
        assert_eq!((1..=7).map(|_| queue.take()).collect::<Vec<_>>(), (1..=7).collect::<Vec<_>>());
        assert_eq!(queue, Queue::default());
    }

    #[test]
    #[should_panic(expected = "more messages in flight")]
    fn push_to_full_queue_panics() {
        let mut queue = Queue::default();
        (0..8).for_each(|message| queue.push(message));
    }
}
