//! The ways to store a file: an upload, a concatenation, or edits of a temporary file.

use bytes::Bytes;
use cairn_core::client::compaction::clean;
use cairn_core::client::{ClientRequest, ClientResponse, FileEdit};
use cairn_core::id::HandleId;
use cairn_core::message::{MasterReply, MasterRequest, Replaces};

use super::{Caller, RequestResult, failed_change, failed_without_effect, master, status, unexpected};
use crate::content::Content;
use crate::operation::{Outcome, Storage};

/// The directory for temporary files from which others are assembled.
pub const PARTS: &str = "/parts";

/// Chunks with at least this percentage of dead bytes are compacted.
const DEAD_PERCENT: u8 = 20;

/// A file that is to be stored.
#[derive(Clone, Copy)]
pub(crate) struct NewFile<'a> {
    pub(crate) path: &'a str,
    pub(crate) content: Content,
    pub(crate) replace: bool,
    pub(crate) storage: Storage,
}

async fn create(
    client: &impl Caller,
    path: &str,
    replace: bool,
    storage: Storage,
) -> RequestResult<HandleId> {
    let request =
        ClientRequest::Create { path: path.to_owned(), replace, mode: 0o644, options: storage.options() };
    match client.call(request).await? {
        ClientResponse::Created { handle, .. } => Ok(handle),
        other => Err(unexpected("Create", &other)),
    }
}

/// Writes the content's bytes up to `end`, in pieces.
async fn write(
    client: &impl Caller,
    handle: HandleId,
    content: Content,
    end: u64,
    piece: u32,
) -> RequestResult<()> {
    let mut at = 0;
    let piece = piece.max(1);
    // Mix the sizes, because clients buffer small writes and send large ones directly.
    for size in [piece, 1 + piece / 16, piece].into_iter().cycle() {
        if at >= end {
            break;
        }
        let data = content.bytes(at, u64::from(size).min(end - at));
        at += data.len() as u64;
        client.call(ClientRequest::Write { handle, data }).await?;
    }
    Ok(())
}

/// Aborts the upload if writing has failed.
async fn abort_on_error<T>(
    client: &impl Caller,
    handle: HandleId,
    written: RequestResult<T>,
) -> RequestResult<T> {
    if written.is_err() {
        // The result of the abort does not affect the outcome.
        let _ = client.call(ClientRequest::Abort { handle }).await;
    }
    written
}

pub(crate) async fn put(client: &impl Caller, file: NewFile<'_>, piece: u32) -> Outcome {
    let NewFile { path, content, replace, storage } = file;
    // Until `Close` is called nothing can become visible, so every failure before it is definite.
    let handle = match create(client, path, replace, storage).await {
        Ok(handle) => handle,
        Err(error) => return failed_without_effect(error),
    };
    let written = write(client, handle, content, u64::from(content.length), piece).await;
    if let Err(error) = abort_on_error(client, handle, written).await {
        return Outcome::Failed(error);
    }
    match client.call(ClientRequest::Close { handle }).await {
        Ok(ClientResponse::Status(status)) => Outcome::Stored { length: status.length, crc: status.crc },
        Ok(other) => Outcome::Broken(format!("unexpected response to Close of {path}: {other:?}")),
        Err(error) => failed_change(error),
    }
}

/// Stores a file by concatenating two temporary files, each of which may end anywhere in a chunk.
pub(super) async fn put_joined(client: &impl Caller, file: NewFile<'_>) -> Outcome {
    let NewFile { path, content, replace, storage } = file;
    let middle = u64::from(content.length / 3 + 1);
    let parts = [(0, middle), (middle, u64::from(content.length))];
    let sources = [0, 1].map(|half| format!("{PARTS}/{}.{half}", content.number));
    let mkdir = MasterRequest::Mkdir { path: PARTS.to_owned(), parents: true, mode: 0o755 };
    if let Err(error) = master(client, mkdir).await {
        return failed_without_effect(error);
    }
    for (source, (from, to)) in sources.iter().zip(parts) {
        if let Err(error) = put_bytes(client, source, content.bytes(from, to - from), storage).await {
            return Outcome::Failed(error);
        }
    }
    let join = MasterRequest::Concat { sources: sources.to_vec(), to: path.to_owned(), replace, mode: 0o644 };
    let outcome = match master(client, join).await {
        Ok(MasterReply::Status(status)) => Outcome::Stored { length: status.length, crc: status.crc },
        Ok(other) => Outcome::Broken(format!("unexpected response to Concat of {path}: {other:?}")),
        Err(error) => failed_change(error),
    };
    for source in sources {
        // The new file shares their chunks, and a leftover is harmless.
        let _ = master(client, MasterRequest::Delete { path: source, recursive: false }).await;
    }
    outcome
}

/// Stores a file by editing a temporary one out of order, with overwrites and a truncation, and then renaming
/// it.
pub(super) async fn put_edited(client: &impl Caller, file: NewFile<'_>) -> Outcome {
    let NewFile { path, content, replace, storage } = file;
    let draft = format!("{PARTS}/{}.draft", content.number);
    if let Err(error) = edit_draft(client, &draft, content, storage).await {
        let _ = master(client, MasterRequest::Delete { path: draft, recursive: false }).await;
        return Outcome::Failed(error);
    }
    let rename = MasterRequest::Rename { from: draft, to: path.to_owned(), replace };
    let outcome = match master(client, rename).await {
        Ok(_) => Outcome::Stored { length: content.length.into(), crc: content.crc() },
        Err(error) => failed_change(error),
    };
    // Compact the overwritten bytes. That must not change any file; the amount reclaimed is not checked.
    let _ = clean(client, DEAD_PERCENT, u64::MAX, retains_compacted_chunks(content.number)).await;
    outcome
}

/// Returns whether this content is stored through edits, which compaction follows.
pub fn compacts(number: u32) -> bool {
    number % 8 == 7
}

/// Returns whether the compaction after storing this content keeps the old chunks that backups of the master
/// need.
pub fn retains_compacted_chunks(number: u32) -> bool {
    number % 16 < 8
}

async fn edit_draft(
    client: &impl Caller,
    draft: &str,
    content: Content,
    storage: Storage,
) -> RequestResult<()> {
    let mkdir = MasterRequest::Mkdir { path: PARTS.to_owned(), parents: true, mode: 0o755 };
    master(client, mkdir).await?;
    let create =
        MasterRequest::CreateFile { path: draft.to_owned(), mode: 0o644, options: storage.options() };
    let status = status(client, "CreateFile", create).await?;
    let length = u64::from(content.length);
    let third = length / 3;
    let junk = Bytes::from(vec![0xaa; 100]);
    let write = |from: u64, to: u64| FileEdit::Write { offset: from, data: content.bytes(from, to - from) };
    let rounds = [
        vec![FileEdit::Append { data: junk.clone() }, FileEdit::Grow { from: 100, length: length + 50 }],
        vec![write(third, length)],
        vec![FileEdit::Write { offset: third / 2, data: junk.clone() }, FileEdit::Append { data: junk }],
        vec![write(third / 2, length.min(third / 2 + 150)), write(0, third)],
        vec![FileEdit::Cut { length }],
    ];
    let mut last = 0;
    for mut edits in rounds {
        edits.retain(|edit| !matches!(edit, FileEdit::Write { data, .. } if data.is_empty()));
        if edits.is_empty() {
            continue;
        }
        let storage = (status.replication, storage.quorum);
        match client
            .call(ClientRequest::Edit { file: status.node, storage, pack_key: status.pack_key, edits })
            .await?
        {
            ClientResponse::Edited { length, .. } => last = length,
            other => return Err(unexpected("Edit", &other)),
        }
    }
    if last != length {
        return Err(unexpected("a truncation (wrong length)", &last));
    }
    Ok(())
}

/// Stores a temporary file that is not in the model.
async fn put_bytes(client: &impl Caller, path: &str, data: Bytes, storage: Storage) -> RequestResult<()> {
    let handle = create(client, path, true, storage).await?;
    let written = client.call(ClientRequest::Write { handle, data }).await;
    abort_on_error(client, handle, written).await?;
    client.call(ClientRequest::Close { handle }).await.map(drop)
}

/// Stores a file, and then sets its object metadata unless it has been replaced.
pub(super) async fn put_with_metadata(client: &impl Caller, file: NewFile<'_>, piece: u32) -> Outcome {
    let NewFile { path, content, .. } = file;
    let outcome = put(client, file, piece).await;
    let Ok(MasterReply::Status(stored)) = master(client, MasterRequest::Stat { path: path.to_owned() }).await
    else {
        return outcome;
    };
    let notes = content.brief();
    let publish = MasterRequest::Publish {
        from: path.to_owned(),
        to: path.to_owned(),
        replaces: Replaces::File(stored.id),
        notes: notes.clone(),
    };
    match master(client, publish).await {
        Ok(MasterReply::Status(updated)) if updated.id != stored.id || updated.notes != notes => {
            Outcome::Broken(format!("{path}: set metadata “{notes}” on {}, but got {updated:?}", stored.id))
        }
        // An earlier change of this user may take effect late and remove the file.
        _ => outcome,
    }
}

pub(super) async fn abandon(client: &impl Caller, file: NewFile<'_>, piece: u32, aborts: bool) -> Outcome {
    let NewFile { path, content, replace, storage } = file;
    let handle = match create(client, path, replace, storage).await {
        Ok(handle) => handle,
        Err(error) => return failed_without_effect(error),
    };
    let written = write(client, handle, content, u64::from(content.length) / 2, piece).await;
    if aborts && let Err(error) = client.call(ClientRequest::Abort { handle }).await {
        return Outcome::Failed(error);
    }
    written.map_or_else(Outcome::Failed, |()| Outcome::Done)
}
