//! Opens, creates and closes files.

use std::sync::Arc;

use cairn_client::{FileStatus, MasterRequest};
use cairn_core::message::FileKind;
use cairn_core::mount::Known;
use fuser::asynchronous::{EntryResponse, OpenResponse, RequestContext, Result};
use fuser::{AccessFlags, Errno, FileHandle, FopenFlags, INodeNo, OpenAccMode, OpenFlags};

use super::Kernel;
use super::errno::{io_errno, is_in_snapshot};
use super::locking::release_locks;
use super::names::Name;
use crate::files::{Handle, OpenMode};
use crate::locks::Owner;
use crate::{CommitMode, locked};

/// The open flag that the kernel sets for a file that is being executed.
const FMODE_EXEC: i32 = 0x20;
/// How many times to try a name that other clients keep creating and removing.
const TRIES: u32 = 10;

fn how(flags: OpenFlags) -> OpenMode {
    OpenMode {
        reads: flags.acc_mode() != OpenAccMode::O_WRONLY,
        writes: flags.acc_mode() != OpenAccMode::O_RDONLY,
        // The offset of an append is only known once it is stored, so the kernel cannot cache it.
        is_direct: flags.0 & libc::O_APPEND != 0,
    }
}

fn needs(flags: OpenFlags) -> AccessFlags {
    let (how, mut needs) = (how(flags), AccessFlags::empty());
    needs.set(AccessFlags::R_OK, how.reads);
    needs.set(AccessFlags::W_OK, how.writes || flags.0 & libc::O_TRUNC != 0);
    needs.set(AccessFlags::X_OK, flags.0 & FMODE_EXEC != 0);
    needs
}

fn opened(id: u64, how: OpenMode) -> OpenResponse {
    // Stale pages were already invalidated.
    let flags = if how.is_direct { FopenFlags::FOPEN_DIRECT_IO } else { FopenFlags::empty() };
    OpenResponse::new(FileHandle(id), flags | FopenFlags::FOPEN_KEEP_CACHE)
}

impl Kernel {
    pub(super) fn handle(&self, handle: FileHandle) -> Result<Arc<Handle>> {
        // The kernel passes only handles that were open, so a crashed predecessor had this one.
        self.files.at(handle.0).ok_or(Errno::ESTALE)
    }

    /// Creates a handle from a fresh status.
    pub(super) async fn handle_for(
        &self,
        context: &RequestContext,
        status: FileStatus,
        how: OpenMode,
    ) -> Result<(u64, Arc<Handle>)> {
        let (file, opener) = (status.node, self.cluster(context).await);
        let clusters = (opener.identity(), self.data_cluster(opener));
        let opening = self.files.open(clusters, status, how, self.masters.are_current());
        let (id, handle) =
            self.answer(context, opening).await?.map_err(|error| self.refusal(context, &error, &[file]))?;
        // Locks belong to the process, whichever handle it writes through.
        handle.file.guard(self.locks.guard(file)).await;
        Ok((id, handle))
    }

    pub(super) async fn open_file(
        &self,
        context: &RequestContext,
        number: INodeNo,
        flags: OpenFlags,
    ) -> Result<OpenResponse> {
        let since = self.begin_open(number.0, context.pid(), how(flags).writes);
        self.settle_attributes(context, number).await?;
        let status = match self.still_named(context, number).await? {
            Some(status) => status,
            None => self.status_of(context, number).await?,
        };
        self.stale.is_over(context.pid());
        let mut needs = needs(flags);
        // Executing needs no read permission, but the master would refuse the reads of any user but root.
        if needs.contains(AccessFlags::X_OK) && self.acts_as_root() {
            needs.remove(AccessFlags::R_OK);
        }
        self.check_access(context, &status, needs).await?;
        let seen = self.seen(number.0, &status).await;
        let (id, handle) = self.handle_for(context, status, how(flags)).await?;
        locked(&self.nodes).opened(number.0);
        // Close-to-open consistency: an open sees what other clients have written.
        let known = self.tell(number.0, seen, true).await;
        self.just_opened.opened(number.0, since, known);
        Ok(opened(id, handle.how))
    }

    pub(super) async fn create_file(
        &self,
        context: &RequestContext,
        name: Name<'_>,
        mode: u16,
        flags: OpenFlags,
    ) -> Result<(EntryResponse, OpenResponse)> {
        let (status, is_new) = self.make_or_find(context, name, mode, flags).await?;
        self.stale.is_over(context.pid());
        let number = status.node.0;
        let (id, handle) = self.handle_for(context, status.clone(), how(flags)).await?;
        if !is_new && flags.0 & libc::O_TRUNC != 0 {
            self.cut(context, &handle, 0).await.inspect_err(|_| self.files.close(id))?;
        }
        if is_new {
            self.keep_creators_access(context, &status, id).await?;
        }
        let may_defer = is_new && handle.how.writes && self.mode != CommitMode::Sync;
        let creator = if may_defer { Some(self.cluster(context).await) } else { None };
        locked(&handle.file.later).allow_for(creator);
        // A delegation batches its steps anyway, and cannot serve that edit from memory.
        locked(&handle.file.later).are_edits = self.mode == CommitMode::OnClose && self.masters.are_latest();
        self.found(name, &status).await;
        locked(&self.nodes).opened(number);
        let known = self.tell(number, self.seen(number, &status).await, true).await;
        Ok((self.entry(number, &known, false), opened(id, handle.how)))
    }

    /// Handles `O_TMPFILE`.
    pub(super) async fn create_unnamed(
        &self,
        context: &RequestContext,
        parent: INodeNo,
        mode: u16,
        flags: OpenFlags,
    ) -> Result<(EntryResponse, OpenResponse)> {
        if is_in_snapshot(self.file(parent)) {
            return Err(Errno::EROFS);
        }
        if !self.masters.are_latest() {
            return Err(Errno::EOPNOTSUPP);
        }
        self.check_fence()?;
        self.check_directory(context, parent).await?;
        let (directory, options) = (self.path(parent)?, self.masters.cluster.storage());
        let made = self.status(context, MasterRequest::MakeUnnamed { directory, mode, options }).await?;
        let status = made.map_err(|error| self.refusal(context, &error, &[self.file(parent)]))?;
        self.stale.is_over(context.pid());
        let (number, known) = (status.node.0, Known::of(&status, self.owners.of(&status).await));
        let (id, handle) = self.handle_for(context, status.clone(), how(flags)).await?;
        self.keep_creators_access(context, &status, id).await?;
        self.acls.record(&status, true);
        let mut nodes = self.names();
        // The kernel counts this as a lookup, although there is no name.
        nodes.found(number, parent.0, "", known);
        nodes.vanished(parent.0, "");
        nodes.opened(number);
        Ok((self.entry(number, &known, false), opened(id, handle.how)))
    }

    /// A program may read the file that it has just created, whatever the mode.
    async fn keep_creators_access(
        &self,
        context: &RequestContext,
        status: &FileStatus,
        handle: u64,
    ) -> Result<()> {
        if status.mode & 0o400 != 0 {
            return Ok(());
        }
        self.hold_open_files(context, INodeNo(status.node.0)).await.inspect_err(|_| self.files.close(handle))
    }

    /// Creates or finds a regular file with this name, and returns whether it is new.
    async fn make_or_find(
        &self,
        context: &RequestContext,
        name: Name<'_>,
        mode: u16,
        flags: OpenFlags,
    ) -> Result<(FileStatus, bool)> {
        for _ in 0..TRIES {
            match self.make(context, name, mode, (FileKind::Regular, String::new())).await {
                // Another client created it first.
                Err(Errno::EEXIST) if flags.0 & libc::O_EXCL == 0 => {}
                made => return Ok((made?, true)),
            }
            match self.at(context, name).await {
                Ok(status) if status.directory => return Err(Errno::EISDIR),
                // The kernel has to follow links itself.
                Ok(status) if status.kind != FileKind::Regular => break,
                Ok(status) => {
                    return self.check_access(context, &status, needs(flags)).await.map(|()| (status, false));
                }
                Err(Errno::ENOENT) => {}
                Err(error) => return Err(error),
            }
        }
        Err(Errno::ESTALE)
    }

    /// Handles `flush`: a process closes one of its descriptors.
    pub(super) async fn close(&self, context: &RequestContext, id: FileHandle, process: u64) -> Result<()> {
        let (handle, thread) = (self.handle(id)?, context.pid());
        let number = handle.file.number;
        let owner = Owner { file: self.file(INodeNo(number)), id: process, whole: false };
        if !handle.how.writes && !self.locks.is_used(owner.file) {
            return Ok(());
        }
        let (files, locks) = (self.files.clone(), self.locks.clone());
        // One task does it all, so that the locks are released even if the caller stops waiting.
        let closing = async move {
            let mut sent =
                if handle.how.writes { handle.tell(handle.file.send(thread).await) } else { Ok(()) };
            if locks.is_used(owner.file) {
                let _turn = locks.turn(owner.file).await;
                // Closing any descriptor releases all of the process's `fcntl` locks on the file.
                if locks.has(owner) {
                    sent = sent.and(release_locks(&files, &locks, &handle, &[owner]).await);
                }
                locks.announce_close(owner.file, id.0).await;
            }
            sent
        };
        let sent = self.on_file(context, Box::pin(closing)).await;
        self.after_sending(number, sent).map_err(io_errno)
    }

    /// Handles `release`: the last reference to a handle is gone.
    pub(super) async fn release_file(&self, number: INodeNo, id: FileHandle) {
        let Some(handle) = self.files.at(id.0) else { return };
        let file = self.file(number);
        let turn = self.locks.turn(file).await;
        let owners = self.locks.orphans(file, id.0);
        let mut sent = match owners.is_empty() {
            true => Ok(()),
            false => release_locks(&self.files, &self.locks, &handle, &owners).await,
        };
        self.locks.forget_handle(file, id.0);
        drop(turn);
        if handle.how.writes && !handle.file.is_stuck() {
            // Mapped pages may have been written after the last close.
            sent = sent.and(handle.file.send(0).await);
        }
        let is_another = |other: &Handle| {
            other.how.writes && Arc::ptr_eq(&other.file, &handle.file) && !std::ptr::eq(other, &*handle)
        };
        let is_last_writer = self.files.find(number.0, is_another).is_none();
        if let Some(write_back) = self.write_back.as_ref().filter(|_| is_last_writer && handle.how.writes) {
            write_back.retain_unsent_on_close(&handle.file);
        }
        if handle.file.is_stuck() && is_last_writer {
            // `close` has failed, so the data must not arrive later.
            handle.file.give_up().await;
        }
        if handle.file.losses().0 > 0 || handle.file.check().is_err() {
            self.cached(number.0, |cached| cached.spoil());
        }
        if handle.how.writes {
            self.just_opened.forget(number.0);
            locked(&handle.file.later).is_allowed = false;
        }
        sent.unwrap_or_else(|error| tracing::warn!("cannot close a file cleanly: {error}"));
        self.known(number.0);
        self.files.close(id.0);
        locked(&self.nodes).closed(number.0);
    }
}
