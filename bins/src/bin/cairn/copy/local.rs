//! Local names and metadata, and atomic creation of local files for `get`.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::ops::Deref;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_common::exit::{Exists, Exit, usage};
use cairn_common::text::display_path;
use cairn_core::access::acl::xattr;
use cairn_core::name;
use cairn_core::time::UnixNs;
use rustix::io::Errno;
use tempfile::TempPath;

/// Converts a path from the escaped form of [`name`].
pub(super) fn local_path(escaped: &str) -> PathBuf {
    OsString::from_vec(name::unescape(escaped).into_owned()).into()
}

/// Converts a local name or path to the escaped form of [`name`].
pub(super) fn escaped(local: impl AsRef<OsStr>) -> String {
    name::escape(local.as_ref().as_bytes()).into_owned()
}

/// The metadata of a local entry, with the mode that a copy may have.
#[derive(Clone, Debug)]
pub(super) struct LocalStatus {
    metadata: Metadata,
    pub(super) mode_without_acl: u32,
}

impl LocalStatus {
    /// Reads the ACL of `path`, whose metadata is given. If the ACL cannot be read, the copy is private.
    pub(super) fn new(metadata: Metadata, path: &Path) -> LocalStatus {
        let mode = metadata.mode() as u16;
        let mut value = [0; 4096];
        let mode = if metadata.is_symlink() || mode & 0o070 == 0 {
            mode
        } else {
            match rustix::fs::getxattr(path, xattr::ACCESS_NAME, &mut value) {
                Ok(length) => xattr::mode_without_acl(mode, &value[..length]),
                // An open file may have been deleted since.
                Err(Errno::NODATA | Errno::OPNOTSUPP | Errno::NOENT) => mode,
                Err(_) => mode & !0o077,
            }
        };
        LocalStatus { metadata, mode_without_acl: mode.into() }
    }
}

impl Deref for LocalStatus {
    type Target = Metadata;

    fn deref(&self) -> &Metadata {
        &self.metadata
    }
}

/// A temporary file next to its destination, accessible only to its owner. It is deleted on drop.
#[derive(Debug)]
pub(crate) struct StagedFile {
    pub(crate) file: File,
    temporary: TempPath,
    destination: PathBuf,
    pub(super) replaced: Option<Metadata>,
}

impl StagedFile {
    /// Creates a temporary file for `local`. Fails if `local` exists, unless `force` is set.
    pub(crate) fn new(local: &Path, force: bool) -> Result<StagedFile> {
        let refuse = |reason| Exit::Refused.because(format!("{}: {reason}", display_path(local)));
        let replaced = match std::fs::symlink_metadata(local) {
            Err(_) => None,
            Ok(_) => Some(std::fs::metadata(local).map_err(|_| refuse("is a dangling symbolic link"))?),
        };
        if replaced.as_ref().is_some_and(Metadata::is_dir) {
            return Err(refuse("is a directory; cannot replace it with a file"));
        }
        if replaced.is_some() && !force {
            return Err(Exists { path: display_path(local), hint: "use -f to overwrite" }.into());
        }
        // Replace the target of a symbolic link, not the link.
        let destination = if replaced.is_some() { local.canonicalize()? } else { local.to_owned() };
        let parent = match destination.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        if !parent.is_dir() {
            return Err(usage(format!("{}: no such local directory", display_path(parent))));
        }
        // Use a short name: including the file's own name could exceed the length limit.
        let created = tempfile::Builder::new().prefix(".cairn-").tempfile_in(parent);
        let (file, temporary) = created.map_err(|error| local_error(parent, &error))?.into_parts();
        Ok(StagedFile { file, temporary, destination, replaced })
    }

    /// Renames the file, which must be synced, to its destination. Does not overwrite a file that was created
    /// in the meantime.
    pub(crate) fn commit(self) -> Result<()> {
        let context = || format!("writing {}", display_path(&self.destination));
        if self.replaced.is_some() {
            return self
                .temporary
                .persist(&self.destination)
                .map_err(|error| error.error)
                .with_context(context);
        }
        match self.temporary.persist_noclobber(&self.destination) {
            Ok(()) => Ok(()),
            Err(error) if error.error.kind() == ErrorKind::AlreadyExists => {
                Err(Exit::Refused.because(format!(
                    "{}: was created by another process during the download",
                    display_path(&self.destination)
                )))
            }
            // Not every file system supports a rename that refuses to overwrite.
            Err(error) => {
                error.path.persist(&self.destination).map_err(|error| error.error).with_context(context)
            }
        }
    }
}

/// Builds a usage error for a local path.
pub(crate) fn local_error(path: &Path, error: &std::io::Error) -> anyhow::Error {
    usage(format!("{}: {error}", display_path(path)))
}

/// Returns the modification time of a local file.
pub(super) fn modified(local: &Metadata) -> UnixNs {
    UnixNs { seconds: local.mtime(), nanos: local.mtime_nsec() as u32 }
}
