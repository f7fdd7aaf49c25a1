//! A descriptor of a FUSE connection.
//!
//! The kernel ends a connection when its last descriptor closes. Each clone has its own list of requests that
//! were read and not answered; closing the clone fails exactly those, with `ECONNABORTED`.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::OFlags;
use rustix::ioctl::{Setter, opcode};

use crate::MountOptions;

const FUSE_DEV_IOC_CLONE: rustix::ioctl::Opcode = opcode::read::<u32>(229, 0);
/// The kernel refuses to read into a buffer that could not hold the largest write.
const REQUEST_BYTES: usize = 17 << 20;
/// Programs that retry could otherwise keep [`Connection::fail_waiting_calls`] busy.
const MAX_FAILED_CALLS: usize = 10_000;

/// A descriptor that keeps a mount connected.
#[derive(Debug)]
pub struct Connection(OwnedFd);

impl From<OwnedFd> for Connection {
    fn from(descriptor: OwnedFd) -> Connection {
        Connection(descriptor)
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Connection {
    /// Creates a mount that nobody serves yet. Requires root.
    pub fn mount(at: &Path, options: &MountOptions) -> io::Result<Connection> {
        crate::fuse::mount_in_namespace(at, options).map(Connection)
    }

    /// Opens another descriptor of the connection, which has no requests in flight.
    pub fn fresh_clone(&self) -> io::Result<Connection> {
        let clone = File::options().read(true).write(true).open("/dev/fuse")?;
        // SAFETY: this request only reads a descriptor number, which is a `u32`.
        unsafe {
            rustix::ioctl::ioctl(&clone, Setter::<FUSE_DEV_IOC_CLONE, u32>::new(self.0.as_raw_fd() as u32))
        }?;
        Ok(Connection(clone.into()))
    }

    /// Returns false once the file system was unmounted everywhere, or the connection was aborted.
    pub fn is_connected(&self) -> bool {
        let mut polled = [PollFd::new(self, PollFlags::empty())];
        let _ = rustix::event::poll(&mut polled, Some(&Timespec::default()));
        !polled[0].revents().contains(PollFlags::ERR)
    }

    /// Fails the calls that wait for a process to serve them. Closes are among them, so a saved state is
    /// outdated afterwards.
    pub fn fail_waiting_calls(&self) -> io::Result<()> {
        let clone = self.fresh_clone()?;
        let mut request = vec![0; REQUEST_BYTES];
        rustix::fs::fcntl_setfl(&clone, OFlags::NONBLOCK)?;
        (0..MAX_FAILED_CALLS).find(|_| rustix::io::read(&clone, &mut request[..]).is_err());
        Ok(())
    }
}
