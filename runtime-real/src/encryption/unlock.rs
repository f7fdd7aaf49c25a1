//! Unlocks data directories, and encrypts new ones, before anything reads or writes them.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_core::message::KeyId;
use rustix::io::Errno;

use super::keys::{KeyError, KeySource, Keys};
use super::{Encryption, EncryptionKind, describe_lock, devices, fscrypt, inspect, inspect_open};
use crate::config::{ChunkserverOptions, ConfigError, MasterOptions};
use crate::daemon::StartError;
use crate::directory::{self, Kind};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A reason for waiting is logged again after this many attempts.
const ATTEMPTS_PER_ALARM: u64 = 30;

/// The encryption settings of a master or a chunkserver.
#[derive(Clone, Debug)]
pub struct EncryptionSettings {
    pub source: Option<KeySource>,
    is_declared: bool,
    kind: Kind,
}

/// What to do with a plain directory that holds no data yet, if there is a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfBlank {
    Encrypt,
    /// The caller does not write to it.
    Leave,
}

/// The result of one attempt.
struct Outcome {
    /// `None` for a directory that can't be opened, which the caller reports.
    states: Vec<Option<Encryption>>,
    key_error: Option<KeyError>,
    /// Why a daemon can't start until a key arrives.
    obstacle: Option<StartError>,
}

fn unusable(path: &Path, what: impl ToString) -> StartError {
    StartError::Directory { path: path.to_owned(), what: what.to_string() }
}

impl EncryptionSettings {
    pub fn of_master(options: &MasterOptions) -> Result<EncryptionSettings, ConfigError> {
        let source = KeySource::of(&options.encryption_key_file, &options.encryption_key_command)?;
        Ok(EncryptionSettings { source, is_declared: options.encryption_declared, kind: Kind::Master })
    }

    pub fn of_chunkserver(options: &ChunkserverOptions) -> Result<EncryptionSettings, ConfigError> {
        let source = KeySource::of(&options.encryption_key_file, &options.encryption_key_command)?;
        Ok(EncryptionSettings { source, is_declared: options.encryption_declared, kind: Kind::Volume })
    }

    /// Prepares the directories for a command, which does not wait for a key. Returns their states.
    ///
    /// # Errors
    /// Fails if a new directory can't be encrypted, or if one is locked and no other holds data.
    pub async fn unlock(
        &self,
        paths: &[&Path],
        if_blank: IfBlank,
    ) -> Result<Vec<Option<Encryption>>, StartError> {
        let Outcome { states, obstacle, .. } = self.attempt(paths, if_blank).await?;
        obstacle.map_or(Ok(states), Err)
    }

    /// Prepares the directories of a daemon, and waits for the key if it can't start without.
    pub(crate) async fn unlock_or_wait(
        &self,
        paths: &[&Path],
        if_blank: IfBlank,
    ) -> Result<Vec<Option<Encryption>>, StartError> {
        let mut attempts = 0;
        loop {
            let Outcome { states, key_error, obstacle } = self.attempt(paths, if_blank).await?;
            let Some(obstacle) = obstacle else {
                self.log_states(paths, &states, key_error.as_ref());
                return Ok(states);
            };
            if attempts % ATTEMPTS_PER_ALARM == 0 {
                tracing::error!(alarm = true, "{obstacle}. Waiting for the key");
            }
            attempts += 1;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn log_states(&self, paths: &[&Path], states: &[Option<Encryption>], key_error: Option<&KeyError>) {
        for (path, state) in paths.iter().zip(states).filter_map(|(path, state)| Some((path, (*state)?))) {
            if state.key_lost {
                log_lost_key(path, state, key_error);
            } else if state.is_encrypted() {
                tracing::info!("{}: encryption: {state}", path.display());
            } else if self.source.is_some() {
                tracing::warn!(
                    "{} is NOT encrypted: a key applies only to new, empty directories",
                    path.display()
                );
            }
        }
    }

    async fn attempt(&self, paths: &[&Path], if_blank: IfBlank) -> Result<Outcome, StartError> {
        let fetched = match &self.source {
            Some(source) => Some(source.fetch().await),
            None => None,
        };
        let keys = fetched.as_ref().and_then(|fetched| fetched.as_ref().ok());
        let key_error = fetched.as_ref().and_then(|fetched| fetched.as_ref().err());
        let mut states = Vec::new();
        let mut obstacle = None;
        let mut first_lock = None;
        let mut has_usable_data = false;
        for path in paths {
            let Some(directory) = path.is_dir().then(|| File::open(path).ok()).flatten() else {
                states.push(None);
                continue;
            };
            let mut state = self.refresh(&directory, keys).map_err(|error| unusable(path, error))?;
            let has_data = !state.locked && directory::has_data(path, self.kind);
            let is_new = !has_data && fscrypt::policy(directory.as_fd()).is_none();
            let encrypts = is_new && if_blank == IfBlank::Encrypt && state.kind != EncryptionKind::Memory;
            if encrypts || state.key.is_some() {
                self.check_key_file(path, &directory)?;
            }
            if has_data && let Some(child) = plain_child(path, state) {
                if state.kind == EncryptionKind::Fscrypt {
                    let what =
                        "is a link or a mount that is not encrypted; move its files into the data directory";
                    return Err(unusable(&child, what));
                }
                state.kind = self.kind_of_plain();
            }
            if encrypts {
                match (&self.source, keys, key_error) {
                    (Some(source), Some(keys), _) => match encrypt(source, keys, &directory).await {
                        Ok(()) => {
                            state =
                                self.refresh(&directory, Some(keys)).map_err(|error| unusable(path, error))?
                        }
                        Err(Failure::Unsupported) if state.is_encrypted() => {}
                        Err(Failure::Fetch(error)) if error.is_transient() => {
                            obstacle = Some(needs_key(path, &error))
                        }
                        Err(failure) => return Err(unusable(path, format!("can't be encrypted: {failure}"))),
                    },
                    (_, _, Some(error)) if error.is_transient() => obstacle = Some(needs_key(path, error)),
                    (_, _, Some(error)) => return Err(needs_key(path, error)),
                    _ => {}
                }
            }
            if state.locked && first_lock.is_none() {
                let cause = match (key_error, keys) {
                    (Some(error), _) => format!("; {error}"),
                    (_, Some(_)) => "; the configured key is a different one".into(),
                    _ => String::new(),
                };
                first_lock = Some(unusable(path, describe_lock(state) + &cause));
            }
            has_usable_data |= has_data;
            states.push(Some(state));
        }
        let obstacle = first_lock.filter(|_| !has_usable_data).or(obstacle);
        Ok(Outcome { states, key_error: fetched.and_then(Result::err), obstacle })
    }

    /// Gives the kernel the keys, if the directory has a policy, and returns its state.
    pub(super) fn refresh(&self, directory: &File, keys: Option<&Keys>) -> io::Result<Encryption> {
        let mut is_supplied = false;
        if let Some(own) = fscrypt::policy(directory.as_fd()).and_then(|policy| policy.key) {
            // Only the kernel can tell which key has this identifier.
            let mut added =
                keys.into_iter().flat_map(Keys::all).map(|key| fscrypt::add_key(directory.as_fd(), key));
            is_supplied = added.any(|id| {
                id.inspect_err(|error| tracing::warn!("{}", refusal(error))).is_ok_and(|id| id == own)
            });
        }
        let mut state = inspect_open(directory)?;
        state.key_lost = state.key.is_some() && self.source.is_some() && !is_supplied;
        if !state.is_encrypted() {
            state.kind = self.kind_of_plain();
        }
        Ok(state)
    }

    /// Returns what to report for a directory where no encryption is detected.
    pub(super) fn kind_of_plain(&self) -> EncryptionKind {
        if self.is_declared { EncryptionKind::Declared } else { EncryptionKind::None }
    }

    /// Returns a directory's state and why the key source fails, if it does. It writes nothing, but unlocks
    /// the directory.
    pub async fn examine(&self, path: &Path) -> Result<(Encryption, Option<KeyError>), StartError> {
        let Outcome { states, key_error, .. } = self.attempt(&[path], IfBlank::Leave).await?;
        Ok((states[0].ok_or_else(|| unusable(path, "can't be opened"))?, key_error))
    }

    /// Refuses a key file that would be stolen together with the data.
    fn check_key_file(&self, path: &Path, directory: &File) -> Result<(), ConfigError> {
        let Some(KeySource::File(key_path)) = &self.source else { return Ok(()) };
        let Some(key_file) = open_regular(key_path) else { return Ok(()) };
        let is_safe = directory::is_in_memory(key_file.as_fd()) || devices::is_on_luks(&key_file);
        if is_safe || !devices::shares_a_disk(&key_file, directory) {
            return Ok(());
        }
        let what = format!(
            "{} is on the same disk as {}, so a stolen disk would contain its own key; move the file to another \
            disk, or use `encryption_key_command`",
            key_path.display(),
            path.display()
        );
        Err(ConfigError::Value { key: "encryption_key_file", what })
    }
}

/// Returns a subdirectory that lacks the encryption that was detected for `path`.
fn plain_child(path: &Path, state: Encryption) -> Option<PathBuf> {
    if !matches!(state.kind, EncryptionKind::Fscrypt | EncryptionKind::DmCrypt) {
        return None;
    }
    let mut children = std::fs::read_dir(path).ok()?.flatten().map(|entry| entry.path());
    children.find(|child| child.is_dir() && inspect(child).is_ok_and(|state| !state.is_encrypted()))
}

/// Opening a pipe would wait for its writer.
fn open_regular(path: &Path) -> Option<File> {
    path.is_file().then(|| File::open(path).ok()).flatten()
}

fn needs_key(path: &Path, error: &KeyError) -> StartError {
    unusable(path, format!("is new, and must be encrypted, but {error}"))
}

fn refusal(error: &io::Error) -> String {
    let is_quota = Errno::from_io_error(error) == Some(Errno::DQUOT);
    format!(
        "fscrypt fails: {error}{}",
        if is_quota {
            "; this user has too many keys, so raise kernel.keys.maxkeys and maxbytes"
        } else {
            ""
        }
    )
}

/// Raises the alarm for a directory whose key the source does not supply.
pub(super) fn log_lost_key(path: &Path, state: Encryption, error: Option<&KeyError>) {
    let cause = error.map_or_else(|| "the configured key is a different one".into(), KeyError::to_string);
    let outlook = if state.locked {
        "It is locked, and intact, until that key returns"
    } else {
        "It works until the next reboot: restore that key, or move the data to other disks now"
    };
    tracing::error!(alarm = true, "{} needs its key ({state}), but {cause}. {outlook}", path.display());
}

/// Why a new directory can't be encrypted.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Fetch(KeyError),
    #[error(
        "the key changes with each fetch, so the data would be lost at the next reboot; store one key, and print that"
    )]
    UnstableKey,
    #[error(
        "its file system has no fscrypt. For ext4, unmount it and run `tune2fs -O encrypt DEVICE`. For others, \
        use LUKS and no key setting"
    )]
    Unsupported,
    #[error(
        "it is not empty, or is the root of its file system. Use an empty subdirectory of the mount point, \
        and give the key setting to `secure` and `join` too, because they write the first file"
    )]
    NotEmpty,
    #[error("only its owner can encrypt it; make the daemon's user the owner")]
    NotOwner,
    #[error("{}", refusal(.0))]
    Other(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match Errno::from_io_error(&error) {
            Some(Errno::OPNOTSUPP | Errno::NOTTY | Errno::NOSYS) => Failure::Unsupported,
            Some(Errno::NOTEMPTY | Errno::PERM) => Failure::NotEmpty,
            Some(Errno::ACCESS) => Failure::NotOwner,
            _ => Failure::Other(error),
        }
    }
}

async fn encrypt(source: &KeySource, keys: &Keys, directory: &File) -> Result<(), Failure> {
    let add_first =
        |keys: &Keys| -> io::Result<KeyId> { fscrypt::add_key(directory.as_fd(), &keys.all()[0]) };
    let key = add_first(keys)?;
    // A command that generates a key, instead of fetching one, would go unnoticed until it is too late.
    if add_first(&source.fetch().await.map_err(Failure::Fetch)?)? != key {
        return Err(Failure::UnstableKey);
    }
    fscrypt::set_policy(directory.as_fd(), key)?;
    Ok(directory.sync_all()?)
}
