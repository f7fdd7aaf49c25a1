//! What the stripe code borrows from the rest of the master.

use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::repair::Repair;

/// Where chunks are and will be: the catalog, the reported replicas, and the copies in flight.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaView<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) cluster: &'a Cluster,
    pub(crate) repair: &'a Repair,
}

/// The same, for steps that reserve space, start copies or propose changes.
pub(crate) struct StripeEnv<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) repair: &'a mut Repair,
    pub(crate) out: &'a mut Outbox,
}

impl StripeEnv<'_> {
    pub(super) fn view(&self) -> ReplicaView<'_> {
        ReplicaView { cx: self.cx, cluster: self.cluster, repair: self.repair }
    }
}
