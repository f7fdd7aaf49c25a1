//! Runs defragmentation and compaction. The next comparison shows that users see no difference.

use std::sync::atomic::{AtomicU32, Ordering};

use cairn_core::client::compaction::{Cleaned, clean, gather};
use cairn_core::client::{Caller, ClientRequest, ClientResult};
use cairn_core::error::ClientError;
use cairn_core::message::MasterRequest;

use super::Library;

/// Chunks with at least this percentage of dead bytes are compacted.
const DEAD_PERCENT: u8 = 10;
/// A compactor keeps asking for work until all repairs have ended, which may be never during the faults.
const MAX_LISTINGS: u32 = 12;

struct Compactor {
    root: Library,
    listings: AtomicU32,
}

impl Caller for Compactor {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        let is_listing = matches!(request, ClientRequest::Master(MasterRequest::ListParts { .. }));
        if is_listing && self.listings.fetch_add(1, Ordering::Relaxed) >= MAX_LISTINGS {
            return Err(ClientError::Closed);
        }
        self.root.call(request).await
    }
}

pub(super) async fn compact(root: Library, keeps_old_chunks: bool) {
    let compactor = &Compactor { root, listings: AtomicU32::new(0) };
    // How much can be moved is not checked.
    let _ = gather(compactor, None, 0, keeps_old_chunks, &mut Cleaned::default()).await;
    let _ = clean(compactor, DEAD_PERCENT, u64::MAX, keeps_old_chunks).await;
}
