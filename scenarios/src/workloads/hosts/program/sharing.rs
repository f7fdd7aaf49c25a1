//! Programs on all hosts use the same two files, so that each finds the others' changes in its caches and
//! delegations.

use super::{Handle, Hosts, ROOT_NODE};

impl Hosts {
    pub(super) async fn use_shared_file(&mut self, host: usize) -> Result<(), String> {
        let Some(handle) = self.hosts[host].handles.last().copied().filter(|_| self.rng.chance(5, 6)) else {
            return self.open_shared_file(host).await;
        };
        match self.cluster.shape.mix.roll(&mut self.rng, 8) {
            0 if self.write_back[host] => self.change_under_delegation(host, handle).await,
            1 | 2 => self.write_and_flush(host, handle.tag).await.map(drop),
            _ => self.use_file(host, handle).await,
        }
    }

    async fn open_shared_file(&mut self, host: usize) -> Result<(), String> {
        let name = self.names[if self.rng.chance(3, 4) { 0 } else { 2 }];
        let Ok(node) = self.find(host, ROOT_NODE, name).await? else {
            return self.make(host, ROOT_NODE, name, false).await.map(drop);
        };
        if !self.open(host, node).await? {
            return Ok(());
        }
        match self.hosts[host].handles.last().copied() {
            Some(handle) => self.read(host, handle).await,
            None => Ok(()),
        }
    }

    /// Earns a delegation on the directory with a temporary file, and then changes a file that was there
    /// before.
    async fn change_under_delegation(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        let temporary = self.names[1];
        for _ in 0..2 {
            if self.oracle.has_too_many_unknowns() {
                return Ok(());
            }
            if self.make(host, ROOT_NODE, temporary, false).await?
                && let Some(created) = self.hosts[host].handles.last().copied()
            {
                self.close(host, created).await?;
            }
            self.unlink(host, ROOT_NODE, temporary, false).await?;
        }
        if self.rng.chance(1, 2) {
            self.write_and_flush(host, handle.tag).await?;
        } else if self.has_open_handle(host, handle)? {
            self.touch(host, handle).await?;
        }
        if self.has_open_handle(host, handle)? && self.flush(host, handle.node()).await? {
            self.sync(host, handle.target(), handle.tag).await?;
        }
        Ok(())
    }
}
