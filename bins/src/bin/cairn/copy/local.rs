//! Local names, the process's umask, and atomic creation of local files for `get`.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_common::exit::{Exists, Exit, usage};
use cairn_common::text::shown;
use cairn_core::message::CreationMode;
use cairn_core::name;
use rustix::fs::Mode;
use tempfile::TempPath;

use super::source::local_error;

/// Converts a path from the escaped form of [`name`].
pub(super) fn local_path(escaped: &str) -> PathBuf {
    OsString::from_vec(name::unescape(escaped).into_owned()).into()
}

/// Converts a local name or path to the escaped form of [`name`].
pub(super) fn escaped(local: impl AsRef<OsStr>) -> String {
    name::escape(local.as_ref().as_bytes()).into_owned()
}

/// Returns the process's umask.
pub(crate) fn umask() -> u32 {
    // It can be read only by setting it.
    let mask = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    rustix::process::umask(mask);
    mask.as_raw_mode()
}

/// Returns the creation mode of a cluster entry: `mode` less the umask, which a default ACL overrides.
pub(crate) fn masked(mode: u16) -> u16 {
    CreationMode::encode(mode, umask() as u16)
}

/// A temporary file next to its destination, accessible only to its owner. It is deleted on drop.
#[derive(Debug)]
pub(crate) struct StagedFile {
    pub(crate) file: File,
    temporary: TempPath,
    place: PathBuf,
    pub(super) replaced: Option<Metadata>,
}

impl StagedFile {
    /// Creates a temporary file for `local`. Fails if `local` exists, unless `force` is set.
    pub(crate) fn new(local: &Path, force: bool) -> Result<StagedFile> {
        let refuse = |what| Exit::Refused.because(format!("{}: {what}", shown(local)));
        let replaced = match std::fs::symlink_metadata(local) {
            Err(_) => None,
            Ok(_) => Some(std::fs::metadata(local).map_err(|_| refuse("is a dangling symbolic link"))?),
        };
        if replaced.as_ref().is_some_and(Metadata::is_dir) {
            return Err(refuse("is a directory; cannot replace it with a file"));
        }
        if replaced.is_some() && !force {
            return Err(Exists { path: shown(local), hint: "use -f to overwrite" }.into());
        }
        // Replace the target of a symbolic link, not the link.
        let place = if replaced.is_some() { local.canonicalize()? } else { local.to_owned() };
        let parent = match place.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        if !parent.is_dir() {
            return Err(usage(format!("{}: no such local directory", shown(parent))));
        }
        // Use a short name: including the file's own name could exceed the length limit.
        let made = tempfile::Builder::new().prefix(".cairn-").tempfile_in(parent);
        let (file, temporary) = made.map_err(|error| local_error(parent, &error))?.into_parts();
        Ok(StagedFile { file, temporary, place, replaced })
    }

    /// Renames the file, which must be synced, to its destination. Does not overwrite a file that was created
    /// in the meantime.
    pub(crate) fn land(self) -> Result<()> {
        let context = || format!("writing {}", shown(&self.place));
        if self.replaced.is_some() {
            return self.temporary.persist(&self.place).map_err(|error| error.error).with_context(context);
        }
        match self.temporary.persist_noclobber(&self.place) {
            Ok(()) => Ok(()),
            Err(error) if error.error.kind() == ErrorKind::AlreadyExists => Err(Exit::Refused.because(
                format!("{}: was created by another process during the download", shown(&self.place)),
            )),
            // Not every file system supports a rename that refuses to overwrite.
            Err(error) => error.path.persist(&self.place).map_err(|error| error.error).with_context(context),
        }
    }
}
