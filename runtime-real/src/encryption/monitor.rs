//! Checks that a running daemon could unlock its directories again, and does so if their key is removed.
//!
//! The kernel keeps a key until the next reboot, so a lost key does no harm at first. It must be noticed
//! while the data can still be moved.

use std::fs::File;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::keys::KeySource;
use super::unlock::log_lost_key;
use super::{Encryption, EncryptionKind, EncryptionSettings, fscrypt, is_on_luks};

/// How often the kernel is asked whether it still has the keys.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a key file is read, and how often a command runs while a directory is locked.
const SHORT_INTERVAL: Duration = Duration::from_secs(5);
/// How often a command runs while it fails or prints another key.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const COMMAND_INTERVAL: Duration = Duration::from_secs(3_600);

struct Directory {
    index: u16,
    path: PathBuf,
    /// Open since the start, so that no poll waits for a disk.
    file: File,
    state: Encryption,
}

/// Watches the directories of one daemon that have an fscrypt key, or are on LUKS.
pub(crate) struct KeyMonitor {
    settings: EncryptionSettings,
    directories: Vec<Directory>,
}

impl KeyMonitor {
    pub(crate) fn new<'a>(
        settings: EncryptionSettings,
        directories: impl Iterator<Item = (&'a Path, Option<Encryption>)>,
    ) -> KeyMonitor {
        let open = |(index, (path, state)): (u16, (&Path, Option<Encryption>))| {
            let state = state.filter(|state| state.key.is_some() || state.kind == EncryptionKind::DmCrypt)?;
            Some(Directory { index, path: path.to_owned(), file: File::open(path).ok()?, state })
        };
        KeyMonitor { settings, directories: (0..).zip(directories).filter_map(open).collect() }
    }

    /// Calls `report` with a directory's index whenever its state changes. `requested` starts a fetch at once.
    pub(crate) async fn run(mut self, requested: Arc<Notify>, report: impl Fn(u16, Encryption)) {
        let mut last_fetch = Instant::now();
        while !self.directories.is_empty() {
            let is_requested = tokio::time::timeout(POLL_INTERVAL, requested.notified()).await.is_ok();
            self.poll_kernel(&report);
            if let Some(source) = &self.settings.source
                && (is_requested || last_fetch.elapsed() >= self.fetch_interval(source))
            {
                let fetched = source.fetch().await;
                last_fetch = Instant::now();
                for directory in self.directories.iter_mut().filter(|directory| directory.state.key.is_some())
                {
                    let Ok(state) = self.settings.refresh(&directory.file, fetched.as_ref().ok()) else {
                        continue;
                    };
                    if state.key_lost && !directory.state.key_lost {
                        log_lost_key(&directory.path, state, fetched.as_ref().err());
                    }
                    directory.update(state, &report);
                }
            }
        }
    }

    fn poll_kernel(&mut self, report: &impl Fn(u16, Encryption)) {
        for directory in &mut self.directories {
            let mut state = directory.state;
            if let Some(Ok(has_key)) = state.key.map(|key| fscrypt::has_key(directory.file.as_fd(), key)) {
                state.locked = !has_key;
            }
            // An operator can add a plain device to a mounted file system. Look twice, because sysfs changes in
            // several steps.
            if state.kind == EncryptionKind::DmCrypt && !(0..2).any(|_| is_on_luks(&directory.file)) {
                state.kind = self.settings.kind_of_plain();
            }
            directory.update(state, report);
        }
    }

    fn fetch_interval(&self, source: &KeySource) -> Duration {
        let mut states = self.directories.iter().map(|directory| directory.state);
        if matches!(source, KeySource::File(_)) || states.clone().any(|state| state.locked) {
            SHORT_INTERVAL
        } else if states.any(|state| state.key_lost) {
            RETRY_INTERVAL
        } else {
            COMMAND_INTERVAL
        }
    }
}

impl Directory {
    fn update(&mut self, state: Encryption, report: &impl Fn(u16, Encryption)) {
        let previous = std::mem::replace(&mut self.state, state);
        if state == previous {
            return;
        }
        let path = self.path.display();
        if state.locked && !previous.locked {
            tracing::error!(
                alarm = true,
                "{path} is locked, and intact: its key ({state}) was removed from the kernel"
            );
        } else if state.kind != previous.kind {
            tracing::warn!("{path}: its devices have changed; encryption: {state}");
        } else if !state.locked && !state.key_lost {
            tracing::info!("{path} has its key again");
        }
        report(self.index, state);
    }
}
