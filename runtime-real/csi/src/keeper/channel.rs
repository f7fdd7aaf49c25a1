//! Unix sockets that carry whole messages, with descriptors attached.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const MAX_MESSAGE_BYTES: usize = 64 << 10;
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(2));
const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

fn socket() -> io::Result<OwnedFd> {
    Ok(rustix::net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None)?)
}

fn registered(socket: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the result owns the descriptor, and nothing here replaces it.
    unsafe { AsyncFd::register(socket) }.map_err(|failed| failed.into_parts().1)
}

/// Returns the peer's user id. The plugin is outside the keeper's PID namespace, so its process id reads as
/// 0, which `rustix`'s `socket_peercred` cannot represent.
fn peer_user(socket: &OwnedFd) -> io::Result<u32> {
    Ok(tokio::net::UnixStream::from_std(socket.try_clone()?.into())?.peer_cred()?.uid())
}

#[derive(Debug)]
pub(crate) struct Channel(AsyncFd<OwnedFd>);

impl Channel {
    /// Returns a channel, and its other end for [`Channel::inherited`].
    pub(crate) fn pair() -> io::Result<(Channel, OwnedFd)> {
        let (own, other) = rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None)?;
        Ok((Channel(registered(own)?), other))
    }

    pub(crate) fn inherited(socket: BorrowedFd<'_>) -> io::Result<Channel> {
        rustix::net::sockopt::socket_type(socket)?;
        Ok(Channel(registered(socket.try_clone_to_owned()?)?))
    }

    pub(crate) fn connect(path: &Path) -> io::Result<Channel> {
        let socket = socket()?;
        rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?;
        Ok(Channel(registered(socket)?))
    }

    /// Sends a message that is not empty, with at most two descriptors.
    pub(crate) async fn send(&self, message: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let send = |socket: &OwnedFd| {
            let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            Ok(rustix::net::sendmsg(socket, &[IoSlice::new(message)], &mut control, SendFlags::NOSIGNAL)?)
        };
        self.0.async_io(Interest::WRITABLE, send).await.map(drop)
    }

    /// Returns the next message, or `None` once the other end is closed. Cancelling it loses nothing.
    pub(crate) async fn receive(&self) -> io::Result<Option<(Vec<u8>, Vec<OwnedFd>)>> {
        let receive = |socket: &OwnedFd| {
            let mut message = vec![0; MAX_MESSAGE_BYTES];
            let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let mut descriptors = Vec::new();
            let buffers = &mut [IoSliceMut::new(&mut message)];
            let received = rustix::net::recvmsg(socket, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?;
            for attached in control.drain() {
                if let RecvAncillaryMessage::ScmRights(attached) = attached {
                    descriptors.extend(attached);
                }
            }
            if received.flags.intersects(ReturnFlags::TRUNC | ReturnFlags::CTRUNC) {
                return Err(io::Error::other(
                    "a message is too long, or this process has too many open files",
                ));
            }
            message.truncate(received.bytes);
            Ok((received.bytes > 0).then_some((message, descriptors)))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }
}

#[derive(Debug)]
pub(crate) struct Listener(AsyncFd<OwnedFd>);

impl Listener {
    /// Replaces any socket at `path`.
    pub(crate) fn bind(path: &Path) -> io::Result<Listener> {
        let socket = socket()?;
        let _ = std::fs::remove_file(path);
        rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
        rustix::net::listen(&socket, 8)?;
        Ok(Listener(registered(socket)?))
    }

    /// Accepts only processes of this user, because a FUSE descriptor gives control over a mount.
    pub(crate) async fn accept(&self) -> io::Result<Channel> {
        loop {
            let accept = |listener: &OwnedFd| Ok(rustix::net::accept_with(listener, FLAGS)?);
            let socket = self.0.async_io(Interest::READABLE, accept).await?;
            if peer_user(&socket).is_ok_and(|user| user == rustix::process::geteuid().as_raw()) {
                return Ok(Channel(registered(socket)?));
            }
        }
    }
}
