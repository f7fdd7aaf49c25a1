//! Checks that the master frees a deleted file once nobody holds it open (invariant 69). The POSIX workload
//! itself checks that the file is usable until then.

use cairn_core::time::Span;

use crate::cluster::{Cluster, root};
use crate::violation::Violations;
use crate::workload::posix::execute::held::Released;

const NAME: &str = "held";

/// Time for the leases to expire, and for the minute that a file without a name is retained anyway.
const WITHIN: Span = Span::from_ms(120_000);

/// Waits until the released files are gone. Only a few runs wait for those that never had a name.
pub async fn check(cluster: &Cluster, seed: u64, mut released: Vec<Released>, violations: &Violations) {
    released.retain(|released| !released.is_unnamed || seed.is_multiple_of(8));
    let is_left = |released: &&Released| {
        cluster.catalog(|catalog| catalog.stat_file(&root(), released.file).is_ok()) != Some(false)
    };
    let left = || released.iter().find(is_left);
    if !cluster.world.eventually(WITHIN, || left().is_none()).await {
        violations.add(NAME, format!("{:?} has no name and is not held, but it is not freed", left()));
    }
}
