//! The parts of the catalog that a restarted master must have again, for the simulator's crash-recovery
//! check.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::Catalog;
use super::digest::Digest;
use cairn_core_types::levels;

impl Catalog {
    /// Returns the name and a digest of each durable field. Unlike [`Catalog::digest`], the values may change
    /// between releases, so they also cover tables that are empty or unused.
    #[doc(hidden)]
    pub fn promises(&self) -> Vec<(&'static str, u64)> {
        let Catalog {
            cluster,
            epoch,
            applied,
            latest,
            rules,
            term,
            namespace,
            chunks,
            uploads,
            trash,
            restrictions,
            tails,
            dedup,
            draining,
            history,
            places,
            masters,
            principals,
            packs,
            locks,
            holds,
            leases,
            delegations,
            revoked,
            allowances,
            quotas,
            range_tokens,
            classes,
            snapshots,
            feeds,
            standbys,
            origins,
            lifecycles,
            restore,
            buckets,
            memory_only,
            unconfirmed,
            early_deletions,
            // Volatile: a checkpoint does not store these.
            newly_accepted: _,
            last_client_change: _,
        } = self;
        let mut fields = Vec::from([
            ("cluster", digest_of(cluster)),
            ("epoch", digest_of(epoch)),
            ("applied", digest_of(applied)),
            ("latest", digest_of(latest)),
            ("rules", digest_of(rules)),
            ("term", digest_of(term)),
            ("namespace", digest_of(namespace)),
            ("chunks", digest_of(chunks)),
            ("uploads", digest_of(uploads)),
            ("trash", digest_of(trash)),
            ("restrictions", digest_of(restrictions)),
            ("tails", digest_of(tails)),
            ("dedup", digest_of(dedup)),
            ("draining", digest_of(draining)),
            ("history", digest_of(history)),
            ("places", digest_of(places)),
            ("masters", digest_of(masters)),
            ("principals", digest_of(principals)),
            ("packs", digest_of(packs)),
            ("locks", digest_of(locks)),
            ("holds", digest_of(holds)),
            ("leases", digest_of(leases)),
            ("delegations", digest_of(delegations)),
            ("revoked", digest_of(revoked)),
            ("allowances", digest_of(allowances)),
            ("quotas", digest_of(quotas)),
            ("range_tokens", digest_of(range_tokens)),
            ("classes", digest_of(classes)),
            ("snapshots", digest_of(snapshots)),
            ("feeds", digest_of(feeds)),
            ("standbys", digest_of(standbys)),
            ("origins", digest_of(origins)),
            ("lifecycles", digest_of(lifecycles)),
            ("restore", digest_of(restore)),
            ("buckets", digest_of(buckets)),
            ("memory_only", digest_of(memory_only)),
        ]);
        // Checkpoints of earlier feature levels have no room for these.
        if rules.level >= levels::DURABILITY {
            fields.push(("unconfirmed", digest_of(unconfirmed)));
            fields.push(("early_deletions", digest_of(early_deletions)));
        }
        fields
    }
}

fn digest_of(field: &impl Hash) -> u64 {
    let mut hasher = Digest::default();
    field.hash(&mut hasher);
    hasher.finish()
}
