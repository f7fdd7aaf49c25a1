//! Reports the kernel's interrupts of `flush` requests, which `fuser`'s asynchronous adapter discards. For a
//! caller in another PID namespace they are the only sign that it was killed.
//!
//! Every request passes through here, so this is also where those that need no waiting are [answered at
//! once](super::immediate).

use std::collections::HashMap;
use std::ffi::OsStr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use cairn_core_mount::LockWait;
use fuser::{
    AccessFlags, Errno, FallocateFlags, FileHandle, FileType, Filesystem, Forget, INodeNo, KernelConfig,
    LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLock, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyWrite, ReplyXattr, Request, RequestId, SecurityContext, SetAttr, Whence, WriteFlags,
    XattrFlags,
};
use tokio::sync::Notify;

use super::dispatch::Dispatcher;
use crate::{locked, process};

/// The running flushes of threads that this process cannot see.
#[derive(Clone, Default)]
pub(super) struct Flushes(Arc<Mutex<HashMap<u64, Arc<Notify>>>>);

impl Flushes {
    pub(super) fn interrupt_of(&self, request: RequestId) -> Option<Arc<Notify>> {
        locked(&self.0).get(&request.0).cloned()
    }

    pub(super) fn finish(&self, request: RequestId) {
        locked(&self.0).remove(&request.0);
    }
}

pub(super) struct WithFlushInterrupts {
    pub(super) dispatcher: Dispatcher,
    pub(super) flushes: Flushes,
}

macro_rules! forward {
    ($($method:ident($($name:ident: $kind:ty),*);)*) => {$(
        fn $method(&self, request: &Request, $($name: $kind),*) {
            self.dispatcher.dispatch(|adapter| adapter.$method(request, $($name),*))
        }
    )*};
}

/// Describes a request for a lock on a whole file.
fn lock_wait(
    request: &Request,
    ino: INodeNo,
    fh: FileHandle,
    owner: LockOwner,
    kind: LockType,
    process: u32,
) -> LockWait {
    LockWait {
        request: request.request_id().0,
        caller: (request.uid().unwrap_or(u32::MAX), request.gid().unwrap_or(u32::MAX), request.pid()),
        number: ino.0,
        handle: fh.0,
        owner: owner.0,
        range: None,
        kind: match kind {
            LockType::Read => libc::F_RDLCK,
            LockType::Write => libc::F_WRLCK,
            LockType::Unlock => libc::F_UNLCK,
        },
        process,
    }
}

impl Filesystem for WithFlushInterrupts {
    fn init(&mut self, request: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        self.dispatcher.init(request, config)
    }

    fn destroy(&self) {
        self.dispatcher.destroy();
    }

    fn interrupt(&self, request: &Request, interrupted: RequestId) -> Result<(), Errno> {
        if let Some(interrupt) = self.flushes.interrupt_of(interrupted) {
            interrupt.notify_one();
        }
        self.dispatcher.interrupt(request, interrupted)
    }

    fn flush(&self, request: &Request, ino: INodeNo, fh: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        if self.dispatcher.file_system().needs_no_flush(fh) {
            return self.dispatcher.dispatch(|_| reply.ok());
        }
        if !process::is_visible(request.pid()) {
            locked(&self.flushes.0).insert(request.request_id().0, Arc::default());
        }
        self.dispatcher.dispatch(|adapter| adapter.flush(request, ino, fh, owner, reply));
    }

    fn setlk(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let wait = LockWait { range: Some((start, end)), ..lock_wait(request, ino, fh, owner, kind, pid) };
        self.dispatcher.dispatch_lock(sleep.then_some(wait), |adapter| {
            adapter.setlk(request, ino, fh, owner, start, end, kind, pid, sleep, reply);
        });
    }

    fn flock(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        kind: LockType,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let wait = lock_wait(request, ino, fh, owner, kind, pid);
        self.dispatcher.dispatch_lock(sleep.then_some(wait), |adapter| {
            adapter.flock(request, ino, fh, owner, kind, pid, sleep, reply);
        });
    }

    fn forget(&self, _: &Request, ino: INodeNo, lookups: u64) {
        self.dispatcher.dispatch(|_| self.dispatcher.file_system().forget_now(ino, lookups));
    }

    fn batch_forget(&self, _: &Request, nodes: &[Forget]) {
        let forget = |node: &Forget| self.dispatcher.file_system().forget_now(node.ino(), node.nlookup());
        self.dispatcher.dispatch(|_| nodes.iter().for_each(forget));
    }

    fn getattr(&self, request: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        // A request with a handle comes from a read at the end of the file, which is looking for new data.
        let immediate = self.dispatcher.run_inline(|file_system| match fh {
            None => file_system.getattr_now(request, ino),
            Some(_) => None,
        });
        self.dispatcher.dispatch(|adapter| match immediate {
            Some((ttl, attributes)) => reply.attr(&ttl, &attributes),
            None => adapter.getattr(request, ino, fh, reply),
        });
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        changes: SetAttr,
        fh: Option<FileHandle>,
        kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let immediate = self.dispatcher.run_inline(|file_system| {
            file_system.check_handle(fh).ok().and_then(|()| file_system.setattr_now(request, ino, &changes))
        });
        self.dispatcher.dispatch(|adapter| match immediate {
            Some((ttl, attributes)) => reply.attr(&ttl, &attributes),
            None => adapter.setattr(request, ino, changes, fh, kill_suid_gid, reply),
        });
    }

    fn read(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let immediate = self.dispatcher.run_inline(|file_system| file_system.read_now(fh, offset, size));
        self.dispatcher.dispatch(|adapter| match immediate {
            Some(bytes) => reply.data(&bytes),
            None => adapter.read(request, ino, fh, offset, size, flags, owner, reply),
        });
    }

    fn write(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let immediate = self
            .dispatcher
            .run_inline(|file_system| file_system.write_now(request, fh, offset, data, write_flags, flags));
        self.dispatcher.dispatch(|adapter| match immediate {
            Some(()) => reply.written(data.len() as u32),
            None => adapter.write(request, ino, fh, offset, data, write_flags, flags, owner, reply),
        });
    }

    fn getxattr(&self, request: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        self.dispatcher.dispatch(|adapter| {
            if self.dispatcher.file_system().is_known_to_lack(ino, name) {
                reply.error(Errno::ENODATA)
            } else {
                adapter.getxattr(request, ino, name, size, reply)
            }
        });
    }

    // Every other operation that `calls` implements must be listed here.
    forward! {
        lookup(parent: INodeNo, name: &OsStr, reply: ReplyEntry);
        readlink(ino: INodeNo, reply: ReplyData);
        mknod(parent: INodeNo, name: &OsStr, kind: FileType, mode: Mode, umask: Mode, rdev: u32, owner: Owner,
            labels: &[SecurityContext<'_>], reply: ReplyEntry);
        mkdir(parent: INodeNo, name: &OsStr, mode: Mode, umask: Mode, owner: Owner,
            labels: &[SecurityContext<'_>], reply: ReplyEntry);
        unlink(parent: INodeNo, name: &OsStr, reply: ReplyEmpty);
        rmdir(parent: INodeNo, name: &OsStr, reply: ReplyEmpty);
        symlink(parent: INodeNo, name: &OsStr, target: &Path, owner: Owner,
            labels: &[SecurityContext<'_>], reply: ReplyEntry);
        rename(parent: INodeNo, name: &OsStr, new_parent: INodeNo, new_name: &OsStr, flags: RenameFlags,
            owner: Option<Owner>, reply: ReplyEmpty);
        link(ino: INodeNo, new_parent: INodeNo, new_name: &OsStr, reply: ReplyEntry);
        open(ino: INodeNo, flags: OpenFlags, kill_suid_gid: bool, reply: ReplyOpen);
        create(parent: INodeNo, name: &OsStr, mode: Mode, umask: Mode, flags: OpenFlags, kill_suid_gid: bool,
            owner: Owner, labels: &[SecurityContext<'_>], reply: ReplyCreate);
        tmpfile(parent: INodeNo, mode: Mode, umask: Mode, flags: OpenFlags, kill_suid_gid: bool, owner: Owner,
            labels: &[SecurityContext<'_>], reply: ReplyCreate);
        release(ino: INodeNo, fh: FileHandle, flags: OpenFlags, owner: Option<LockOwner>, flush: bool,
            reply: ReplyEmpty);
        fsync(ino: INodeNo, fh: FileHandle, datasync: bool, reply: ReplyEmpty);
        fallocate(ino: INodeNo, fh: FileHandle, offset: u64, length: u64, mode: FallocateFlags, reply: ReplyEmpty);
        lseek(ino: INodeNo, fh: FileHandle, offset: u64, whence: Whence, reply: ReplyLseek);
        opendir(ino: INodeNo, flags: OpenFlags, reply: ReplyOpen);
        readdir(ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectory);
        readdirplus(ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectoryPlus);
        releasedir(ino: INodeNo, fh: FileHandle, flags: OpenFlags, reply: ReplyEmpty);
        fsyncdir(ino: INodeNo, fh: FileHandle, datasync: bool, reply: ReplyEmpty);
        statfs(ino: INodeNo, reply: ReplyStatfs);
        syncfs(ino: INodeNo, reply: ReplyEmpty);
        setxattr(ino: INodeNo, name: &OsStr, value: &[u8], flags: XattrFlags, position: u32, kill_sgid: bool,
            reply: ReplyEmpty);
        listxattr(ino: INodeNo, size: u32, reply: ReplyXattr);
        removexattr(ino: INodeNo, name: &OsStr, reply: ReplyEmpty);
        access(ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty);
        getlk(ino: INodeNo, fh: FileHandle, owner: LockOwner, start: u64, end: u64, kind: LockType, reply: ReplyLock);
    }
}
