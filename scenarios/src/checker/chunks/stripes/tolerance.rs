//! The reported fault tolerance never exceeds the true one (invariant 74). The true one comes from the files
//! on the simulated disks, by trying failures; the master gets there from the other side, by trying sets of
//! shards.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::id::ChunkId;
use cairn_core::master::Master;
use cairn_core::master::catalog::Catalog;
use cairn_core::message::FaultTolerance;

use super::all_stripes;
use crate::cluster::Cluster;

/// No stripe has more parity, so larger failures need not be tried.
const MAX_FAILURES: u8 = 3;

/// The chunkservers that count, each with its rack.
pub(super) type Racks = BTreeMap<String, String>;

pub(super) fn racks_of_servers(cluster: &Cluster) -> Racks {
    cluster.server_racks().into_iter().collect()
}

/// Chunks that protect each other: a stripe, or a replicated chunk on its own, which has no parity.
pub(super) struct Protected {
    /// Each with whether files may refer to it.
    pub(super) chunks: Vec<(ChunkId, bool)>,
    pub(super) parity: u8,
}

pub(super) fn stripes(catalog: &Catalog) -> BTreeMap<ChunkId, Protected> {
    let with_data_flag = |id: ChunkId| (id, catalog.chunk(id).is_some_and(|chunk| chunk.is_live_data()));
    let stripes = all_stripes(catalog).into_iter();
    stripes
        .map(|(name, stripe)| {
            (
                name,
                Protected {
                    chunks: stripe.members(name).map(with_data_flag).collect(),
                    parity: stripe.parity,
                },
            )
        })
        .collect()
}

/// Which servers have each chunk on their disks.
pub(super) struct Disks<'a> {
    racks: &'a Racks,
    holders: BTreeMap<ChunkId, Vec<&'a str>>,
}

impl<'a> Disks<'a> {
    pub(super) fn read(cluster: &Cluster, racks: &'a Racks) -> Disks<'a> {
        let mut holders: BTreeMap<ChunkId, Vec<&str>> = BTreeMap::new();
        for server in racks.keys() {
            cluster
                .chunks_on(server)
                .into_iter()
                .for_each(|chunk| holders.entry(chunk).or_default().push(server));
        }
        Disks { racks, holders }
    }

    pub(super) fn tolerance(&self, protected: &Protected) -> FaultTolerance {
        FaultTolerance {
            servers: self.failures_survived(protected, |server| server),
            racks: self.failures_survived(protected, |server| &self.racks[server]),
        }
    }

    fn failures_survived(&self, protected: &Protected, domain_of: impl Fn(&'a str) -> &'a str) -> u8 {
        let domains_of = |chunk: &ChunkId| -> Vec<&str> {
            self.holders.get(chunk).into_iter().flatten().map(|server| domain_of(server)).collect()
        };
        let chunks: Vec<(Vec<&str>, bool)> =
            protected.chunks.iter().map(|(id, is_data)| (domains_of(id), *is_data)).collect();
        let domains = Vec::from_iter(BTreeSet::from_iter(
            chunks.iter().flat_map(|(chunk_domains, _)| chunk_domains.iter().copied()),
        ));
        let loses_data = |failed: &[&str]| {
            let mut lost_chunks = chunks
                .iter()
                .filter(|(chunk_domains, _)| chunk_domains.iter().all(|domain| failed.contains(domain)));
            lost_chunks.clone().count() > protected.parity.into() && lost_chunks.any(|(_, is_data)| *is_data)
        };
        let is_survived = |count: &u8| !any_failure(&domains, *count, &mut Vec::new(), &loses_data);
        (1..=MAX_FAILURES).take_while(is_survived).count() as u8
    }
}

/// Whether `failed` and up to `failures_left` of `domains` are fatal.
fn any_failure<'a>(
    domains: &[&'a str],
    failures_left: u8,
    failed: &mut Vec<&'a str>,
    is_fatal: &dyn Fn(&[&str]) -> bool,
) -> bool {
    is_fatal(failed)
        || failures_left > 0
            && (0..domains.len()).any(|index| {
                failed.push(domains[index]);
                let has_fatal = any_failure(&domains[index + 1..], failures_left - 1, failed, is_fatal);
                failed.pop();
                has_fatal
            })
}

/// Compares what the leader reports at this instant with the disks of these servers.
pub(super) fn check_reported(cluster: &Cluster, racks: &Racks) -> Result<(), String> {
    let read = |master: &Master| {
        let with_report = |(name, stripe)| (name, stripe, master.stripe_tolerance(name));
        (Vec::from_iter(stripes(master.catalog()).into_iter().map(with_report)), master.lowest_tolerance())
    };
    let Some((stripes, lowest)) = cluster.master(read).filter(|(stripes, _)| !stripes.is_empty()) else {
        return Ok(());
    };
    let disks = Disks::read(cluster, racks);
    for (name, stripe, reported) in stripes {
        let actual = disks.tolerance(&stripe);
        let exceeds =
            |claimed: &FaultTolerance| claimed.servers > actual.servers || claimed.racks > actual.racks;
        if let Some(claimed) = reported.into_iter().chain(lowest).find(exceeds) {
            return Err(format!(
                "the master reports {claimed:?}, but on the disks stripe {name} has {actual:?}"
            ));
        }
    }
    Ok(())
}
