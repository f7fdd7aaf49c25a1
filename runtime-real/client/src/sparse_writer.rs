//! Writes a new file that has holes. An upload has none, so the data goes into an unnamed file, which then gets its name.

use bytes::Bytes;
use cairn_core_types::levels;
use cairn_core_types::message::{FileStatus, Hold, MasterRequest};

use super::kept_pack::KeptPack;
use super::options::Options;
use super::{Cluster, CreateFile, File, Result};

/// A new sparse file being written. It appears atomically on [`SparseWriter::close`], and is discarded if the writer is
/// dropped before that.
#[derive(Debug)]
pub struct SparseWriter {
    cluster: Cluster,
    path: String,
    replace: bool,
    file: File,
    /// Holds the unnamed file.
    pack: Option<KeptPack>,
}

fn directory_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}

impl CreateFile {
    /// Starts a file whose unwritten ranges become holes. Requires feature level 9.
    pub async fn sparse(self) -> Result<SparseWriter> {
        let CreateFile { options: Options { cluster, path, mode, storage: options }, replace } = self;
        cluster.require_level(levels::WHOLE_HOLES, "storing a sparse file").await?;
        cluster.execute(MasterRequest::CheckCreate { path: path.clone(), replace, mode }).await?;
        let pack = KeptPack::begin(&cluster).await?;
        let directory =
            Some(directory_of(&path)).filter(|directory| !directory.is_empty()).unwrap_or("/").to_owned();
        let status = cluster.file_status(MasterRequest::MakeUnnamed { directory, mode, options }).await?;
        let hold = vec![Hold { file: status.node, is_writable: true }];
        cluster.execute(MasterRequest::HoldFiles { holder: pack.id, hold, release: Vec::new() }).await?;
        let file =
            File::open(cluster.clone(), FileStatus { path: path.clone(), ..status }, options.quorum).await?;
        Ok(SparseWriter { cluster, path, replace, file, pack: Some(pack) })
    }
}

impl SparseWriter {
    /// Writes `bytes` at `offset`.
    pub async fn write_at(&self, offset: u64, bytes: impl Into<Bytes>) -> Result<()> {
        self.file.write_at(offset, bytes).await
    }

    /// Sets the file's length, and gives it its name.
    pub async fn close(mut self, length: u64) -> Result<FileStatus> {
        self.file.set_len(length).await?;
        let status = self.link().await?;
        if let Some(pack) = self.pack.take() {
            // The file is complete, and the master also ends a pack that is no longer kept alive.
            let _ = pack.end(&self.cluster).await;
        }
        Ok(status)
    }

    async fn link(&self) -> Result<FileStatus> {
        let SparseWriter { cluster, path, .. } = self;
        let node = self.file.node();
        if !self.replace {
            return cluster.hard_link(node, path).await;
        }
        // Only a rename replaces a file.
        let temporary = format!("{}/.storing-{}", directory_of(path), node.0);
        let status = cluster.hard_link(node, &temporary).await?;
        if let Err(error) = cluster.rename(&temporary, path, true).await {
            let _ = cluster
                .execute(MasterRequest::Unlink { path: temporary, directory: false, keep_ms: Some(0) })
                .await;
            return Err(error);
        }
        Ok(FileStatus { path: path.clone(), ..status })
    }
}

impl Drop for SparseWriter {
    fn drop(&mut self) {
        self.file.discard();
    }
}
