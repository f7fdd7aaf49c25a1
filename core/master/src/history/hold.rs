//! After `--accept-backup` the master keeps the replicas of older chunks for a while, in case the other
//! masters are still running.

use alloc::format;

use crate::context::Context;
use crate::context::outbox::Outbox;
use cairn_core_types::id::ChunkId;
use cairn_core_types::machine::Level;
use cairn_core_types::time::UnixMs;

/// Until when the replicas of chunks from before `--accept-backup` are kept, if that time has not passed.
fn hold_ends(cx: &Context) -> Option<UnixMs> {
    let hold = cx.config.accept_backup_hold_ms;
    let until = UnixMs(cx.catalog.left_group_at()?.0.saturating_add(hold));
    (hold > 0 && cx.wall.at(cx.now) < until).then_some(until)
}

/// Whether the replicas of chunks from before `--accept-backup` are still kept.
pub(crate) fn holds_older_replicas(cx: &Context) -> bool {
    hold_ends(cx).is_some()
}

/// Returns whether all replicas of a chunk must be retained, because the masters that were declared lost may
/// still need them.
pub(crate) fn is_held(cx: &Context, chunk: ChunkId) -> bool {
    holds_older_replicas(cx) && cx.catalog.predates_accepted_backup(chunk)
}

/// Tells the operator why deleting older files frees no space.
pub(crate) fn announce_hold(cx: &Context, out: &mut Outbox) {
    if let Some(until) = hold_ends(cx) {
        let text = format!(
            "chunks from before --accept-backup are not deleted until {until}, in case the other masters are still running. If they are \
                 lost, set accept_backup_hold_ms to 0 to free the space earlier"
        );
        out.note(Level::Info, text);
    }
}
