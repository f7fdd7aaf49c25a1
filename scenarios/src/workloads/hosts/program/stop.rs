//! An operator stops a mount cleanly, usually while it has buffered writes or queued changes. A stop that
//! reports success must have stored all of them.

use cairn_core::mount::DelegationCall;
use cairn_core::time::Span;

use super::Hosts;

/// A host's or the masters' fault has no more effects this long after it has ended.
pub(super) const RECOVERY_TIME: Span = Span::from_ms(15_000);

impl Hosts {
    /// Decides whether to stop a host's mount now.
    pub(in crate::workloads::hosts) fn is_stop_due(&mut self, host: usize) -> Result<bool, String> {
        Ok(self.stops_mounts && self.is_available(host)? && {
            let one_in = if self.has_queued_work(host)? { 5 } else { 40 };
            self.rng.chance(1, one_in) && !self.oracle.has_too_many_unknowns()
        })
    }

    fn has_queued_work(&mut self, host: usize) -> Result<bool, String> {
        Ok(self.update_delegation_state(host)? || !self.hosts[host].unsent_writes.is_empty())
    }

    /// Makes the calls of an unmount, and then ends the mount's process and starts a new one.
    pub(in crate::workloads::hosts) async fn stop(&mut self, host: usize) -> Result<(), String> {
        self.maintain_delegations(host).await?;
        self.abandon_stale(host).await;
        if self.has_queued_work(host)? {
            self.cluster.injected.record("mount-stop");
        }
        self.cluster.world.note(format_args!("host{host} stops its mount"));
        let _ = self.hosts[host].mount.delegations(DelegationCall::Stop).await;
        for handle in self.hosts[host].handles.clone() {
            if !self.oracle.has_too_many_unknowns() {
                self.flush(host, handle.node()).await?;
            }
        }
        let flushed = self.hosts[host].mount.delegations(DelegationCall::Settle(None)).await;
        let is_unsent = self.update_delegation_state(host)?;
        let has_loss = self.hosts[host].changes.is_fenced || self.has_unprocessed_loss(host);
        match flushed {
            Ok(_) if has_loss => return Err("a stop succeeded after an unacknowledged loss".to_owned()),
            Ok(_) if is_unsent => return Err("a stop succeeded with changes still queued".to_owned()),
            Ok(_) => self.confirm_all_changes(host)?,
            Err(error) if !has_loss && self.is_undisturbed() => {
                return Err(format!("a stop failed in a healthy cluster: {error}"));
            }
            Err(_) => {}
        }
        let _ = self.hosts[host].mount.delegations(DelegationCall::End).await;
        self.reboot(host)
    }

    pub(super) fn is_undisturbed(&self) -> bool {
        self.is_alone
            && self.disturbed_until.is_none_or(|until| self.cluster.world.now() > until + RECOVERY_TIME)
    }
}
