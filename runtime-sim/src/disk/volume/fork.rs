//! Copy-on-write forks of a volume. Changes to a fork do not affect the original.

use super::Volume;
use crate::options::DiskFaults;

impl Volume {
    /// Returns a fork without injected faults, except for the capacity limit.
    pub(crate) fn fork(&self) -> Volume {
        let capacity_bytes = self.faults.capacity_bytes;
        let faults = DiskFaults { capacity_bytes, ..DiskFaults::default() };
        Volume { faults, ignores_pending_errors: true, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::disk::{DiskPath, DiskRequest};
    use cairn_core::rng::Rng;

    use super::super::tests::{perform, write};
    use super::*;
    use crate::outcome::FaultCounts;

    fn volume_with_durable_file() -> Volume {
        let mut volume = Volume::new(DiskFaults::default(), None);
        volume.put_durable_file("a", b"rest");
        volume
    }

    #[test]
    fn changes_to_a_fork_do_not_affect_the_original() {
        let mut volume = volume_with_durable_file();
        let mut rng = Rng::new(1);
        let path = |name: &str| DiskPath::new(0, name);
        perform(&mut volume, &mut rng, write("a", b"late")).unwrap();
        let mut forked = volume.fork();
        perform(&mut forked, &mut rng, write("a", b"fork")).unwrap();
        perform(&mut forked, &mut rng, DiskRequest::Rename { from: path("a"), to: path("b") }).unwrap();
        let cached = |volume: &Volume, name| volume.with_cached(name, |bytes| bytes.to_vec());
        assert_eq!((cached(&forked, "a"), cached(&forked, "b")), (None, Some(b"fork".to_vec())));
        assert_eq!(cached(&volume, "a"), Some(b"late".to_vec()));
        assert_eq!(volume.durable("a").as_deref(), Some(&b"rest"[..]));
        // A power cut of the fork can lose its copy of the unsynced write.
        let mut lost = 0;
        for seed in 0..20 {
            let mut crashed = volume.fork();
            crashed.cut_power(&mut Rng::new(seed), &mut FaultCounts::default());
            lost += u32::from(cached(&crashed, "a") == Some(b"rest".to_vec()));
        }
        assert!((1..20).contains(&lost), "{lost} of 20 power cuts lost an unsynced write");
    }

    #[test]
    fn write_dropped_by_a_failed_sync_stays_unsynced() {
        let mut dropped = 0;
        let sync = || DiskRequest::Sync(DiskPath::new(0, "a"));
        for seed in 0..20 {
            let mut volume = volume_with_durable_file();
            let mut rng = Rng::new(seed);
            perform(&mut volume, &mut rng, write("a", b"late")).unwrap();
            volume.faults.sync_errors_per_million = 1_000_000;
            perform(&mut volume, &mut rng, sync()).unwrap_err();
            volume.faults.sync_errors_per_million = 0;
            perform(&mut volume, &mut rng, sync()).unwrap();
            let is_lost = volume.durable("a").as_deref() == Some(b"rest");
            assert_eq!(volume.unsynced_names().contains("a"), is_lost, "seed {seed}");
            dropped += u32::from(is_lost);
        }
        assert!((1..20).contains(&dropped), "{dropped} of 20 failed syncs forgot a write");
    }
}
