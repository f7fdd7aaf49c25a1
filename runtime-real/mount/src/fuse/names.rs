//! Namespace operations: lookup, create, link, unlink and rename. Each name is relative to its directory's
//! inode.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use cairn_client::{
    ClientError, Cluster, FileId, FileStatus, MasterError, MasterReply, MasterRequest, TrashId,
};
use cairn_core_mount::SeenAttributes;
use cairn_core_mount::write_path::FileCall;
use cairn_core_types::message::{CreationMode, FileKind};
use cairn_core_types::name;
use fuser::asynchronous::{EntryResponse, RequestContext, Result};
use fuser::{AccessFlags, Errno, INodeNo, Mode};

use super::FileSystem;
use super::errno::{errno, is_in_snapshot};
use super::pages::Occasion;
use super::requests::{FAST_FAIL_TIMEOUT, ServedUsers};
use crate::files::REMOTE_UNLINK_GRACE;
use crate::locked;

/// How long an unlinked file is retained if this host has it open and the masters cannot hold it. It is purged earlier, when the last local
/// handle closes.
const OPEN_UNLINKED_KEEP_MS: u64 = 7 * 24 * 3_600_000;

#[derive(Clone, Copy)]
pub(super) struct EntryName<'a> {
    pub(super) parent: INodeNo,
    pub(super) name: &'a str,
}

#[derive(Clone, Copy)]
pub(super) struct RenameOptions {
    /// An existing target is replaced.
    pub(super) replace: bool,
    /// A whiteout takes the old name.
    pub(super) leaves_whiteout: bool,
}

/// Converts a name to the escaped form in which the cluster holds it.
pub(super) fn escaped(name: &OsStr) -> Cow<'_, str> {
    name::escape(name.as_bytes())
}

impl FileSystem {
    /// Combines a new file's mode with the caller's umask, which does not apply under a default ACL.
    pub(super) async fn creation_mode(
        &self,
        context: &RequestContext,
        parent: INodeNo,
        mode: Mode,
        umask: Mode,
    ) -> Result<u16> {
        let mode = mode.bits();
        let umask = umask.bits();
        // The master can undo the umask only for the group and others. Few umasks affect the owner.
        let is_overridden =
            mode & umask & 0o700 != 0 && self.fetch_attributes(context, parent, None).await?.has_default_acl;
        Ok(CreationMode::encode(mode, if is_overridden { umask & 0o077 } else { umask }))
    }

    /// Returns the path by which to refer to a directory in a request.
    pub(super) fn path(&self, directory: INodeNo) -> Result<String> {
        self.masters.naming().directory(&locked(&self.nodes), directory.0).ok_or(Errno::ESTALE)
    }

    /// Returns the path by which to refer to a name in a request.
    pub(super) fn child(&self, EntryName { parent, name }: EntryName<'_>) -> Result<String> {
        self.masters.naming().child(&locked(&self.nodes), parent.0, name).ok_or(Errno::ESTALE)
    }

    /// Like `child`, for a name that is to be created or removed. Fails inside snapshots.
    fn writable_path(&self, EntryName { parent, name }: EntryName<'_>) -> Result<String> {
        let existing = locked(&self.nodes).at(parent.0, name);
        let is_snapshot_directory = existing.is_some_and(|number| is_in_snapshot(self.file(INodeNo(number))));
        if is_in_snapshot(self.file(parent)) || is_snapshot_directory {
            return Err(Errno::EROFS);
        }
        self.child(EntryName { parent, name })
    }

    /// Marks the directory pages fetched so far as possibly outdated.
    fn names_changed(&self) {
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a successful lookup and builds the reply for the kernel.
    pub(super) async fn record_entry(
        &self,
        EntryName { parent, name }: EntryName<'_>,
        status: &FileStatus,
    ) -> EntryResponse {
        self.acls.record(status, true);
        let seen = SeenAttributes::of(status, self.owners.of(status).await);
        let known = self.names().found(status.node.0, parent.0, name, seen);
        let known = self.refresh_cache(status.node.0, known, Occasion::Stat).await;
        self.entry(status.node.0, &known, self.is_length_provisional(status.node.0, &known))
    }

    /// Looks up a name at the master.
    pub(super) async fn stat_entry(
        &self,
        context: &RequestContext,
        EntryName { parent, name }: EntryName<'_>,
    ) -> Result<FileStatus> {
        let request = MasterRequest::Stat { path: self.child(EntryName { parent, name })? };
        let found = self.status(context, request).await?;
        let error = match found {
            Ok(status) => {
                self.stale.record_found(context.pid(), status.node);
                return Ok(status);
            }
            Err(error) => error,
        };
        if !crate::files::is_missing(&error) {
            return Err(match self.errno_for(context, &error, &[]) {
                // An invalid name cannot exist.
                Errno::EINVAL => Errno::ENOENT,
                other => other,
            });
        }
        // For a name that it had cached, the kernel repeats the lookup after any error.
        let was_cached = self.names().vanished(parent.0, name);
        if !was_cached {
            self.check_absence(context, EntryName { parent, name }, &error).await?;
            self.stale.record_missing(context.pid(), self.file(parent));
        }
        Err(errno(&error))
    }

    /// Returns the target of a symbolic link, which the kernel is following or a program is reading.
    pub(super) async fn link_target(&self, context: &RequestContext, number: INodeNo) -> Result<PathBuf> {
        let status = match self.status_by_route(context, number).await? {
            Some(status) => status,
            None => self.status_of(context, number).await?,
        };
        self.stale.record_followed(context.pid(), status.node);
        if status.kind != FileKind::Link {
            return Err(Errno::EINVAL);
        }
        Ok(OsStr::from_bytes(&name::unescape_target(&status.notes)).into())
    }

    pub(super) async fn find(&self, context: &RequestContext, name: EntryName<'_>) -> Result<EntryResponse> {
        Ok(self.record_entry(name, &self.stat_entry(context, name).await?).await)
    }

    /// Creates a file of any type. The name must not exist.
    pub(super) async fn make_node(
        &self,
        context: &RequestContext,
        name: EntryName<'_>,
        mode: u16,
        kind: FileKind,
        target: String,
    ) -> Result<FileStatus> {
        self.make_at(context, name.parent, self.writable_path(name)?, mode, kind, target).await
    }

    async fn make_at(
        &self,
        context: &RequestContext,
        parent: INodeNo,
        path: String,
        mode: u16,
        kind: FileKind,
        target: String,
    ) -> Result<FileStatus> {
        // `bind` is the only call that does not retry after `ESTALE`.
        if kind != FileKind::Socket {
            self.check_parent(context, parent)?;
        }
        let options = self.masters.cluster.storage();
        let request = MasterRequest::MakeNode { path, mode, kind, target, options };
        let created = self.status(context, request).await?;
        let mut status = created.map_err(|error| self.errno_for(context, &error, &[self.file(parent)]))?;
        self.stale.clear(context.pid());
        self.names_changed();
        if status.node.0 == 0 {
            // A response that a master remembers from before its restart lacks the node id. A new file's node
            // id equals its content id.
            status.node = status.id;
        }
        Ok(status)
    }

    pub(super) async fn make_directory(
        &self,
        context: &RequestContext,
        name: EntryName<'_>,
        mode: u16,
    ) -> Result<EntryResponse> {
        // Check this before building the path, so that the path is numbered whenever this is true.
        let is_numbered = self.masters.support_file_numbers();
        let path = self.writable_path(name)?;
        if is_numbered {
            let created =
                self.make_at(context, name.parent, path + "/", mode, FileKind::Regular, String::new());
            return Ok(self.record_entry(name, &created.await?).await);
        }
        let created =
            self.master_request(context, MasterRequest::Mkdir { path, parents: false, mode }).await?;
        created.map_err(|error| self.errno_for(context, &error, &[]))?;
        self.names_changed();
        self.find(context, name).await
    }

    /// Creates a hard link.
    pub(super) async fn hard_link(
        &self,
        context: &RequestContext,
        number: INodeNo,
        to: EntryName<'_>,
    ) -> Result<EntryResponse> {
        let file = self.file(number);
        let path = self.writable_path(to)?;
        if is_in_snapshot(file) {
            return Err(Errno::EXDEV);
        }
        // The new name must not show fewer bytes than the old one.
        self.settle_for_new_name(context, number.0).await?;
        let linked = self.status(context, MasterRequest::Link { file, to: path }).await?;
        let status =
            linked.map_err(|error| self.errno_for(context, &error, &[file, self.file(to.parent)]))?;
        self.names_changed();
        self.writes.step(|path| path.on_moved(file));
        Ok(self.record_entry(to, &FileStatus { node: file, ..status }).await)
    }

    /// Returns how long to retain a file that is being unlinked. `None` is the normal trash period.
    fn keep_ms(&self, number: Option<u64>) -> Option<u64> {
        let is_open = number.is_some_and(|number| self.writes.state().is_open(FileId(number)));
        match number {
            Some(_) if is_open && !self.masters.support_all_features() => Some(OPEN_UNLINKED_KEEP_MS),
            _ if self.uses_trash && !is_open => None,
            _ => Some(REMOTE_UNLINK_GRACE.as_millis() as u64),
        }
    }

    /// Ends what the mount keeps for a file that has lost a name.
    async fn on_unlinked(
        &self,
        cluster: &Cluster,
        number: Option<u64>,
        keep_ms: Option<u64>,
        entry: TrashId,
    ) {
        let Some(number) = number else { return };
        if entry.0 != 0 && keep_ms == Some(OPEN_UNLINKED_KEEP_MS) {
            self.files.unlink(number, cluster, entry);
        }
        // If this fails, the file's unstored data is kept.
        let call =
            self.writes.call(FileId(number).into(), FileCall::Unlinked { is_restorable: keep_ms.is_none() });
        let _ = tokio::time::timeout(FAST_FAIL_TIMEOUT, call).await;
    }

    /// Removes a file or an empty directory.
    pub(super) async fn remove_name(
        &self,
        context: &RequestContext,
        name: EntryName<'_>,
        directory: bool,
    ) -> Result<()> {
        let path = self.writable_path(name)?;
        self.confirm_removal(context, name).await?;
        let cluster = self.cluster(context).await;
        let number = locked(&self.nodes).at(name.parent.0, name.name);
        let keep_ms = if directory { Some(0) } else { self.keep_ms(number) };
        let request = MasterRequest::Unlink { path, directory, keep_ms };
        match self.await_result(context, cluster.master(request)).await? {
            Ok(MasterReply::Trashed(entry)) => self.on_unlinked(&cluster, number, keep_ms, entry).await,
            Ok(other) => unreachable!("unexpected response to Unlink: {other:?}"),
            Err(error) => return Err(self.errno_for(context, &error, &[self.file(name.parent)])),
        }
        locked(&self.nodes).unlinked(name.parent.0, name.name);
        self.names_changed();
        Ok(())
    }

    /// As on Linux, a directory needs write permission to get another parent. The kernel checks that only in a mount for all users.
    async fn check_movable(
        &self,
        context: &RequestContext,
        EntryName { parent, name }: EntryName<'_>,
        to: INodeNo,
    ) -> Result<()> {
        let directory = {
            let nodes = locked(&self.nodes);
            nodes
                .at(parent.0, name)
                .filter(|number| nodes.known(*number).is_some_and(|known| known.directory))
        };
        match directory {
            Some(number) if parent != to && !matches!(self.served_users, ServedUsers::AllUsers) => {
                self.test_access(context, INodeNo(number), AccessFlags::W_OK).await
            }
            _ => Ok(()),
        }
    }

    /// Swaps the files of two names in one step.
    pub(super) async fn exchange(
        &self,
        context: &RequestContext,
        first: EntryName<'_>,
        second: EntryName<'_>,
    ) -> Result<()> {
        let request = MasterRequest::Exchange {
            first: self.writable_path(first)?,
            second: self.writable_path(second)?,
        };
        for (EntryName { parent, name }, other) in [(first, second.parent), (second, first.parent)] {
            self.check_movable(context, EntryName { parent, name }, other).await?;
            self.confirm_removal(context, EntryName { parent, name }).await?;
            let Some(number) = locked(&self.nodes).at(parent.0, name) else { continue };
            // Each file replaces the other, so a crash must not leave it empty.
            self.settle_for_new_name(context, number).await?;
        }
        match self.master_request(context, request).await? {
            Ok(_) => self.names().exchanged((first.parent.0, first.name), (second.parent.0, second.name)),
            // The masters are of an earlier release. Programs fall back to renames on this error.
            Err(ClientError::Master(MasterError::Protocol(_))) => return Err(Errno::EINVAL),
            Err(error) => {
                return Err(self.errno_for(
                    context,
                    &error,
                    &[self.file(first.parent), self.file(second.parent)],
                ));
            }
        }
        self.names_changed();
        Ok(())
    }

    /// Renames a file or directory.
    pub(super) async fn rename_entry(
        &self,
        context: &RequestContext,
        from: EntryName<'_>,
        to: EntryName<'_>,
        RenameOptions { replace, leaves_whiteout }: RenameOptions,
    ) -> Result<()> {
        if leaves_whiteout && !self.masters.support_containers() {
            return Err(Errno::EINVAL);
        }
        let path = self.writable_path(from)?;
        let new_path = self.writable_path(to)?;
        self.check_movable(context, from, to.parent).await?;
        self.confirm_removal(context, from).await?;
        if replace {
            self.confirm_removal(context, to).await?;
        }
        let [old, new] = [from, to].map(|EntryName { parent, name }| (parent.0, name));
        let (moved, replaced) = {
            let nodes = locked(&self.nodes);
            (nodes.at(old.0, old.1), nodes.at(new.0, new.1))
        };
        if let Some(moved) = moved {
            // Flush first, or a crash could leave an empty file in place of a good one.
            self.settle_for_new_name(context, moved).await?;
        }
        let cluster = self.cluster(context).await;
        let keep_ms = self.keep_ms(replaced);
        let request = match leaves_whiteout {
            true => MasterRequest::MoveWithWhiteout { from: path, to: new_path, replace, keep_ms },
            false => MasterRequest::Move { from: path, to: new_path, replace, keep_ms },
        };
        match self.await_result(context, cluster.master(request)).await? {
            Ok(MasterReply::Trashed(entry)) => self.on_unlinked(&cluster, replaced, keep_ms, entry).await,
            Ok(other) => unreachable!("unexpected response to Move: {other:?}"),
            Err(error) => {
                return Err(self.errno_for(context, &error, &[self.file(from.parent), self.file(to.parent)]));
            }
        }
        if let Some(moved) = moved
            && from.parent != to.parent
        {
            self.writes.step(|path| path.on_moved(FileId(moved)));
        }
        if moved != replaced || moved.is_none() {
            self.names().moved(old, new);
        }
        self.names_changed();
        Ok(())
    }
}
