//! Expresses calls for mounts and gateways.

use cairn_core::message::{FileKind, Xattr};
use cairn_core::time::UnixNs;

use super::changes::Sent;
use super::{Checked, Workspace};
use crate::file_system::environment::{DataChange, Failure, NativeCall};
use crate::file_system::model::rights::SET_ID;
use crate::file_system::model::{Entry, data_changes, is_handle, is_in_snapshot, parent};
use crate::file_system::{Attempt, Call, EmptyNode, Interface, Query, identity};

impl Workspace {
    /// Returns the call of the attempt's interface that has the same rule, if there is one.
    pub(super) fn native_call(&self, attempt: &Attempt) -> Option<NativeCall> {
        let state = &self.state;
        // The kernel would follow a link, and has its own handles.
        let is_plain = |path: &String| !is_handle(path) && !state.has_symlink(path);
        if !attempt.is_native() || !attempt.meanwhile.is_empty() || !attempt.call.paths().iter().all(is_plain)
        {
            return None;
        }
        let entry = |path: &str| state.look_up(&identity("root"), path).ok();
        let absolute = |path: &str| self.absolute(path);
        // Opening a special file would reach a device or wait for a peer.
        let can_open = |path: &str| {
            entry(path).is_none_or(|entry| matches!(entry.node.file_kind(), None | Some(FileKind::Regular)))
        };
        // The kernel reports success for two names of one file before it checks permissions.
        let are_distinct =
            |one: &str, other: &str| entry(one).map(|entry| entry.id) != entry(other).map(|entry| entry.id);
        let call = match attempt.call.clone() {
            _ if attempt.interface == Interface::S3 => self.s3_call(attempt)?,
            Call::Make { path, what } if what != EmptyNode::Device => {
                let (kind, target) = what.kind_and_target();
                let mode = if kind.is_none() { attempt.directory_mode() } else { attempt.file_mode() };
                NativeCall::Make { path: absolute(&path), kind, target, mode, umask: attempt.umask }
            }
            Call::Link { file, to } => NativeCall::Link { from: absolute(&file), to: absolute(&to) },
            Call::Unlink { path, mistaken, .. } => NativeCall::Unlink {
                is_directory: state.is_directory(&path) != mistaken,
                path: absolute(&path),
            },
            Call::Move { from, to, replace, whiteout: false, .. } if are_distinct(&from, &to) => {
                NativeCall::Rename { from: absolute(&from), to: absolute(&to), replace }
            }
            Call::Exchange { first, second } if are_distinct(&first, &second) => {
                NativeCall::Exchange { first: absolute(&first), second: absolute(&second) }
            }
            Call::Mode { path, mode } => NativeCall::Chmod { path: absolute(&path), mode },
            Call::Chown { path, owner, group } => NativeCall::Chown { path: absolute(&path), owner, group },
            Call::Touch { path, seconds, nanos } => {
                NativeCall::Touch { path: absolute(&path), modified: UnixNs { seconds, nanos } }
            }
            Call::Edit { file, steps } if can_open(&file) => {
                let changes =
                    data_changes(attempt, &steps, entry(&file).map_or(0, |entry| entry.node.length()));
                // A mount sends nothing if it empties a file that has only buffered data. Linux removes a
                // file's privileges before the write, which the simulated kernel leaves to the master.
                let may_keep_privileges = entry(&file).is_some_and(|Entry { node, .. }| {
                    let has_privileges =
                        node.rights.special & SET_ID != 0 || node.xattrs.contains_key(Xattr::CAPABILITY);
                    has_privileges && node.length() == 0 && changes.contains(&DataChange::Resize(0))
                });
                // A buffer merges its changes, so that a quota could reject any part of them.
                let flushes_each = state.has_quotas() || may_keep_privileges;
                NativeCall::Modify { path: absolute(&file), changes, flushes_each }
            }
            Call::Query { path, what: Query::Stat } => NativeCall::Stat { path: absolute(&path) },
            Call::Query { path, what: Query::List }
                if entry(&path).is_none_or(|entry| entry.node.is_directory()) =>
            {
                NativeCall::List { path: absolute(&path) }
            }
            Call::Query { path, what: Query::Read } if can_open(&path) => {
                NativeCall::Read { path: absolute(&path) }
            }
            _ => return None,
        };
        self.environment.supports(attempt).then_some(call)
    }

    /// S3 has no directories: it creates missing ones, replaces empty ones, and hides what is no regular
    /// file.
    fn s3_call(&self, attempt: &Attempt) -> Option<NativeCall> {
        let [path] = &attempt.call.paths()[..] else { return None };
        let is_object = self.state.node(path).map(|node| node.file().is_some());
        if is_in_snapshot(path) || !self.state.is_directory(parent(path)) || is_object == Some(false) {
            return None;
        }
        // The gateway's buckets are other directories than the model's.
        if self.state.bucket_above(path).is_some() {
            return None;
        }
        let path = self.absolute(path);
        match attempt.call {
            Call::Store { content, replace, overwrite: false, .. } => {
                Some(NativeCall::Put { path, data: content.all(), replace })
            }
            // Deleting a missing object succeeds.
            Call::Unlink { mistaken: false, .. } => {
                is_object.map(|_| NativeCall::Unlink { path, is_directory: false })
            }
            Call::Query { what: Query::Read, .. } => Some(NativeCall::Read { path }),
            _ => None,
        }
    }

    pub(super) async fn send_native(&self, attempt: &Attempt, call: &NativeCall) -> Checked<Sent> {
        match self.environment.native_call(attempt, call).await {
            // The mount may have stored any part of its buffer.
            Err(Failure::Unknown(error)) if matches!(call, NativeCall::Modify { .. }) => self.discard(&error),
            result => Ok(result.map(|_| None)),
        }
    }
}
