//! Writes files through single-writer streams.

use std::cell::RefCell;

use cairn_client::{StreamOpening, StreamWriter};
use jni::objects::JByteArray;
use jni::sys::{jboolean, jint, jlong};
use tokio::sync::Mutex;

use crate::failure::Result;
use crate::handles::Table;
use crate::namespace::creation_mode;
use crate::sessions::cluster;

pub(crate) static WRITERS: Table<Mutex<StreamWriter>> = Table::new("Stream is closed!");

/// Small enough to stay in the processor's cache between its two copies.
const PIECE_BYTES: usize = 128 * 1024;

thread_local! {
    /// A write may wait, and pinning the Java array for that long would stall the garbage collector.
    static PIECE: RefCell<Vec<i8>> = const { RefCell::new(Vec::new()) };
}

natives! {
    "create" fn create(
        call,
        session: jlong,
        path: JByteArray<'local>,
        replace: jboolean,
        mode: jint,
        umask: jint,
        replication: jint,
        chunk_bytes: jlong,
    ) -> jlong {
        let opening = if replace { StreamOpening::Replace } else { StreamOpening::Create };
        let mode = creation_mode(mode, umask)?;
        let mut stream = cluster(session)?.stream(call.path(&path)?).opening(opening).mode(mode);
        if replication != 0 {
            stream = stream.replication(replication.try_into()?);
        }
        if chunk_bytes != 0 {
            stream = stream.chunk_bytes(chunk_bytes.try_into()?);
        }
        Ok(WRITERS.insert(Mutex::new(call.wait(stream.into_future())?)))
    }

    "append" fn append(call, session: jlong, path: JByteArray<'local>) -> jlong {
        let stream = cluster(session)?.stream(call.path(&path)?).opening(StreamOpening::Append);
        Ok(WRITERS.insert(Mutex::new(call.wait(stream.into_future())?)))
    }

    "position" fn position(call, writer: jlong) -> jlong {
        let writer = WRITERS.get(writer)?;
        call.wait(async { jlong::try_from(writer.lock().await.position()) })
    }

    "write" fn write(call, writer: jlong, array: JByteArray<'local>, offset: jint, length: jint) -> () {
        let writer = WRITERS.get(writer)?;
        let start = usize::try_from(offset)?;
        let end = start + usize::try_from(length)?;
        PIECE.with_borrow_mut(|buffer| {
            buffer.resize(PIECE_BYTES, 0);
            call.wait(async {
                let mut writer = writer.lock().await;
                for at in (start..end).step_by(PIECE_BYTES) {
                    let piece = &mut buffer[..PIECE_BYTES.min(end - at)];
                    array.get_region(&call.env.borrow(), at.try_into()?, piece)?;
                    // SAFETY: `i8` and `u8` have the same layout, and all their values are valid.
                    let data = unsafe { std::slice::from_raw_parts(piece.as_ptr().cast(), piece.len()) };
                    writer.write(data).await?;
                }
                Result::Ok(())
            })
        })
    }

    "flush" fn flush(call, writer: jlong) -> () {
        let writer = WRITERS.get(writer)?;
        call.wait(async { writer.lock().await.flush().await })
    }

    "close" fn close(call, writer: jlong) -> () {
        let writer = WRITERS.get(writer)?;
        call.wait(async { writer.lock().await.close().await })
    }

    "recover" fn recover(call, session: jlong, path: JByteArray<'local>) -> () {
        call.wait(cluster(session)?.recover_stream(call.path(&path)?)).map(drop)
    }
}
