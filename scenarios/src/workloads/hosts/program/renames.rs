//! Calls that give a file a new name: rename, exchange and link. The mount must store the file's buffered
//! writes first, so the model counts them as stored once such a call has succeeded.

use cairn_core::error::ClientError;

use super::{Call, CallResult, Hosts, Node, to_call_result};
use crate::workload::perform::RequestResult;

/// A name in a directory.
pub(super) type Place = (Node, &'static str);

impl Hosts {
    /// Renames a file or directory that was just looked up, exchanges it with another one, or links it.
    pub(super) async fn move_name(
        &mut self,
        host: usize,
        moved: Node,
        old: Place,
        new: Place,
    ) -> Result<(), String> {
        let lookup = self.find(host, new.0, new.1).await?;
        if to_call_result(&lookup, |_| CallResult::Done).is_none() {
            return Ok(());
        }
        let from = old.0.entry(old.1);
        let to = new.0.entry(new.1);
        let old_entry = (old.0.tag, old.1);
        let new_entry = (new.0.tag, new.1);
        let retains_open_files = self.retains(host, to);
        let mount = &self.hosts[host].mount;
        let mut published = vec![moved];
        let (call, outcome) =
            if mount.is_upgraded() && self.rng.chance(if lookup.is_ok() { 4 } else { 1 }, 10) {
                published.extend(lookup);
                (Call::Exchange(old_entry, new_entry), mount.exchange(from, to).await)
            } else if !moved.is_directory() && lookup.is_err() && self.rng.chance(1, 3) {
                (Call::Link(moved.tag, new_entry), mount.link(moved.number, to).await)
            } else {
                (Call::Move(old_entry, new_entry, retains_open_files), mount.rename(from, to).await)
            };
        for node in published {
            if let Some(sent) = self.flush_before(host, node, &outcome) {
                self.record_flush(host, node, sent).await?;
            }
        }
        self.record_call(host, call, to_call_result(&outcome, |()| CallResult::Done))
    }

    /// Returns the outcome of storing a file's buffered writes before a call with this outcome, unless the
    /// call failed before that.
    fn flush_before(
        &self,
        host: usize,
        node: Node,
        outcome: &RequestResult<()>,
    ) -> Option<RequestResult<()>> {
        let is_unknown = to_call_result(outcome, |()| CallResult::Done).is_none();
        match self.hosts[host].mount.take_published(node.number) {
            None => outcome.is_ok().then_some(Ok(())),
            // The queue that has taken the writes may have been lost during the call.
            Some(Ok(())) if is_unknown && self.write_back[host] => Some(Err(ClientError::Closed)),
            sent => sent,
        }
    }
}
