//! Storage of access keys. Each key is an empty file whose object metadata holds the secret, because metadata
//! stays on the masters, whereas file data is spread over the chunkservers. Only root can read the metadata
//! in that directory.
//!
//! A user who can write to the key directory could create a key for root, so keys are trusted only if root
//! alone owns and can write the directory and its files. A user who can rename an ancestor directory can
//! disable all keys. Such deployments exist, so that causes only a warning.
//!
//! Keys with a scope are in a directory of their own. A gateway of an earlier release would ignore the scope,
//! and does not find them there.

use cairn_client::{ClientError, FileStatus, MasterError, Replaces};
use cairn_core_types::access::acl::STICKY;
use serde::{Deserialize, Serialize};

use super::supplied::is_id;
use super::{AccessKey, Keys, invalid};
use crate::access::scope::Scope;
use crate::buckets;
use crate::errors::{if_exists, is_missing};
use crate::names::Root;
use crate::store::{PurgeScope, make_internal_directory, purge};

const DIRECTORY: &str = "keys";
const SCOPED_DIRECTORY: &str = "scoped-keys";
/// The maximum number of attempts to read a key that is being rewritten.
const ATTEMPTS: usize = 8;
/// The maximum size of a key file written by an earlier release.
const MAX_BYTES: usize = 64 * 1024;
/// The file name suffixes of a key that is being rewritten, and of the file that it replaces.
const TEMP_SUFFIXES: [&str; 2] = [".new", ".old"];

/// The object metadata of a key from an earlier release, which stores the other fields in the file's content.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Bound {
    member: u64,
}

/// The object metadata of a key with a scope.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Scoped {
    key: AccessKey,
    scope: Scope,
}

/// A key as it was read.
pub(super) struct StoredKey {
    pub(super) key: AccessKey,
    pub(super) scope: Option<Scope>,
    pub(super) status: FileStatus,
}

/// Returns the name of a key's file. A comma, which no id has, stands for each dot, so that no id is taken for
/// `.snapshot` or for a temporary file, which every gateway would remove.
fn file_name(id: &str) -> String {
    id.replace('.', ",")
}

/// Returns the id of the key that a file with this name holds.
pub(super) fn id_of(name: &str) -> Option<String> {
    let id = name.replace(',', ".");
    (is_id(&id) && file_name(&id) == name).then_some(id)
}

fn serialize_key(key: &AccessKey, scope: Option<&Scope>) -> String {
    scope.map_or_else(|| text(key), |scope| text(&Scoped { key: key.clone(), scope: scope.clone() }))
}

fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// Rejects a file or directory that a user other than root owns or can write.
pub(crate) fn check_root_only(path: &str, status: &FileStatus) -> cairn_client::Result<()> {
    let FileStatus { owner, mode, .. } = status;
    if owner == "root" && mode & 0o022 == 0 {
        return Ok(());
    }
    let remedy = if status.directory {
        format!(
            "check the keys in it, then run `cairn chown root {path}` and \
            `cairn chmod go-w {path}` as root"
        )
    } else {
        "remove it and create a new key".to_owned()
    };
    Err(invalid(format!(
        "{path} belongs to {owner} and has the mode {mode:o}, but any user that can write \
            access keys can create one for root: {remedy}"
    )))
}

/// The warning for an ancestor of the key directory in which a user other than root can rename root's
/// entries.
fn ancestor_warning(path: &str, status: &FileStatus) -> Option<String> {
    let FileStatus { owner, mode, .. } = status;
    let is_protected = owner == "root" && (mode & 0o022 == 0 || mode & STICKY != 0);
    (!is_protected).then(|| {
        format!(
            "{path} belongs to {owner} and has the mode {mode:o}, so a user other than root can disable all access keys by renaming its \
             entries. To prevent that, run `cairn chown root {path}` and `cairn chmod {:o} {path}` as root; with 1777 all users can create \
             buckets there, with 1775 its group",
            mode | STICKY
        )
    })
}

fn check_directory(path: &str, status: &FileStatus) -> cairn_client::Result<()> {
    if status.directory { Ok(()) } else { Err(MasterError::NotADirectory(path.to_owned()).into()) }
}

/// Validates the owner, mode or type of a directory.
type Check = fn(&str, &FileStatus) -> cairn_client::Result<()>;

impl Keys {
    /// Whether `path` is in a key directory, for any root of the gateways.
    pub fn is_key_path(path: &str) -> bool {
        let root = Root::new("/");
        [DIRECTORY, SCOPED_DIRECTORY]
            .iter()
            .any(|name| crate::store::parent(path).ends_with(&root.internal(name)))
    }

    /// The directories from `/` to the gateway's root.
    fn ancestors(&self) -> Vec<String> {
        let internal_directory = self.internal_directory();
        internal_directory
            .match_indices('/')
            .map(|(at, _)| internal_directory[..at.max(1)].to_owned())
            .collect()
    }

    /// Returns the directories from `/` to the key directory, each with the mode to create it with and its
    /// check.
    fn required_directories(&self) -> Vec<(String, u16, Check)> {
        let ancestors = self.ancestors().into_iter().map(|path| (path, 0o755, check_directory as Check));
        // Users need access to the siblings of the key directory.
        ancestors
            .chain([
                (self.internal_directory(), 0o755, check_root_only as Check),
                (self.directory(), 0o700, check_root_only),
                (self.scoped_directory(), 0o700, check_root_only),
                (
                    self.root.internal(buckets::storage::DIRECTORY),
                    buckets::storage::DIRECTORY_MODE,
                    check_root_only,
                ),
            ])
            .collect()
    }

    /// One message for each directory from `/` to the gateway's root through which a user other than root
    /// could disable the keys.
    pub async fn warnings(&self) -> cairn_client::Result<Vec<String>> {
        let mut warnings = Vec::new();
        for path in self.ancestors() {
            let Some(status) = if_exists(self.cluster.stat(&path).await)? else { break };
            warnings.extend(ancestor_warning(&path, &status));
        }
        Ok(warnings)
    }

    /// Refuses to set up a new key directory in a secure cluster where [`Keys::warnings`] has any. No
    /// deployment depends on it yet.
    pub(super) async fn check_first_key(&self) -> cairn_client::Result<()> {
        let Some(warning) = self.warnings().await?.into_iter().next() else { return Ok(()) };
        let is_first = if_exists(self.cluster.stat(self.directory()).await)?.is_none();
        if is_first && self.cluster.is_closed().await? {
            return Err(invalid(format!("the first access key was not created: {warning}")));
        }
        Ok(())
    }

    /// Returns the path of the gateways' internal directory.
    fn internal_directory(&self) -> String {
        self.root.internal("").trim_end_matches('/').to_owned()
    }

    pub(super) fn directory(&self) -> String {
        self.root.internal(DIRECTORY)
    }

    pub(super) fn scoped_directory(&self) -> String {
        self.root.internal(SCOPED_DIRECTORY)
    }

    pub(super) fn scoped_path(&self, id: &str) -> String {
        format!("{}/{}", self.scoped_directory(), file_name(id))
    }

    pub(super) fn path(&self, id: &str) -> String {
        format!("{}/{}", self.directory(), file_name(id))
    }

    /// Creates the key directory and its ancestors if necessary. Fails if a user other than root could have
    /// written a key.
    pub(crate) async fn prepare(&self) -> cairn_client::Result<()> {
        for (path, mode, check) in self.required_directories() {
            let is_new = match self.cluster.stat(&path).await {
                Err(error) if is_missing(&error) => {
                    make_internal_directory(&self.cluster, &path, mode).await?
                }
                result => result.map(|_| false)?,
            };
            let status = self.cluster.stat(&path).await?;
            if is_new && check_root_only(&path, &status).is_err() {
                // If left in place, it would stop every gateway from starting.
                self.cluster.delete(&path, false).await?;
                return Err(invalid(
                    "only root can create access keys: use `cairn --user root admin s3-key`".into(),
                ));
            }
            check(&path, &status)?;
        }
        let mut listing = self.cluster.list(self.directory());
        while let Some(page) = listing.next_page().await? {
            for status in &page {
                check_root_only(&format!("{}/{}", self.directory(), status.path), status)?;
            }
        }
        Ok(())
    }

    async fn check_directories(&self, key: &str) -> cairn_client::Result<()> {
        for path in [self.internal_directory(), crate::store::parent(key).to_owned()] {
            check_root_only(&path, &self.cluster.stat(&path).await?)?;
        }
        Ok(())
    }

    /// Stores a key, or fails with [`MasterError::AlreadyExists`] if its id is in use.
    ///
    /// No single request can check both directories. So keys of both kinds begin as a file without metadata
    /// in the directory for unscoped keys, which only one client can create, and which reserves the id.
    pub(super) async fn write_new(&self, key: &AccessKey, scope: Option<&Scope>) -> cairn_client::Result<()> {
        let path = self.path(&key.id);
        let scoped_path = self.scoped_path(&key.id);
        let reservation = self.cluster.create(&path).replace(false).mode(0o600).await?.close().await?;
        if if_exists(self.cluster.stat(&scoped_path).await)?.is_some() {
            purge(&self.cluster, &path, PurgeScope::Entry).await?;
            return Err(MasterError::AlreadyExists(scoped_path).into());
        }
        let metadata = serialize_key(key, scope);
        match scope {
            None => self.cluster.publish(&path, &path, Replaces::File(reservation.id), metadata).await?,
            Some(_) => self.cluster.publish(&path, &scoped_path, Replaces::Nothing, metadata).await?,
        };
        Ok(())
    }

    /// Removes a key and any reservation of its id. Returns whether there was either.
    pub(super) async fn remove(&self, id: &str) -> cairn_client::Result<bool> {
        let mut has_removed = false;
        for path in [self.path(id), self.scoped_path(id)] {
            has_removed |= purge(&self.cluster, &path, PurgeScope::Entry).await?;
        }
        Ok(has_removed)
    }

    /// Reads a key of either kind.
    pub(super) async fn read(&self, id: &str) -> cairn_client::Result<Option<StoredKey>> {
        if let Some((key, status)) = self.read_unscoped(id).await? {
            return Ok(Some(StoredKey { key, scope: None, status }));
        }
        let path = self.scoped_path(id);
        let Some(status) = if_exists(self.cluster.stat(&path).await)? else { return Ok(None) };
        self.check_directories(&path).await?;
        check_root_only(&path, &status)?;
        let Ok(Scoped { key, scope }) = serde_json::from_str(&status.notes) else { return Ok(None) };
        Ok(Some(StoredKey { key: AccessKey { id: id.to_owned(), ..key }, scope: Some(scope), status }))
    }

    async fn read_unscoped(&self, id: &str) -> cairn_client::Result<Option<(AccessKey, FileStatus)>> {
        let path = self.path(id);
        for _ in 0..ATTEMPTS {
            let Some(status) = if_exists(self.cluster.stat(&path).await)? else { return Ok(None) };
            self.check_directories(&path).await?;
            check_root_only(&path, &status)?;
            let key = if status.length == 0 {
                serde_json::from_str(&status.notes).ok()
            } else {
                let Some(reader) = if_exists(self.cluster.open(&path).await)? else { return Ok(None) };
                if reader.id() != status.id {
                    continue;
                }
                let bytes = reader.read_at(0, MAX_BYTES).await?;
                let metadata_json = serde_json::from_str(&status.notes);
                let Bound { member } = metadata_json.unwrap_or_default();
                serde_json::from_slice(&bytes).ok().map(|key| AccessKey { member, ..key })
            };
            let key = key.map(|key: AccessKey| AccessKey { id: id.to_owned(), ..key });
            return Ok(key.filter(|key| !key.user.is_empty()).map(|key| (key, status)));
        }
        Err(ClientError::Master(MasterError::Changed(path)))
    }

    /// Binds a key to its user's current principal, by recording when that principal joined.
    pub(super) async fn bind(&self, stored: &StoredKey, member: u64) -> cairn_client::Result<()> {
        let StoredKey { key, scope, status } = stored;
        let metadata = match status.length {
            0 => serialize_key(&AccessKey { member, ..key.clone() }, scope.as_ref()),
            _ => text(&Bound { member }),
        };
        let path = if scope.is_some() { self.scoped_path(&key.id) } else { self.path(&key.id) };
        match self.cluster.publish(&path, &path, Replaces::File(status.id), metadata).await {
            // Another client rewrote or revoked the key.
            Err(ClientError::Master(MasterError::Changed(_) | MasterError::NotFound(_))) => Ok(()),
            bound => bound.map(drop),
        }
    }

    /// Migrates keys from earlier releases to the current format, and purges their secrets from the
    /// chunkservers. Gateways of earlier releases cannot use the keys afterwards.
    pub async fn rewrite(&self) -> cairn_client::Result<()> {
        let mut listing = self.cluster.list(self.directory());
        while let Some(page) = listing.next_page().await? {
            for name in page.iter().map(|status| &*status.path) {
                let is_leftover =
                    TEMP_SUFFIXES.iter().any(|suffix| name.strip_suffix(suffix).and_then(id_of).is_some());
                if is_leftover {
                    purge(&self.cluster, &format!("{}/{name}", self.directory()), PurgeScope::Entry).await?;
                } else if let Some(id) = id_of(name)
                    && let Some((key, old)) = self.read_unscoped(&id).await?
                    && old.length > 0
                {
                    self.replace(&key, &old).await?;
                }
            }
        }
        Ok(())
    }

    async fn replace(&self, key: &AccessKey, old: &FileStatus) -> cairn_client::Result<()> {
        let path = self.path(&key.id);
        let [new, old_copy] = TEMP_SUFFIXES.map(|suffix| format!("{path}{suffix}"));
        self.cluster.create(&new).replace(true).mode(0o600).await?.close().await?;
        self.cluster.publish(&new, &path, Replaces::File(old.id), text(key)).await?;
        // The replaced file is the newest trash entry for this path, unless the key was revoked concurrently.
        while if_exists(self.cluster.restore(&path, None, Some(old_copy.clone())).await)?.is_some() {
            let is_old_key = self.cluster.stat(&old_copy).await?.id == old.id;
            purge(&self.cluster, &old_copy, PurgeScope::Entry).await?;
            if is_old_key {
                break;
            }
        }
        Ok(())
    }
}
