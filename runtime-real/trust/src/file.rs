//! Key files: small JSON files that only their owner can read, and that are replaced atomically.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Gid, Uid};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Far more than a certificate, a key and thousands of master addresses need.
const MAX_BYTES: u64 = 1024 * 1024;
/// The only format version so far.
const VERSION: u32 = 1;

/// Why a key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    /// The file is corrupt or of another kind.
    #[error("{}: {what}; {remedy}", path.display())]
    Content {
        path: PathBuf,
        /// A description of the problem.
        what: String,
        /// The suggested remedy.
        remedy: &'static str,
    },
    /// Other users have access to the key.
    #[error("{}: others may read this key (mode {mode:o}); `chmod 600` it, and join again if it was exposed", path.display())]
    Open { path: PathBuf, mode: u32 },
}

/// Adds the format version to a file's content.
#[derive(Serialize, serde::Deserialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    content: T,
}

/// Reads `path`, or returns `None` if it does not exist. The error for an invalid file suggests `remedy`.
pub(crate) fn read<T: DeserializeOwned>(path: &Path, remedy: &'static str) -> Result<Option<T>, FileError> {
    let failed = |error| FileError::Io { path: path.to_owned(), error };
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    let mode = file.metadata().map_err(failed)?.mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(FileError::Open { path: path.to_owned(), mode });
    }
    let mut text = String::new();
    file.take(MAX_BYTES).read_to_string(&mut text).map_err(failed)?;
    decode(text.as_bytes()).map(Some).map_err(|what| FileError::Content {
        path: path.to_owned(),
        what,
        remedy,
    })
}

/// Parses a file's bytes, or describes what is wrong with them.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let versioned: Versioned<T> = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    if versioned.version != VERSION {
        return Err(format!("has format version {}, which this release does not know", versioned.version));
    }
    Ok(versioned.content)
}

/// Returns a file's text.
pub(crate) fn encode(content: &impl Serialize) -> serde_json::Result<String> {
    serde_json::to_string_pretty(&Versioned { version: VERSION, content })
}

/// Replaces `path` atomically: a crash leaves the old file or the new one. When root writes it, the file gets
/// the owner of its directory, because the daemon may run as another user.
pub(crate) fn write(path: &Path, content: &impl Serialize) -> Result<(), FileError> {
    let failed = |error| FileError::Io { path: path.to_owned(), error };
    let text = encode(content).map_err(|error| failed(error.into()))?;
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let new = path.with_file_name(name);
    // Remove any leftover, whose mode and owner are unknown.
    let _ = std::fs::remove_file(&new);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new).map_err(failed)?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let written = give_to_owner_of(directory, &file)
        .and_then(|()| file.write_all(text.as_bytes()))
        .and_then(|()| file.write_all(b"\n"))
        .and_then(|()| file.sync_all())
        .and_then(|()| std::fs::rename(&new, path))
        .and_then(|()| File::open(directory)?.sync_all());
    written.map_err(|error| {
        let _ = std::fs::remove_file(&new);
        failed(error)
    })
}

fn give_to_owner_of(directory: &Path, file: &File) -> io::Result<()> {
    let wanted = directory.metadata()?;
    let actual = file.metadata()?;
    if actual.uid() != 0 || wanted.uid() == 0 {
        return Ok(());
    }
    let owner = Uid::from_raw(wanted.uid());
    let group = Gid::from_raw(wanted.gid());
    Ok(rustix::fs::fchown(file, Some(owner), Some(group))?)
}

/// Serializes bytes as a base64 string.
pub(crate) mod base64_text {
    use base64::Engine as _;
    use base64::prelude::BASE64_STANDARD;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(from)?).map_err(serde::de::Error::custom)
    }
}
