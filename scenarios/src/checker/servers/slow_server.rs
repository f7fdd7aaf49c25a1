//! Checks that one chunkserver with very slow disks does not delay writes for long, if nothing else is wrong
//! (invariant 62).

use cairn_core::rng::Rng;
use cairn_core::time::Span;
use runtime_sim::DiskFaults;

use crate::cluster::Cluster;
use crate::plan::{Phase, Plan};
use crate::violation::Violations;
use crate::workload::checker::namespace::short;
use crate::workload::content::Content;
use crate::workload::operation::{Operation, Outcome};
use crate::workload::perform::perform;

const NAME: &str = "quick";

/// A file of one chunk is stored within this time.
const WITHIN: Span = Span::from_ms(5_000);
const FILES: u32 = 8;
/// The maximum slowdown factor of a disk.
const SLOWEST: u32 = 400;

/// Stores files while one server is slow, if the plan has this phase.
pub async fn check(cluster: &Cluster, plan: &Plan, violations: &Violations) {
    if !plan.has_phase(Phase::SlowServer) {
        return;
    }
    let (world, rng) = (&cluster.world, &mut Rng::stream(plan.seed, NAME));
    let servers = cluster.server_names();
    let storage = cluster.shape.storage();
    // If the quorum needs all servers, every write waits for the slowest.
    let Some(slow) = rng.pick(&servers).filter(|_| usize::from(storage.quorum) < servers.len()) else {
        return;
    };
    cluster.record_injection();
    cluster.injected.record("slow-server");
    let volumes = || 0..cluster.volumes(slow);
    let was: Vec<DiskFaults> = volumes().map(|volume| world.disk_faults(slow, volume)).collect();
    let slow_factor = 20 + rng.below(u64::from(SLOWEST) - 20) as u32;
    for (volume, faults) in volumes().zip(&was) {
        world.set_disk_faults(slow, volume, DiskFaults { slow_factor, ..*faults });
    }
    for number in 0..FILES {
        // These content numbers select a plain upload.
        let content = Content { number: u32::MAX - 2047 + 8 * number, length: storage.chunk_bytes as u32 };
        let path = format!("/quick-{number}");
        let put = Operation::Put { path: path.clone(), content, replace: true, piece: 65_536, storage };
        let asked = world.now();
        let stored = perform(&cluster.clients[0], &put).await;
        let took = world.now().since(asked);
        if !matches!(stored, Outcome::Stored { .. }) || took > WITHIN {
            let text = format!(
                "the disks of {slow} are {slow_factor} times slower than normal, and {path} took {} ms",
                took.as_ms()
            );
            violations.add(NAME, format!("{text}: {}", short(&stored)));
        }
    }
    for (volume, faults) in volumes().zip(was) {
        world.set_disk_faults(slow, volume, faults);
    }
}
