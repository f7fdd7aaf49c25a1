//! Ids, and the paths that they stand for. Only validated ids become paths, so no id leads out of the root.

use std::fmt::{self, Display};

use sha2::{Digest, Sha256};

use crate::parameters::is_plain_path;

/// Two names and a separator fit into the specification's limit of 128 bytes for an id.
const MAX_NAME_BYTES: usize = 63;
/// Begins a name that is a digest. No name that is used as given begins with it.
const DIGEST_PREFIX: char = '_';
/// Begins the name of the temporary snapshot from which a volume is cloned.
pub(super) const CLONE_PREFIX: &str = ".clone-";

/// Parses the value of `--root`.
pub(super) fn parse_root(text: &str) -> Result<String, String> {
    let root = text.trim_end_matches('/');
    if is_plain_path(root) {
        Ok(root.to_owned())
    } else {
        Err("give an absolute path other than /, without . or ..".into())
    }
}

fn is_simple(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && !name.starts_with(['.', '-'])
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Returns the name in Cairn for a caller's name, which may be any text.
pub(super) fn stored_name(name: &str) -> String {
    if is_simple(name) && !name.starts_with(DIGEST_PREFIX) {
        return name.to_owned();
    }
    let digest: String = Sha256::digest(name).iter().take(20).map(|byte| format!("{byte:02x}")).collect();
    format!("{DIGEST_PREFIX}{digest}")
}

/// The name of a volume's directory.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct VolumeId(String);

impl VolumeId {
    pub(super) fn for_name(name: &str) -> VolumeId {
        VolumeId(stored_name(name))
    }

    /// Returns `None` for an id that no volume can have.
    pub(super) fn parse(id: &str) -> Option<VolumeId> {
        is_simple(id).then(|| VolumeId(id.to_owned()))
    }

    /// Describes the volume among the pending operations.
    pub(super) fn key(&self) -> String {
        format!("volume {self}")
    }
}

impl Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A snapshot of a volume's directory, written as `VOLUME@NAME`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SnapshotId {
    pub(super) volume: VolumeId,
    pub(super) name: String,
}

impl SnapshotId {
    /// Returns `None` for an id that no snapshot can have. An administrator's snapshots may have any name.
    pub(super) fn parse(id: &str) -> Option<SnapshotId> {
        let (volume, name) = id.split_once('@')?;
        let is_name =
            (1..=255).contains(&name.len()) && !name.contains('/') && is_plain_path(&format!("/{name}"));
        if !is_name || name.starts_with(CLONE_PREFIX) {
            return None;
        }
        let volume = VolumeId::parse(volume)?;
        Some(SnapshotId { volume, name: name.to_owned() })
    }

    /// Describes the snapshot's contents among the pending operations.
    pub(super) fn key(&self) -> String {
        format!("snapshot {self}")
    }
}

impl Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.volume, self.name)
    }
}

/// The paths below the directory of the volumes.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) root: String,
    /// The directory in which volumes are built.
    pub(super) unfinished: String,
}

impl Layout {
    pub(super) fn new(root: String) -> Layout {
        Layout { unfinished: format!("{root}/.new"), root }
    }

    /// The directory that has a volume's quota, record and snapshots.
    pub(super) fn directory(&self, volume: &VolumeId) -> String {
        format!("{}/{volume}", self.root)
    }

    /// The directory that pods see.
    pub(super) fn data(&self, volume: &VolumeId) -> String {
        format!("{}/{volume}/data", self.root)
    }

    pub(super) fn snapshot_data(&self, snapshot: &SnapshotId) -> String {
        format!("{}/{}/.snapshot/{}/data", self.root, snapshot.volume, snapshot.name)
    }

    /// The inverse of [`Layout::directory`].
    pub(super) fn volume_at(&self, directory: &str) -> Option<VolumeId> {
        VolumeId::parse(directory.strip_prefix(&self.root)?.strip_prefix('/')?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_gives_a_distinct_valid_id_and_every_valid_id_is_one_name() {
        let pieces = ["", "a", "_", ".", "/", "@", "-", "\0", "é", &"x".repeat(62)];
        let mut names = std::collections::BTreeSet::new();
        for (a, b, c) in
            pieces.iter().flat_map(|a| pieces.iter().flat_map(move |b| pieces.map(|c| (a, b, c))))
        {
            names.insert(format!("{a}{b}{c}"));
        }
        names.insert(stored_name("/"));
        let mut ids = std::collections::BTreeSet::new();
        for name in names {
            let snapshot = SnapshotId { volume: VolumeId::for_name(&name), name: stored_name(&name) };
            let id = snapshot.to_string();
            assert_eq!(SnapshotId::parse(&id), Some(snapshot));
            assert!(id.len() <= 128 && ids.insert(id), "{name:?}");
            if let Some(parsed) = SnapshotId::parse(&name) {
                let path = Layout::new("/v".into()).snapshot_data(&parsed);
                assert!(is_plain_path(&path) && path.matches('/').count() == 5, "{name:?}");
            }
        }
    }
}
