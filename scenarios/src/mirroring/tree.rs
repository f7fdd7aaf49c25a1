//! Reads everything that a mirror copies from a directory tree.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{FileKind, FileStatus, MasterReply, MasterRequest};
use runtime_sim::ClientHandle;

use crate::workload::perform::{RequestResult, list, master, read_bytes, status};

/// What is at one path.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    attributes: String,
    /// The length and hash of a file's data.
    pub(super) data: Option<(usize, u64)>,
    /// The name under which the same file was read first.
    first_name: Option<String>,
}

/// Nodes by relative path, which is empty or begins with `/`.
pub(super) type Tree = BTreeMap<String, Node>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Detail {
    /// What a feed reports, for the top node alone.
    OneStatus,
    /// What a feed reports.
    Statuses,
    /// What a mirror copies.
    Everything,
}

pub(super) async fn stat(client: &ClientHandle, path: &str) -> RequestResult<FileStatus> {
    status(client, "Stat", MasterRequest::Stat { path: path.into() }).await
}

/// Returns an empty tree if `top` is missing.
pub(super) async fn read(client: &ClientHandle, top: &str, detail: Detail) -> RequestResult<Tree> {
    let (mut tree, mut first_names, mut pending) = (Tree::new(), BTreeMap::new(), vec![String::new()]);
    while let Some(relative) = pending.pop() {
        let path = format!("{top}{relative}");
        let found = match stat(client, &path).await {
            Err(ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_)))
                if relative.is_empty() =>
            {
                break;
            }
            found => found?,
        };
        let xattrs = match master(client, MasterRequest::Xattrs { file: found.node }).await? {
            MasterReply::Xattrs { attributes } => attributes,
            other => return Err(MasterError::Protocol(other.to_string()).into()),
        };
        let FileStatus { directory, kind, mode, owner, group, acl, default_acl, notes, holes, .. } = &found;
        // A feed does not report that a new entry has changed its directory, nor each record in an open tail.
        let varying = (!directory && !found.growing || detail == Detail::Everything)
            .then(|| (found.modified_at(), found.length));
        let attributes = format!(
            "{directory} {kind:?} {mode:o} {owner}:{group} {varying:?} {holes} {acl:?} {default_acl:?} {notes:?} {xattrs:?}"
        );
        let mut node = Node { attributes, data: None, first_name: None };
        if found.directory && detail != Detail::OneStatus {
            for (name, ..) in list(client, &path, 100).await? {
                pending.push(format!("{relative}/{name}"));
            }
        } else if detail == Detail::Everything {
            node.first_name = Some(first_names.entry(found.node).or_insert(relative.clone()).clone());
            if found.kind == FileKind::Regular {
                let data = read_bytes(client, &path).await?;
                let mut hasher = DefaultHasher::new();
                data.hash(&mut hasher);
                node.data = Some((data.len(), hasher.finish()));
            }
        }
        tree.insert(relative, node);
    }
    Ok(tree)
}

/// Describes the first difference between two trees.
pub(super) fn compare(subject: &str, actual: &Tree, expected: &Tree) -> Result<(), String> {
    match actual.keys().chain(expected.keys()).find(|path| actual.get(*path) != expected.get(*path)) {
        Some(path) => Err(format!(
            "{subject} has {:?} at {path:?}, instead of {:?}",
            actual.get(path),
            expected.get(path)
        )),
        None => Ok(()),
    }
}
