//! Checks what a user can read about one node: its attributes, entries, data and extended attributes.

use cairn_core::client::{Caller, ClientRequest, ClientResponse};
use cairn_core::error::MasterError;
use cairn_core::message::{FileKind, FileStatus, MasterReply, MasterRequest, Xattr};

use super::compare::{same_data, same_xattrs};
use super::observe::{PAGE, xattrs};
use super::{Checked, Stop, Workspace, expect, violation};
use crate::file_system::environment::{Failure, NativeCall, NativeReply, Skip};
use crate::file_system::model::rights::{READ, WRITE};
use crate::file_system::model::{Allowed, Entry, Refusal, Trees, is_in_snapshot};
use crate::file_system::{Attempt, Call, Query, identity};
use crate::operation::Outcome;
use crate::perform::{RequestResult, entries, master, read_bytes, read_bytes_by_id, status};

/// Compares the decision on a read with the model's. Returns both values if it was allowed.
pub(super) fn decided<T, E>(
    path: &str,
    result: Result<T, Failure>,
    expected: Allowed<E>,
) -> Checked<Option<(T, E)>> {
    match (result, expected) {
        (Ok(value), Ok(expected)) => Ok(Some((value, expected))),
        (Ok(_), Err(refusal)) => violation(path, format!("the read has succeeded: {refusal:?}")),
        (Err(Failure::Refused(error)), Ok(_)) => {
            violation(path, format!("a valid read was rejected: {error}"))
        }
        (Err(Failure::Refused(MasterError::PermissionDenied { .. })), Err(_)) => Ok(None),
        (Err(Failure::Refused(error)), Err(Refusal::Hidden)) => {
            violation(path, format!("the error reveals too much: {error}"))
        }
        (Err(Failure::Refused(_)), Err(_)) => Ok(None),
        (Err(Failure::Violation(text)), _) => violation(path, text),
        (
            Err(
                Failure::OverQuota(error)
                | Failure::NoEffect(error)
                | Failure::Interrupted(error)
                | Failure::Unknown(error),
            ),
            _,
        ) => expect(path, Err(error)),
    }
}

/// Like `decided`, for the result of the library.
pub(super) fn answered<T, E>(
    path: &str,
    result: RequestResult<T>,
    expected: Allowed<E>,
) -> Checked<Option<(T, E)>> {
    decided(path, result.map_err(Failure::of_read), expected)
}

pub(super) fn granted(entry: Entry, attempt: &Attempt, needs: u8) -> Allowed<Entry> {
    if entry.node.rights.grants(&attempt.identity(), needs) { Ok(entry) } else { Err(Refusal::Denied) }
}

/// An error by id need not say why the file is out of reach.
fn hide_reason<T>(allowed: Allowed<T>) -> Allowed<T> {
    allowed.map_err(|_| Refusal::Denied)
}

impl Workspace {
    pub(super) async fn query(&mut self, attempt: &Attempt, path: &str, what: Query) -> Checked<Outcome> {
        match (self.native_call(attempt), what) {
            (Some(call), _) => self.query_natively(attempt, path, &call).await,
            (None, Query::Stat) => self.stat(attempt, path).await,
            (None, Query::List) => self.list(attempt, path).await,
            (None, Query::Read) if attempt.is_by_id() => self.read_by_id(attempt, path).await,
            (None, Query::Read) => {
                let read = read_bytes(&self.library(attempt), &self.absolute(path)).await;
                check_data(path, answered(path, read, self.state.look_up_data(&attempt.identity(), path))?)
            }
            (None, Query::Xattrs) => self.read_xattrs(attempt, path).await,
            (None, Query::SmallFiles) => self.read_small_files(attempt, path).await,
            (None, Query::Locations) => self.check_locations(attempt, path).await,
            (None, Query::Class) => self.check_class(attempt, path).await,
            (None, Query::Trash) => self.check_trash(attempt).await,
            (None, Query::Snapshots) => self.check_snapshot_list(attempt).await,
            (None, Query::Diff) => self.check_diff(attempt).await,
            (None, Query::Feed) => self.check_feed_access(attempt).await,
            (None, Query::Verify) => self.verify_standby(path).await,
            (None, Query::Versions) => self.query_versions(attempt, path).await,
            (None, Query::Version) => self.stat_version(attempt, path).await,
            (None, Query::HistoryUsage) => self.check_history_usage(attempt, path).await,
        }
        .map(|()| Outcome::Done)
    }

    async fn query_natively(&mut self, attempt: &Attempt, path: &str, call: &NativeCall) -> Checked {
        let user = &attempt.identity();
        let expected = match call {
            NativeCall::Read { .. } => self.state.look_up_data(user, path),
            NativeCall::List { .. } => {
                self.state.look_up(user, path).and_then(|entry| granted(entry, attempt, READ))
            }
            _ => self.state.look_up(user, path),
        };
        let result = self.environment.native_call(attempt, call).await;
        let Some((reply, entry)) = decided(path, result, expected)? else { return Ok(()) };
        match reply {
            NativeReply::Attributes(attributes) => {
                self.learned.check_attributes(&entry, &attributes).or_else(|text| violation(path, text))
            }
            NativeReply::Names(names) => self.check_names(attempt, path, &names),
            NativeReply::Data(data) => check_data(path, Some((data, entry))),
            NativeReply::Done => violation(path, "the read has no result"),
        }
    }

    pub(super) fn check_names(&self, attempt: &Attempt, directory: &str, names: &[String]) -> Checked {
        let tree = self.state.tree(directory).listed_for(&attempt.identity());
        let expected = tree.names_in("");
        if names == expected {
            Ok(())
        } else {
            violation(directory, format!("it lists {names:?}, expected {expected:?}"))
        }
    }

    /// Returns the attributes that root gets for a path, and what a user may reach under that id. Returns
    /// `None` if the path is missing, or the model cannot tell.
    async fn by_id(&self, attempt: &Attempt, path: &str) -> Checked<Option<(FileStatus, Allowed<Entry>)>> {
        let user = &attempt.identity();
        let found = self.state.look_up(&identity("root"), path);
        let Some((status, entry)) = decided(path, self.status_of(path).await, found)? else {
            return Ok(None);
        };
        let expected = if is_in_snapshot(path) {
            self.state.look_up_snapshot_id(user, path)
        } else if matches!(attempt.call, Call::Query { what: Query::Read, .. }) {
            self.state.look_up_id_to_read(user, path)
        } else {
            self.state.look_up_id(user, path)
        };
        // Another name, in the trash or in the same snapshot, may make it reachable.
        if expected.is_err() && entry.node.was_linked {
            self.environment.count(Skip::Unpredictable);
            return Ok(None);
        }
        Ok(Some((status, hide_reason(expected))))
    }

    async fn stat(&mut self, attempt: &Attempt, path: &str) -> Checked {
        let mut request = MasterRequest::Stat { path: self.absolute(path) };
        let mut expected = self.state.look_up(&attempt.identity(), path);
        if attempt.is_by_id() {
            let Some((status, reachable)) = self.by_id(attempt, path).await? else { return Ok(()) };
            request = MasterRequest::StatFile { file: status.node };
            expected = reachable;
        }
        let result = status(&self.library(attempt), "Stat", request).await;
        let Some((status, entry)) = answered(path, result, expected)? else { return Ok(()) };
        if entry.node.file().is_some() && status.length != entry.node.length() {
            return violation(
                path,
                format!("its length is {}, expected {}", status.length, entry.node.length()),
            );
        }
        // Mounts rely on this in a secure cluster.
        if status.write_access.is_denied == entry.node.rights.grants(&attempt.identity(), WRITE) {
            return violation(path, format!("it reports {:?}", status.write_access));
        }
        self.check_reply(attempt, path, &status)
    }

    async fn list(&mut self, attempt: &Attempt, path: &str) -> Checked {
        let user = &self.library(attempt);
        let may_list =
            |entry: Entry| if entry.node.is_directory() { granted(entry, attempt, READ) } else { Ok(entry) };
        let expected = self.state.look_up(&attempt.identity(), path).and_then(may_list);
        let result = entries(user, &self.absolute(path), 1 + u32::from(attempt.variant) % PAGE).await;
        let Some((listed, entry)) = answered(path, result, expected.clone())? else {
            return self.open_directory(attempt, path, expected).await;
        };
        if !entry.node.is_directory() {
            return listed.iter().try_for_each(|status| self.check_reply(attempt, path, status));
        }
        self.check_names(attempt, path, &Vec::from_iter(listed.iter().map(|status| status.path.clone())))?;
        listed
            .iter()
            .try_for_each(|status| self.check_reply(attempt, &format!("{path}/{}", status.path), status))?;
        self.open_directory(attempt, path, expected).await
    }

    /// `OpenDirectory` lists a path only while it leads to the directory that the caller expects.
    async fn open_directory(&self, attempt: &Attempt, path: &str, mut expected: Allowed<Entry>) -> Checked {
        if !self.has_latest_level || !self.state.is_directory(path) {
            return Ok(());
        }
        let is_mistaken = attempt.variant % 4 == 3 && !path.is_empty();
        let Some((status, ())) =
            decided(path, self.status_of(if is_mistaken { "" } else { path }).await, Ok(()))?
        else {
            return Ok(());
        };
        if is_mistaken {
            expected = expected.and(Err(Refusal::Missing));
        }
        let request =
            MasterRequest::OpenDirectory { path: self.absolute(path), directory: status.node, limit: 1 };
        answered(path, master(&self.library(attempt), request).await, expected).map(drop)
    }

    pub(super) async fn read_by_id(&self, attempt: &Attempt, path: &str) -> Checked {
        let Some((status, reachable)) = self.by_id(attempt, path).await? else { return Ok(()) };
        let is_readable = |entry: &Entry| {
            let is_granted = if entry.is_frozen {
                entry.node.rights.grants(&attempt.identity(), READ)
            } else {
                self.state.may_read_by_id(&attempt.identity(), entry)
            };
            entry.node.file_kind() == Some(FileKind::Regular) && is_granted
        };
        let expected = reachable.and_then(|entry| Some(entry).filter(is_readable).ok_or(Refusal::Denied));
        let user = &self.library(attempt);
        if self.has_latest_level {
            let extents = master(user, MasterRequest::ListExtents { file: status.node, offset: 0 }).await;
            answered(path, extents, expected.clone())?;
        }
        check_data(path, answered(path, read_bytes_by_id(user, status.id).await, expected)?)
    }

    async fn read_xattrs(&self, attempt: &Attempt, path: &str) -> Checked {
        let Some((status, reachable)) = self.by_id(attempt, path).await? else { return Ok(()) };
        let expected = reachable.and_then(|entry| self.state.visible_xattrs(&attempt.identity(), &entry));
        match answered(path, xattrs(&self.library(attempt), &status).await, expected)? {
            Some((found, _))
                if attempt.user != "root"
                    && found.iter().any(|xattr| xattr.name.starts_with(Xattr::CAIRN)) =>
            {
                violation(path, format!("the user sees {found:?}"))
            }
            Some((found, expected)) => same_xattrs(&found, expected).or_else(|text| violation(path, text)),
            None => Ok(()),
        }
    }

    /// The response may omit any file, but has only those that the user may read.
    async fn read_small_files(&self, attempt: &Attempt, directory: &str) -> Checked {
        if self.state.node(directory).is_some_and(|node| !node.is_directory()) {
            return Ok(());
        }
        let user = &self.library(attempt);
        let request = MasterRequest::LocateSmallFiles { path: self.absolute(directory), after: None };
        // This recalls all delegations, which the request itself does not.
        let Ok(listed) = entries(&self.root(), &self.absolute(directory), PAGE).await else { return Ok(()) };
        let found = match master(user, request).await {
            Ok(MasterReply::SmallFiles(found)) if !found.files.is_empty() => found,
            // A mount reads such files one by one.
            _ => return Ok(()),
        };
        let data = match user.call(ClientRequest::Fetch(found.plan)).await.map_err(Stop::Failed)? {
            ClientResponse::Data(parts) => parts.concat(),
            other => return violation(directory, format!("the response to `Fetch` is {other:?}")),
        };
        let mut rest = &data[..];
        for version in found.files {
            let mut names = listed.iter().filter(|status| status.id == version.content && !status.directory);
            let Some(entry) = names.find_map(|status| {
                let path = format!("{directory}/{}", status.path);
                let entry = self.state.look_up_data(&identity("root"), &path).ok()?;
                let user = &attempt.identity();
                // The master checks the file by its id, which another name or a hold can make reachable.
                let is_reachable = entry.node.was_linked
                    || self.state.look_up_id(user, &path).is_ok()
                    || self.state.look_up(user, &path).is_ok();
                (is_reachable && self.state.may_read_by_id(user, &entry)).then_some(entry)
            }) else {
                return violation(directory, format!("the user has got {version:?}, which it cannot read"));
            };
            let bytes = rest.split_off(..version.length as usize).unwrap_or_default();
            // The file may have grown since.
            if !entry.node.file().is_some_and(|file| file.data.starts_with(bytes)) {
                return violation(directory, format!("{version:?} has wrong bytes"));
            }
        }
        Ok(())
    }
}

fn check_data(path: &str, read: Option<(Vec<u8>, Entry)>) -> Checked {
    let Some((data, entry)) = read else { return Ok(()) };
    same_data(&data, entry.node.file().map_or(&[], |file| &file.data)).or_else(|text| violation(path, text))
}
