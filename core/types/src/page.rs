//! One page of a listing.

use alloc::vec::Vec;

#[derive(Clone, Debug, PartialEq)]
pub struct EntryPage<T> {
    pub entries: Vec<T>,
    /// Whether further entries follow.
    pub more: bool,
}

impl<T> EntryPage<T> {
    pub const EMPTY: EntryPage<T> = EntryPage { entries: Vec::new(), more: false };
}
