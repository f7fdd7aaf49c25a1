//! Tests of a mount's delegations. Each test scripts the client's responses and controls the time.

mod acquire;
mod blocked;
mod dependencies;
mod fixture;
mod lifetime;
mod memory;
mod queue;
mod unsent;

use alloc::string::ToString;
use alloc::vec;
use bytes::Bytes;

use self::fixture::*;
use super::*;
use crate::FileEdit;
use cairn_core_types::id::{Durability, HandleId, UploadId};
use cairn_core_types::message::{
    Changed, DelegatedChange, Delegation, Edit, FileKind, FileStatus, Hold, Lock, Numbers, Step,
};
use cairn_core_types::time::UnixMs;

/// Turns `7/name` into a numbered path. An ordinary path stays as it is.
fn path(text: &str) -> String {
    let (number, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
    number.parse().map_or(text.into(), |number| cairn_core_types::path::numbered(FileId(number)) + rest)
}

fn master(request: MasterRequest) -> ClientRequest {
    ClientRequest::Master(request)
}

fn create_node(path_text: &str, mode: u16, kind: FileKind, target: &str) -> ClientRequest {
    let target = target.into();
    let options = StorageOptions::default();
    master(MasterRequest::MakeNode { path: path(path_text), mode, kind, target, options })
}

/// Creates a file, or a directory if the path ends in a slash.
fn create(path_text: &str) -> ClientRequest {
    create_node(path_text, if path_text.ends_with('/') { 0o755 } else { 0o644 }, FileKind::Regular, "")
}

fn unlink_keeping(path_text: &str, keep_ms: Option<u64>) -> ClientRequest {
    master(MasterRequest::Unlink { path: path(path_text), directory: false, keep_ms })
}

fn unlink(path_text: &str) -> ClientRequest {
    unlink_keeping(path_text, None)
}

fn rmdir(path_text: &str) -> ClientRequest {
    master(MasterRequest::Unlink { path: path(path_text), directory: true, keep_ms: None })
}

fn rename(from: &str, to: &str) -> ClientRequest {
    master(MasterRequest::Move { from: path(from), to: path(to), replace: true, keep_ms: None })
}

fn stat(path_text: &str) -> ClientRequest {
    master(MasterRequest::Stat { path: path(path_text) })
}

fn stat_file(file: u64) -> ClientRequest {
    master(MasterRequest::StatFile { file: FileId(file) })
}

fn list(path_text: &str) -> ClientRequest {
    master(MasterRequest::List { path: path(path_text), after: None, limit: 100 })
}

fn open(file: u64) -> ClientRequest {
    ClientRequest::OpenFile { file: FileId(file) }
}

fn set_attributes(file: u64, mode: Option<u16>, owner: Option<&str>, group: Option<&str>) -> ClientRequest {
    let owner = owner.map(String::from);
    let group = group.map(String::from);
    master(MasterRequest::SetAttributes { file: FileId(file), mode, owner, group, modified: None })
}

fn chmod(file: u64, mode: u16) -> ClientRequest {
    set_attributes(file, Some(mode), None, None)
}

fn set_mtime(file: u64, modified: UnixNs) -> ClientRequest {
    let file = FileId(file);
    master(MasterRequest::SetAttributesNs { file, mode: None, owner: None, group: None, modified })
}

fn set_xattr(file: u64) -> ClientRequest {
    master(MasterRequest::SetXattr { file: FileId(file), name: "user.a".into(), value: None, exists: None })
}

fn set_lock(file: u64) -> ClientRequest {
    master(MasterRequest::SetLock { holder: FileId(1), file: FileId(file), lock: Lock::default() })
}

fn hold(file: u64) -> ClientRequest {
    let hold = vec![Hold { file: FileId(file), is_writable: false }];
    master(MasterRequest::HoldFiles { holder: FileId(1), hold, release: Vec::new() })
}

fn edit(file: u64, edits: &[FileEdit]) -> ClientRequest {
    ClientRequest::Edit { file: FileId(file), storage: (3, 2), pack_key: <_>::default(), edits: edits.into() }
}

fn data_at(offset: u64, data: &'static str) -> FileEdit {
    FileEdit::Write { offset, data: data.into() }
}

fn write(file: u64, offset: u64, data: &'static str) -> ClientRequest {
    edit(file, &[data_at(offset, data)])
}

fn truncate(file: u64, length: u64) -> ClientRequest {
    edit(file, &[FileEdit::Cut { length }])
}

fn as_bob(request: ClientRequest) -> ClientRequest {
    let identity = Identity { user: "bob".into(), groups: Vec::new() };
    ClientRequest::As { identity, request: Box::new(request) }
}

fn delegation_call(call: DelegationCall) -> ClientRequest {
    ClientRequest::Delegations(call)
}

fn reply(reply: MasterReply) -> ClientResult {
    Ok(ClientResponse::Master(reply))
}

fn renewed(back: bool) -> ClientResult {
    reply(MasterReply::Renewed { back, clock: UnixMs(0) })
}

fn timed_out() -> ClientResult {
    Err(ClientError::Timeout("no master".into()))
}

fn holder_gone() -> MasterError {
    MasterError::UploadGone(UploadId(100))
}

fn denied() -> MasterError {
    MasterError::PermissionDenied { path: "/d".into(), needs: "write".into() }
}

const NO_SPACE: MasterError = MasterError::NotEnoughServers { needed: 3, live: 0 };
const DONE: ClientResult = Ok(ClientResponse::Done);
