//! Mounts in another mount namespace. The process stays in its own, where its settings, accounts and
//! `/dev/fuse` are, and only short-lived threads enter the other one.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::fs::{Mode, OFlags};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

/// The mount namespace of a mount point. The default is that of this process.
///
/// It holds no descriptor, which would keep a container's namespace, and so the mount, alive for ever.
#[derive(Clone, Debug, Default)]
pub struct MountNamespace(Option<(PathBuf, (u64, u64))>);

/// This process's `/proc`, because the other namespace may have none in which this process appears.
fn proc_directory() -> io::Result<&'static File> {
    static PROC: OnceLock<File> = OnceLock::new();
    match PROC.get() {
        Some(directory) => Ok(directory),
        None => File::open("/proc").map(|directory| PROC.get_or_init(|| directory)),
    }
}

/// Returns the `mountinfo` of the calling thread's namespace.
pub fn mount_table() -> io::Result<Vec<u8>> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let table = rustix::fs::openat(proc_directory()?, "thread-self/mountinfo", flags, Mode::empty())?;
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut File::from(table), &mut bytes)?;
    Ok(bytes)
}

fn identity(file: &File) -> io::Result<(u64, u64)> {
    file.metadata().map(|metadata| (metadata.dev(), metadata.ino()))
}

impl MountNamespace {
    /// Finds the namespace of a file such as `/proc/PID/ns/mnt`, and checks that this process may enter it.
    pub fn at(path: &Path) -> io::Result<MountNamespace> {
        let namespace = MountNamespace(Some((path.to_owned(), identity(&open(path)?)?)));
        namespace.enter(|| ()).map(|()| namespace)
    }

    pub(crate) fn is_own(&self) -> bool {
        self.0.is_none()
    }

    /// Runs `work` in the namespace. In another namespace, relative paths start at its root.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        let Some((path, expected)) = &self.0 else { return Ok(work()) };
        proc_directory()?;
        // mount(8) passes the path of one of its own descriptors, which ends with it.
        let process_namespaces =
            std::fs::read_dir("/proc")?.flatten().map(|entry| entry.path().join("ns/mnt"));
        let namespace = std::iter::once(path.clone())
            .chain(process_namespaces)
            .filter_map(|path| open(&path).ok())
            .find(|file| identity(file).is_ok_and(|found| found == *expected))
            .ok_or_else(|| io::Error::other("the mount namespace has no process any more"))?;
        let inside = || {
            // SAFETY: only unsharing the descriptor table is unsafe. This unshares the root and working
            // directory.
            unsafe { unshare_unsafe(UnshareFlags::FS) }?;
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
            Ok(work())
        };
        std::thread::scope(|scope| scope.spawn(inside).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Does not block if the path turns out to be a pipe.
fn open(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty())?.into())
}
