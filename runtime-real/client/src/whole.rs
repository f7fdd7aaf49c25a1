//! Convenience methods that read, write or remove a whole file in one call.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cairn_core_client::{Caller as _, ClientRequest, ClientResponse, SmallFile};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::levels;
use cairn_core_types::message::{FileStatus, MasterRequest, PackKey};
use tokio::io::AsyncReadExt as _;

use super::options::DEFAULT_DIRECTORY_MODE;
use super::{Cluster, Result};

/// The size of each read from a local file.
const PIECE_BYTES: usize = 1024 * 1024;
/// A reachable master responds within this time.
const PING_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Checks that the cluster is reachable and usable. Returns within 5 seconds, regardless of the
    /// configured timeout.
    ///
    /// # Errors
    /// Returns the master's error, or [`ClientError::Timeout`] with the address that does not respond.
    pub async fn ping(&self) -> Result<()> {
        let request = self.master(MasterRequest::Stat { path: "/".into() });
        match tokio::time::timeout(PING_TIMEOUT, request).await {
            Ok(response) => response.map(drop),
            Err(_) => Err(ClientError::Timeout(match self.silent_for(Duration::ZERO) {
                Some((master, reason)) => format!("the master at {master} does not respond: {reason}"),
                None => "no master responds".into(),
            })),
        }
    }

    /// Reads a whole file into memory. Use [`Cluster::open`] to stream a large file.
    pub async fn read(&self, path: impl Into<String>) -> Result<Bytes> {
        let reader = self.open(path).await?;
        reader.read_at(0, usize::try_from(reader.len()).unwrap_or(usize::MAX)).await
    }

    /// Writes a whole file, atomically replacing any existing one.
    pub async fn write(&self, path: impl Into<String>, bytes: impl Into<Bytes>) -> Result<FileStatus> {
        let mut file = self.create(path).replace(true).await?;
        file.write_bytes(bytes.into()).await?;
        file.close().await
    }

    /// Stores a small file and its object metadata with one log record. `pack_key` is that of its directory.
    /// Returns `None`, and changes nothing, if the file cannot be packed now or the masters are too old.
    #[doc(hidden)]
    pub async fn publish_small(&self, file: SmallFile, pack_key: PackKey) -> Result<Option<FileStatus>> {
        if self.last_feature_level().await? < levels::SMALL_FILE_EDITS {
            return Ok(None);
        }
        match self.call(ClientRequest::PublishSmall { file, pack_key, options: self.storage() }).await? {
            ClientResponse::Status(status) => Ok(Some(status)),
            ClientResponse::Done => Ok(None),
            other => unreachable!("unexpected response to PublishSmall: {other:?}"),
        }
    }

    /// Creates a directory and any missing ancestors. Succeeds if it already exists.
    pub async fn create_dir_all(&self, path: impl Into<String>) -> Result<()> {
        self.mkdir(path, true, DEFAULT_DIRECTORY_MODE).await
    }

    /// Creates the missing directories above `path`. It changes nothing, and needs no write permission, if
    /// they exist.
    pub async fn create_parents(&self, path: &str) -> Result<()> {
        let Some((parent, _)) = path.rsplit_once('/').filter(|(parent, _)| !parent.is_empty()) else {
            return Ok(());
        };
        match self.stat(parent).await {
            Err(ClientError::Master(MasterError::NotFound(_))) => self.create_dir_all(parent).await,
            found => found.map(drop),
        }
    }

    /// Moves a file to the trash, from which [`Cluster::restore`] can recover it. Fails for a directory.
    pub async fn remove_file(&self, path: impl Into<String>) -> Result<()> {
        let path = path.into();
        match self.delete_files([(path.as_str(), None)]).await {
            // Fall back for a master of an earlier release.
            Err(ClientError::Master(MasterError::Protocol(_))) => {}
            deleted => {
                return deleted?.into_iter().try_for_each(|file| Ok(file.map(drop)?));
            }
        }
        if self.stat(path.as_str()).await?.directory {
            return Err(ClientError::Master(MasterError::IsADirectory(path)));
        }
        self.delete(path, false).await.map(drop)
    }

    /// Uploads a local file to `path`, replacing any existing file.
    ///
    /// # Errors
    /// Fails on a local I/O error or a cluster error, and then leaves `path` unchanged.
    pub async fn upload(
        &self,
        local: impl AsRef<Path>,
        path: impl Into<String>,
    ) -> std::io::Result<FileStatus> {
        let mut source = tokio::fs::File::open(local).await?;
        let mut file = self.create(path).replace(true).await?;
        loop {
            let mut piece = bytes::BytesMut::with_capacity(PIECE_BYTES);
            if source.read_buf(&mut piece).await? == 0 {
                return Ok(file.close().await?);
            }
            file.write_bytes(piece.freeze()).await?;
        }
    }
}
