//! Starts the repairs of replicated chunks and of stripes in one order, so that the data that survives the
//! fewest failures is repaired first.

use alloc::vec::Vec;

use super::env::StripeEnv;
use super::restore::{self, SAFE_TOLERANCE};
use super::{Stripes, shards};
use crate::repair::{Position, RepairUrgency};
use cairn_core_types::id::ChunkId;
use cairn_core_types::limits::Limit;

/// Stripes, each with the number of server failures that it survives. The most endangered comes last.
type StripeQueue = Vec<(u8, ChunkId)>;

/// A background step examines this many of the most endangered stripes, and as many others in rotation.
pub(super) const STRIPES_PER_STEP: Limit<usize> = Limit::new("stripes.per_step", 32, 1);
/// The same for a finished copy.
const STRIPES_PER_COPY: usize = 2;

impl Stripes {
    /// Runs the background step of repair.
    pub(crate) fn step_repairs(&mut self, env: &mut StripeEnv<'_>) {
        let cx = env.cx;
        env.repair.expire_copies(cx, env.out);
        self.reconstruct_requested(env);
        if !env.repair.has_reports() {
            return;
        }
        let mut stripes = self.health.round(STRIPES_PER_STEP.get());
        if !stripes.is_empty() {
            self.health.absence = (cx.now, restore::latest_absence(cx, env.cluster));
        }
        // A chunk stays in the index while it is being copied.
        let budget = cx.config.step_budget as usize;
        let head = env.repair.queue.begin_scan(&env.cluster.locations, budget + env.repair.in_flight());
        let last = self.repair_in_order(env, &head, &mut stripes).unwrap_or_default();
        let rotation = env.repair.queue.rotation(&env.cluster.locations, last, budget);
        let last = self.repair_in_order(env, &rotation, &mut stripes);
        env.repair.queue.end_scan(&env.cluster.locations, last);
        self.repair_stripes(env, stripes);
    }

    /// Reuses the streams of a copy that has succeeded. The work does not depend on the size of the backlog.
    pub(crate) fn continue_repairs(&mut self, env: &mut StripeEnv<'_>) {
        self.reconstruct_requested(env);
        if !env.repair.has_reports() {
            return;
        }
        let mut stripes = self.health.round(STRIPES_PER_COPY);
        for position in env.repair.queue.after_copy(&env.cluster.locations) {
            if !env.repair.has_free_stream(env.cx, env.cluster, RepairUrgency::Critical) {
                break;
            }
            self.repair_in_order(env, &[position], &mut stripes);
        }
        // Without a free stream, only the moves of shards can start, and the background step suffices for
        // those.
        if !env.repair.has_free_stream(env.cx, env.cluster, RepairUrgency::Critical) {
            stripes.retain(|(tolerated_failures, _)| *tolerated_failures < SAFE_TOLERANCE);
        }
        self.repair_stripes(env, stripes);
    }

    /// Repairs `chunks` until the budget is spent, and before each the stripes that are more endangered.
    /// Returns the last chunk that it examined.
    fn repair_in_order(
        &mut self,
        env: &mut StripeEnv<'_>,
        chunks: &[Position],
        stripes: &mut StripeQueue,
    ) -> Option<Position> {
        let cx = env.cx;
        let budget = env.cluster.budget();
        let mut last = None;
        for &position in chunks {
            let (_, chunk) = position;
            while let Some((_, stripe_id)) = stripes
                .pop_if(|(tolerated_failures, _)| *tolerated_failures < env.cluster.good_replicas(cx, chunk))
            {
                self.repair_stripe(env, stripe_id);
            }
            // The placement of a shard depends on the other shards, so stripe repair handles it.
            let stripe = cx.expected(chunk).and_then(|(_, target)| target.sole_stripe());
            if stripe.is_some_and(|stripe_id| shards::is_stripe_needed(cx, stripe_id)) {
                env.repair.skip_chunk(position)
            } else {
                env.repair.repair_chunk(cx, env.cluster, position, env.out)
            }
            last = Some(position);
            if env.cluster.is_spent(budget) {
                break;
            }
        }
        last
    }

    fn repair_stripes(&mut self, env: &mut StripeEnv<'_>, stripes: StripeQueue) {
        for (_, stripe_id) in stripes.into_iter().rev() {
            self.repair_stripe(env, stripe_id);
        }
    }
}
