//! The probe `/ready`: whether this daemon has rejoined the cluster so completely that the next one may be
//! stopped.
//!
//! Only the leader knows that, so the daemon requests the cluster status when it is probed. The first success
//! is final: if readiness followed the cluster's health, one failure would make every daemon unready at once.

use std::time::Duration;

use cairn_client::Cluster;
use cairn_core::message::{ClusterStatus, MasterStatus, ServerStatus};
use cairn_node::membership::Membership;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The time limit for the leader's response.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a chunkserver waits for repairs. Some cannot finish, for example without enough chunkservers.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The kind of daemon that is probed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Subject {
    Master,
    Chunkserver,
}

/// Decides whether a daemon is ready, and remembers that it was.
pub(crate) struct Readiness {
    subject: Subject,
    /// The daemon's advertised address, under which the status lists it.
    address: String,
    masters: Vec<String>,
    membership: Membership,
    /// `None` once the daemon is ready.
    pending: Mutex<Option<Pending>>,
}

#[derive(Default)]
struct Pending {
    /// Started by the first probe, so that a daemon that is never probed opens no connection.
    client: Option<Cluster>,
    /// The record that a master must reach. It is fixed once, because a follower always trails a busy leader.
    target: Option<u64>,
    /// When a chunkserver was first found to have reported.
    reported: Option<Instant>,
}

impl Readiness {
    pub(crate) fn new<'a>(
        subject: Subject,
        address: &str,
        masters: impl IntoIterator<Item = &'a str>,
        membership: Membership,
    ) -> Readiness {
        let masters = masters.into_iter().map(str::to_owned).collect();
        let pending = Mutex::new(Some(Pending::default()));
        Readiness { subject, address: address.to_owned(), masters, membership, pending }
    }

    /// Returns the reason why the daemon is not ready. `local_check` is the verdict of the daemon's own state
    /// machine.
    pub(super) async fn check(&self, local_check: Result<(), String>) -> Result<(), String> {
        let mut state = self.pending.lock().await;
        let Some(pending) = state.as_mut() else { return Ok(()) };
        // This comes first: until the daemon has contacted the leader, the status describes its predecessor.
        local_check?;
        let client = pending.client.get_or_insert_with(|| {
            let builder = Cluster::builder().masters(&self.masters).known_as(self.membership.clone());
            builder.timeout(STATUS_TIMEOUT).connect()
        });
        let status = client.status().await.map_err(|error| format!("no status from the leader: {error}"))?;
        match self.subject {
            Subject::Master => {
                let target = *pending.target.get_or_insert(status.log_index);
                has_caught_up(&status.masters, &self.address, target)?;
            }
            Subject::Chunkserver => {
                has_reported(&status, &self.address)?;
                let waited = pending.reported.get_or_insert_with(Instant::now).elapsed();
                is_repaired(status.missing, status.under_replicated, waited)?;
            }
        }
        *state = None;
        Ok(())
    }
}

fn has_caught_up(masters: &[MasterStatus], address: &str, target: u64) -> Result<(), String> {
    // A master with a new disk has a new id, and is listed twice until it has replaced its predecessor.
    let at_address: Vec<&MasterStatus> =
        masters.iter().filter(|master| *master.address.0 == *address).collect();
    match at_address[..] {
        [] => Err(format!("{address} is not a member; add it with `cairn admin masters add`")),
        [master] if master.votes && (master.leads || master.live && master.log_index >= target) => Ok(()),
        [master] if master.votes => Err(format!("catching up: at record {} of {target}", master.log_index)),
        _ => Err("this master does not vote yet".into()),
    }
}

fn has_reported(status: &ClusterStatus, address: &str) -> Result<(), String> {
    let is_own = |server: &&ServerStatus| *server.address.0 == *address && server.connected;
    if !status.servers.iter().filter(is_own).any(|server| server.reported) {
        return Err("the leader has no complete block report of this chunkserver yet".into());
    }
    if status.starting {
        Err("the leader is waiting for the block reports of other chunkservers".into())
    } else {
        Ok(())
    }
}

fn is_repaired(missing: u64, under_replicated: u64, waited: Duration) -> Result<(), String> {
    if missing > 0 {
        return Err(format!("missing chunks: {missing}; see `cairn fsck`"));
    }
    if under_replicated > 0 && waited < REPAIR_TIMEOUT {
        return Err(format!("waiting for repairs; under-replicated chunks: {under_replicated}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_core::id::Address;

    use super::*;

    #[test]
    fn only_missing_chunks_delay_a_chunkserver_for_ever() {
        let early = REPAIR_TIMEOUT / 2;
        assert!(is_repaired(0, 0, Duration::ZERO).is_ok());
        assert!(is_repaired(0, 1, early).is_err());
        assert!(is_repaired(0, 1, REPAIR_TIMEOUT).is_ok());
        assert!(is_repaired(1, 0, early).is_err());
        assert!(is_repaired(1, 0, REPAIR_TIMEOUT * 100).is_err());
    }

    #[test]
    fn master_must_be_the_only_voter_at_its_address_and_reach_the_target() {
        let master = |votes, live, log_index| MasterStatus {
            address: Address::new("m:1"),
            leads: false,
            votes,
            live,
            log_index,
            full: false,
            hung: false,
            feature_level: None,
            encryption: None,
        };
        let is_ready = |masters: &[MasterStatus]| has_caught_up(masters, "m:1", 10).is_ok();
        assert!(is_ready(&[master(true, true, 10)]));
        assert!(!is_ready(&[]));
        assert!(!is_ready(&[master(true, true, 9)]));
        assert!(!is_ready(&[master(true, false, 10)]));
        assert!(!is_ready(&[master(false, true, 10)]));
        assert!(!is_ready(&[master(true, true, 10), master(false, true, 10)]));
    }
}
