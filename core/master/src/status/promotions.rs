//! Decides whether a standby may be promoted. Only the leader knows which chunks are lost, so the log cannot.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use super::Report;
use cairn_core_types::error::{MasterError, Reason};
use cairn_core_types::id::FileId;
use cairn_core_types::message::Identity;
use cairn_core_types::time::{Span, Time};

/// A scan starts over if no request has continued it for this long.
const SCAN_EXPIRY: Span = Span::from_ms(60_000);

/// The unfinished scans for lost files, by standby. Each retry of a promotion continues its scan.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Promotions(BTreeMap<FileId, Scan>);

#[derive(Clone, Debug, Hash)]
struct Scan {
    snapshot: String,
    after: FileId,
    expires: Time,
}

impl Promotions {
    /// Fails if `path` is a standby that was never filled or has lost data. Any other error is left to the
    /// catalog.
    pub(crate) fn check(
        &mut self,
        report: &Report<'_>,
        identity: &Identity,
        path: &str,
    ) -> Result<(), MasterError> {
        let catalog = &report.cx.catalog;
        let now = report.cx.now;
        self.0.retain(|_, scan| now < scan.expires);
        let directory = catalog.file_at(path).filter(|_| catalog.require_root(identity).is_ok());
        let standby = directory.and_then(|id| Some((id, catalog.path_of(id)?, catalog.published_name(id)?)));
        let Some((directory, path, snapshot)) = standby else { return Ok(()) };
        let incomplete = |detail| Err(MasterError::invalid(Reason::StandbyIncomplete, detail));
        if catalog.is_unfilled_standby(directory) {
            return incomplete(format!(
                "the first copy into {path} is unfinished, so a promotion would leave it empty"
            ));
        }
        let after = self.0.remove(&directory).filter(|scan| scan.snapshot == snapshot).map(|scan| scan.after);
        let (lost, next) = report.lost_files(&cairn_core_catalog::as_root(), &path, after)?;
        if let Some(first) = lost.first() {
            return incomplete(format!(
                "the standby has lost the data of {path}{first}, and perhaps of other files"
            ));
        }
        let Some(after) = next else { return Ok(()) };
        self.0.insert(directory, Scan { snapshot: snapshot.into(), after, expires: now + SCAN_EXPIRY });
        Err(MasterError::Busy(format!(
            "some chunks have no connected replica, and the master is still checking whether {path} needs them"
        )))
    }
}
