//! Warns when the data of an encrypted cluster is about to reach a place that is not encrypted. Neither a
//! mount nor a mirror refuses: a plain copy is better than none.

use std::path::Path;

use cairn_core::health::{DataDirectory, directories, uses_encryption};
use cairn_core::message::Encryption;
use runtime_real::client::{ClientError, Cluster};

/// Returns the warning for a mount that would save unstored changes in this directory.
pub(crate) async fn of_rescue_directory(cluster: &Cluster, directory: &Path) -> Option<String> {
    let is_exposed =
        !runtime_real::encryption::protects(directory) && uses_encryption(&cluster.status().await.ok()?);
    is_exposed.then(|| {
        format!(
            "warning: the cluster is encrypted, but this mount would save changes that it cannot store in {}, \
            which is not; choose another directory with -o rescue=DIR",
            directory.display()
        )
    })
}

/// Returns the warning for a mirror between these clusters.
pub(crate) async fn of_mirror_target(
    source: &Cluster,
    target: &Cluster,
) -> Result<Option<String>, ClientError> {
    let (source, target) = tokio::try_join!(source.status(), target.status())?;
    let is_plain = |directory: &DataDirectory| {
        directory.live && !directory.encryption.is_some_and(Encryption::is_encrypted)
    };
    let plain = directories(&target).filter(is_plain).count();
    let is_exposed = uses_encryption(&source) && !target.requires_encryption && plain > 0;
    Ok(is_exposed.then(|| {
        format!(
            "warning: the source cluster is encrypted, but {plain} directories of the target cluster are not; \
            encrypt them, and set `require_encryption` there"
        )
    }))
}
