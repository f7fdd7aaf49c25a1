//! Programs lock files with `flock`, and compete for those locks.

use cairn_core::error::ClientError;
use cairn_core::message::LockKind;
use cairn_core::time::Span;

use super::stop::RECOVERY_TIME;
use super::{Claim, Handle, is_log};
use crate::workload::perform::RequestResult;
use crate::workloads::hosts::Hosts;

/// For this long after its call has begun, a waiter surely has its place in the queue, and has not been
/// interrupted.
const QUEUED_TIME: Span = Span::from_ms(1_200);
const WAITER_TIMEOUT: Span = Span::from_ms(2_000);
const RETAKE_TIMEOUT: Span = Span::from_ms(100);

impl Hosts {
    pub(super) fn release_claim(&mut self, handle: Handle, is_certain: bool) {
        self.claims.retain_mut(|claim| {
            let is_of_handle = claim.handle == handle.id;
            claim.is_granted &= !is_of_handle;
            !(is_of_handle && is_certain && !claim.is_doubtful)
        });
    }

    /// Lets a program write under a lock that a program on another host has waited for, long enough for the
    /// first host's lock to expire without keep-alives.
    pub(super) async fn contend(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        let world = self.cluster.world.clone();
        self.lock(host, handle).await?;
        let until = world.now() + Span::from_ms(self.cluster.shape.master.upload_expiry_ms + 1_000);
        if until > self.until {
            return Ok(());
        }
        let Some((other, other_handle)) = self.open_elsewhere(host, handle).await? else { return Ok(()) };
        world.sleep(until.since(world.now())).await;
        if self.has_open_handle(other, other_handle)? {
            self.lock(other, other_handle).await?;
        }
        if self.has_open_handle(host, handle)? && self.write(host, handle).await? {
            self.flush(host, handle.node()).await?;
        }
        Ok(())
    }

    /// Returns whether a host is running and has this handle open.
    pub(super) fn has_open_handle(&mut self, host: usize, handle: Handle) -> Result<bool, String> {
        Ok(self.is_available(host)? && self.hosts[host].handles.iter().any(|open| open.id == handle.id))
    }

    /// Acquires a file's lock, or releases it if it is held.
    pub(super) async fn lock(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        if self.claims.iter().any(|claim| claim.handle == handle.id) {
            return self.unlock(host, handle).await.map(drop);
        }
        if !self.flush(host, handle.node()).await? {
            return Ok(());
        }
        let taken = self.hosts[host].mount.flock(handle.target(), LockKind::Exclusive, None).await;
        if taken == Ok(false) && !self.claims.iter().any(|claim| claim.file == handle.tag) {
            return Err(format!("{:?} is locked, but no host holds the lock", handle.tag));
        }
        self.record_locks(&[(handle, &taken)]);
        if taken == Ok(true) { self.read_under_lock(host, handle).await } else { Ok(()) }
    }

    fn is_granted(&self, handle: Handle) -> bool {
        self.claims.iter().any(|claim| claim.handle == handle.id && claim.is_granted)
    }

    /// Releases a lock, which must store what was written under it, also through a mapping. Returns whether
    /// that succeeded.
    async fn unlock(&mut self, host: usize, handle: Handle) -> Result<bool, String> {
        if self.is_granted(handle) && !is_log(handle.tag) && self.rng.chance(1, 2) {
            self.dirty_page(host, handle).await?;
        }
        // A failed flush closes the file.
        if !self.hosts[host].handles.iter().any(|open| open.id == handle.id) {
            return Ok(false);
        }
        let mount = &self.hosts[host].mount;
        let freed = mount.flock(handle.target(), LockKind::Free, None).await.map(drop);
        let is_freed = freed.is_ok();
        // The claim must still tell whether another host had acquired the lock before the data was stored.
        let is_stored = self.record_flush(host, handle.node(), freed).await?;
        self.release_claim(handle, is_freed);
        Ok(is_freed && is_stored)
    }

    /// Records the results of concurrent requests for one lock.
    fn record_locks(&mut self, results: &[(Handle, &RequestResult<bool>)]) {
        for (handle, _) in results.iter().filter(|(_, taken)| **taken == Ok(true)) {
            self.claims
                .iter_mut()
                .for_each(|other| other.is_taken_over |= other.is_granted && other.file == handle.tag);
        }
        for (handle, taken) in results.iter().filter(|(_, taken)| **taken != Ok(false)) {
            let is_granted = taken.is_ok();
            self.claims.push(Claim {
                file: handle.tag,
                handle: handle.id,
                is_granted,
                is_taken_over: false,
                is_doubtful: !is_granted,
            });
        }
    }

    /// Checks that a program that has just acquired a lock sees all earlier writes.
    async fn read_under_lock(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        if !self.check_attributes(host, handle).await? {
            return Ok(());
        }
        self.hosts[host].fresh.insert(handle.tag);
        self.read(host, handle).await
    }

    /// Opens a locked file on the next host.
    async fn open_elsewhere(
        &mut self,
        host: usize,
        handle: Handle,
    ) -> Result<Option<(usize, Handle)>, String> {
        let other = (host + 1) % self.hosts.len();
        let is_open = self.is_granted(handle)
            && self.is_available(other)?
            && self.hosts[other].mount.find_by_number(handle.number).await.is_ok()
            && self.open(other, handle.node()).await?;
        Ok(self.hosts[other].handles.last().filter(|_| is_open).map(|opened| (other, *opened)))
    }

    /// Lets a program on another host block on a lock. Its holder then releases it and at once asks for it
    /// again, which must not overtake the waiter.
    pub(super) async fn hand_over_lock(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        if !self.claims.iter().any(|claim| claim.handle == handle.id) {
            self.lock(host, handle).await?;
        }
        let Some((other, other_handle)) = self.open_elsewhere(host, handle).await? else { return Ok(()) };
        self.read(other, other_handle).await?;
        if other == host
            || !self.flush(other, other_handle.node()).await?
            || !self.has_open_handle(other, other_handle)?
            || !self.has_open_handle(host, handle)?
        {
            return Ok(());
        }
        let world = self.cluster.world.clone();
        let began = world.now();
        let mount = &self.hosts[other].mount;
        let polls = mount.queue_polls();
        let waiting =
            world.spawn(mount.flock(other_handle.target(), LockKind::Exclusive, Some(WAITER_TIMEOUT)));
        while self.hosts[other].mount.queue_polls() == polls && world.now() < began + QUEUED_TIME {
            world.sleep(Span::from_ms(5)).await;
        }
        let mut retaken = Ok(false);
        let is_queued = self.hosts[other].mount.queue_polls() > polls;
        if is_queued && self.unlock(host, handle).await? {
            retaken = self.hosts[host]
                .mount
                .flock(handle.target(), LockKind::Exclusive, Some(RETAKE_TIMEOUT))
                .await;
        }
        let is_undisturbed = self.is_calm
            && world.now() < began + QUEUED_TIME
            && self.disturbed_until.is_none_or(|until| until + RECOVERY_TIME < began);
        let taken = waiting.await.unwrap_or(Err(ClientError::Closed));
        if is_undisturbed && retaken == Ok(true) && taken == Ok(false) {
            return Err(format!(
                "the lock of {:?} was acquired again although host{other} was waiting for it",
                handle.tag
            ));
        }
        self.record_locks(&[(other_handle, &taken), (handle, &retaken)]);
        if taken == Ok(true) && self.has_open_handle(other, other_handle)? {
            self.read_under_lock(other, other_handle).await?;
        }
        Ok(())
    }
}
