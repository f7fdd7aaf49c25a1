//! Handles a subdirectory that was removed or made unwritable while the chunkserver runs.
//!
//! An operation that fails for lack of its directory is repeated once that exists again, durably. Its caller
//! sees only a slow operation. Nothing is checked until an operation fails.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;

use super::Volumes;
use crate::context::Context;
use crate::out::{Continuation, Retry, RetryStep};
use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core_types::machine::Level;
use cairn_core_types::reached;

fn parent(path: &DiskPath) -> DiskPath {
    DiskPath::new(path.volume, path.name.rsplit_once('/').map_or("", |(parent, _)| parent))
}

/// Returns whether an operation needs nothing that its directory held. A sidecar, for example, must not be
/// written for a chunk file that is gone.
fn is_repeatable(request: &DiskRequest) -> bool {
    match request {
        DiskRequest::Rename { to, .. } => to.name.starts_with("quarantine/"),
        DiskRequest::Write { path, offset: 0, data, .. } => {
            path.name.starts_with("staging/") || path.name.starts_with("chunks/") && data.is_empty()
        }
        _ => false,
    }
}

impl Volumes {
    /// Examines the result of an operation. `name_change` is its request if that changes a directory. Returns
    /// what to resume, or `None` while a directory is being restored.
    pub(crate) fn on_disk_result(
        &mut self,
        cx: &mut Context,
        continuation: Continuation,
        name_change: Option<DiskRequest>,
        result: DiskResult,
    ) -> Option<(Continuation, DiskResult)> {
        let (continuation, request, step) = match (continuation, name_change) {
            (Continuation::Retry(retry), _) => (retry.continuation, retry.request, Some(retry.step)),
            (continuation, Some(request)) => (continuation, request, None),
            (continuation, None) => return Some((continuation, result)),
        };
        let Some(path) = request.path().filter(|path| self[path.volume].is_ready()) else {
            // The result of a step in between says nothing about the operation itself.
            let is_own_result = matches!(step, None | Some(RetryStep::Repeat));
            return Some((continuation, if is_own_result { result } else { Err(DiskError::NotFound) }));
        };
        let index = path.volume;
        let directory = parent(path);
        let (step, next) = match (step, result) {
            (_, Err(DiskError::ReadOnly(reason))) => {
                let error = DiskError::ReadOnly(format!("{}: {reason}", path.name));
                cx.fail_volume(index, "a file can't be created, moved or removed", &error);
                return Some((continuation, Err(error)));
            }
            (None, Err(DiskError::NotFound)) if is_repeatable(&request) => {
                (RetryStep::Probe, DiskRequest::DirectoryStamp(directory))
            }
            (Some(RetryStep::Probe), Err(DiskError::NotFound)) => {
                reached!("volume.directory_restored");
                let text = format!("volume {index}: {}/ was removed; creating it again", directory.name);
                cx.out.note(Level::Warn, text);
                self[index].has_lost_directory = true;
                self[index].dirs = BTreeSet::new();
                (RetryStep::MakeDir, DiskRequest::MakeDir(directory))
            }
            // Another operation may have created the directory since this one failed.
            (Some(RetryStep::Probe), _) if self[index].has_lost_directory => {
                (RetryStep::MakeDir, DiskRequest::MakeDir(directory))
            }
            (Some(RetryStep::Probe), _) => return Some((continuation, Err(DiskError::NotFound))),
            (Some(RetryStep::MakeDir), Ok(_)) if directory.name.contains('/') => {
                (RetryStep::SyncParent, DiskRequest::SyncDir(parent(&directory)))
            }
            (Some(RetryStep::MakeDir | RetryStep::SyncParent), Ok(_)) => {
                (RetryStep::SyncRoot, DiskRequest::SyncDir(DiskPath::new(index, "")))
            }
            (Some(RetryStep::SyncRoot), Ok(_)) => (RetryStep::Repeat, request.clone()),
            (_, result) => return Some((continuation, result)),
        };
        cx.out.disk(next, Continuation::Retry(Box::new(Retry { continuation, request, step })));
        None
    }
}
