//! Hashes the state that determines a chunkserver's behavior, for model checking. States with equal hashes
//! behave alike, except for the ids that they will assign to operations, jobs, generations and reads. Those
//! counters only grow, so a future id never collides with one in use.

use core::hash::{Hash, Hasher};

use super::Chunkserver;

impl Hash for Chunkserver {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Chunkserver {
            cx,
            started,
            next_housekeeping,
            store,
            reads,
            quarantine,
            pipelines,
            jobs,
            pulls,
            decodes,
            scrubs,
            reports,
            guard,
            session,
            recoveries,
        } = self;
        (cx, started, next_housekeeping, store, reads, quarantine, pipelines).hash(state);
        (jobs, pulls, decodes, scrubs, guard, session, recoveries).hash(state);
        reports.fingerprint(&store.changes, state);
    }
}
