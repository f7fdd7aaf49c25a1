//! Tells the master which files are open here, so that they stay usable when they are deleted or their
//! permissions change.
//!
//! Most files are closed within moments, so a file is held only once it has been open for a while, in a batch
//! with others. A deleted file is retained long enough to cover that delay.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use cairn_core_client::{Caller, ClientRequest, ClientResponse};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{Durability, FileId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{Hold, Identity, Lock, MasterReply, MasterRequest, StorageOptions};
use cairn_core_types::time::{Span, Time};

use crate::SavedHolder;
use crate::calls::{Response, is_in_snapshot};

/// How long a file is open before it is held.
pub const HOLD_DELAY: Span = Span::from_ms(1_000);
/// How often the runtime updates the holds.
pub const HOLD_INTERVAL: Span = Span::from_ms(500);
/// The most files that one request may hold, and the most that it may release.
const BATCH: Limit<usize> = Limit::new("holds.batch", 1_000, 1);

/// A handle of an open file.
#[derive(Clone, Debug)]
pub struct OpenUse {
    /// The file.
    pub file: FileId,
    /// The identity under which the handle reads and writes.
    pub identity: Identity,
    /// It was opened for writing.
    pub is_writable: bool,
    /// It must be held now.
    pub is_due: bool,
}

/// The holds of a mount.
#[derive(Debug)]
pub struct Holds {
    /// A hold serves the user who took it, so each has a holder.
    holders: Vec<Holder>,
    keepalive_interval: Span,
}

#[derive(Debug)]
struct Holder {
    identity: Identity,
    /// The pack whose end releases the holds.
    pack: Option<FileId>,
    renewal_due: Time,
    /// Whether each file was requested for writing, or `None` if the response is missing. A refused file
    /// stays here too, so that it is not requested again.
    requested: BTreeMap<FileId, Option<bool>>,
}

/// How one user has a file open.
#[derive(Clone, Copy, Default)]
struct Use {
    is_writable: bool,
    is_due: bool,
}

impl Holds {
    /// Creates the holds of a mount that renews them at this interval.
    pub fn new(keepalive_interval: Span) -> Holds {
        Holds { holders: Vec::new(), keepalive_interval }
    }

    /// Returns the state for a successor.
    pub fn save(&self) -> Vec<SavedHolder> {
        let saved = |holder: &Holder| {
            let requested = holder.requested.clone().into_iter().collect();
            Some(SavedHolder { identity: holder.identity.clone(), pack: holder.pack?, requested })
        };
        self.holders.iter().filter_map(saved).collect()
    }

    /// Takes over a predecessor's holds. The next update renews them, or takes them again if they have
    /// expired.
    pub fn restore(&mut self, saved: Vec<SavedHolder>) {
        self.holders.extend(saved.into_iter().map(|SavedHolder { identity, pack, requested }| Holder {
            identity,
            pack: Some(pack),
            renewal_due: Time::ZERO,
            requested: requested.into_iter().collect(),
        }));
    }

    /// Keeps the holds from expiring.
    pub async fn renew(&mut self, client: &impl Caller, now: Time) -> Response<()> {
        for holder in &mut self.holders {
            holder.renew(client, now, now + self.keepalive_interval).await?;
        }
        Ok(())
    }

    /// Holds the open files that are due, and releases the closed ones. Returns whether renewals suffice
    /// until the open files change.
    pub async fn update(&mut self, client: &impl Caller, now: Time, handles: Vec<OpenUse>) -> Response<bool> {
        let mut open: Vec<BTreeMap<FileId, Use>> = self.holders.iter().map(|_| BTreeMap::new()).collect();
        // Files in snapshots cannot be held.
        for handle in handles.into_iter().filter(|handle| !is_in_snapshot(handle.file)) {
            let index = self.holders.iter().position(|holder| holder.identity == handle.identity);
            let index = index.unwrap_or_else(|| {
                let identity = handle.identity;
                self.holders.push(Holder {
                    identity,
                    pack: None,
                    renewal_due: now,
                    requested: BTreeMap::new(),
                });
                open.push(BTreeMap::new());
                open.len() - 1
            });
            let usage = open[index].entry(handle.file).or_default();
            usage.is_writable |= handle.is_writable;
            usage.is_due |= handle.is_due;
        }
        let next_renewal = now + self.keepalive_interval;
        let mut updated = Ok(());
        for (holder, files) in self.holders.iter_mut().zip(&open) {
            let mut result = holder.update(client, files, now, next_renewal).await;
            if let Err(ClientError::Master(MasterError::UploadGone(_))) = result {
                // The master has not heard from this host for too long, and has released everything.
                holder.pack = None;
                holder.requested.clear();
                result = holder.update(client, files, now, next_renewal).await;
            }
            updated = updated.and(result);
        }
        // An idle pack is reused for a while, and then left to expire.
        let idle_time = Span(2 * self.keepalive_interval.0);
        self.holders.retain(|holder| {
            !holder.requested.is_empty() || holder.pack.is_some() && now < holder.renewal_due + idle_time
        });
        let are_all_due = open.iter().flat_map(BTreeMap::values).all(|usage| usage.is_due);
        updated.map(|()| are_all_due && self.holders.iter().all(|holder| !holder.requested.is_empty()))
    }
}

impl Holder {
    async fn request(&self, client: &impl Caller, request: MasterRequest) -> Response<ClientResponse> {
        let request = Box::new(ClientRequest::Master(request));
        client.call(ClientRequest::As { identity: self.identity.clone(), request }).await
    }

    async fn update(
        &mut self,
        client: &impl Caller,
        open: &BTreeMap<FileId, Use>,
        now: Time,
        next_renewal: Time,
    ) -> Response<()> {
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
            let hold = hold.split_off(hold.len().saturating_sub(BATCH.get()));
            self.send(client, hold, release.split_off(release.len().saturating_sub(BATCH.get()))).await?;
            self.renewal_due = next_renewal;
        }
        self.renew(client, now, next_renewal).await
    }

    async fn renew(&mut self, client: &impl Caller, now: Time, next_renewal: Time) -> Response<()> {
        if let Some(holder) = self.pack
            && !self.requested.is_empty()
            && now >= self.renewal_due
        {
            // Any request that names the pack renews it, and this one writes no log record.
            self.request(client, MasterRequest::TestLock { holder, file: holder, lock: Lock::default() })
                .await?;
            self.renewal_due = next_renewal;
        }
        Ok(())
    }

    async fn send(&mut self, client: &impl Caller, hold: Vec<Hold>, release: Vec<FileId>) -> Response<()> {
        let holder = match self.pack {
            Some(pack) => pack,
            None => {
                let options = StorageOptions { durability: Durability::Sync, ..StorageOptions::default() };
                match self.request(client, MasterRequest::BeginPack { options }).await? {
                    ClientResponse::Master(MasterReply::Pack(pack)) => *self.pack.insert(pack.file),
                    _ => return Err(crate::calls::unexpected()),
                }
            }
        };
        let files = hold.iter().map(|hold| &hold.file).chain(&release);
        self.requested.extend(files.map(|file| (*file, None)));
        self.request(
            client,
            MasterRequest::HoldFiles { holder, hold: hold.clone(), release: release.clone() },
        )
        .await?;
        self.requested.extend(hold.iter().map(|hold| (hold.file, Some(hold.is_writable))));
        for file in &release {
            self.requested.remove(file);
        }
        Ok(())
    }
}
