//! Checks that the master frees a deleted file once no client holds it open (invariant 69). The file system's
//! model itself checks that the file is usable until then.

use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::message::{FileKind, Hold, MasterRequest};
use cairn_core::time::Span;

use crate::cluster::{Cluster, Exemption, root};
use crate::violation::Violations;
use crate::workload::file_system::{Released, begin_lease, hold_files};
use crate::workload::perform::{RequestResult, master, status};

const NAME: &str = "held";

/// Time for the leases to expire, and for the minute that a file without a name is retained anyway.
const WITHIN: Span = Span::from_ms(120_000);

/// How long to wait for garbage collection. It is shorter than the shortest lease.
const COLLECTION_TIMEOUT: Span = Span::from_ms(2_000);

/// Waits until the released files are gone. Only a few runs wait for those that never had a name.
pub async fn check(cluster: &Cluster, seed: u64, mut released: Vec<Released>, violations: &Violations) {
    released.retain(|released| !released.is_unnamed || seed.is_multiple_of(8));
    if seed.is_multiple_of(4) {
        match hold_through_collection(cluster, violations).await {
            Ok(file) => released.push(Released { file, is_unnamed: false }),
            Err(ClientError::Master(MasterError::UploadGone(_))) => {
                cluster.count_exemption(Exemption::ExpiredHold)
            }
            Err(error) => violations.add(NAME, format!("cannot hold and delete a file: {error}")),
        }
    }
    let find_unfreed = || released.iter().find(|released| !is_freed(cluster, released.file));
    if !cluster.world.eventually(WITHIN, || find_unfreed().is_none()).await {
        violations
            .add(NAME, format!("{:?} has no name and is not held, but it is not freed", find_unfreed()));
    }
}

fn is_freed(cluster: &Cluster, file: FileId) -> bool {
    // Without a hold, not even root can stat an orphan, but it still takes up space.
    cluster.catalog(|catalog| catalog.stat_file(&root(), file).is_err() && !catalog.is_orphan(file))
        == Some(true)
}

/// Holds a deleted file until garbage collection has reached it, which the workload's short holds rarely do.
/// Then releases the file and returns it.
async fn hold_through_collection(cluster: &Cluster, violations: &Violations) -> RequestResult<FileId> {
    let client = &cluster.clients[0];
    let make_node = |path: &str| MasterRequest::MakeNode {
        path: path.to_owned(),
        mode: 0o644,
        kind: FileKind::Regular,
        target: String::new(),
        options: cluster.shape.storage().options(),
    };
    let paths @ [held_path, unheld_path] = ["/held-open", "/held-by-none"];
    let file = status(client, "MakeNode", make_node(held_path)).await?.node;
    let unheld = status(client, "MakeNode", make_node(unheld_path)).await?.node;
    let holder = begin_lease(client).await?;
    hold_files(client, holder, Some(Hold { file, is_writable: true }), None).await?;
    for path in paths {
        master(client, MasterRequest::Unlink { path: path.to_owned(), directory: false, keep_ms: Some(0) })
            .await?;
    }
    // The master collects files in the order of their deletion.
    cluster.world.eventually(COLLECTION_TIMEOUT, || is_freed(cluster, unheld)).await;
    let was_freed = is_freed(cluster, file);
    // Success proves that the lease has lasted until now.
    hold_files(client, holder, None, Some(file)).await?;
    if was_freed {
        violations.add(NAME, format!("{held_path} was freed while it was held"));
    }
    master(client, MasterRequest::EndPack { pack: holder }).await?;
    Ok(file)
}
