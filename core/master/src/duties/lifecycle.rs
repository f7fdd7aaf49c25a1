//! The reports of S3 gateways on their lifecycle passes. The catalog lists where passes are expected. There,
//! a pass is due unless a gateway has told this leader otherwise.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::watch::{Sample, Work};
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::raft::RaftNode;
use cairn_core_catalog::command::Change;
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::time::Time;

/// Limits the times in a report.
const MAX_DELAY_MS: u64 = 24 * 3600 * 1000;

/// See [`cairn_core_types::message::MasterRequest::ReportLifecycle`].
pub(crate) struct LifecycleReport {
    pub(crate) path: String,
    pub(crate) due_in_ms: Option<u64>,
    pub(crate) pause_ms: u64,
    pub(crate) has_progressed: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Passes {
    due_at: Time,
    progress: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Lifecycles(BTreeMap<FileId, Passes>);

impl Lifecycles {
    /// A change that cannot be logged now is left to the gateway's next report.
    pub(crate) fn on_report(
        &mut self,
        cx: &Context,
        raft: &RaftNode,
        report: LifecycleReport,
        out: &mut Outbox,
    ) -> Result<(), MasterError> {
        let directory = cx.catalog.file_at(&report.path).ok_or(MasterError::NotFound(report.path))?;
        let pause_ms = report.due_in_ms.map(|_| report.pause_ms.min(MAX_DELAY_MS));
        let is_proposed = |change: &Change| matches!(change, Change::SetLifecycle { directory: other, .. } if *other == directory);
        if pause_ms != cx.catalog.lifecycle_pause_ms(directory)
            && cx.catalog.rules().level >= levels::WATCHED_DUTIES
            && !cx.log.is_full()
            && !raft.proposes(is_proposed)
        {
            let change = Change::SetLifecycle { directory, pause_ms };
            cx.catalog.check(&change)?;
            out.propose(change);
        }
        if let Some(due_in_ms) = report.due_in_ms {
            let passes = self.0.entry(directory).or_default();
            passes.due_at = cx.now + ms(due_in_ms.min(MAX_DELAY_MS));
            passes.progress += u64::from(report.has_progressed);
        }
        Ok(())
    }

    pub(super) fn samples(&mut self, cx: &Context) -> Vec<(FileId, Sample)> {
        self.0.retain(|directory, _| cx.catalog.lifecycle_pause_ms(*directory).is_some());
        let sample = |(directory, pause_ms)| {
            let Passes { due_at, progress } = self.0.get(&directory).copied().unwrap_or_default();
            (directory, Sample { work: Work::due_if(cx.now >= due_at), progress, pause: ms(pause_ms) })
        };
        cx.catalog.lifecycles().map(sample).collect()
    }
}
