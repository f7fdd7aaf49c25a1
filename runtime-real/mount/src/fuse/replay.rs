//! Starts a `fuser` session on a connection that an earlier process has initialized.
//!
//! A session begins by reading `FUSE_INIT`, which the kernel sends only once. So the session starts on a
//! socket, from which it reads that request and the lock requests that the predecessor left unanswered. Then
//! the connection takes the socket's descriptor number. The layouts are those of `<linux/fuse.h>`.

use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use cairn_core_mount::{LockWait, Negotiated};
use fuser::Session;
use rustix::io::{DupFlags, read, retry_on_intr, write};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use tokio::runtime::Handle;

use super::dispatch::Dispatcher;
use super::flush_interrupts::WithFlushInterrupts;
use super::session::config;
use super::{FileSystem, Unmounter};
use crate::handover::isolation::Isolation;
use crate::{Connection, MountOptions, OnExit, locked, mount_table};

const FUSE_INIT: u32 = 26;
const FUSE_SETLKW: u32 = 33;
const FUSE_LK_FLOCK: u32 = 1;
const IN_HEADER_BYTES: usize = 40;
const OUT_HEADER_BYTES: usize = 16;
/// The kernel refuses to read a request into less than 8 KiB.
const BUFFER_BYTES: usize = 16 << 10;

/// The read-ahead in a replayed `FUSE_INIT`. It has no effect, because the kernel does not get the reply.
const READ_AHEAD: u32 = 128 << 10;

/// Builds a request from its id, inode, caller and arguments.
fn request(opcode: u32, id: u64, number: u64, caller: [u32; 3], body: &[u8]) -> Vec<u8> {
    let [uid, gid, thread] = caller;
    let start = [(IN_HEADER_BYTES + body.len()) as u32, opcode].map(u32::to_ne_bytes);
    let ids = [id, number].map(u64::to_ne_bytes);
    let caller = [uid, gid, thread, 0].map(u32::to_ne_bytes);
    [start.as_flattened(), ids.as_flattened(), caller.as_flattened(), body].concat()
}

/// Offers only what was negotiated, so that a later release does not rely on a capability that is off.
fn init_request(Negotiated { version, flags, .. }: Negotiated) -> Vec<u8> {
    let mut body = [0; 16];
    body[..5].copy_from_slice(&[version.0, version.1, READ_AHEAD, flags as u32, (flags >> 32) as u32]);
    request(FUSE_INIT, 2, 0, [0; 3], body.map(u32::to_ne_bytes).as_flattened())
}

fn lock_request(wait: &LockWait) -> Vec<u8> {
    let (first, last) = wait.range.unwrap_or((0, i64::MAX as u64));
    let flags = if wait.range.is_none() { FUSE_LK_FLOCK } else { 0 };
    let u64_fields = [wait.handle, wait.owner, first, last].map(u64::to_ne_bytes);
    let u32_fields = [wait.kind as u32, wait.process, flags, 0].map(u32::to_ne_bytes);
    let body = [u64_fields.as_flattened(), u32_fields.as_flattened()].concat();
    request(FUSE_SETLKW, wait.request, wait.number, wait.caller.into(), &body)
}

/// Reads the outcome from `FUSE_INIT` and its reply. Fields that an older protocol lacks are zero.
fn parse_negotiation(root: u64, request: &[u8], reply: &[u8]) -> Negotiated {
    let word = |bytes: &[u8], at: usize| {
        bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |word| u32::from_ne_bytes(*word))
    };
    let [low, high] = [12, 32].map(|at| u64::from(word(reply, OUT_HEADER_BYTES + at)));
    let version = (word(request, IN_HEADER_BYTES), word(request, IN_HEADER_BYTES + 4));
    Negotiated { root, version, flags: high << 32 | low }
}

fn receive(from: impl AsFd) -> io::Result<Vec<u8>> {
    let mut message = vec![0; BUFFER_BYTES];
    let length = retry_on_intr(|| read(&from, &mut message[..]))?;
    message.truncate(length);
    Ok(message)
}

/// A FUSE connection that this process did not open.
pub(crate) struct InheritedConnection {
    pub(crate) connection: Connection,
    /// What an earlier process negotiated. `None` if the kernel still awaits the reply to `FUSE_INIT`.
    pub(crate) earlier: Option<Negotiated>,
    pub(crate) lock_waits: Vec<LockWait>,
}

impl FileSystem {
    /// Serves a mounted connection on its own thread, which passes the final result to `on_exit`.
    pub(crate) fn serve_connection(
        self: Arc<Self>,
        at: &Path,
        options: &MountOptions,
        inherited: InheritedConnection,
        runtime: Handle,
        on_exit: OnExit,
    ) -> io::Result<(Unmounter, Negotiated)> {
        let InheritedConnection { connection, earlier, lock_waits } = inherited;
        let (socket, peer) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let serving = socket.as_raw_fd();
        let connection = Arc::new(connection);
        let _ = self.calls.isolation.set(Isolation::new(serving, &connection)?);
        let device = connection.clone();
        let attach = move || {
            // SAFETY: the session owns this descriptor, and outlives the call.
            let mut serving = ManuallyDrop::new(unsafe { OwnedFd::from_raw_fd(serving) });
            rustix::io::dup3(&*device, &mut serving, DupFlags::CLOEXEC).expect("both descriptors are open");
        };
        let dispatcher = Dispatcher::new(self.clone(), runtime);
        if let Some(last) = lock_waits.last() {
            // The reading thread does it, because it would otherwise stay in `read` on the socket.
            *locked(&dispatcher.after_replay) = Some((last.request, Box::new(attach.clone())));
        }

        let init = earlier.map_or_else(|| receive(&*connection), |earlier| Ok(init_request(earlier)))?;
        write(&peer, &init)?;
        let served = WithFlushInterrupts { dispatcher, flushes: self.flushes.clone() };
        let config = config(options);
        let session = Session::from_fd(served, socket, config.acl, config)?;
        let reply = receive(&peer)?;
        let negotiated = parse_negotiation(self.masters.root.0, &init, &reply);
        match earlier {
            Some(earlier) if earlier == negotiated => {}
            Some(earlier) => {
                return Err(io::Error::new(
                    io::ErrorKind::Unsupported,
                    format!(
                        "the mount uses FUSE capabilities that this release does not ({:#x}); unmount it and mount it again",
                        earlier.flags & !negotiated.flags
                    ),
                ));
            }
            None => _ = write(&*connection, &reply)?,
        }
        mount_table().inspect(|table| self.on_mounted(table, at)).ok();
        if lock_waits.is_empty() {
            attach();
        }
        self.run_session(session, on_exit)?;
        std::thread::scope(|scope| {
            // Replies go to the socket until it is replaced, which closes it.
            let forwarding = scope.spawn(|| {
                while let Some(reply) = receive(&peer).ok().filter(|reply| !reply.is_empty()) {
                    let _ = write(&*connection, &reply);
                }
            });
            let sent = lock_waits.iter().try_for_each(|wait| write(&peer, &lock_request(wait)).map(drop));
            if sent.is_err() {
                let _ = rustix::net::shutdown(&peer, rustix::net::Shutdown::Both);
            }
            let _ = forwarding.join();
            sent
        })?;
        Ok((Unmounter::Namespace(options.namespace.clone(), at.to_owned()), negotiated))
    }
}
