//! Local files as `get` makes them: complete or not there.

use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_common::exit::{Exists, Exit, usage};
use cairn_common::text::shown;
use rustix::fs::Mode;
use tempfile::TempPath;

use super::source::local_error;

/// Permission bits that this process's new files are not to have.
pub(crate) fn umask() -> u32 {
    // It can be read only by setting it.
    let mask = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    rustix::process::umask(mask);
    mask.as_raw_mode()
}

/// What is left of `mode` for something new in the cluster that has no mode of its own.
pub(crate) fn masked(mode: u16) -> u16 {
    mode & !umask() as u16
}

/// A file that is being written beside its place, for its owner alone. Dropped, it is gone.
#[derive(Debug)]
pub(crate) struct Landing {
    pub(crate) file: File,
    temporary: TempPath,
    place: PathBuf,
    pub(super) replaced: Option<Metadata>,
}

impl Landing {
    /// A file to be at `local`; with `force` also where one is.
    pub(crate) fn new(local: &Path, force: bool) -> Result<Landing> {
        let refuse = |what| Exit::Refused.because(format!("{}: {what}", shown(local)));
        let replaced = match std::fs::symlink_metadata(local) {
            Err(_) => None,
            Ok(_) => {
                Some(std::fs::metadata(local).map_err(|_| refuse("is a symbolic link that leads nowhere"))?)
            }
        };
        if replaced.as_ref().is_some_and(Metadata::is_dir) {
            return Err(refuse("is a directory; a file can't take its place"));
        }
        if replaced.is_some() && !force {
            return Err(Exists { path: shown(local), hint: "use -f to overwrite" }.into());
        }
        // What a symbolic link leads to is replaced, not the link.
        let place = if replaced.is_some() { local.canonicalize()? } else { local.to_owned() };
        let parent = match place.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        if !parent.is_dir() {
            return Err(usage(format!("{}: no such local directory", shown(parent))));
        }
        // The name is short: with a part of the file's own it could be longer than names may be.
        let made = tempfile::Builder::new().prefix(".cairn-").tempfile_in(parent);
        let (file, temporary) = made.map_err(|error| local_error(parent, &error))?.into_parts();
        Ok(Landing { file, temporary, place, replaced })
    }

    /// Puts the file, which must be synced, in its place. Without something to replace nothing is replaced.
    pub(crate) fn land(self) -> Result<()> {
        let context = || format!("writing {}", shown(&self.place));
        if self.replaced.is_some() {
            return self.temporary.persist(&self.place).map_err(|error| error.error).with_context(context);
        }
        match self.temporary.persist_noclobber(&self.place) {
            Ok(()) => Ok(()),
            Err(error) if error.error.kind() == ErrorKind::AlreadyExists => {
                Err(Exit::Refused.because(format!("{}: has come to exist meanwhile", shown(&self.place))))
            }
            // Not every file system can do that.
            Err(error) => error.path.persist(&self.place).map_err(|error| error.error).with_context(context),
        }
    }
}
