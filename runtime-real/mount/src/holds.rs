//! Tells the master which files are open here, so that they stay usable when they are deleted or their
//! permissions change.
//!
//! Most files are closed within moments, so a file is held only once it has been open for a while, in a batch
//! with others. A deleted file is retained long enough to cover that delay.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::{ClientError, Cluster, FileId, Identity, MasterError, MasterRequest, Result};
use cairn_core_mount::SavedHolder;
use cairn_core_types::message::{Hold, MasterReply};

use crate::files::Files;
use crate::locks::KEEPALIVE_INTERVAL;
use crate::{Ended, Masters};

/// How long a file is open before it is held.
const HOLD_DELAY: Duration = Duration::from_secs(1);
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// The most files that one request may hold, and the most that it may release.
const BATCH: usize = 1_000;

#[derive(Debug)]
pub(crate) struct Holds {
    files: Arc<Files>,
    /// A hold serves the user who took it, so each has a holder.
    holders: tokio::sync::Mutex<Vec<Holder>>,
}

#[derive(Debug)]
struct Holder {
    cluster: Cluster,
    /// The pack whose end releases the holds, and when it was last renewed.
    pack: Option<(FileId, Instant)>,
    /// Whether each file was requested for writing, or `None` if the response is missing. A refused file
    /// stays here too, so that it is not requested again.
    requested: HashMap<FileId, Option<bool>>,
}

/// How one user has a file open.
#[derive(Clone, Copy, Default)]
struct Use {
    is_writable: bool,
    is_due: bool,
}

impl Holds {
    pub(crate) fn new(files: Arc<Files>) -> Holds {
        Holds { files, holders: Default::default() }
    }

    /// Keeps the holds up to date until the mount ends.
    pub(crate) async fn maintain(self: Arc<Self>, masters: Arc<Masters>, mut ended: Ended) {
        // The value of `Files::changes` at which all open files were held. Until it changes, renewals suffice.
        let mut settled_at = None;
        while tokio::time::timeout(UPDATE_INTERVAL, ended.wait_for(Option::is_some)).await.is_err() {
            let changes = self.files.changes();
            if !masters.support_all_features() || settled_at == Some(changes) && self.renew().await.is_ok() {
                continue;
            }
            let updated = self.update(HOLD_DELAY).await;
            settled_at = matches!(updated, Ok(true)).then_some(changes);
            if let Err(error) = updated {
                tracing::warn!("cannot tell the master which files are open: {error}");
            }
        }
    }

    async fn renew(&self) -> Result<()> {
        for holder in self.holders.lock().await.iter_mut() {
            holder.renew().await?;
        }
        Ok(())
    }

    /// Holds all open files now, before a change that could take away the right to do so.
    pub(crate) async fn hold_all(&self) -> Result<()> {
        self.update(Duration::ZERO).await.map(drop)
    }

    /// Passes the holds on to a successor. With `should_hold_all`, first holds the files that were just opened.
    pub(crate) async fn save(&self, should_hold_all: bool) -> Vec<SavedHolder> {
        if should_hold_all && let Err(error) = self.hold_all().await {
            tracing::warn!("cannot tell the master which files are open: {error}");
        }
        let saved = |holder: &Holder| {
            let requested =
                holder.requested.iter().map(|(file, is_writable)| (*file, *is_writable)).collect();
            Some(SavedHolder { identity: holder.cluster.identity(), pack: holder.pack?.0, requested })
        };
        self.holders.lock().await.iter().filter_map(saved).collect()
    }

    /// Takes over a predecessor's holds. The next update renews them, or takes them again if they have expired.
    pub(crate) async fn restore(&self, cluster: &Cluster, saved: Vec<SavedHolder>) {
        let due = Instant::now().checked_sub(KEEPALIVE_INTERVAL).unwrap_or_else(Instant::now);
        self.holders.lock().await.extend(saved.into_iter().map(
            |SavedHolder { identity, pack, requested }| Holder {
                cluster: cluster.with_identity(identity),
                pack: Some((pack, due)),
                requested: requested.into_iter().collect(),
            },
        ));
    }

    /// Returns whether nothing is left to hold or to expire later.
    async fn update(&self, delay: Duration) -> Result<bool> {
        let mut holders = self.holders.lock().await;
        let mut open: Vec<(Identity, HashMap<FileId, Use>)> =
            holders.iter().map(|holder| (holder.cluster.identity(), HashMap::new())).collect();
        for handle in self.files.handles() {
            let file = FileId(handle.file.number);
            let identity = handle.file.cluster.identity();
            // Files in snapshots cannot be held.
            if file.of_present() != file {
                continue;
            }
            let index = open.iter().position(|(other, _)| *other == identity).unwrap_or_else(|| {
                let cluster = handle.file.cluster.clone();
                holders.push(Holder { cluster, pack: None, requested: HashMap::new() });
                open.push((identity, HashMap::new()));
                open.len() - 1
            });
            let usage = open[index].1.entry(file).or_default();
            usage.is_writable |= handle.open_mode.writes;
            usage.is_due |= handle.opened.elapsed() >= delay;
        }
        let mut updated = Ok(());
        for (holder, (_, files)) in holders.iter_mut().zip(&open) {
            let mut result = holder.update(files).await;
            if let Err(ClientError::Master(MasterError::UploadGone(_))) = result {
                // The master has not heard from this host for too long, and has released everything.
                (holder.pack, holder.requested) = Default::default();
                result = holder.update(files).await;
            }
            updated = updated.and(result);
        }
        // An idle pack is reused for a while, and then left to expire.
        holders.retain(|holder| {
            !holder.requested.is_empty()
                || holder.pack.is_some_and(|(_, at)| at.elapsed() < 3 * KEEPALIVE_INTERVAL)
        });
        let are_all_due = open.iter().flat_map(|(_, files)| files.values()).all(|usage| usage.is_due);
        updated.map(|()| are_all_due && holders.iter().all(|holder| !holder.requested.is_empty()))
    }
}

impl Holder {
    async fn update(&mut self, open: &HashMap<FileId, Use>) -> Result<()> {
        let is_needed = |file: &FileId, usage: &Use| match self.requested.get(file) {
            Some(Some(is_writable)) => usage.is_writable && !is_writable,
            Some(None) => true,
            None => usage.is_due,
        };
        let mut hold: Vec<Hold> = open
            .iter()
            .filter(|(file, usage)| is_needed(file, usage))
            .map(|(file, usage)| Hold { file: *file, is_writable: usage.is_writable })
            .collect();
        let mut release: Vec<FileId> =
            self.requested.keys().filter(|file| !open.contains_key(file)).copied().collect();
        while !hold.is_empty() || !release.is_empty() {
            let hold = hold.split_off(hold.len().saturating_sub(BATCH));
            self.send(hold, release.split_off(release.len().saturating_sub(BATCH))).await?;
        }
        self.renew().await
    }

    async fn renew(&mut self) -> Result<()> {
        if let Some((holder, renewed)) = self.pack
            && !self.requested.is_empty()
            && renewed.elapsed() >= KEEPALIVE_INTERVAL
        {
            self.cluster.renew_holder(holder).await?;
            self.pack = Some((holder, Instant::now()));
        }
        Ok(())
    }

    async fn send(&mut self, hold: Vec<Hold>, release: Vec<FileId>) -> Result<()> {
        let (holder, _) = match self.pack {
            Some(pack) => pack,
            None => *self.pack.insert((self.cluster.begin_holder().await?, Instant::now())),
        };
        let files = hold.iter().map(|hold| &hold.file).chain(&release);
        self.requested.extend(files.map(|file| (*file, None)));
        let request = MasterRequest::HoldFiles { holder, hold: hold.clone(), release: release.clone() };
        if let MasterReply::Held { refused } = self.cluster.master(request).await? {
            refused.iter().for_each(|file| tracing::debug!("the master refused to hold the open {file}"));
        }
        self.pack = Some((holder, Instant::now()));
        self.requested.extend(hold.iter().map(|hold| (hold.file, Some(hold.is_writable))));
        for file in &release {
            self.requested.remove(file);
        }
        Ok(())
    }
}
