//! A program unpacks or rebuilds a small tree in one go, and a program on another host reads it right after.
//! The first is what delegations are for, and the second recalls them.

use cairn_core::time::{Span, Time};

use super::{CallResult, Hosts, to_call_result};

impl Hosts {
    pub(super) async fn unpack(&mut self, host: usize) -> Result<(), String> {
        let mut is_created = false;
        for _ in 0..4 {
            let (directory, name) = self.random_entry(host);
            if !is_created && self.find(host, directory, name).await?.is_err() {
                is_created = self.make(host, directory, name, true).await?;
            }
        }
        let Some(directory) = self.hosts[host].directories.last().copied().filter(|_| is_created) else {
            return Ok(());
        };
        // No other host can know the inode number of a directory that has not been sent.
        self.unpacked = Some((host, (!self.update_delegation_state(host)?).then_some(directory)));
        for name in self.names.into_iter().take(1 + self.rng.below(2) as usize) {
            let is_created =
                !self.oracle.has_too_many_unknowns() && self.make(host, directory, name, false).await?;
            let Some(handle) = self.hosts[host].handles.last().copied().filter(|_| is_created) else {
                return Ok(());
            };
            for _ in 0..1 + self.rng.below(2) {
                if self.write_and_flush(host, handle.tag).await? && self.rng.chance(1, 4) {
                    self.sync(host, handle.target(), handle.tag).await?;
                }
            }
            if self.hosts[host].handles.iter().any(|open| open.id == handle.id) && self.rng.chance(1, 2) {
                match self.rng.below(3) {
                    0 => self.use_file(host, handle).await?,
                    1 => drop(self.check_attributes(host, handle).await?),
                    _ => self.sync(host, handle.target(), handle.tag).await?,
                }
            }
        }
        Ok(())
    }

    /// Mimics `make` in a directory with earlier build output: deletes existing names and creates missing
    /// ones, and then writes and inspects a file that was already open.
    pub(super) async fn rebuild(&mut self, host: usize) -> Result<(), String> {
        let (directory, _) = self.random_entry(host);
        let log = self.hosts[host].handles.first().copied();
        // No other host can know the inode number of a directory that has not been sent.
        self.unpacked = Some((host, (!self.update_delegation_state(host)?).then_some(directory)));
        for name in self.names.into_iter().cycle().take(4 + self.rng.below(3) as usize) {
            if self.oracle.has_too_many_unknowns() {
                return Ok(());
            }
            match self.find(host, directory, name).await? {
                Ok(node) => self.unlink(host, directory, name, node.is_directory()).await?,
                Err(_) => drop(self.make(host, directory, name, false).await?),
            }
        }
        match log {
            Some(log) if self.write_and_flush(host, log.tag).await? => {
                self.check_attributes(host, log).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Has another host enter the unpacked directory, whose inode number it knows from a listing of the
    /// parent. Then both hosts look again.
    pub(in crate::workloads::hosts) async fn follow_up(&mut self, until: Time) -> Result<(), String> {
        let Some((creator, Some(directory))) = self.unpacked.take().filter(|_| self.rng.chance(3, 4)) else {
            return Ok(());
        };
        let host = (creator + 1) % self.hosts.len();
        let world = self.cluster.world.clone();
        let name = self.names[self.rng.below(3) as usize];
        let mut looks_first = self.rng.chance(3, 4);
        while looks_first && world.now() < until && self.is_available(host)? {
            looks_first = to_call_result(&self.list(host, directory).await?, |_| CallResult::Done).is_none();
            world.sleep(Span::from_ms(50 * u64::from(looks_first))).await;
        }
        if world.now() >= until || self.oracle.has_too_many_unknowns() || !self.is_available(host)? {
            return Ok(());
        }
        self.make(host, directory, name, false).await?;
        if !self.has_died(creator) && world.is_up(self.clients[creator].name()) && self.rng.chance(1, 2) {
            // The host may still be partitioned.
            self.find(creator, directory, name).await.map(drop)?;
        }
        world.sleep(self.hosts[creator].away_until.since(world.now()) + Span::from_ms(1)).await;
        if self.is_available(creator)? {
            self.find(creator, directory, name).await.map(drop)?;
            let open = self.hosts[creator].handles.last().copied();
            if let Some(handle) = open.filter(|handle| {
                !self.hosts[creator].unsent_writes.contains_key(&handle.tag) && self.rng.chance(1, 2)
            }) {
                self.sync(creator, handle.target(), handle.tag).await?;
            }
        }
        Ok(())
    }
}
