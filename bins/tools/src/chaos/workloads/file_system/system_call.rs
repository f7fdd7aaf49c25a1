//! The child process that makes one call of the model in a mount, as one of its users.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::PathBuf;

use anyhow::{Context, Result};
use cairn_core::message::{FileKind, Identity};
use cairn_core::name::{escape, unescape, unescape_target};
use cairn_core::time::UnixNs;
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use runtime_real::account;
use rustix::fs::{
    AtFlags, CWD, FallocateFlags, FileType, Mode, RenameFlags, Timespec, Timestamps, UTIME_OMIT,
};
use serde::{Deserialize, Serialize};
use workload::file_system::environment::{Attributes, DataChange, NativeCall, NativeReply};

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) mount_point: PathBuf,
    pub(super) user: Identity,
    pub(super) call: NativeCall,
}

/// The error is an `errno`.
pub(super) type Response = Result<NativeReply, i32>;

/// Reads a request from standard input, and writes the response to standard output.
pub(in crate::chaos) fn serve() -> Result<()> {
    let Request { mount_point, user, call } = serde_json::from_reader(io::stdin().lock())?;
    let response: Response = match std::env::set_current_dir(mount_point) {
        Ok(()) => {
            become_user(&user)?;
            perform(call)
        }
        Err(error) => Err(error),
    }
    .map_err(|error| error.raw_os_error().unwrap_or(rustix::io::Errno::IO.raw_os_error()));
    Ok(io::stdout().write_all(&serde_json::to_vec(&response)?)?)
}

fn become_user(user: &Identity) -> Result<()> {
    let groups: Option<Vec<Gid>> =
        user.groups.iter().map(|group| account::group_id(group).map(Gid::from_raw)).collect();
    let groups = groups.context("a group has no account")?;
    setgroups(&groups)?;
    setgid(*groups.first().context("the user has no group")?)?;
    Ok(setuid(Uid::from_raw(account::user_id(&user.user).context("the user has no account")?))?)
}

/// Returns a path of the cluster relative to the mount point.
fn local(path: &str) -> PathBuf {
    path.split('/').map(|name| OsStr::from_bytes(&unescape(name)).to_owned()).collect()
}

fn perform(call: NativeCall) -> io::Result<NativeReply> {
    let rename =
        |from: &str, to: &str, flags| rustix::fs::renameat_with(CWD, local(from), CWD, local(to), flags);
    match call {
        NativeCall::Make { path, kind, target, mode, umask } => {
            rustix::process::umask(Mode::from_raw_mode(umask.into()));
            make(local(&path), kind, &target, Mode::from_raw_mode(mode.into()))?;
        }
        NativeCall::Link { from, to } => std::fs::hard_link(local(&from), local(&to))?,
        NativeCall::Unlink { path, is_directory: true } => std::fs::remove_dir(local(&path))?,
        NativeCall::Unlink { path, .. } => std::fs::remove_file(local(&path))?,
        NativeCall::Rename { from, to, replace: true } => rename(&from, &to, RenameFlags::empty())?,
        NativeCall::Rename { from, to, .. } => rename(&from, &to, RenameFlags::NOREPLACE)?,
        NativeCall::Exchange { first, second } => rename(&first, &second, RenameFlags::EXCHANGE)?,
        NativeCall::Chmod { path, mode } => {
            std::fs::set_permissions(local(&path), Permissions::from_mode(mode.into()))?
        }
        NativeCall::Chown { path, owner, group } => {
            std::os::unix::fs::chown(
                local(&path),
                owner.and_then(|name| account::user_id(&name)),
                group.and_then(|name| account::group_id(&name)),
            )?;
        }
        NativeCall::Touch { path, modified } => {
            let last_modification = Timespec { tv_sec: modified.seconds, tv_nsec: modified.nanos.into() };
            let times =
                Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification };
            rustix::fs::utimensat(CWD, local(&path), &times, AtFlags::empty())?;
        }
        NativeCall::Modify { path, changes, flushes_each } => {
            modify(File::options().write(true).open(local(&path))?, changes, flushes_each)?
        }
        NativeCall::Put { .. } => return Err(io::ErrorKind::Unsupported.into()),
        NativeCall::Stat { path } => {
            return Ok(NativeReply::Attributes(attributes(&std::fs::symlink_metadata(local(&path))?)));
        }
        NativeCall::List { path } => {
            let names = std::fs::read_dir(local(&path))?
                .map(|entry| Ok(escape(entry?.file_name().as_bytes()).into_owned()));
            let mut names: Vec<String> = names.collect::<io::Result<_>>()?;
            names.sort();
            return Ok(NativeReply::Names(names));
        }
        NativeCall::Read { path } => return std::fs::read(local(&path)).map(NativeReply::Data),
    }
    Ok(NativeReply::Done)
}

fn make(path: PathBuf, kind: Option<FileKind>, target: &str, mode: Mode) -> rustix::io::Result<()> {
    match kind {
        None => rustix::fs::mkdir(path, mode),
        Some(FileKind::Link) => rustix::fs::symlink(&*unescape_target(target), path),
        Some(FileKind::Fifo) => rustix::fs::mknodat(CWD, path, FileType::Fifo, mode, 0),
        Some(_) => rustix::fs::mknodat(CWD, path, FileType::RegularFile, mode, 0),
    }
}

fn modify(file: File, changes: Vec<DataChange>, flushes_each: bool) -> io::Result<()> {
    for change in changes {
        match change {
            DataChange::Write { offset, data } => file.write_all_at(&data, offset)?,
            DataChange::Append(data) => {
                rustix::io::pwritev2(
                    &file,
                    &[io::IoSlice::new(&data)],
                    u64::MAX,
                    rustix::io::ReadWriteFlags::APPEND,
                )?;
            }
            DataChange::Resize(length) => file.set_len(length)?,
            DataChange::Hole { offset, length } => {
                rustix::fs::fallocate(&file, FallocateFlags::ZERO_RANGE, offset, length)?
            }
        }
        if flushes_each {
            file.sync_data()?;
        }
    }
    // Dropping the file would ignore the error.
    Ok(nix::unistd::close(file)?)
}

fn attributes(metadata: &std::fs::Metadata) -> Attributes {
    let kind = match FileType::from_raw_mode(metadata.mode()) {
        FileType::Directory => None,
        FileType::RegularFile => Some(FileKind::Regular),
        FileType::Symlink => Some(FileKind::Link),
        FileType::Fifo => Some(FileKind::Fifo),
        FileType::CharacterDevice => Some(FileKind::CharDevice),
        FileType::BlockDevice => Some(FileKind::BlockDevice),
        FileType::Socket | FileType::Unknown => Some(FileKind::Socket),
    };
    Attributes {
        kind,
        length: metadata.len(),
        mode: (metadata.mode() & 0o7777) as u16,
        owner: account::user_name(metadata.uid()).unwrap_or_default(),
        group: account::group_name(metadata.gid()).unwrap_or_default(),
        links: metadata.nlink() as u32,
        modified: UnixNs { seconds: metadata.mtime(), nanos: metadata.mtime_nsec() as u32 },
    }
}
