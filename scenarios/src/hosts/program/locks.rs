//! Programs lock files with `flock`, and compete for those locks.

use cairn_core::time::Span;

use super::{Claim, Handle};
use crate::hosts::Hosts;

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
        let is_granted =
            |claims: &[Claim], id| claims.iter().any(|claim| claim.handle == id && claim.is_granted);
        let other = (host + 1) % self.hosts.len();
        let world = self.cluster.world.clone();
        self.lock(host, handle).await?;
        let until = world.now() + Span::from_ms(self.cluster.shape.master.upload_expiry_ms + 1_000);
        if !is_granted(&self.claims, handle.id) || until > self.until || !self.is_available(other)? {
            return Ok(());
        }
        if self.hosts[other].mount.find_by_number(handle.number).await.is_err()
            || !self.open(other, handle.node()).await?
        {
            return Ok(());
        }
        let Some(other_handle) = self.hosts[other].handles.last().copied() else { return Ok(()) };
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
        let Handle { id, tag, .. } = handle;
        if !self.flush(host, handle.node()).await? {
            return Ok(());
        }
        if self.claims.iter().any(|claim| claim.handle == id) {
            let freed = self.hosts[host].mount.flock(handle.target(), false).await;
            self.release_claim(handle, freed.is_ok());
            return Ok(());
        }
        let taken = self.hosts[host].mount.flock(handle.target(), true).await;
        let is_claimed = self.claims.iter().any(|claim| claim.file == tag);
        match taken {
            Ok(false) if is_claimed => return Ok(()),
            Ok(false) => return Err(format!("{tag:?} is locked, but no host holds the lock")),
            Ok(true) => self
                .claims
                .iter_mut()
                .for_each(|other| other.is_taken_over |= other.is_granted && other.file == tag),
            Err(_) => {}
        }
        let is_granted = taken.is_ok();
        self.claims.push(Claim {
            file: tag,
            handle: id,
            is_granted,
            is_taken_over: false,
            is_doubtful: !is_granted,
        });
        if is_granted && self.check_attributes(host, handle, true).await? {
            self.hosts[host].fresh.insert(tag);
        }
        Ok(())
    }
}
