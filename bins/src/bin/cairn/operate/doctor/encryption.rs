//! Checks the encryption of a daemon's directories, and where else its data could reach a disk.

use std::fs::File;
use std::path::PathBuf;

use anyhow::Result;
use runtime_real::encryption::{EncryptionKind, EncryptionSettings, KeySource, is_on_luks};

use super::Doctor;

impl Doctor {
    /// `is_required` means that the daemon can't start on a plain directory.
    pub(super) async fn check_encryption(
        &mut self,
        subject: &str,
        settings: &EncryptionSettings,
        paths: &[PathBuf],
        is_required: bool,
    ) -> Result<()> {
        let mut has_encrypted_disk = settings.source.is_some();
        for path in paths.iter().filter(|path| path.is_dir()) {
            let (state, key_error) = match settings.examine(path).await {
                Ok(examined) => examined,
                Err(error) => {
                    self.problem(subject, error, "correct the configuration")?;
                    continue;
                }
            };
            has_encrypted_disk |= !matches!(state.kind, EncryptionKind::None | EncryptionKind::Memory);
            let finding = format!("{} has the encryption {state}", path.display());
            let is_empty = std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
            let cause = key_error
                .as_ref()
                .map_or("the configured key is a different one".into(), ToString::to_string);
            if state.locked {
                let cause = if settings.source.is_some() { &cause } else { "no key is configured" };
                let remedy = "its data is intact; supply that key with `encryption_key_file` or `encryption_key_command`";
                self.problem(subject, format!("{finding}, and is locked: {cause}"), remedy)?;
            } else if state.key_lost {
                let remedy =
                    "it works until the next reboot: restore that key, or move the data to other disks now";
                self.problem(subject, format!("{finding}, but {cause}"), remedy)?;
            } else if key_error.is_some() {
                self.problem(subject, format!("{finding}, and {cause}"), "correct the key setting")?;
            } else if state.is_encrypted() || settings.source.is_none() && !is_required {
                self.good(subject, finding)?;
            } else if is_empty && settings.source.is_some() {
                self.good(
                    subject,
                    format!("{} is empty, and the daemon will try to encrypt it", path.display()),
                )?;
            } else {
                self.problem(
                    subject,
                    finding,
                    "a key applies only to new, empty directories: convert this one",
                )?;
            }
        }
        if let Some(KeySource::File(file)) = &settings.source
            && std::fs::metadata(file).is_ok_and(|metadata| is_public(&metadata))
        {
            let finding = format!("every user can read the key file {}", file.display());
            self.advise(subject, finding, "give it the mode 0400, and make the daemon's user its owner")?;
        }
        self.has_encrypted_disk |= has_encrypted_disk;
        Ok(())
    }

    /// Checks the places to which the kernel copies a daemon's memory.
    pub(super) fn check_memory_copies(&mut self) -> Result<()> {
        if !self.has_encrypted_disk {
            return Ok(());
        }
        let swaps = std::fs::read_to_string("/proc/swaps").unwrap_or_default();
        for area in swaps.lines().skip(1).filter_map(|line| line.split_whitespace().next()) {
            if !area.starts_with("/dev/zram") && !File::open(area).is_ok_and(|area| is_on_luks(&area)) {
                let finding = format!("{area} is not known to be encrypted, and can receive names and data");
                self.advise("swap", finding, "encrypt it, or disable it with `swapoff`")?;
            }
        }
        let pattern = std::fs::read_to_string("/proc/sys/kernel/core_pattern").unwrap_or_default();
        // A limit on their size does not apply to dumps that go to a program.
        let is_enabled = pattern.starts_with(['|', '@'])
            || rustix::process::getrlimit(rustix::process::Resource::Core).current != Some(0);
        if is_enabled && !matches!(pattern.trim(), "" | "|/bin/false" | "/dev/null") {
            let finding = format!("a daemon that crashes may write names and data to {:?}", pattern.trim());
            self.advise(
                "core dumps",
                finding,
                "set LimitCORE=0 in its systemd unit, or store dumps on an encrypted disk",
            )?;
        }
        Ok(())
    }
}

fn is_public(metadata: &std::fs::Metadata) -> bool {
    std::os::unix::fs::MetadataExt::mode(metadata) & 0o004 != 0
}
