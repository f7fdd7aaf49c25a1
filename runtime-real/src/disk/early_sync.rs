//! Syncs that a disk thread runs right after a write, before the state machine asks for them.
//!
//! The state machine's own request is then answered from the stored result, which saves two switches between
//! threads for each batch of a log. The write and the sync still have separate results.

use cairn_core::disk::{DiskPath, DiskRequest, DiskResult};

/// The early syncs of one volume, at most one for each file.
#[derive(Default)]
pub(super) struct EarlySyncs(Vec<EarlySync>);

struct EarlySync {
    path: DiskPath,
    /// `None` while the sync is running.
    result: Option<DiskResult>,
    /// A change to the file ended after the sync began, so the sync may not cover it.
    is_outdated: bool,
}

impl EarlySync {
    /// A failure stays valid whatever follows. The kernel reports it once, so another sync would succeed.
    fn is_useless(&self) -> bool {
        self.is_outdated && matches!(self.result, Some(Ok(_)))
    }
}

impl EarlySyncs {
    /// Registers a sync that is about to start. Returns false if the file has one already.
    pub(super) fn begin(&mut self, path: &DiskPath) -> bool {
        let is_first = self.0.iter().all(|sync| sync.path != *path);
        if is_first {
            self.0.push(EarlySync { path: path.clone(), result: None, is_outdated: false });
        }
        is_first
    }

    /// Stores the result of a sync.
    pub(super) fn finish(&mut self, path: &DiskPath, result: DiskResult) {
        if let Some(sync) = self.0.iter_mut().find(|sync| sync.path == *path) {
            sync.result = Some(result);
        }
        self.0.retain(|sync| !sync.is_useless());
    }

    /// Must be called for every operation before its result is reported.
    pub(super) fn ended(&mut self, request: &DiskRequest, is_ok: bool) {
        for sync in &mut self.0 {
            sync.is_outdated |= match request {
                DiskRequest::Write { path, .. }
                | DiskRequest::Truncate { path, .. }
                | DiskRequest::Remove(path) => sync.path == *path,
                DiskRequest::Rename { from, to } => sync.path == *from || sync.path == *to,
                _ => false,
            };
        }
        let is_removed =
            |sync: &EarlySync| is_ok && matches!(request, DiskRequest::Remove(path) if sync.path == *path);
        self.0.retain(|sync| !(sync.is_useless() || is_removed(sync)));
    }

    /// Returns the result of `request` if it is a sync that has run already.
    pub(super) fn take_result(&mut self, request: &DiskRequest) -> Option<DiskResult> {
        let DiskRequest::Sync(path) = request else { return None };
        let at = self.0.iter().position(|sync| sync.path == *path && sync.result.is_some())?;
        self.0.swap_remove(at).result
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::disk::{DiskError, DiskOk};

    use super::*;

    fn at(name: &str) -> DiskPath {
        DiskPath::new(0, name)
    }

    fn write(name: &str) -> DiskRequest {
        DiskRequest::Write { path: at(name), offset: 0, data: Vec::new(), create: false }
    }

    #[test]
    fn a_result_answers_one_sync_of_the_same_file() {
        let mut syncs = EarlySyncs::default();
        assert!(syncs.begin(&at("log")));
        assert_eq!(syncs.take_result(&DiskRequest::Sync(at("log"))), None);
        syncs.finish(&at("log"), Ok(DiskOk::Done));
        syncs.ended(&write("other"), true);
        assert_eq!(syncs.take_result(&DiskRequest::Sync(at("other"))), None);
        assert_eq!(syncs.take_result(&DiskRequest::SyncDir(at("log"))), None);
        assert_eq!(syncs.take_result(&DiskRequest::Sync(at("log"))), Some(Ok(DiskOk::Done)));
        assert_eq!(syncs.take_result(&DiskRequest::Sync(at("log"))), None);
    }

    #[test]
    fn a_success_does_not_cover_a_change_that_ends_after_the_sync_began() {
        let changes = [
            write("log"),
            DiskRequest::Truncate { path: at("log"), length: 0 },
            DiskRequest::Rename { from: at("new"), to: at("log") },
            DiskRequest::Rename { from: at("log"), to: at("old") },
            DiskRequest::Remove(at("log")),
        ];
        for (change, is_during) in changes.iter().flat_map(|change| [(change, true), (change, false)]) {
            let mut syncs = EarlySyncs::default();
            syncs.begin(&at("log"));
            if is_during {
                syncs.ended(change, true);
            }
            syncs.finish(&at("log"), Ok(DiskOk::Done));
            if !is_during {
                syncs.ended(change, true);
            }
            assert_eq!(syncs.take_result(&DiskRequest::Sync(at("log"))), None, "{change:?}");
            assert!(syncs.0.is_empty());
        }
    }

    #[test]
    fn a_failure_outlasts_later_writes() {
        let mut syncs = EarlySyncs::default();
        syncs.begin(&at("log"));
        syncs.finish(&at("log"), Err(DiskError::NoSpace));
        syncs.ended(&write("log"), true);
        assert!(!syncs.begin(&at("log")));
        assert_eq!(syncs.take_result(&DiskRequest::Sync(at("log"))), Some(Err(DiskError::NoSpace)));
    }
}
