//! The encoded record at the end of a checkpoint. Small values are encoded at once. Large tables are only
//! cloned, and the checkpoint's writer encodes them page by page.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::hash::{Hash, Hasher};
use serde::Serialize;

use crate::shared_map::SharedMap;
use cairn_core_types::codec;

/// A record that is being put together. Its bytes are those of a tuple of all values and tables.
#[derive(Default)]
pub(crate) struct Record {
    pub(crate) bytes: Vec<u8>,
    pub(crate) tables: DeferredTables,
}

impl Record {
    pub(crate) fn value(&mut self, value: &impl Serialize) {
        self.bytes.extend(codec::encode(value));
    }

    pub(crate) fn table<K, V>(&mut self, table: &SharedMap<K, V>)
    where
        (K, V): Serialize,
        SharedMap<K, V>: Clone + Debug + Send + Sync + 'static,
    {
        self.value(&(table.len() as u64));
        self.tables.0.push((self.bytes.len(), Arc::new(table.clone())));
    }
}

trait Table: Debug + Send + Sync {
    /// Appends the entries of a page to `out`. Returns false if the table has no such page.
    fn encode_page(&self, number: usize, out: &mut Vec<u8>) -> bool;
}

impl<K, V> Table for SharedMap<K, V>
where
    (K, V): Serialize,
    Self: Debug + Send + Sync,
{
    fn encode_page(&self, number: usize, out: &mut Vec<u8>) -> bool {
        let Some(page) = self.page(number) else { return false };
        // An encoded slice starts with its length.
        out.extend_from_slice(&codec::encode(page)[size_of::<u64>()..]);
        true
    }
}

/// The tables of a record that are not encoded yet, each with the offset in the other bytes at which it
/// belongs.
#[derive(Clone, Debug, Default)]
pub struct DeferredTables(Vec<(usize, Arc<dyn Table>)>);

/// The other bytes hold the position in the log, which determines the contents.
impl Hash for DeferredTables {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.len().hash(state);
    }
}

/// How much of a record is encoded.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Progress {
    offset: usize,
    table: usize,
    page: usize,
}

impl DeferredTables {
    /// Continues to encode the record until `out` has `min_bytes`. Returns whether the record is complete.
    pub(crate) fn encode(
        &self,
        bytes: &[u8],
        at: &mut Progress,
        min_bytes: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        while out.len() < min_bytes {
            let table = self.0.get(at.table);
            let end = table.map_or(bytes.len(), |(offset, _)| *offset);
            let count = (end - at.offset).min(min_bytes - out.len());
            out.extend_from_slice(&bytes[at.offset..at.offset + count]);
            at.offset += count;
            match table {
                _ if at.offset < end => {}
                None => return true,
                Some((_, table)) if table.encode_page(at.page, out) => at.page += 1,
                Some(_) => (at.table, at.page) = (at.table + 1, 0),
            }
        }
        false
    }

    /// Returns the whole record.
    pub(crate) fn insert_into(&self, bytes: Vec<u8>) -> Vec<u8> {
        if self.0.is_empty() {
            return bytes;
        }
        let mut record = Vec::new();
        self.encode(&bytes, &mut Progress::default(), usize::MAX, &mut record);
        record
    }
}
