//! Hashes the state that determines a master's behaviour. States with equal hashes behave alike, except for
//! random choices of servers.

use core::hash::{Hash, Hasher};

use super::Master;
use super::requests::Clients;

impl Hash for Master {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Master {
            config: _,
            wall,
            rng: _,
            phase,
            started: _,
            log,
            checkpoints,
            group,
            catalog,
            access,
            clients,
            servers,
            early,
            witnesses,
            chunks,
            snapshot_jobs,
            surveyor,
            next_tick,
        } = self;
        let Clients { uploads, packs, recalls, waiters, refused, requests: _, availability: _ } = clients;
        (wall, phase, log, checkpoints, group).hash(state);
        (catalog, access, uploads, packs, recalls, waiters, refused).hash(state);
        (servers, early, witnesses, chunks, snapshot_jobs, surveyor, next_tick).hash(state);
    }
}
