//! Executes one operation against any client, and classifies the result as an `Outcome`. This module maps
//! operations to client calls.

use bytes::Bytes;
pub use cairn_core::client::Caller;
use cairn_core::client::compaction::clean;
use cairn_core::client::{ClientRequest, ClientResponse, ClientResult, FileEdit};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::{FileId, HandleId};
use cairn_core::master::levels;
use cairn_core::message::{
    Deletion, FileStatus, FileToDelete, Identity, MasterReply, MasterRequest, Replaces, TrashEntry,
};

use crate::appending::{append, read_log};
use crate::content::Content;
use crate::operation::{Operation, Outcome, Storage, is_definite};
use crate::quotas::{self, is_quota_refusal};
use crate::shared::is_shared;

/// Bytes per read call.
const READ_BYTES: u32 = 256 * 1024;

/// Entries per page of a listing. It exceeds the size of users' directories, so each listing is atomic.
pub const PAGE: u32 = 100;

/// The directory for temporary files from which others are assembled.
pub const PARTS: &str = "/parts";

/// Chunks with at least this percentage of dead bytes are compacted.
const DEAD_PERCENT: u8 = 20;

/// Attempts of a conditional delete whose file keeps changing.
const MAX_ATTEMPTS: u32 = 3;

/// Entries per page of the trash.
const TRASH_PAGE: u32 = 1_000;

/// The result of a client call.
pub type Answer<T> = Result<T, ClientError>;

/// A file that is to be stored.
#[derive(Clone, Copy)]
pub(crate) struct NewFile<'a> {
    pub(crate) path: &'a str,
    pub(crate) content: Content,
    pub(crate) replace: bool,
    pub(crate) storage: Storage,
}

/// A client whose calls are made as another user.
pub struct Acting<'a, C> {
    pub client: &'a C,
    pub identity: Identity,
}

impl<'a, C> Acting<'a, C> {
    pub(crate) fn root(client: &'a C) -> Self {
        Acting { client, identity: Identity { user: "root".into(), groups: vec!["root".into()] } }
    }
}

impl<C: Caller> Caller for Acting<'_, C> {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        self.client
            .call(ClientRequest::As { identity: self.identity.clone(), request: Box::new(request) })
            .await
    }
}

pub async fn perform(client: &impl Caller, operation: &Operation) -> Outcome {
    match operation {
        Operation::Put { path, content, replace, piece, storage } => {
            let file = NewFile { path, content: *content, replace: *replace, storage: *storage };
            // The content number selects how the file is written, so plans need not specify it.
            match content.number % 8 {
                _ if is_shared(operation) => put(client, file, *piece).await,
                3 if content.length >= 16 => put_joined(client, file).await,
                5 => put_with_metadata(client, file, *piece).await,
                _ if compacts(content.number) => put_edited(client, file).await,
                _ => put(client, file, *piece).await,
            }
        }
        Operation::Abandon { path, content, piece, storage, politely } => {
            let file = NewFile { path, content: *content, replace: true, storage: *storage };
            abandon(client, file, *piece, *politely).await
        }
        Operation::Get { path } | Operation::Peek { path } => {
            read_whole(client, path).await.unwrap_or_else(without_change)
        }
        Operation::GetRange { path, offset, length } => {
            read_range(client, path, *offset, *length).await.unwrap_or_else(without_change)
        }
        Operation::Append { path, first, lengths, storage, at_once, alone } => {
            append(client, path, (*first, lengths), *storage, (*at_once, *alone)).await
        }
        Operation::ReadLog { path } => match read_log(client, path).await {
            Ok((stat, bytes)) => Outcome::Log { stat, bytes },
            Err(error) => without_change(error),
        },
        Operation::Stat { path } => match look(client, path).await {
            Ok((seen, crc)) => Outcome::Attributes { directory: seen.directory, length: seen.length, crc },
            Err(outcome) => outcome,
        },
        Operation::List { path } => {
            list(client, path, PAGE).await.map_or_else(without_change, Outcome::Names)
        }
        Operation::Mkdir { path, parents } => {
            let request = MasterRequest::Mkdir { path: path.clone(), parents: *parents, mode: 0o755 };
            change(master(client, request).await)
        }
        Operation::Rename { from, to, replace } => {
            let (from, to) = (from.clone(), to.clone());
            // `Publish` has the same semantics as a rename, so use it for some of the shared renames.
            let request = if is_shared(operation) && from < to {
                let replaces = if *replace { Replaces::Anything } else { Replaces::Nothing };
                MasterRequest::Publish { notes: from.clone(), from, to, replaces }
            } else {
                MasterRequest::Rename { from, to, replace: *replace }
            };
            change(master(client, request).await)
        }
        Operation::Copy { from, to, replace } => {
            let sources = vec![from.clone()];
            let request = MasterRequest::Concat { sources, to: to.clone(), replace: *replace, mode: 0o644 };
            change(master(client, request).await)
        }
        Operation::Delete { path, recursive } => {
            let request = MasterRequest::Delete { path: path.clone(), recursive: *recursive };
            change(master(client, request).await)
        }
        Operation::DeleteSeen { path } => delete_seen(client, path).await,
        // The result depends on the state of the user's working directory.
        Operation::PosixOp(_) => Outcome::Broken("only an `Editor` can perform a POSIX operation".into()),
        Operation::Access(_) => Outcome::Broken("only a `Team` can perform an access operation".into()),
        Operation::SetQuota { path, bytes, inodes } => quotas::set(client, path, *bytes, *inodes).await,
        Operation::Restore { path } => {
            let request = MasterRequest::Restore { entry: None, path: path.clone(), to: None };
            change(master(client, request).await)
        }
    }
}

/// Lists a whole directory, in pages of `limit` entries.
pub async fn list(client: &impl Caller, path: &str, limit: u32) -> Answer<Vec<(String, bool, u64)>> {
    Ok(entries(client, path, limit).await?.into_iter().map(|e| (e.path, e.directory, e.length)).collect())
}

/// Like `list`, with all attributes.
pub(crate) async fn entries(client: &impl Caller, path: &str, limit: u32) -> Answer<Vec<FileStatus>> {
    let mut all: Vec<FileStatus> = Vec::new();
    loop {
        let after = all.last().map(|status| status.path.clone());
        match master(client, MasterRequest::List { path: path.to_owned(), after, limit }).await? {
            MasterReply::Entries { entries, more } => {
                let got = entries.len();
                all.extend(entries);
                if !more || got == 0 {
                    return Ok(all);
                }
            }
            other => return Err(unexpected("List", &other)),
        }
    }
}

/// Lists all trash entries that the client may see.
pub async fn trash(client: &impl Caller) -> Answer<Vec<TrashEntry>> {
    let mut all: Vec<TrashEntry> = Vec::new();
    loop {
        let after = all.last().map(|entry| entry.id);
        match master(client, MasterRequest::ListTrash { after, limit: TRASH_PAGE }).await? {
            MasterReply::Trash { entries, more } => {
                let got = entries.len();
                all.extend(entries);
                if !more || got == 0 {
                    return Ok(all);
                }
            }
            other => return Err(unexpected("ListTrash", &other)),
        }
    }
}

/// Sends a request to the master through the client.
pub async fn master(client: &impl Caller, request: MasterRequest) -> Answer<MasterReply> {
    match client.call(ClientRequest::Master(request)).await? {
        ClientResponse::Master(reply) => Ok(reply),
        other => Err(unexpected("a master request", &other)),
    }
}

/// Like `master`, for a request that returns attributes. `what` names it in errors.
pub async fn status(client: &impl Caller, what: &str, request: MasterRequest) -> Answer<FileStatus> {
    match master(client, request).await? {
        MasterReply::Status(status) => Ok(status),
        other => Err(unexpected(what, &other)),
    }
}

/// Returns whether the masters accept everything that this release can ask.
pub async fn has_latest_level(client: &impl Caller) -> Answer<bool> {
    match master(client, MasterRequest::FeatureLevel).await? {
        MasterReply::FeatureLevel { level } => Ok(level >= levels::LATEST),
        other => Err(unexpected("FeatureLevel", &other)),
    }
}

pub(crate) fn unexpected(what: &str, answer: &impl std::fmt::Debug) -> ClientError {
    ClientError::Master(MasterError::Protocol(format!("unexpected response to {what}: {answer:?}")))
}

fn change(result: Answer<MasterReply>) -> Outcome {
    result.map_or_else(changing, |_| Outcome::Done)
}

/// Returns whether the error is one that a client must keep retrying, because an earlier attempt may have
/// been applied.
fn is_transient(refusal: &MasterError) -> bool {
    matches!(refusal, MasterError::Unavailable(_) | MasterError::Busy(_))
}

/// Classifies an error, using `otherwise` unless it is a definite rejection.
fn refused(error: ClientError, otherwise: fn(ClientError) -> Outcome) -> Outcome {
    match error {
        ClientError::Master(refusal) if is_transient(&refusal) => {
            Outcome::Broken(format!("the client returned a transient error instead of retrying: {refusal}"))
        }
        // Most models know no limits. For them, this is a failure that may happen at any time.
        ClientError::Master(ref refusal) if is_quota_refusal(refusal) => Outcome::Failed(error),
        ClientError::Master(refusal) if is_definite(&refusal) => Outcome::Refused(refusal),
        // The file must never become visible.
        ClientError::WriteRefused(_) => Outcome::Failed(error),
        error => otherwise(error),
    }
}

/// Returns the outcome of a failed change.
pub(crate) fn changing(error: ClientError) -> Outcome {
    refused(error, Outcome::Unknown)
}

/// Returns the outcome of a failed operation that cannot have changed anything.
fn without_change(error: ClientError) -> Outcome {
    refused(error, Outcome::Failed)
}

/// Stats a file and deletes it conditionally, in one batch with a missing file. Retries a few times if the
/// file was replaced.
async fn delete_seen(client: &impl Caller, path: &str) -> Outcome {
    let mut last = MasterError::Changed(path.to_owned());
    for _ in 0..MAX_ATTEMPTS {
        let (seen, crc) = match look(client, path).await {
            Ok(seen) => seen,
            Err(outcome) => return outcome,
        };
        let file = |path: String, only| FileToDelete { path, only };
        let files = vec![file(format!("{path}.none"), None), file(path.to_owned(), Some(seen.id))];
        let answers = match master(client, MasterRequest::DeleteFiles { files }).await {
            Ok(MasterReply::Deleted { files }) => files,
            Ok(other) => {
                return Outcome::Broken(format!("unexpected response to deleting {path}: {other:?}"));
            }
            Err(error) => return changing(error),
        };
        match &answers[..] {
            [Deletion::NotThere, Deletion::Trashed(_)] => {
                return Outcome::DeletedIfMatched { length: seen.length, crc };
            }
            [Deletion::NotThere, answer] => match answer.clone().at(path) {
                Err(error @ MasterError::Changed(_)) => last = error,
                Err(error) => return changing(ClientError::Master(error)),
                Ok(_) => unreachable!("a deleted file always has a trash entry"),
            },
            _ => {
                return Outcome::Broken(format!(
                    "unexpected response to deleting a missing file and {path}: {answers:?}"
                ));
            }
        }
    }
    Outcome::Failed(ClientError::Master(last))
}

async fn create(client: &impl Caller, path: &str, replace: bool, storage: Storage) -> Answer<HandleId> {
    let request =
        ClientRequest::Create { path: path.to_owned(), replace, mode: 0o644, options: storage.options() };
    match client.call(request).await? {
        ClientResponse::Created { handle, .. } => Ok(handle),
        other => Err(unexpected("Create", &other)),
    }
}

/// Writes the content's bytes up to `end`, in pieces.
async fn write(client: &impl Caller, handle: HandleId, content: Content, end: u64, piece: u32) -> Answer<()> {
    let (mut at, piece) = (0, piece.max(1));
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
async fn or_abort<T>(client: &impl Caller, handle: HandleId, written: Answer<T>) -> Answer<T> {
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
        Err(error) => return without_change(error),
    };
    let written = write(client, handle, content, u64::from(content.length), piece).await;
    if let Err(error) = or_abort(client, handle, written).await {
        return Outcome::Failed(error);
    }
    match client.call(ClientRequest::Close { handle }).await {
        Ok(ClientResponse::Status(status)) => Outcome::Stored { length: status.length, crc: status.crc },
        Ok(other) => Outcome::Broken(format!("unexpected response to Close of {path}: {other:?}")),
        Err(error) => changing(error),
    }
}

/// Stores a file by concatenating two temporary files, each of which may end anywhere in a chunk.
async fn put_joined(client: &impl Caller, file: NewFile<'_>) -> Outcome {
    let NewFile { path, content, replace, storage } = file;
    let middle = u64::from(content.length / 3 + 1);
    let parts = [(0, middle), (middle, u64::from(content.length))];
    let sources = [0, 1].map(|half| format!("{PARTS}/{}.{half}", content.number));
    let mkdir = MasterRequest::Mkdir { path: PARTS.to_owned(), parents: true, mode: 0o755 };
    if let Err(error) = master(client, mkdir).await {
        return without_change(error);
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
        Err(error) => changing(error),
    };
    for source in sources {
        // The new file shares their chunks, and a leftover is harmless.
        let _ = master(client, MasterRequest::Delete { path: source, recursive: false }).await;
    }
    outcome
}

/// Stores a file by editing a temporary one out of order, with overwrites and a truncation, and then renaming
/// it.
async fn put_edited(client: &impl Caller, file: NewFile<'_>) -> Outcome {
    let NewFile { path, content, replace, storage } = file;
    let draft = format!("{PARTS}/{}.draft", content.number);
    if let Err(error) = edit_draft(client, &draft, content, storage).await {
        let _ = master(client, MasterRequest::Delete { path: draft, recursive: false }).await;
        return Outcome::Failed(error);
    }
    let rename = MasterRequest::Rename { from: draft, to: path.to_owned(), replace };
    let outcome = match master(client, rename).await {
        Ok(_) => Outcome::Stored { length: content.length.into(), crc: content.crc() },
        Err(error) => changing(error),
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

async fn edit_draft(client: &impl Caller, draft: &str, content: Content, storage: Storage) -> Answer<()> {
    let mkdir = MasterRequest::Mkdir { path: PARTS.to_owned(), parents: true, mode: 0o755 };
    master(client, mkdir).await?;
    let create =
        MasterRequest::CreateFile { path: draft.to_owned(), mode: 0o644, options: storage.options() };
    let status = status(client, "CreateFile", create).await?;
    let length = u64::from(content.length);
    let (third, junk) = (length / 3, Bytes::from(vec![0xaa; 100]));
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
    match last == length {
        true => Ok(()),
        false => Err(unexpected("a truncation (wrong length)", &last)),
    }
}

/// Returns a file's attributes and checksum. If the master does not know the checksum, it is computed by
/// reading the file.
async fn look(client: &impl Caller, path: &str) -> Result<(FileStatus, u32), Outcome> {
    let seen =
        match master(client, MasterRequest::Stat { path: path.to_owned() }).await.map_err(without_change)? {
            MasterReply::Status(seen) => seen,
            other => return Err(Outcome::Broken(format!("unexpected response to Stat {path}: {other:?}"))),
        };
    let crc = seen.crc;
    if seen.directory || !seen.growing && !seen.unsummed {
        return Ok((seen, crc));
    }
    match read_whole(client, path).await.map_err(without_change)? {
        Outcome::Read { crc, .. } => Ok((seen, crc)),
        other => Err(without_change(unexpected("the read after a stat", &other))),
    }
}

/// Stores a temporary file that is not in the model.
async fn put_bytes(client: &impl Caller, path: &str, data: Bytes, storage: Storage) -> Answer<()> {
    let handle = create(client, path, true, storage).await?;
    let written = client.call(ClientRequest::Write { handle, data }).await;
    or_abort(client, handle, written).await?;
    client.call(ClientRequest::Close { handle }).await.map(drop)
}

/// Stores a file, and then sets its object metadata unless it has been replaced.
async fn put_with_metadata(client: &impl Caller, file: NewFile<'_>, piece: u32) -> Outcome {
    let NewFile { path, content, .. } = file;
    let outcome = put(client, file, piece).await;
    let Ok(MasterReply::Status(stored)) = master(client, MasterRequest::Stat { path: path.to_owned() }).await
    else {
        return outcome;
    };
    let (from, to, notes) = (path.to_owned(), path.to_owned(), content.brief());
    let note = MasterRequest::Publish { from, to, replaces: Replaces::File(stored.id), notes: notes.clone() };
    match master(client, note).await {
        Ok(MasterReply::Status(noted)) if noted.id != stored.id || noted.notes != notes => {
            Outcome::Broken(format!("{path}: set metadata “{notes}” on {}, but got {noted:?}", stored.id))
        }
        // An earlier change of this user may take effect late and remove the file.
        _ => outcome,
    }
}

async fn abandon(client: &impl Caller, file: NewFile<'_>, piece: u32, politely: bool) -> Outcome {
    let NewFile { path, content, replace, storage } = file;
    let handle = match create(client, path, replace, storage).await {
        Ok(handle) => handle,
        Err(error) => return without_change(error),
    };
    let written = write(client, handle, content, u64::from(content.length) / 2, piece).await;
    if politely && let Err(error) = client.call(ClientRequest::Abort { handle }).await {
        return Outcome::Failed(error);
    }
    written.map_or_else(Outcome::Failed, |()| Outcome::Done)
}

pub(crate) async fn open(client: &impl Caller, path: &str) -> Answer<(HandleId, u64)> {
    match client.call(ClientRequest::Open { path: path.to_owned() }).await? {
        ClientResponse::Opened { handle, length, .. } => Ok((handle, length)),
        other => Err(unexpected("Open", &other)),
    }
}

pub(crate) async fn read(
    client: &impl Caller,
    handle: HandleId,
    offset: u64,
    length: u32,
) -> Answer<Vec<Bytes>> {
    match client.call(ClientRequest::Read { handle, offset, length }).await? {
        ClientResponse::Data(data) => Ok(data),
        other => Err(unexpected("Read", &other)),
    }
}

async fn read_whole(client: &impl Caller, path: &str) -> Answer<Outcome> {
    let (handle, length) = open(client, path).await?;
    let outcome = read_opened(client, handle, path, length).await;
    // A failed release only costs the client memory, and says nothing about the data.
    let _ = client.call(ClientRequest::Release { handle }).await;
    outcome
}

/// Reads a whole file without verifying it.
pub async fn read_bytes(client: &impl Caller, path: &str) -> Answer<Vec<u8>> {
    read_to_end(client, open(client, path).await?).await
}

/// Like `read_bytes`, for the file with this content id.
pub async fn read_bytes_by_id(client: &impl Caller, file: FileId) -> Answer<Vec<u8>> {
    match client.call(ClientRequest::OpenFile { file }).await? {
        ClientResponse::Opened { handle, length, .. } => read_to_end(client, (handle, length)).await,
        other => Err(unexpected("OpenFile", &other)),
    }
}

/// Reads an open file, and releases it.
async fn read_to_end(client: &impl Caller, (handle, length): (HandleId, u64)) -> Answer<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length as usize);
    let mut result = Ok(());
    while result.is_ok() && (bytes.len() as u64) < length {
        let wanted = u64::from(READ_BYTES).min(length - bytes.len() as u64);
        match read(client, handle, bytes.len() as u64, wanted as u32).await {
            Ok(data) => data.iter().for_each(|piece| bytes.extend_from_slice(piece)),
            Err(error) => result = Err(error),
        }
    }
    // A failed release does not affect the result.
    let _ = client.call(ClientRequest::Release { handle }).await;
    result.map(|()| bytes)
}

async fn read_opened(client: &impl Caller, handle: HandleId, path: &str, length: u64) -> Answer<Outcome> {
    let mut content = None;
    let mut hasher = crc32fast::Hasher::new();
    let mut at = 0;
    while at < length {
        let wanted = u64::from(READ_BYTES).min(length - at);
        let data = match read(client, handle, at, wanted as u32).await {
            Ok(data) => data,
            Err(error) => return unreadable(path, error),
        };
        let got: u64 = data.iter().map(|b| b.len() as u64).sum();
        if got != wanted {
            return Ok(Outcome::Broken(format!("{path}: {got} of {wanted} bytes at {at}, length {length}")));
        }
        if at == 0 && length >= 8 {
            // The header of an edited file may span several small buffers.
            let beginning: Vec<u8> = data.iter().flatten().copied().take(8).collect();
            content = Content::announced(&beginning);
            if content.is_none_or(|content| u64::from(content.length) != length) {
                return Ok(Outcome::Broken(format!(
                    "{path} has {length} bytes, but its header says {content:?}"
                )));
            }
        }
        for piece in data {
            match content.map(|content| (content, content.first_difference(at, &piece))) {
                Some((content, Some(bad))) => {
                    return Ok(Outcome::Broken(format!("{path} differs from {content:?} at byte {bad}")));
                }
                Some((_, None)) => {}
                None => hasher.update(&piece),
            }
            at += piece.len() as u64;
        }
    }
    let crc = content.map_or_else(|| hasher.finalize(), Content::crc);
    Ok(Outcome::Read { length, content, crc })
}

/// Classifies a read error. `NotFound` on an open file is a violation.
fn unreadable(path: &str, error: ClientError) -> Answer<Outcome> {
    match error {
        ClientError::Master(MasterError::NotFound(_)) => {
            Ok(Outcome::Broken(format!("{path} was open, but reading it failed with: {error}")))
        }
        error => Err(error),
    }
}

async fn read_range(client: &impl Caller, path: &str, offset: u64, wanted: u32) -> Answer<Outcome> {
    let (handle, length) = open(client, path).await?;
    let result = read(client, handle, offset, wanted).await;
    // A failed release does not affect the result.
    let _ = client.call(ClientRequest::Release { handle }).await;
    match result {
        Ok(data) => Ok(Outcome::Range { length, bytes: data.concat() }),
        Err(error) => unreadable(path, error),
    }
}
