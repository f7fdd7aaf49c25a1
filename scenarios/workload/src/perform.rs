//! Executes one operation against any client, and classifies the result as an `Outcome`. This module maps
//! operations to client calls.

mod reads;
mod writes;

pub use cairn_core::client::Caller;
use cairn_core::client::{ClientRequest, ClientResponse, ClientResult};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::master::levels;
use cairn_core::message::{
    Deletion, FileStatus, FileToDelete, Identity, MasterReply, MasterRequest, Replaces, StandbyAction,
    TrashEntry,
};

pub(crate) use self::reads::{open, read};
pub use self::reads::{read_bytes, read_bytes_by_id};
use self::reads::{read_range, read_whole, stat_with_crc};
pub(crate) use self::writes::{NewFile, put};
pub use self::writes::{PARTS, compacts, retains_compacted_chunks};
use self::writes::{abandon, put_edited, put_joined, put_with_metadata};
use crate::appending::{AppendSession, append, read_log};
use crate::operation::{Operation, Outcome, is_definite};
use crate::quotas::{self, is_quota_refusal};
use crate::shared::is_shared;

/// Entries per page of a listing. It exceeds the size of users' directories, so each listing is atomic.
pub const PAGE: u32 = 100;

/// Attempts of a conditional delete whose file keeps changing.
const MAX_ATTEMPTS: u32 = 3;

/// Entries per page of the trash.
const TRASH_PAGE: u32 = 1_000;

/// The result of a client call.
pub type RequestResult<T> = Result<T, ClientError>;

/// A client whose calls are made as another user.
pub struct ClientAsUser<'a, C> {
    pub client: &'a C,
    pub identity: Identity,
}

impl<'a, C> ClientAsUser<'a, C> {
    pub(crate) fn root(client: &'a C) -> Self {
        ClientAsUser { client, identity: Identity { user: "root".into(), groups: vec!["root".into()] } }
    }
}

impl<C: Caller> Caller for ClientAsUser<'_, C> {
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
            read_whole(client, path).await.unwrap_or_else(failed_without_effect)
        }
        Operation::GetRange { path, offset, length } => {
            read_range(client, path, *offset, *length).await.unwrap_or_else(failed_without_effect)
        }
        Operation::Append { path, first, lengths, storage, at_once, alone } => {
            let session = AppendSession {
                path,
                first_record: *first,
                lengths,
                storage: *storage,
                is_pipelined: *at_once,
                is_exclusive: *alone,
            };
            append(client, session).await
        }
        Operation::ReadLog { path } => match read_log(client, path).await {
            Ok((stat, bytes)) => Outcome::Log { stat, bytes },
            Err(error) => failed_without_effect(error),
        },
        Operation::Stat { path } => match stat_with_crc(client, path).await {
            Ok((attributes, crc)) => {
                Outcome::Attributes { directory: attributes.directory, length: attributes.length, crc }
            }
            Err(outcome) => outcome,
        },
        Operation::List { path } => {
            list(client, path, PAGE).await.map_or_else(failed_without_effect, Outcome::Names)
        }
        Operation::Mkdir { path, parents } => {
            let request = MasterRequest::Mkdir { path: path.clone(), parents: *parents, mode: 0o755 };
            outcome_of_change(master(client, request).await)
        }
        Operation::Rename { from, to, replace } => {
            let from = from.clone();
            let to = to.clone();
            // `Publish` has the same semantics as a rename, so use it for some of the shared renames.
            let request = if is_shared(operation) && from < to {
                let replaces = if *replace { Replaces::Anything } else { Replaces::Nothing };
                MasterRequest::Publish { notes: from.clone(), from, to, replaces }
            } else {
                MasterRequest::Rename { from, to, replace: *replace }
            };
            outcome_of_change(master(client, request).await)
        }
        Operation::Copy { from, to, replace } => {
            let sources = vec![from.clone()];
            let request = MasterRequest::Concat { sources, to: to.clone(), replace: *replace, mode: 0o644 };
            outcome_of_change(master(client, request).await)
        }
        Operation::Delete { path, recursive } => {
            let request = MasterRequest::Delete { path: path.clone(), recursive: *recursive };
            outcome_of_change(master(client, request).await)
        }
        Operation::DeleteSeen { path } => delete_seen(client, path).await,
        Operation::Attempt(_) | Operation::PosixCall(_) | Operation::Access(_) => {
            Outcome::Broken("an attempt needs a session".into())
        }
        Operation::SetQuota { path, bytes, inodes } => quotas::set(client, path, *bytes, *inodes).await,
        Operation::Restore { path } => {
            let request = MasterRequest::Restore { entry: None, path: path.clone(), to: None };
            outcome_of_change(master(client, request).await)
        }
    }
}

/// Lists a whole directory, in pages of `limit` entries.
pub async fn list(client: &impl Caller, path: &str, limit: u32) -> RequestResult<Vec<(String, bool, u64)>> {
    Ok(entries(client, path, limit)
        .await?
        .into_iter()
        .map(|entry| (entry.path, entry.directory, entry.length))
        .collect())
}

/// Like `list`, with all attributes.
pub(crate) async fn entries(client: &impl Caller, path: &str, limit: u32) -> RequestResult<Vec<FileStatus>> {
    let mut all: Vec<FileStatus> = Vec::new();
    loop {
        let after = all.last().map(|status| status.path.clone());
        match master(client, MasterRequest::List { path: path.to_owned(), after, limit }).await? {
            MasterReply::Entries { entries, more } => {
                let count = entries.len();
                all.extend(entries);
                if !more || count == 0 {
                    return Ok(all);
                }
            }
            other => return Err(unexpected("List", &other)),
        }
    }
}

/// Lists all trash entries that the client may see.
pub async fn trash(client: &impl Caller) -> RequestResult<Vec<TrashEntry>> {
    let mut all: Vec<TrashEntry> = Vec::new();
    loop {
        let after = all.last().map(|entry| entry.id);
        match master(client, MasterRequest::ListTrash { after, limit: TRASH_PAGE }).await? {
            MasterReply::Trash { entries, more } => {
                let count = entries.len();
                all.extend(entries);
                if !more || count == 0 {
                    return Ok(all);
                }
            }
            other => return Err(unexpected("ListTrash", &other)),
        }
    }
}

/// Sends a request to the master through the client.
pub async fn master(client: &impl Caller, request: MasterRequest) -> RequestResult<MasterReply> {
    match client.call(ClientRequest::Master(request)).await? {
        ClientResponse::Master(reply) => Ok(reply),
        other => Err(unexpected("a master request", &other)),
    }
}

/// Promotes every standby, so that its directory can be deleted. Tries all, and returns the first error.
pub async fn promote_standbys(client: &impl Caller) -> RequestResult<()> {
    let mut result = Ok(());
    if let MasterReply::Standbys { standbys, .. } = master(client, MasterRequest::ListStandbys).await? {
        for standby in standbys {
            let request = MasterRequest::Standby { path: standby.path, action: StandbyAction::Promote };
            result = result.and(master(client, request).await.map(drop));
        }
    }
    result
}

/// Like `master`, for a request that returns attributes. `what` names it in errors.
pub async fn status(client: &impl Caller, what: &str, request: MasterRequest) -> RequestResult<FileStatus> {
    match master(client, request).await? {
        MasterReply::Status(status) => Ok(status),
        other => Err(unexpected(what, &other)),
    }
}

/// Returns whether the masters accept everything that this release can ask.
pub async fn has_latest_level(client: &impl Caller) -> RequestResult<bool> {
    match master(client, MasterRequest::FeatureLevel).await? {
        MasterReply::FeatureLevel { level } => Ok(level >= levels::LATEST),
        other => Err(unexpected("FeatureLevel", &other)),
    }
}

pub(crate) fn unexpected(what: &str, answer: &impl std::fmt::Debug) -> ClientError {
    ClientError::Master(MasterError::Protocol(format!("unexpected response to {what}: {answer:?}")))
}

fn outcome_of_change(result: RequestResult<MasterReply>) -> Outcome {
    result.map_or_else(failed_change, |_| Outcome::Done)
}

/// Returns whether the error is one that a client must keep retrying, because an earlier attempt may have
/// been applied.
fn is_transient(refusal: &MasterError) -> bool {
    matches!(refusal, MasterError::Unavailable(_) | MasterError::Busy(_))
}

/// Classifies an error, using `otherwise` unless it is a definite rejection.
fn classify_error(error: ClientError, otherwise: fn(ClientError) -> Outcome) -> Outcome {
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
pub(crate) fn failed_change(error: ClientError) -> Outcome {
    classify_error(error, Outcome::Unknown)
}

/// Returns the outcome of a failed operation that cannot have changed anything.
fn failed_without_effect(error: ClientError) -> Outcome {
    classify_error(error, Outcome::Failed)
}

/// Stats a file and deletes it conditionally, in one batch with a missing file. Retries a few times if the
/// file was replaced.
async fn delete_seen(client: &impl Caller, path: &str) -> Outcome {
    let mut last = MasterError::Changed(path.to_owned());
    for _ in 0..MAX_ATTEMPTS {
        let (attributes, crc) = match stat_with_crc(client, path).await {
            Ok(attributes) => attributes,
            Err(outcome) => return outcome,
        };
        let file = |path: String, only| FileToDelete { path, only };
        let files = vec![file(format!("{path}.none"), None), file(path.to_owned(), Some(attributes.id))];
        let deletions = match master(client, MasterRequest::DeleteFiles { files }).await {
            Ok(MasterReply::Deleted { files }) => files,
            Ok(other) => {
                return Outcome::Broken(format!("unexpected response to deleting {path}: {other:?}"));
            }
            Err(error) => return failed_change(error),
        };
        match &deletions[..] {
            [Deletion::NotThere, Deletion::Trashed(_)] => {
                return Outcome::DeletedIfMatched { length: attributes.length, crc };
            }
            [Deletion::NotThere, answer] => match answer.clone().at(path) {
                Err(error @ MasterError::Changed(_)) => last = error,
                Err(error) => return failed_change(ClientError::Master(error)),
                Ok(_) => unreachable!("a deleted file always has a trash entry"),
            },
            _ => {
                return Outcome::Broken(format!(
                    "unexpected response to deleting a missing file and {path}: {deletions:?}"
                ));
            }
        }
    }
    Outcome::Failed(ClientError::Master(last))
}
