//! The readers of the large files that were used last. The kernel reports neither `open` nor `close`, so a
//! file is opened by its first read, and closed when it is idle.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cairn_client::{ClientError, Cluster, File, FileId, MasterRequest};
use tokio::sync::OnceCell;

use crate::locked;

const MAX_FILES: usize = 1_024;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

struct OpenFile {
    /// The reads of one read-ahead window arrive together, and open the file once.
    file: Arc<OnceCell<Arc<File>>>,
    last_use: Instant,
}

#[derive(Default)]
pub(super) struct LargeFiles(Mutex<HashMap<FileId, OpenFile>>);

impl LargeFiles {
    pub(super) async fn open(&self, cluster: &Cluster, file: FileId) -> Result<Arc<File>, ClientError> {
        let open = || async {
            let status = cluster.file_status(MasterRequest::StatFile { file }).await?;
            cluster.edit_found(status).await.map(|file| Arc::new(file.mounted()))
        };
        self.cell(file).get_or_try_init(open).await.cloned()
    }

    fn cell(&self, file: FileId) -> Arc<OnceCell<Arc<File>>> {
        let mut files = locked(&self.0);
        let cell = files.remove(&file).map(|open| open.file).unwrap_or_default();
        if files.len() >= MAX_FILES {
            let oldest = files.iter().min_by_key(|(_, open)| open.last_use).map(|(file, _)| *file);
            oldest.and_then(|oldest| files.remove(&oldest));
        }
        files.insert(file, OpenFile { file: cell.clone(), last_use: Instant::now() });
        cell
    }

    pub(super) fn close_idle(&self) {
        locked(&self.0).retain(|_, open| open.last_use.elapsed() < IDLE_TIMEOUT);
    }

    pub(super) fn close_all(&self) {
        locked(&self.0).clear();
    }
}
