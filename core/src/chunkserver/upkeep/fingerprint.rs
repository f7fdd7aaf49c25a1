//! Hashes the state that determines a chunkserver's behavior, for model checking. States with equal hashes
//! behave alike, except for the ids that they will assign to operations, jobs, generations and reads. Those
//! counters only grow, so a future id never collides with one in use.

use core::hash::{Hash, Hasher};

use crate::chunkserver::Chunkserver;

impl Hash for Chunkserver {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Chunkserver {
            setup,
            rng: _,
            adder: _,
            now,
            started,
            stopping,
            next_housekeeping,
            out,
            server,
            cluster,
            volumes,
            replicas,
            tables,
            reads,
            decodes,
            openings,
            orders,
            upkeep,
            master,
            start,
            generation: _,
            next_key: _,
        } = self;
        (setup.boot, setup.process, now, started, stopping, next_housekeeping).hash(state);
        out.under_way().for_each(|then| then.hash(state));
        (server, cluster, volumes, replicas, tables, reads, decodes).hash(state);
        (openings, orders, &upkeep.scrubs, &upkeep.reports, master, start).hash(state);
    }
}
