//! Watches the masters' catalogs for revoked delegations and for replays, which the hosts themselves cannot
//! always tell.
//!
//! In a run without other faults, the delegation of a healthy mount must never be revoked, however long the
//! master stalls. In every run, a revocation must keep the holder, because its mount cannot replay its queue
//! otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::error::{MasterError, Reason};
use cairn_core::id::{ClusterId, FileId};
use cairn_core::master::{Master, levels};
use cairn_core::message::{MasterReply, MasterRequest, Message};
use cairn_core::time::{Time, UnixMs};

use crate::cluster::{Cluster, lock};
use crate::violation::Violations;

#[derive(Clone, Default)]
pub(super) struct Revocations(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    holders: BTreeMap<FileId, Holder>,
    /// Holders whose mounts know of them. A mount that missed the master's response never renews its holder.
    renewed: BTreeSet<FileId>,
    /// Packs, including holders, that a client has asked to end.
    returned: BTreeSet<FileId>,
    /// For each host, until when it was last dead, frozen or cut off.
    faulty_until: BTreeMap<String, Time>,
    /// The number of the oracle's next call.
    call: usize,
    /// Hosts that have replayed changes since the last call of `take_replays`, and the calls during which
    /// they were revoked.
    replays: Vec<(String, usize)>,
}

struct Holder {
    host: String,
    since: Time,
    done: u64,
    revoked_at: Option<usize>,
    /// Whether the log's feature level has allowed a replay since the holder began.
    may_replay: bool,
}

/// The holders in a serving master's catalog after its previous input.
#[derive(Default)]
struct Listed {
    /// The cluster, and when its log was last accepted with `--accept-backup`.
    history: Option<(ClusterId, Option<UnixMs>)>,
    holders: Vec<FileId>,
}

impl Revocations {
    /// `is_calm`: the plan has no faults besides those of the hosts.
    pub(super) fn watch(cluster: &Cluster, violations: &Violations, is_calm: bool) -> Revocations {
        let revocations = Revocations::default();
        let state_handle = revocations.0.clone();
        let violations_handle = violations.clone();
        cluster.world.observe_master(move |now, master| {
            let State { holders, renewed, faulty_until, call, replays, .. } = &mut *lock(&state_handle);
            for status in master.catalog().holders() {
                let new = || Holder {
                    host: status.host.to_owned(),
                    since: now,
                    done: 0,
                    revoked_at: None,
                    may_replay: master.catalog().rules().level >= levels::DELEGATION_REPLAY,
                };
                let holder = holders.entry(status.holder).or_insert_with(new);
                if status.is_revoked && holder.revoked_at.is_none() {
                    holder.revoked_at = Some(*call);
                    let is_healthy = faulty_until.get(&holder.host).is_none_or(|until| *until < holder.since);
                    if is_calm && is_healthy && renewed.contains(&status.holder) {
                        violations_handle.add(
                            super::NAME,
                            format!(
                                "the master revoked the delegation of {}, which was healthy",
                                holder.host
                            ),
                        );
                    }
                }
                if status.done > holder.done {
                    holder.done = status.done;
                    replays.extend(holder.revoked_at.map(|at| (holder.host.clone(), at)));
                }
            }
        });
        let state_handle = revocations.0.clone();
        let violations_handle = violations.clone();
        cluster.world.observe_messages(move |_, _, to, message| match message {
            Message::MasterRequest { body: MasterRequest::Renew { holder }, .. } => {
                lock(&state_handle).renewed.insert(*holder);
            }
            Message::MasterRequest { body: MasterRequest::EndPack { pack }, .. } => {
                lock(&state_handle).returned.insert(*pack);
            }
            // Only a revocation, or the end of the pack with its data, can make an acknowledged change fail.
            // A quota never can.
            Message::MasterReply { result: Ok(MasterReply::Changed(changed)), .. } => {
                let Some(refusal) =
                    changed.refusal.as_ref().filter(|reason| !matches!(reason, MasterError::UploadGone(_)))
                else {
                    return;
                };
                let state = lock(&state_handle);
                let is_revoked =
                    state.holders.values().any(|holder| holder.host == to && holder.revoked_at.is_some());
                if !is_revoked || refusal.reason() == Some(Reason::QuotaExceeded) {
                    violations_handle
                        .add(super::NAME, format!("an acknowledged change of {to} is rejected: {refusal}"));
                }
            }
            _ => {}
        });
        revocations.watch_ends(cluster, violations);
        revocations
    }

    /// Checks that a holder ends only at a client's request, or with an accepted backup. No run reaches the
    /// other two causes: a day of silence, and thousands of revoked directories.
    fn watch_ends(&self, cluster: &Cluster, violations: &Violations) {
        let state_handle = self.0.clone();
        let violations_handle = violations.clone();
        let mut masters: BTreeMap<String, Listed> = BTreeMap::new();
        cluster.world.observe::<Master>(move |_, name, master| {
            let catalog = master.catalog();
            let Some(listed) = masters.get_mut(name) else {
                masters.insert(name.to_owned(), Listed::default());
                return;
            };
            // A master that recovers its log passes through older states.
            let history = master.is_ready().then(|| (catalog.cluster(), catalog.adopted()));
            if history.is_some() && history == listed.history {
                for id in listed.holders.iter().filter(|id| !catalog.is_holder(**id)) {
                    let state = lock(&state_handle);
                    if let Some(Holder { host, may_replay: true, .. }) = state.holders.get(id)
                        && !state.returned.contains(id)
                    {
                        let text =
                            format!("{name} ended the holder of {host}, which now cannot replay its queue");
                        violations_handle.add(super::NAME, text);
                    }
                }
            }
            listed.history = history;
            listed.holders.clear();
            listed.holders.extend(catalog.holders().map(|status| status.holder));
        });
    }

    pub(super) fn note_fault(&self, host: &str, until: Time) {
        let faulty_until = &mut lock(&self.0).faulty_until;
        faulty_until.entry(host.to_owned()).and_modify(|known| *known = until.max(*known)).or_insert(until);
    }

    pub(super) fn note_call(&self, call: usize) {
        lock(&self.0).call = call;
    }

    pub(super) fn take_replays(&self) -> Vec<(String, usize)> {
        std::mem::take(&mut lock(&self.0).replays)
    }
}
