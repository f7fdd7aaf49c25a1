//! Converts the catalog to and from a checkpoint image, which holds the trees unchanged and all other state
//! as one encoded record. Images of all earlier format versions remain readable.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::classes::Classes;
use super::dedup::Dedup;
use super::delegations::{Allowances, Delegations, Revoked};
use super::feeds::Feeds;
use super::files::ages::Ages;
use super::files::chunks::ChunkTable;
use super::files::packs::Packs;
use super::files::snapshot_only::SnapshotOnly;
use super::files::strays::UnconfirmedReleases;
use super::files::streams::Leases;
use super::files::stripes::Stripes;
use super::files::tails::Tails;
use super::files::uploads::Uploads;
use super::history::History;
use super::holds::Holds;
use super::lifecycles::Lifecycles;
use super::locks::Locks;
use super::masters::Masters;
use super::names::namespace::Namespace;
use super::names::restrictions::Restrictions;
use super::names::trash::Trash;
use super::principals::Principals;
use super::quotas::Quotas;
use super::record::Record;
use super::restores::LargeRestore;
use super::servers::ServerLocations;
use super::snapshots::{Generations, Ledger, Snapshots};
use super::standbys::{Origins, Standbys};
use super::{Catalog, EarlyDeletions, Rules};
use crate::tree::Tree;
use crate::tree::image::Image;
use crate::versions::Buckets;
use cairn_core_types::codec;
use cairn_core_types::id::{ClusterId, FileId, ServerId};
use cairn_core_types::levels;
use cairn_core_types::time::UnixMs;

/// The start of a version 1 checkpoint. Later versions add:
///
/// - 2: the term.
/// - 3: the masters.
/// - 4: the principals. Written only if there are any.
/// - 5: packs and content ids. Written from feature level 4, which earlier releases cannot read either.
/// - 6: locks, classes, snapshots and hard links. Written from level 5.
/// - 7: [`Version7Fields`] and a tree of the files' original storage options. Written from level 6.
/// - 8: chunk ages, stripes with their tree, and delegations. Written only if `cold` was ever set or a
///   delegation exists.
/// - 9: snapshot generations, revoked delegations, holds, [`Limits`], and trees of class floors and ACLs.
///   Written from level 7.
/// - 10: [`UnconfirmedReleases`], the floors of evicted clients, and the count of early deletions. Written
///   from level 8.
/// - 11: feeds and standbys. The trees of the feeds follow those of the snapshots. Written only if there are
///   any.
/// - 12: [`Lifecycles`], the [`Origins`] of standbys, the [`Leases`] of streams, the
///   [`LargeRestore`], the versioned [`Buckets`], and the [`Restrictions`] of deleted files.
type Head = (ClusterId, u32, u64, UnixMs, Rules);

/// Everything except the trees, in encoding order.
type Tables<H> =
    (H, Namespace, ChunkTable, Uploads, Trash, Tails, Dedup, BTreeSet<ServerId>, History, ServerLocations);

/// The fields of version 6 that follow the locks.
type Version6Fields = (Classes, u64, Snapshots, SnapshotOnly);

/// The fields added in version 7: the snapshot ledger, whether all storage is memory, and whether tokens have
/// byte ranges.
type Version7Fields = (Ledger, bool, bool);

/// The fields added in version 8, except the delegations.
type Version8Fields = (Ages, Stripes);

/// All of version 8 except the trees.
type Version8 = (
    Tables<(Head, u64, Masters, Principals)>,
    (Packs, u64, Locks, Version6Fields),
    Version7Fields,
    Version8Fields,
    Delegations,
);

/// The recount cursors of the live state and of each snapshot, the quotas, and the allowances of delegations.
type Limits = (FileId, Vec<FileId>, Quotas, Allowances);

/// All of version 9 except the trees.
type Version9 = (Version8, Generations, Revoked, Holds, Limits);

/// The number of trees of the live state. The trees of snapshots follow them.
const TREES: usize = 11;

/// A decoding limit above the size of any record. The file's size already bounds the lengths that it can
/// claim.
const MAX_DECODED_BYTES: usize = 1 << 40;

impl Catalog {
    /// Returns an image of the current state. This is cheap, however many files and trash entries there are.
    pub fn image(&self) -> Image {
        let head = (self.cluster, self.epoch, self.applied, self.latest, self.rules);
        // The nesting of tuples does not affect the encoding.
        let mut record = Record::default();
        record.value(&(head, self.term, &self.masters));
        if self.image_version() >= 4 {
            record.value(&self.principals);
        }
        record.value(&self.namespace);
        self.chunks.write(&mut record);
        record.value(&self.uploads);
        self.trash.write(&mut record);
        self.tails.write(&mut record);
        self.dedup.write(&mut record);
        record.value(&(&self.draining, &self.history, &self.places));
        if self.image_version() >= 5 {
            record.value(&(&self.packs, self.chunks.dead_bytes));
        }
        if self.image_version() >= 6 {
            self.locks.write(&mut record);
            record.value(&(&self.classes, self.chunks.scratch, &self.snapshots));
            self.chunks.snapshot_only.write(&mut record);
        }
        if self.image_version() >= 7 {
            record.value(&(&self.snapshots.ledger, self.memory_only, self.range_tokens));
        }
        if self.image_version() >= 8 {
            record.value(&(&self.classes.ages, &self.chunks.stripes, &self.delegations));
        }
        if self.image_version() >= 9 {
            record.value(&(&self.snapshots.generations, &self.revoked));
            self.holds.write(&mut record);
            let cursors: Vec<FileId> = self.snapshots.recount_cursors().collect();
            record.value(&(self.namespace.lengths.cursor, cursors, &self.quotas, &self.allowances));
        }
        if self.image_version() >= 10 {
            record.value(&(&self.unconfirmed, &self.dedup.evicted, self.early_deletions));
        }
        if self.image_version() >= 11 {
            record.value(&(&self.feeds, &self.standbys));
        }
        if self.image_version() >= 12 {
            record.value(&(&self.lifecycles, &self.origins, &self.leases));
            self.restore.write(&mut record);
            record.value(&self.buckets);
            record.table(&self.restrictions);
        }
        let Record { bytes: rest, tables } = record;
        let Namespace { nodes, entries, extents, metadata, contents, links, .. } = &self.namespace;
        let floors = &self.classes.floors.0;
        let stored = &self.classes.stored;
        let stripes = &self.chunks.stripes.rows;
        let trees = [
            nodes,
            entries,
            &extents.rows,
            &self.chunks.chunks,
            metadata,
            contents,
            links,
            stored,
            stripes,
            floors,
            &self.namespace.acls.0,
        ];
        let count = match self.image_version() {
            9.. => 11,
            8 => 9,
            7 => 8,
            6 => 7,
            5 => 6,
            _ => 5,
        };
        let mut trees: Vec<Tree> = trees[..count].iter().copied().cloned().collect();
        let shares = self.has_snapshots();
        trees.extend(self.snapshots.trees());
        trees.extend(self.feeds.trees());
        Image { trees, shares, rest, tables }
    }

    /// The format version of [`Catalog::image`].
    pub fn image_version(&self) -> u32 {
        match self.has_members() {
            _ if self.rules.level >= levels::WHOLE_HOLES => 12,
            _ if !self.feeds.is_empty() || !self.standbys.is_empty() => 11,
            _ if self.rules.level >= levels::DURABILITY => 10,
            _ if self.rules.level >= levels::QUOTAS => 9,
            _ if self.has_cold() || !self.delegations.is_empty() => 8,
            _ if self.has_level(levels::ERASURE_CODING) => 7,
            _ if self.supports_mounts() => 6,
            _ if self.supports_packs() => 5,
            true => 4,
            false => 3,
        }
    }

    /// Rebuilds the catalog from a checkpoint image of format `version`. Returns `None` if this release
    /// cannot read it.
    pub fn from_image(mut image: Image, version: u32) -> Option<Catalog> {
        image.rest = image.tables.insert_into(image.rest);
        let mut trees = image.trees;
        if version < 3 {
            // No object metadata.
            trees.push(Tree::default());
        }
        if version < 5 {
            // No content ids.
            trees.push(Tree::default());
        }
        if version < 6 {
            // No hard links.
            trees.push(Tree::default());
        }
        if version < 7 {
            // No original storage options.
            trees.insert(trees.len().min(TREES - 4), Tree::default());
        }
        if version < 8 {
            // No stripes.
            trees.insert(trees.len().min(TREES - 3), Tree::default());
        }
        if version < 9 {
            // No class floors and no ACLs.
            trees.insert(trees.len().min(TREES - 2), Tree::default());
            trees.insert(trees.len().min(TREES - 1), Tree::default());
        }
        let mut snapshot_trees = if trees.len() > TREES { trees.split_off(TREES) } else { Vec::new() };
        let [nodes, entries, extents, chunk_rows, metadata, contents, links, stored, stripes, floors, acls] =
            <[_; TREES]>::try_from(trees).ok()?;
        let mut pack_fields = (Packs::new(), 0, Locks::default(), Version6Fields::default());
        let mut version7_fields = Version7Fields::default();
        let (mut version8_fields, mut delegations, mut revoked) =
            <(Version8Fields, Delegations, Revoked)>::default();
        let (mut generations, mut holds) = <(Generations, Holds)>::default();
        let mut limits = Limits::default();
        let mut unconfirmed = UnconfirmedReleases::default();
        let mut evicted = None;
        let mut early_deletions = EarlyDeletions::default();
        let (mut feeds, mut standbys) = <(Feeds, Standbys)>::default();
        let (mut lifecycles, mut origins, mut leases) = <(Lifecycles, Origins, Leases)>::default();
        let mut restore = LargeRestore::default();
        let mut buckets = Buckets::default();
        let mut restrictions = Restrictions::default();
        let rest = match version {
            1 => {
                let (head, a, b, c, d, e, f, g, h, i) =
                    codec::decode::<Tables<Head>, MAX_DECODED_BYTES>(&image.rest).ok()?;
                ((head, 0, Masters::new(), Principals::default()), a, b, c, d, e, f, g, h, i)
            }
            2 => {
                let ((head, term), a, b, c, d, e, f, g, h, i) =
                    codec::decode::<Tables<(Head, u64)>, MAX_DECODED_BYTES>(&image.rest).ok()?;
                ((head, term, Masters::new(), Principals::default()), a, b, c, d, e, f, g, h, i)
            }
            3 => {
                let ((head, term, masters), a, b, c, d, e, f, g, h, i) =
                    codec::decode::<Tables<(Head, u64, Masters)>, MAX_DECODED_BYTES>(&image.rest).ok()?;
                ((head, term, masters, Principals::default()), a, b, c, d, e, f, g, h, i)
            }
            4 => codec::decode::<Tables<(Head, u64, Masters, Principals)>, MAX_DECODED_BYTES>(&image.rest)
                .ok()?,
            5 => {
                type All = (Tables<(Head, u64, Masters, Principals)>, (Packs, u64));
                let (rest, decoded_pack_fields) =
                    codec::decode::<All, MAX_DECODED_BYTES>(&image.rest).ok()?;
                (pack_fields.0, pack_fields.1) = decoded_pack_fields;
                rest
            }
            6 => {
                type All = (Tables<(Head, u64, Masters, Principals)>, (Packs, u64, Locks, Version6Fields));
                let (rest, decoded_pack_fields) =
                    codec::decode::<All, MAX_DECODED_BYTES>(&image.rest).ok()?;
                pack_fields = decoded_pack_fields;
                rest
            }
            7 => {
                type All = (
                    Tables<(Head, u64, Masters, Principals)>,
                    (Packs, u64, Locks, Version6Fields),
                    Version7Fields,
                );
                let rest;
                (rest, pack_fields, version7_fields) =
                    codec::decode::<All, MAX_DECODED_BYTES>(&image.rest).ok()?;
                rest
            }
            8 => {
                let rest;
                (rest, pack_fields, version7_fields, version8_fields, delegations) =
                    codec::decode::<Version8, MAX_DECODED_BYTES>(&image.rest).ok()?;
                rest
            }
            _ => {
                let base: Version9;
                if version == 9 {
                    base = codec::decode::<_, MAX_DECODED_BYTES>(&image.rest).ok()?;
                } else if version == 12 {
                    (
                        base,
                        unconfirmed,
                        evicted,
                        early_deletions,
                        feeds,
                        standbys,
                        lifecycles,
                        origins,
                        leases,
                        restore,
                        buckets,
                        restrictions,
                    ) = codec::decode::<_, MAX_DECODED_BYTES>(&image.rest).ok()?;
                } else if version == 11 {
                    (base, unconfirmed, evicted, early_deletions, feeds, standbys) =
                        codec::decode::<_, MAX_DECODED_BYTES>(&image.rest).ok()?;
                } else {
                    (base, unconfirmed, evicted, early_deletions) =
                        codec::decode::<_, MAX_DECODED_BYTES>(&image.rest).ok()?;
                }
                let rest;
                (
                    (rest, pack_fields, version7_fields, version8_fields, delegations),
                    generations,
                    revoked,
                    holds,
                    limits,
                ) = base;
                rest
            }
        };
        let (
            head,
            mut namespace,
            mut chunks,
            uploads,
            mut trash,
            mut tails,
            mut dedup,
            draining,
            history,
            places,
        ) = rest;
        dedup.evicted = evicted;
        trash.index_retained();
        namespace.nodes = nodes;
        namespace.entries = entries;
        namespace.extents.rows = extents;
        chunks.chunks = chunk_rows;
        namespace.metadata = metadata;
        namespace.contents = contents;
        namespace.links = links;
        namespace.linked_bytes.0 = namespace.count_linked_bytes();
        let (packs, mut locks, memory_only, range_tokens);
        let (mut classes, mut snapshots);
        (packs, chunks.dead_bytes, locks, (classes, chunks.scratch, snapshots, chunks.snapshot_only)) =
            pack_fields;
        classes.stored = stored;
        (snapshots.ledger, memory_only, range_tokens) = version7_fields;
        (classes.ages, chunks.stripes) = version8_fields;
        chunks.stripes.rows = stripes;
        classes.floors.0 = floors;
        snapshots.generations = generations;
        let (cursor, cursors, quotas, allowances) = limits;
        namespace.lengths.cursor = cursor;
        namespace.acls.0 = acls;
        feeds.take_trees(&mut snapshot_trees)?;
        snapshots.take_trees(snapshot_trees, cursors, &namespace)?;
        snapshots.index(&mut namespace);
        tails.index(&mut namespace);
        delegations.index(&mut namespace);
        revoked.index(&mut namespace);
        buckets.index(&mut namespace);
        locks.index();
        leases.index();
        let ((cluster, epoch, applied, latest, rules), term, masters, principals) = head;
        chunks.snapshot_only.now = applied;
        (rules.level <= levels::LATEST).then_some(Catalog {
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
            unconfirmed,
            early_deletions,
            places,
            masters,
            principals,
            packs,
            locks,
            holds,
            delegations,
            leases,
            revoked,
            allowances,
            quotas,
            classes,
            snapshots,
            feeds,
            standbys,
            origins,
            lifecycles,
            restore,
            buckets,
            memory_only,
            range_tokens,
            newly_accepted: false,
            last_client_change: latest,
        })
    }
}
