//! The reasons for which a run may skip a check or withhold a fault. Each quotes the sentence of the
//! guarantees that allows it.

/// Defines [`Exemption`] from rows of a variant, its name in a sweep's summary, and its sentence.
macro_rules! exemptions {
    ($($variant:ident, $name:literal, $sentence:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Exemption {
            $(#[doc = $sentence] $variant,)*
        }

        impl Exemption {
            #[cfg(test)]
            const SENTENCES: &[(Exemption, &str)] = &[$((Exemption::$variant, $sentence),)*];

            pub(super) fn name(self) -> &'static str {
                match self {
                    $(Exemption::$variant => $name,)*
                }
            }
        }
    };
}

exemptions! {
    AcceptedBackup, "accepted backup",
        "An operator who accepts a backup of a master's directory gives up all changes that the backup lacks.";
    AnotherFault, "another fault",
        "The master acknowledges a change once it is in the operation log on disk, and with several masters, once \
         it is on the disks of a majority.";
    AnyFault, "any fault",
        "The master spreads a new chunk over as many racks as it can, but skips chunkservers that are unreachable, \
         slow or full.";
    AvoidedServer, "avoided server", "Their writer continues on other chunkservers";
    ClassChange, "class change",
        "Compaction changes its number of extents, and a storage class its replication.";
    ClockJump, "clock jump",
        "A monotonic clock that jumps ahead, as after a suspend, shortens the leases, token lifetimes and retention \
         times that its machine measures.";
    DamagedDisk, "damaged disk", "disks do not lose data after acknowledging a sync";
    DamagedJournal, "damaged journal",
        "W chunkservers have synced the data to disk, either in the chunk file or, for a small write, in the journal";
    DamagedLog, "damaged log", "disks do not lose data after acknowledging a sync";
    DamagedReplica, "damaged replica", "The master replaces corrupt replicas from intact ones";
    ErasedMemoryVolume, "erased memory volume",
        "file survives as long as one machine with a replica stays up.";
    EvictedClient, "evicted client", "Older masters [weaken some guarantees]";
    ExcessDamage, "excess damage", "Losses count together until the cluster has repaired them.";
    ExpiredHold, "expired hold",
        "A hold ends with its reader, or 30 seconds after the master last heard from the client.";
    FailedListing, "failed listing",
        "When the leader fails, requests to the master wait for a new leader and then succeed.";
    FailedRequest, "failed request",
        "If an operation times out, it takes effect at most once, possibly later";
    FailedVolume, "failed volume", "servers may crash, stall or lose disks";
    FullDisk, "full disk", "A failure can make data unavailable without losing it.";
    IoError, "I/O error", "servers may crash, stall or lose disks";
    LastIntactLog, "last intact log", "Metadata survives the loss of a master's disk only if you run";
    LeaderChange, "leader change",
        "When the leader fails, requests to the master wait for a new leader and then succeed.";
    LostQueue, "lost write-back queue", "In write-back mode, a crash or a revoked delegation";
    NoLeader, "no leader",
        "the client waits 1.5 seconds and then uses the newest state that any master has, however old it is.";
    PowerCut, "power cut", "| Power loss on all machines at once | Survives | May be lost | Lost |";
    ReceivedCheckpoint, "received checkpoint", "A master with peers fetches the missing records from them.";
    RejectedRequest, "rejected request", "If the master rejects an operation, nothing has changed.";
    RemovedFile, "removed file", "disks do not lose data after acknowledging a sync";
    RolledBackDisks, "rolled-back disks", "disks do not lose data after acknowledging a sync";
    SecondFault, "second fault", "corruption changes the CRC32 of the data";
    StalledDisk, "stalled disk", "servers may crash, stall or lose disks";
    StandbyRollback, "standby rollback", "No quota prevents a standby's return to one of its snapshots.";
    StuckLog, "stuck log", "If too many replicas are permanently lost, an operator can";
    TooFewServers, "too few servers",
        "With fewer than W usable chunkservers, writes fail with an error and stored data stays readable.";
    TornJournal, "torn journal", "disks do not lose data after acknowledging a sync";
    TornLog, "torn log",
        "With a single master, corruption of the very last batch in the operation log cannot be told apart from a \
         write torn by a power loss.";
    UnreportedLoss, "unreported loss", "Losses count together until the cluster has repaired them.";
    VolumeSync, "volume sync",
        "A chunkserver syncs a chunk `lazy_sync_ms` (5 seconds) after it is sealed, and on a clean shutdown.";
    WriteQuorumOfOne, "write quorum of 1",
        "With W = 1, a write can be acknowledged while it is on a single disk, so losing that disk can lose the write.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_exemption_quotes_the_guarantees() {
        let page = include_str!("../../../../docs/reference/guarantees.md");
        let page = page.split_whitespace().collect::<Vec<_>>().join(" ");
        for (exemption, sentence) in Exemption::SENTENCES {
            assert!(page.contains(sentence), "{exemption:?} quotes “{sentence}”, which guarantees.md lacks");
        }
    }
}
