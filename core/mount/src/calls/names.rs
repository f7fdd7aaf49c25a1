//! Changes of names: create, link, unlink, rename and exchange. Each name is relative to its directory's
//! inode.

use alloc::boxed::Box;
use alloc::string::String;

use cairn_core_types::access::acl::WRITE;
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileKind, FileStatus, MasterReply, MasterRequest, StorageOptions};
use cairn_core_types::reached;
use cairn_core_types::time::Span;

use super::{
    Call, Entry, EntryName, FAST_FAIL_TIMEOUT, Failure, Result, Runtime, is_in_snapshot, unexpected,
};
use crate::write_path::{FileCall, Target};

/// The [`unlink_grace`](super::MountSettings::unlink_grace) of a real mount.
pub const REMOTE_UNLINK_GRACE: Span = Span::from_ms(60_000);
/// How long an unlinked file is retained if this host has it open and the masters cannot hold it. It is
/// purged earlier, when the last local handle closes.
const OPEN_UNLINKED_RETENTION: Span = Span::from_ms(7 * 24 * 3_600_000);

/// A file of any type but a directory that is to be created.
#[derive(Clone, Debug)]
pub struct NewNode {
    /// The mode with the caller's umask, as [`CreationMode`](cairn_core_types::message::CreationMode) encodes
    /// them.
    pub mode: u16,
    /// The file type.
    pub kind: FileKind,
    /// The target of a link, or the numbers of a device.
    pub target: String,
    /// How its data is to be stored.
    pub options: StorageOptions,
}

/// The flags of a rename.
#[derive(Clone, Copy, Debug)]
pub struct RenameOptions {
    /// An existing target is replaced.
    pub replace: bool,
    /// A whiteout takes the old name.
    pub leaves_whiteout: bool,
}

/// What becomes of a file that loses its last name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retention {
    /// It goes to the trash.
    Trash,
    /// It lasts long enough for the hosts that have it open to hold it.
    Grace,
    /// It lasts until this host closes it, although the masters cannot hold it.
    UntilClosed,
    /// It is a directory, and is freed at once.
    None,
}

impl<R: Runtime> Call<'_, R> {
    /// Returns the inode that the kernel has for a name.
    pub(super) fn cached_inode(&self, name: EntryName<'_>) -> Option<u64> {
        self.runtime.nodes().at(name.parent, name.name)
    }

    /// Returns the path of a name that is to be created or removed. Fails inside snapshots.
    fn writable_path(&self, name: EntryName<'_>) -> Result<String> {
        let is_snapshot = self.cached_inode(name).is_some_and(|number| is_in_snapshot(self.file(number)));
        if is_in_snapshot(self.file(name.parent)) || is_snapshot {
            return Err(Failure::ReadOnly);
        }
        self.caches().child(name)
    }

    /// Creates a file. The name must not exist.
    pub async fn make_node(&self, name: EntryName<'_>, node: NewNode) -> Result<FileStatus> {
        self.make_at(name.parent, self.writable_path(name)?, node).await
    }

    async fn make_at(&self, parent: u64, path: String, node: NewNode) -> Result<FileStatus> {
        let NewNode { mode, kind, target, options } = node;
        // `bind` is the only call that does not retry after `ESTALE`.
        if kind != FileKind::Socket {
            self.check_parent(parent)?;
        }
        let created = self.status(MasterRequest::MakeNode { path, mode, kind, target, options }).await?;
        let mut status = created.map_err(|error| self.failure_for(error, &[self.file(parent)]))?;
        self.on_call_finished();
        self.runtime.on_names_changed();
        if status.node.non_zero().is_none() {
            // A response that a master remembers from before its restart lacks the node id. A new file's node
            // id equals its content id.
            status.node = status.id;
        }
        Ok(status)
    }

    /// Creates a directory.
    pub async fn make_directory(&self, name: EntryName<'_>, mode: u16) -> Result<Entry> {
        // Check this before building the path, so that the path is numbered whenever this is true.
        let is_numbered = self.runtime.settings().addressing.by_number;
        let path = self.writable_path(name)?;
        if is_numbered {
            let node =
                NewNode { mode, kind: FileKind::Regular, target: String::new(), options: Default::default() };
            let status = self.make_at(name.parent, path + "/", node).await?;
            return Ok(self.record_entry(name, &status).await);
        }
        let created = self.request(MasterRequest::Mkdir { path, parents: false, mode }).await?;
        created.map_err(|error| self.failure_for(error, &[]))?;
        self.runtime.on_names_changed();
        self.lookup(name).await
    }

    /// Stores a file's buffered changes before it gets a new name. A crash must not put an incomplete file in
    /// the place of a good one, and other hosts must not see one there.
    async fn publish(&self, number: u64) -> Result<()> {
        let target = Target { thread: self.thread(), ..FileId(number).into() };
        match self.file_call(target, FileCall::Publish).await {
            Ok(_) => Ok(()),
            Err(failure) => Err(Failure::Unstored(Box::new(failure))),
        }
    }

    /// Creates a hard link.
    pub async fn link(&self, number: u64, to: EntryName<'_>) -> Result<Entry> {
        let file = self.file(number);
        let path = self.writable_path(to)?;
        if is_in_snapshot(file) {
            return Err(Failure::CrossDevice);
        }
        self.publish(number).await?;
        let linked = self.status(MasterRequest::Link { file, to: path }).await?;
        let mut status = linked.map_err(|error| self.failure_for(error, &[file, self.file(to.parent)]))?;
        status.node = file;
        self.runtime.on_names_changed();
        self.runtime.step_write_path(|path| path.on_moved(file));
        Ok(self.record_entry(to, &status).await)
    }

    fn retention(&self, number: Option<u64>) -> Retention {
        let settings = self.runtime.settings();
        let is_open =
            number.is_some_and(|number| self.runtime.query_write_path(|path| path.is_open(FileId(number))));
        if is_open && !settings.has_all_features() {
            Retention::UntilClosed
        } else if settings.uses_trash && !is_open {
            Retention::Trash
        } else {
            Retention::Grace
        }
    }

    fn keep_ms(&self, retention: Retention) -> Option<u64> {
        match retention {
            Retention::Trash => None,
            Retention::Grace => Some(self.runtime.settings().unlink_grace.as_ms()),
            Retention::UntilClosed => Some(OPEN_UNLINKED_RETENTION.as_ms()),
            Retention::None => Some(0),
        }
    }

    /// Sends a request that removes a name of the inode `removed`, and ends what the mount keeps for that
    /// file.
    async fn remove_name(
        &self,
        request: MasterRequest,
        parents: &[FileId],
        removed: Option<u64>,
        retention: Retention,
    ) -> Result<()> {
        let client = self.runtime.caller(self.context).await;
        let entry = match self.request_as(&client, request).await? {
            Ok(MasterReply::Trashed(entry)) => entry,
            Ok(_) => return Err(Failure::Cluster(unexpected())),
            Err(error) => return Err(self.failure_for(error, parents)),
        };
        let Some(number) = removed else { return Ok(()) };
        if entry.non_zero().is_some() && retention == Retention::UntilClosed {
            reached!("mount.purge_waits_for_close");
            self.runtime.purge_after_close(number, &client, entry);
        }
        // If this fails, the file's unstored data is kept.
        let call = FileCall::Unlinked { is_restorable: retention == Retention::Trash };
        self.caches()
            .within(FAST_FAIL_TIMEOUT, self.runtime.call_write_path(FileId(number).into(), call))
            .await;
        Ok(())
    }

    /// Removes a name of a file.
    pub async fn unlink(&self, name: EntryName<'_>) -> Result<()> {
        self.remove(name, self.retention(self.cached_inode(name))).await
    }

    /// Removes an empty directory.
    pub async fn remove_directory(&self, name: EntryName<'_>) -> Result<()> {
        self.remove(name, Retention::None).await
    }

    async fn remove(&self, name: EntryName<'_>, retention: Retention) -> Result<()> {
        let path = self.writable_path(name)?;
        self.confirm_removal(name).await?;
        let directory = retention == Retention::None;
        let request = MasterRequest::Unlink { path, directory, keep_ms: self.keep_ms(retention) };
        self.remove_name(request, &[self.file(name.parent)], self.cached_inode(name), retention).await?;
        self.runtime.nodes().unlinked(name.parent, name.name);
        self.runtime.on_names_changed();
        Ok(())
    }

    /// Checks that the caller may move a name to the directory `to`. As on Linux, a directory needs write
    /// permission to get another parent. The kernel checks that only in a shared mount.
    async fn check_movable(&self, name: EntryName<'_>, to: u64) -> Result<()> {
        let is_directory =
            |number: &u64| self.runtime.nodes().known(*number).is_some_and(|known| known.directory);
        if name.parent != to
            && !self.runtime.settings().is_shared
            && let Some(number) = self.cached_inode(name).filter(is_directory)
        {
            self.check_access(&self.status_of(number).await?, WRITE).await?;
        }
        self.confirm_removal(name).await
    }

    /// Swaps the files of two names in one step.
    pub async fn exchange(&self, first: EntryName<'_>, second: EntryName<'_>) -> Result<()> {
        let request = MasterRequest::Exchange {
            first: self.writable_path(first)?,
            second: self.writable_path(second)?,
        };
        self.check_movable(first, second.parent).await?;
        self.check_movable(second, first.parent).await?;
        let swapped = [self.cached_inode(first), self.cached_inode(second)];
        for number in swapped.into_iter().flatten() {
            self.publish(number).await?;
        }
        match self.request(request).await? {
            Ok(_) => self.caches().names().exchanged(first.key(), second.key()),
            // The masters are of an earlier release. Programs fall back to renames on this error.
            Err(ClientError::Master(MasterError::Protocol(_))) => return Err(Failure::Unsupported),
            Err(error) => {
                return Err(self.failure_for(error, &[self.file(first.parent), self.file(second.parent)]));
            }
        }
        for number in swapped.into_iter().flatten().filter(|_| first.parent != second.parent) {
            self.runtime.step_write_path(|path| path.on_moved(FileId(number)));
        }
        self.runtime.on_names_changed();
        Ok(())
    }

    /// Renames a file or directory.
    pub async fn rename(&self, old: EntryName<'_>, new: EntryName<'_>, options: RenameOptions) -> Result<()> {
        let RenameOptions { replace, leaves_whiteout } = options;
        if leaves_whiteout && !self.runtime.settings().supports_containers() {
            return Err(Failure::Unsupported);
        }
        let from = self.writable_path(old)?;
        let to = self.writable_path(new)?;
        self.check_movable(old, new.parent).await?;
        if replace {
            self.confirm_removal(new).await?;
        }
        let moved = self.cached_inode(old);
        let replaced = self.cached_inode(new);
        if let Some(moved) = moved {
            self.publish(moved).await?;
        }
        let retention = self.retention(replaced);
        let keep_ms = self.keep_ms(retention);
        let request = if leaves_whiteout {
            MasterRequest::MoveWithWhiteout { from, to, replace, keep_ms }
        } else {
            MasterRequest::Move { from, to, replace, keep_ms }
        };
        self.remove_name(request, &[self.file(old.parent), self.file(new.parent)], replaced, retention)
            .await?;
        if let Some(moved) = moved.filter(|_| old.parent != new.parent) {
            self.runtime.step_write_path(|path| path.on_moved(FileId(moved)));
        }
        if moved != replaced || moved.is_none() {
            self.caches().names().moved(old.key(), new.key());
        }
        self.runtime.on_names_changed();
        Ok(())
    }
}
