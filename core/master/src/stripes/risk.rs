//! An index of all stripes by fault tolerance, and the summary of it that operators see.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::env::ReplicaView;
use super::restore::Remedy;
use super::tolerance::{guarantee, rack_limit};
use super::{ReplicaFilter, Stripes, shards};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::locations::ChunkSet;
use crate::repair::Repair;
use cairn_core_types::erasure::Code;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::message::{FaultTolerance, StripeRisk};
use cairn_core_types::time::Time;

/// Every stripe, by its fault tolerance.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Tolerances(BTreeMap<FaultTolerance, ChunkSet>);

impl Tolerances {
    /// `None` removes a stripe that has ended.
    pub(super) fn set(&mut self, stripe: ChunkId, tolerance: Option<FaultTolerance>) {
        self.0.retain(|_, stripes| {
            stripes.remove(stripe);
            !stripes.is_empty()
        });
        if let Some(tolerance) = tolerance {
            self.0.entry(tolerance).or_default().insert(stripe);
        }
    }

    fn of(&self, stripe: ChunkId) -> Option<FaultTolerance> {
        self.0.iter().find(|(_, stripes)| stripes.contains(stripe)).map(|(tolerance, _)| *tolerance)
    }

    fn lowest(&self) -> Option<FaultTolerance> {
        let racks = self.0.keys().map(|tolerance| tolerance.racks).min()?;
        Some(FaultTolerance { racks, ..*self.0.keys().next()? })
    }

    /// A stripe with the lowest tolerance among those that match.
    fn weakest(&self, matches: impl Fn(&FaultTolerance) -> bool) -> Option<ChunkId> {
        self.0.iter().find(|(tolerance, _)| matches(tolerance))?.1.from(ChunkId::MIN).next()
    }
}

/// What the assessment of a stripe depends on besides its own shards.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Layout {
    racks: BTreeMap<ServerId, String>,
    /// The rack limit of every valid code.
    limits: Vec<usize>,
    pub(super) changed_at: Time,
}

impl Stripes {
    /// Schedules all stripes for reassessment if a server changed its rack, or if the racks now allow a
    /// different spread.
    pub(crate) fn detect_layout_change(&mut self, cx: &Context, cluster: &Cluster) {
        if !cx.is_ready() || !cx.catalog.has_cold() {
            return;
        }
        let hosts = shards::hosts_by_rack(cluster);
        let codes = (0..=Code::MOST.parity)
            .flat_map(|parity| (0..=Code::MOST.data).map(move |data| Code { data, parity }));
        let limits: Vec<usize> = codes.filter(Code::is_valid).map(|code| rack_limit(code, &hosts)).collect();
        let layout = &mut self.health.layout;
        let mut changed = layout.limits != limits;
        layout.limits = limits;
        layout.racks.retain(|id, _| cluster.servers.by_id(*id).is_some());
        for (id, server) in cluster.servers.iter() {
            if layout.racks.get(&id) != Some(&server.rack) {
                changed |= layout.racks.insert(id, server.rack.clone()).is_some();
            }
        }
        if changed {
            layout.changed_at = cx.now;
            self.health.rescan = (!cx.catalog.stripe_codes().is_empty()).then_some(ChunkId::MIN);
        }
    }

    /// Whether stripes exist whose entries in the index may be out of date.
    pub(super) fn is_assessing_stripes(&self, cx: &Context, cluster: &Cluster) -> bool {
        !cx.catalog.stripe_codes().is_empty()
            && (!self.health.was_assessed
                || self.has_stripes_to_assess(cluster)
                || !cluster.locations.is_indexed())
    }

    /// The index counts shards on disconnected servers until these are declared dead, but they may be gone
    /// already.
    fn without_disconnected(
        &self,
        cx: &Context,
        cluster: &Cluster,
        tolerance: FaultTolerance,
    ) -> Option<FaultTolerance> {
        let disconnected = cluster
            .servers
            .iter()
            .filter(|(id, server)| server.live && !server.is_usable() && cluster.locations.held_by(*id) > 0);
        let racks: Vec<&String> = disconnected.map(|(_, server)| &server.rack).collect();
        let minus = |count: u8, down: usize| usize::from(count).saturating_sub(down) as u8;
        (!self.is_assessing_stripes(cx, cluster)).then(|| FaultTolerance {
            servers: minus(tolerance.servers, racks.len()),
            racks: minus(tolerance.racks, racks.iter().collect::<BTreeSet<_>>().len()),
        })
    }

    /// The fault tolerance that this master reports for a stripe. `None` while it is being computed.
    pub(crate) fn stripe_tolerance(
        &self,
        cx: &Context,
        cluster: &Cluster,
        stripe: ChunkId,
    ) -> Option<FaultTolerance> {
        self.without_disconnected(cx, cluster, self.health.tolerances.of(stripe)?)
    }

    /// The failures that every stripe survives. `None` without stripes, and while it is being computed.
    pub(crate) fn lowest_tolerance(&self, cx: &Context, cluster: &Cluster) -> Option<FaultTolerance> {
        self.without_disconnected(cx, cluster, self.health.tolerances.lowest()?)
    }

    /// The stripes that are below their guarantee, if there are any.
    pub(super) fn stripe_risk(&self, cx: &Context, cluster: &Cluster, repair: &Repair) -> Option<StripeRisk> {
        let health = &self.health;
        let problems = health.problems;
        if problems.at_risk == 0 {
            return None;
        }
        let example = |matches: fn(&FaultTolerance) -> bool| {
            let (code, shards) = shards::load_stripe(cx, health.tolerances.weakest(matches)?)?;
            Some(shards::fatal_failures(cluster, repair, code, &shards, ReplicaFilter::Durable))
        };
        let servers =
            if problems.server_risk > 0 { example(|_| true).map(|fatal| fatal.servers) } else { None };
        let racks = if problems.rack_risk > 0 { example(|tolerance| tolerance.racks == 0) } else { None };
        let address = |id: ServerId| Some(cluster.servers.by_id(id)?.address.clone());
        let mut is_moving = false;
        let mut obstacle = None;
        for (assessment, code, shards) in self.endangered_stripes(cx) {
            is_moving |= shards.iter().any(|shard| repair.targets(shard.id()).next().is_some());
            if let Remedy::Blocked(reason) =
                self.remedy(ReplicaView { cx, cluster, repair }, &assessment, code, &shards)
            {
                obstacle.get_or_insert(reason);
            }
        }
        Some(StripeRisk {
            stripes: problems.at_risk,
            bytes: problems.at_risk_bytes,
            by_servers: problems.server_risk,
            by_rack: problems.rack_risk,
            fatal_servers: servers.into_iter().flatten().filter_map(address).collect(),
            fatal_rack: racks.and_then(|fatal| fatal.racks.first().map(|rack| String::from(*rack))),
            is_moving,
            obstacle: obstacle.map(String::from),
        })
    }
}

/// The failures that every stripe should survive.
pub(super) fn lowest_guarantee(cx: &Context, cluster: &Cluster) -> Option<FaultTolerance> {
    let racks = shards::hosts_by_rack(cluster).len();
    cx.catalog.stripe_codes().keys().map(|code| guarantee(*code, racks)).min()
}
