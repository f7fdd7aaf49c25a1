//! Reads files. Data is copied once, from the client's buffers into a Java array or a direct buffer.

use std::ops::Range;

use cairn_client::FileReader;
use jni::objects::{JByteArray, JByteBuffer, JIntArray, JLongArray, JObject, JObjectArray};
use jni::sys::{jint, jlong};
use tokio::sync::RwLock;

use crate::call::Call;
use crate::failure::{Failure, Result};
use crate::handles::Table;
use crate::sessions::cluster;

/// Positional reads share the lock, and sequential reads hold it exclusively.
pub(crate) static READERS: Table<RwLock<FileReader>> = Table::new("Stream is closed!");

/// The Java memory that a read fills.
struct Destination<'local> {
    memory: Memory<'local>,
    /// The index of the next byte.
    offset: usize,
}

enum Memory<'local> {
    Array(JByteArray<'local>),
    Direct(JByteBuffer<'local>),
}

impl<'local> Destination<'local> {
    /// `object` is a `byte[]` or a direct `ByteBuffer`.
    fn new(call: &Call<'_, 'local>, object: JObject<'local>, offset: jint) -> Result<Destination<'local>> {
        let env = call.env.borrow();
        let memory = if env.as_cast::<JByteArray>(&object).is_ok() {
            Memory::Array(env.cast_local::<JByteArray>(object)?)
        } else {
            Memory::Direct(env.cast_local::<JByteBuffer>(object)?)
        };
        Ok(Destination { memory, offset: offset.try_into()? })
    }

    fn put(&mut self, call: &Call<'_, 'local>, data: &[u8]) -> Result<()> {
        let env = call.env.borrow();
        match &self.memory {
            Memory::Array(array) => {
                // SAFETY: `u8` and `i8` have the same layout, and all their values are valid.
                let signed = unsafe { std::slice::from_raw_parts(data.as_ptr().cast::<i8>(), data.len()) };
                array.set_region(&env, self.offset.try_into()?, signed)?;
            }
            Memory::Direct(buffer) => {
                if self.offset + data.len() > env.get_direct_buffer_capacity(buffer)? {
                    return Err(Failure::other("the buffer is too small"));
                }
                let start = env.get_direct_buffer_address(buffer)?;
                // SAFETY: the range is within the buffer, which the local reference keeps alive.
                unsafe { start.add(self.offset).copy_from_nonoverlapping(data.as_ptr(), data.len()) };
            }
        }
        self.offset += data.len();
        Ok(())
    }

    /// A call may hold only a few local references at once.
    fn release(self, call: &Call<'_, 'local>) {
        match self.memory {
            Memory::Array(array) => call.env.borrow().delete_local_ref(array),
            Memory::Direct(buffer) => call.env.borrow().delete_local_ref(buffer),
        }
    }
}

/// Returns a range of the file. Java knows the length, so it never asks for more than exists.
fn checked_range(reader: &FileReader, position: jlong, length: jint) -> Result<Range<u64>> {
    let start = u64::try_from(position)?;
    let end = start + u64::try_from(length)?;
    if end > reader.len() { Err(Failure::other("the read ends beyond the file")) } else { Ok(start..end) }
}

natives! {
    "open" fn open(call, session: jlong, path: JByteArray<'local>) -> jlong {
        let reader = call.wait(cluster(session)?.open(call.path(&path)?))?;
        // Hadoop would take an upper bound for the length.
        reader.exact_len()?;
        Ok(READERS.insert(RwLock::new(reader)))
    }

    "length" fn length(call, reader: jlong) -> jlong {
        let reader = READERS.get(reader)?;
        call.wait(async { jlong::try_from(reader.read().await.len()) })
    }

    "readAhead" fn read_ahead(
        call,
        reader: jlong,
        position: jlong,
        memory: JObject<'local>,
        offset: jint,
        length: jint,
    ) -> () {
        let reader = READERS.get(reader)?;
        let mut destination = Destination::new(call, memory, offset)?;
        call.wait(async {
            let mut reader = reader.write().await;
            let mut range = checked_range(&reader, position, length)?;
            while !range.is_empty() {
                reader.seek_to(range.start);
                let data = reader.peek().await?;
                let count = data.len().min(usize::try_from(range.end - range.start)?);
                destination.put(call, &data[..count])?;
                range.start += count as u64;
            }
            reader.seek_to(range.end);
            Result::Ok(())
        })
    }

    "readAt" fn read_at(
        call,
        reader: jlong,
        position: jlong,
        memory: JObject<'local>,
        offset: jint,
        length: jint,
    ) -> () {
        let reader = READERS.get(reader)?;
        let mut destination = Destination::new(call, memory, offset)?;
        call.wait(async {
            let reader = reader.read().await;
            let range = checked_range(&reader, position, length)?;
            let mut copied = Ok(());
            let copy = reader.read_parts(range.start, range.end, |part| {
                if copied.is_ok() {
                    copied = destination.put(call, &part);
                }
            });
            copy.await?;
            copied
        })
    }

    "readRanges" fn read_ranges(
        call,
        reader: jlong,
        positions: JLongArray<'local>,
        memories: JObjectArray<'local>,
        offsets: JIntArray<'local>,
        lengths: JIntArray<'local>,
    ) -> () {
        let reader = READERS.get(reader)?;
        let count = positions.len(&call.env.borrow())?;
        let mut range_positions = vec![0; count];
        let mut range_offsets = vec![0; count];
        let mut range_lengths = vec![0; count];
        positions.get_region(&call.env.borrow(), 0, &mut range_positions)?;
        offsets.get_region(&call.env.borrow(), 0, &mut range_offsets)?;
        lengths.get_region(&call.env.borrow(), 0, &mut range_lengths)?;
        let contents = call.wait(async {
            let reader = reader.read().await;
            let ranges = (0..count).map(|at| checked_range(&reader, range_positions[at], range_lengths[at]));
            Result::Ok(reader.read_ranges(&ranges.collect::<Result<Vec<_>>>()?).await?)
        })?;
        for (index, data) in contents.iter().enumerate() {
            let memory = memories.get_element(&mut call.env.borrow_mut(), index)?;
            let mut destination = Destination::new(call, memory, range_offsets[index])?;
            destination.put(call, data)?;
            destination.release(call);
        }
        Ok(())
    }

    "unbuffer" fn unbuffer(_call, reader: jlong) -> () {
        // A seek beyond the buffered data discards it. A reader that is in use needs its buffers.
        if let Ok(mut reader) = READERS.get(reader)?.try_write() {
            reader.seek_to(u64::MAX);
        }
        Ok(())
    }
}
