//! Checks the guarantees of a write-back mount: changes confirmed by `fsync` persist, and after a loss no
//! change or sync succeeds until an operator acknowledges it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::client::Client;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::master::Master;
use cairn_core::mount::DelegationCall;
use cairn_core::mount::write_path::{FileCall, Target};

use super::Hosts;
use super::model::Tag;
use crate::cluster::root;

/// The changes that a host's programs have made to files, by their call numbers.
#[derive(Default)]
pub(super) struct Changes {
    /// Whether the mount has enabled delegations, and how many losses it has had.
    uses_delegations: bool,
    losses: u64,
    /// The mount had lost changes before the current call began, and no operator has acknowledged that.
    pub(super) is_fenced: bool,
    /// Changes since the file's last successful or definitely failed sync.
    unsynced: BTreeMap<Tag, Vec<usize>>,
    /// Changes since the file was opened.
    since_open: BTreeMap<Tag, Vec<usize>>,
    /// Files that were open during a loss.
    open_during_loss: BTreeSet<Tag>,
}

impl Changes {
    /// Forgets a file whose last handle was closed.
    pub(super) fn closed(&mut self, file: Tag) {
        self.since_open.remove(&file);
        self.open_during_loss.remove(&file);
    }
}

impl Hosts {
    /// Updates the model with the fate of each host's unsent changes. Returns whether `current_host` has
    /// unsent changes now.
    pub(super) fn update_delegation_state(&mut self, current_host: usize) -> Result<bool, String> {
        for (name, revoked_at) in self.revocations.take_replays() {
            let host = self.clients.iter().position(|client| client.name() == name);
            host.into_iter().for_each(|host| self.oracle.on_replay(host, revoked_at));
        }
        let mut is_unsent = false;
        for host in 0..self.hosts.len() {
            let state = self.cluster.world.inspect(self.clients[host].name(), Client::unsent);
            let Some((steps, losses)) = state.filter(|_| !self.has_died(host)) else {
                self.oracle.on_queue_empty(host, true)?;
                continue;
            };
            let changes = &mut self.hosts[host].changes;
            let is_lost = std::mem::replace(&mut changes.losses, losses) < losses;
            if is_lost {
                changes.open_during_loss.extend(changes.since_open.keys());
                self.hosts[host].changed_everywhere();
            }
            if is_lost || steps == 0 {
                self.oracle.on_queue_empty(host, is_lost)?;
            }
            is_unsent |= host == current_host && steps > 0;
        }
        Ok(is_unsent)
    }

    /// Does a mount's background work for delegations.
    pub(super) async fn maintain_delegations(&mut self, host: usize) -> Result<(), String> {
        self.hosts[host].mount.connect().await;
        if self.write_back[host] && !std::mem::replace(&mut self.hosts[host].changes.uses_delegations, true) {
            let begin = DelegationCall::Begin { host: format!("host{host}"), options: Default::default() };
            let _ = self.hosts[host].mount.delegations(begin).await;
        }
        self.update_delegation_state(host)?;
        if !self.has_unprocessed_loss(host) && !self.rng.chance(1, 8) {
            return Ok(());
        }
        self.hosts[host].changes.is_fenced |= self.has_unprocessed_loss(host);
        self.write_behind_loss(host).await?;
        self.hosts[host].mount.losses = self.hosts[host].changes.losses;
        self.hosts[host].mount.poll_queue().await;
        Ok(())
    }

    /// Acknowledges a loss at a random time, as an operator would.
    pub(super) async fn acknowledge_loss(&mut self, host: usize) {
        if self.hosts[host].changes.is_fenced && self.rng.chance(1, 4) {
            let is_acknowledged =
                self.hosts[host].mount.delegations(DelegationCall::Acknowledge).await.is_ok();
            let changes = &mut self.hosts[host].changes;
            changes.is_fenced = !is_acknowledged;
            changes.unsynced.clear();
        }
    }

    /// Returns whether the mount has not yet processed a loss, and so may show lengths that no longer exist.
    pub(super) fn has_unprocessed_loss(&self, host: usize) -> bool {
        self.hosts[host].mount.losses < self.hosts[host].changes.losses
    }

    /// Lets programs that are unaware of a loss append to their files.
    async fn write_behind_loss(&mut self, host: usize) -> Result<(), String> {
        for file in std::mem::take(&mut self.hosts[host].changes.open_during_loss) {
            if self.write_and_flush(host, file).await? {
                let changes_since_open =
                    self.hosts[host].changes.since_open.get(&file).cloned().unwrap_or_default();
                self.oracle.on_synced(&changes_since_open[..changes_since_open.len().saturating_sub(1)])?;
            }
        }
        Ok(())
    }

    /// Records that the next call changes a file's contents.
    pub(super) fn note_change(&mut self, host: usize, file: Tag) {
        let Changes { unsynced, since_open, .. } = &mut self.hosts[host].changes;
        for changes_by_file in [unsynced, since_open] {
            changes_by_file.entry(file).or_default().push(self.oracle.next());
        }
    }

    /// Records that a clean stop has confirmed all of a host's changes as durable.
    pub(super) fn confirm_all_changes(&mut self, host: usize) -> Result<(), String> {
        let unsynced = std::mem::take(&mut self.hosts[host].changes.unsynced);
        self.oracle.on_synced(&unsynced.into_values().flatten().collect::<Vec<usize>>())
    }

    /// Completes an `fsync` after all data has been sent.
    pub(super) async fn sync(&mut self, host: usize, target: Target, file: Tag) -> Result<(), String> {
        let synced = self.hosts[host].mount.call(target, FileCall::Sync).await;
        self.update_delegation_state(host)?;
        if self.hosts[host].changes.is_fenced && synced.is_ok() {
            return Err(format!("a sync of {file:?} succeeded after an unacknowledged loss"));
        }
        if synced.is_ok() && self.shares_files {
            self.check_committed(host, target, file).await?;
        }
        let unsynced = &mut self.hosts[host].changes.unsynced;
        match synced {
            Ok(_) => self.oracle.on_synced(&unsynced.remove(&file).unwrap_or_default())?,
            Err(ClientError::Master(MasterError::Taken { .. })) => {
                unsynced.remove(&file);
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Checks that a master already has the file as the host sees it. A crash would reveal that only within
    /// milliseconds.
    async fn check_committed(&mut self, host: usize, target: Target, file: Tag) -> Result<(), String> {
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            if self.update_delegation_state(other)? {
                // Its queue may change the file at any moment.
                return Ok(());
            }
        }
        // A single master is its own leader while it still replays its log.
        let has_peers = self.cluster.shape.masters > 1;
        let stored = |master: &Master| {
            let status = master
                .catalog()
                .stat_file(&root(), target.file)
                .ok()
                .filter(|_| master.is_ready() || has_peers && master.raft_status().leader != 0)?;
            Some((status.length, status.modified_at()))
        };
        let master_attributes: Option<Vec<_>> =
            self.cluster.masters().iter().map(|name| self.cluster.inspect_master(name, stored)).collect();
        let master_attributes =
            master_attributes.unwrap_or_default().into_iter().flatten().collect::<Vec<_>>();
        if master_attributes.is_empty() || self.unsettled.contains(&file) || self.torn.contains(&file) {
            return Ok(());
        }
        match self.hosts[host].mount.stat(target.file.0).await {
            Ok(attributes) if !master_attributes.contains(&(attributes.length, attributes.modified)) => {
                Err(format!(
                    "a sync of {file:?} succeeded with {attributes:?}, but the masters had {master_attributes:?}"
                ))
            }
            _ => Ok(()),
        }
    }
}
