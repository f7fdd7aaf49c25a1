//! Reads the workload's directory as root.

use std::collections::BTreeMap;

use cairn_core::message::{FileKind, FileStatus, MasterReply, MasterRequest, Xattr};

use super::{Checked, Library, Workspace, expect, violation};
use crate::appending::join_all;
use crate::file_system::identity;
use crate::file_system::model::{SNAPSHOTS, is_handle, is_within};
use crate::perform::{RequestResult, entries, master, read_bytes, read_bytes_by_id, status, unexpected};

/// Entries per page of a listing. Most directories then have several.
pub(super) const PAGE: u32 = 6;

/// How much a comparison reads.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Depth {
    /// All listings, the data of new content ids, and everything about these paths.
    Names(Vec<String>),
    /// Everything in the live tree.
    Data,
    /// Also one of the snapshots, selected by this number.
    OneSnapshot(u32),
    AllSnapshots,
}

/// What root has read at one path.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) status: FileStatus,
    pub(super) xattrs: Option<Vec<Xattr>>,
    pub(super) data: Option<Vec<u8>>,
}

pub(super) type SeenTree = BTreeMap<String, Seen>;

#[derive(Debug)]
pub(super) struct Observation {
    /// The live tree, and the held files under their handles.
    pub(super) live: SeenTree,
    /// All snapshots by directory and name, with the contents of those that were read. `None` if they were
    /// not listed.
    pub(super) snapshots: Option<BTreeMap<(String, String), Option<SeenTree>>>,
}

pub(super) async fn xattrs(client: &Library, status: &FileStatus) -> RequestResult<Vec<Xattr>> {
    match master(client, MasterRequest::Xattrs { file: status.node }).await? {
        MasterReply::Xattrs { attributes } => Ok(attributes),
        other => Err(unexpected("Xattrs", &other)),
    }
}

/// Collects the results of concurrent checks. A violation takes precedence over a failed request.
fn collect<T>(mut results: Vec<Checked<T>>) -> Checked<Vec<T>> {
    results.sort_by_key(|result| !matches!(result, Err(super::Stop::Violation(_))));
    results.into_iter().collect()
}

impl Workspace {
    pub(super) async fn observe(&self, depth: &Depth) -> Checked<Observation> {
        let mut live = self.observe_tree("", depth).await?;
        for handle in self.state.leases.handles() {
            let Some(file) = self.state.id(&handle).and_then(|id| self.learned.id_of(id)) else { continue };
            let status =
                expect(&handle, status(&self.root(), "StatFile", MasterRequest::StatFile { file }).await)?;
            let (_, seen) = self.observe_node("", handle.clone(), status, depth).await?;
            live.insert(handle, seen);
        }
        if matches!(depth, Depth::Names(_)) {
            return Ok(Observation { live, snapshots: None });
        }
        let names = self.list_snapshots(&self.root()).await?;
        let mut snapshots = BTreeMap::new();
        for (index, (directory, name)) in names.iter().enumerate() {
            let is_read = match depth {
                Depth::OneSnapshot(number) => *number as usize % names.len() == index,
                depth => *depth == Depth::AllSnapshots,
            };
            let mut tree = None;
            if is_read {
                tree = Some(self.observe_tree(&format!("{directory}{SNAPSHOTS}{name}"), depth).await?);
            }
            snapshots.insert((directory.clone(), name.clone()), tree);
        }
        Ok(Observation { live, snapshots: Some(snapshots) })
    }

    /// Returns a path of the cluster relative to the workload's directory, if it is inside.
    pub(super) fn relative<'a>(&self, path: &'a str) -> Option<&'a str> {
        is_within(path, &self.top).then(|| &path[self.top.len()..])
    }

    /// Returns the directories and names of the snapshots that a user sees, oldest first.
    pub(super) async fn list_snapshots(&self, user: &Library) -> Checked<Vec<(String, String)>> {
        let reply = expect(&self.top, master(user, MasterRequest::ListSnapshots { path: None }).await)?;
        let MasterReply::Snapshots { snapshots, .. } = reply else { return violation(&self.top, reply) };
        Ok(snapshots
            .into_iter()
            .filter_map(|snapshot| Some((self.relative(&snapshot.path)?.to_owned(), snapshot.name)))
            .collect())
    }

    async fn observe_tree(&self, top: &str, depth: &Depth) -> Checked<SeenTree> {
        let root = &self.root();
        let stat = MasterRequest::Stat { path: self.absolute(top) };
        let mut statuses = vec![(String::new(), expect(top, status(root, "Stat", stat).await)?)];
        let mut listed = 0;
        while listed < statuses.len() {
            let directories = statuses[listed..].iter().filter(|(_, status)| status.directory);
            let listings = directories.map(|(directory, _)| async move {
                let path = format!("{top}{directory}");
                let entries = expect(&path, entries(root, &self.absolute(&path), PAGE).await)?;
                if !entries.is_sorted_by(|one, next| one.path < next.path) {
                    return violation(&path, "its listing repeats a name or is out of order");
                }
                Ok(Vec::from_iter(
                    entries.into_iter().map(|status| (format!("{directory}/{}", status.path), status)),
                ))
            });
            let found = collect(join_all(Vec::from_iter(listings).into_iter()).await)?;
            listed = statuses.len();
            statuses.extend(found.into_iter().flatten());
        }
        let nodes = statuses.into_iter().map(|(path, status)| self.observe_node(top, path, status, depth));
        Ok(collect(join_all(Vec::from_iter(nodes).into_iter()).await)?.into_iter().collect())
    }

    async fn observe_node(
        &self,
        top: &str,
        path: String,
        status: FileStatus,
        depth: &Depth,
    ) -> Checked<(String, Seen)> {
        let root = &self.root();
        let subject = format!("{top}{path}");
        let is_touched = matches!(depth, Depth::Names(paths) if paths.contains(&path));
        let is_deep = !matches!(depth, Depth::Names(_));
        let mut seen = Seen { status, xattrs: None, data: None };
        let status = &seen.status;
        // Most nodes have no attributes, and each request takes time.
        let may_have_xattrs =
            self.state.look_up(&identity("root"), &subject).is_ok_and(|entry| !entry.node.xattrs.is_empty());
        if is_touched
            || is_deep && (may_have_xattrs || (status.node.0 + u64::from(self.attempts)).is_multiple_of(4))
            || !self.possible.is_empty()
        {
            seen.xattrs = Some(expect(&subject, xattrs(root, status).await)?);
        }
        let is_new = !self.learned.knows_content(status) && self.state.standby_above(&path).is_none();
        if !status.directory
            && status.kind == FileKind::Regular
            && (is_deep || is_new || is_touched && status.growing)
        {
            let read = if is_handle(&path) {
                read_bytes_by_id(root, status.id).await
            } else {
                read_bytes(root, &self.absolute(&subject)).await
            };
            seen.data = Some(expect(&subject, read)?);
        }
        Ok((path, seen))
    }
}
