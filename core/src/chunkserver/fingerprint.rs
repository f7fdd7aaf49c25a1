//! What of a chunkserver decides how it goes on. States with the same hash behave alike, up to the names that they will give
//! to operations, jobs, generations and reads: numbers that only grow, so that no future one meets one that is in use.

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
            decodes,
            scrubs,
            reports,
            guard,
            session,
            recoveries,
        } = self;
        (cx, started, next_housekeeping, store, reads, quarantine, pipelines).hash(state);
        (jobs, decodes, scrubs, guard, session, recoveries).hash(state);
        reports.fingerprint(&store.changes, state);
    }
}
