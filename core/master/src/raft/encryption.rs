//! The encryption of the masters' directories, which they report to each other for the status.

use alloc::collections::BTreeMap;

use cairn_core_types::message::Encryption;
use cairn_core_types::stats::{MetricKind, Metrics, put};
use cairn_core_types::time::{Span, Time};

/// How long another master's report stays valid. Its sender repeats it every second.
const REPORT_TTL: Span = Span::from_ms(3_000);

#[derive(Clone, Debug, Default)]
pub(crate) struct DirectoryEncryption {
    /// That of this master's directory, if the runtime reports it.
    pub(crate) own: Option<Encryption>,
    /// The last report of each other master, and until when it is valid.
    others: BTreeMap<u64, (Encryption, Time)>,
}

impl DirectoryEncryption {
    pub(super) fn on_report(&mut self, now: Time, master: u64, encryption: Encryption) {
        self.others.retain(|_, (_, until)| now < *until);
        self.others.insert(master, (encryption, now + REPORT_TTL));
    }

    /// Returns what another master has recently reported.
    pub(super) fn of_other(&self, now: Time, master: u64) -> Option<Encryption> {
        self.others.get(&master).filter(|(_, until)| now < *until).map(|(encryption, _)| *encryption)
    }

    pub(crate) fn add_metrics(&self, is_required: bool, metrics: &mut Metrics) {
        let own = self.own.unwrap_or_default();
        for (name, help, is_set) in [
            ("cairn_master_encryption_required", "1 if plain directories are refused.", is_required),
            (
                "cairn_master_encrypted",
                "1 if the master's directory is encrypted at rest.",
                own.is_encrypted(),
            ),
            ("cairn_master_locked", "1 if the kernel lacks the key of the master's directory.", own.locked),
            ("cairn_master_key_lost", "1 if the key file or command does not supply that key.", own.key_lost),
        ] {
            put(metrics, MetricKind::Gauge, name, help, is_set.into());
        }
    }
}

/// Hashes nothing, because this only reports, and changes no decision.
impl core::hash::Hash for DirectoryEncryption {
    fn hash<H: core::hash::Hasher>(&self, _: &mut H) {}
}
