//! Checks that after all uploads have ended, no disk holds a chunk that is not in the catalog, nothing waits
//! to be purged, and no upload or open chunk remains (invariant 6).

use std::collections::BTreeSet;

use cairn_core::id::ChunkId;
use cairn_core::master::catalog::Catalog;

use crate::cluster::{Cluster, chunk_of, is_purged};

pub const NAME: &str = "leaks";

/// Returns the first leak.
pub fn check(cluster: &Cluster) -> Result<(), String> {
    let known =
        |catalog: &Catalog| catalog.chunks_after(None).map(|(id, _)| id).collect::<BTreeSet<ChunkId>>();
    let (counts, known) =
        cluster.catalog(|catalog| (catalog.counts(), known(catalog))).ok_or("the master is down")?;
    let uploads = counts.uploads;
    let open = counts.open_chunks;
    if uploads > 0 || open > 0 {
        return Err(format!("{uploads} uploads and {open} open chunks are left"));
    }
    for server in cluster.server_names() {
        let volumes = 0..cluster.volumes(&server);
        for volume in volumes.clone() {
            let unknown_chunk = |path: &str| chunk_of(path).filter(|chunk| !known.contains(chunk));
            for (path, length) in
                cluster.world.files_where(&server, volume, |path| unknown_chunk(path).is_some())
            {
                if unknown_chunk(&path).is_some_and(|chunk| !is_stray(cluster, chunk)) {
                    return Err(format!(
                        "{server} volume {volume} keeps {path} of {length} bytes, unknown to the catalog"
                    ));
                }
            }
        }
        for volume in volumes {
            let is_leftover = |path: &str| path.starts_with("staging/") || is_purged(path);
            if let Some((path, _)) = cluster.world.files_where(&server, volume, is_leftover).first() {
                return Err(format!("{server} volume {volume} keeps {path}"));
            }
        }
    }
    Ok(())
}

/// Returns whether a chunk may come from a longer log that `--accept-backup` discarded. Such a chunk is
/// retained and reported to operators.
pub(crate) fn is_stray(cluster: &Cluster, chunk: ChunkId) -> bool {
    cluster.catalog(|catalog| catalog.adopted().is_some() && !catalog.has_allocated(chunk)).unwrap_or(false)
}
