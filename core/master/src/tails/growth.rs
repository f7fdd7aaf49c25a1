//! Tells change feeds about append logs that grow. Appends bypass the master, so it polls the primaries.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::context::Context;
use crate::context::outbox::Outbox;
use cairn_core_catalog::command::Change;
use cairn_core_catalog::{Chunk, Owner};
use cairn_core_types::id::FileId;
use cairn_core_types::limits::Limit;
use cairn_core_types::time::{Span, Time};

const POLL_INTERVAL: Span = Span::from_ms(2_000);
const MAX_FILES_PER_RECORD: Limit<usize> = Limit::new("tails.files_per_record", 1_000, 1);

/// A new leader knows no lengths, so it reports each tail that has data, and no growth is lost in a failover.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Growth {
    unreported: BTreeSet<FileId>,
    /// Whether the present scan of the tails polls those below feeds.
    is_polling: bool,
    next_poll: Time,
}

impl Growth {
    pub(super) fn must_poll(&self, cx: &Context, file: FileId) -> bool {
        self.is_polling && cx.catalog.is_in_feed(file)
    }

    pub(super) fn on_grown(&mut self, cx: &Context, tail: &Chunk) {
        if let Owner::File(file) = tail.owner
            && cx.catalog.is_in_feed(file)
        {
            self.unreported.insert(file);
        }
    }

    /// Logs at most one event per log and interval, however often readers ask for its length.
    pub(super) fn on_scan_ended(&mut self, cx: &Context, out: &mut Outbox) {
        self.is_polling = cx.now >= self.next_poll;
        if !self.is_polling {
            return;
        }
        self.next_poll = cx.now + POLL_INTERVAL;
        if !cx.log.is_full() {
            let files = Vec::from_iter(core::mem::take(&mut self.unreported));
            for files in files.chunks(MAX_FILES_PER_RECORD.get()) {
                out.propose(Change::ReportGrowth { files: files.into() });
            }
        }
    }
}
