//! How often a seed draws each kind of call. With one fixed mix, frequent calls undo what rare ones need: a
//! directory never fills if deletions keep pace with creations.

use cairn_core::rng::Rng;

use super::Settings;
use crate::file_system::{Interface, Query};

/// A group of calls that a seed makes frequent or leaves out together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Data,
    Names,
    Trash,
    Rights,
    Attributes,
    Snapshots,
    Quotas,
    Classes,
    Feeds,
    Mirrors,
    Holds,
    Locks,
    Queries,
    Versions,
    ObjectLock,
}

/// What the generator draws. Most kinds stand for the call of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Edit,
    Append,
    Store,
    Concat,
    ConcatInto,
    Stream,
    Open,
    Clean,
    Make,
    MakeAll,
    Link,
    Unlink,
    Rename,
    Exchange,
    Publish,
    Delete,
    DeleteFiles,
    Restore,
    Purge,
    Mode,
    Chown,
    AccessAcl,
    DefaultAcl,
    Touch,
    Xattr,
    Snapshot,
    DropSnapshot,
    RenameSnapshot,
    RestoreSnapshot,
    DeleteWithSnapshots,
    Quota,
    Usage,
    Class,
    Feed,
    Mirror,
    Promote,
    Demote,
    Hold,
    MakeUnnamed,
    /// A change of a held file.
    UseHeld,
    ReadHeld,
    EndLease,
    Lock,
    Look,
    Versioning,
    /// A change of a bucket's default retention or of its limit.
    ObjectLock,
    /// A small object.
    StoreVersion,
    /// The file of a large object, and its publication.
    Stage,
    PublishVersion,
    /// A download that outlasts an overwrite.
    OpenVersion,
    AddMarker,
    RemoveVersion,
    LockVersion,
    Query(Query),
}

/// The relative frequencies within each topic.
#[rustfmt::skip]
const KINDS: [(Topic, &[(Kind, u64)]); 15] = {
    use Kind::*;
    use crate::file_system::Query as Q;
    [
        (Topic::Data, &[(Edit, 16), (Append, 4), (Store, 8), (Concat, 5), (Open, 3), (Clean, 1), (Stream, 6),
                        (ConcatInto, 3)]),
        (Topic::Names, &[(Make, 9), (MakeAll, 2), (Link, 6), (Unlink, 4), (Rename, 9), (Exchange, 3), (Publish, 4)]),
        (Topic::Trash, &[(Delete, 4), (DeleteFiles, 2), (Restore, 5), (Purge, 1), (Query(Q::Trash), 1)]),
        (Topic::Rights, &[(Mode, 6), (Chown, 4), (AccessAcl, 3), (DefaultAcl, 2)]),
        (Topic::Attributes, &[(Touch, 3), (Xattr, 5), (Query(Q::Xattrs), 2)]),
        (Topic::Snapshots, &[(Snapshot, 5), (DropSnapshot, 3), (RenameSnapshot, 1), (RestoreSnapshot, 3),
                             (DeleteWithSnapshots, 1), (Query(Q::Snapshots), 1), (Query(Q::Diff), 2)]),
        (Topic::Quotas, &[(Quota, 4), (Usage, 2)]),
        (Topic::Classes, &[(Class, 3), (Query(Q::Class), 2)]),
        (Topic::Feeds, &[(Feed, 2), (Query(Q::Feed), 1)]),
        (Topic::Mirrors, &[(Mirror, 6), (Promote, 2), (Demote, 2), (Query(Q::Verify), 1)]),
        (Topic::Holds, &[(Hold, 3), (MakeUnnamed, 2), (UseHeld, 6), (ReadHeld, 3), (EndLease, 1), (Purge, 2)]),
        (Topic::Locks, &[(Lock, 6)]),
        (Topic::Queries, &[(Query(Q::Stat), 5), (Query(Q::List), 4), (Query(Q::Read), 7), (Query(Q::SmallFiles), 1),
                           (Query(Q::Locations), 5), (Look, 1)]),
        (Topic::Versions, &[(StoreVersion, 12), (Versioning, 3), (Stage, 5), (PublishVersion, 1), (AddMarker, 6),
                            (RemoveVersion, 10), (OpenVersion, 2), (Query(Q::Versions), 4), (Query(Q::Version), 2),
                            (Query(Q::HistoryUsage), 1), (Query(Q::Read), 2)]),
        (Topic::ObjectLock, &[(LockVersion, 12), (ObjectLock, 3), (RemoveVersion, 6)]),
    ]
};

/// A seed multiplies the weights of each topic, and of each kind, by one of these.
const TOPIC_FACTORS: [u64; 6] = [0, 0, 1, 1, 2, 4];
const KIND_FACTORS: [u64; 6] = [0, 1, 2, 2, 2, 6];
const EMPHASIS: u64 = 5;

pub(super) fn one_of<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

impl Kind {
    /// How often root makes the call in place of the actor, because few other users may.
    pub(super) fn root_percent(self) -> u64 {
        match self {
            Kind::Quota | Kind::Feed | Kind::Promote | Kind::Demote => 90,
            Kind::Versioning | Kind::ObjectLock | Kind::RemoveVersion | Kind::LockVersion => 90,
            Kind::Query(Query::Version) => 90,
            Kind::Chown | Kind::Snapshot | Kind::RestoreSnapshot | Kind::Class => 50,
            Kind::Mode | Kind::AccessAcl | Kind::DefaultAcl | Kind::Xattr => 30,
            _ => 0,
        }
    }

    /// Returns whether a mount or a gateway can express most calls of this kind.
    fn suits(self, interface: Interface) -> bool {
        use Kind::*;
        if interface == Interface::S3 {
            return matches!(self, Store | Unlink | Query(super::Query::Read));
        }
        matches!(self, Edit | Make | Link | Unlink | Rename | Exchange | Mode | Chown | Touch)
            || matches!(self, Query(super::Query::Stat | super::Query::List | super::Query::Read))
    }
}

pub(super) struct Weights(Vec<(Kind, u64)>);

impl Weights {
    pub(super) fn draw(rng: &mut Rng, settings: &Settings) -> Weights {
        let mut weights = Vec::new();
        for (topic, kinds) in KINDS {
            let is_emphasized = settings.emphasized.contains(&topic);
            if !is_emphasized && matches!(topic, Topic::Versions | Topic::ObjectLock) {
                // Nothing is drawn for these, so that they do not change the runs of other seeds.
                continue;
            }
            let factor = match (topic, one_of(rng, &TOPIC_FACTORS)) {
                _ if settings.excluded.contains(&topic) => 0,
                _ if is_emphasized => EMPHASIS,
                (Topic::Data | Topic::Names | Topic::Queries, factor) => factor.max(1),
                // A cycle costs as much as twenty other calls.
                (Topic::Mirrors, _) => 0,
                (_, factor) => factor,
            };
            for (index, (kind, weight)) in kinds.iter().enumerate() {
                // The other calls of a topic need its first.
                let minimum = if index == 0 { 2 } else { 0 };
                weights.push((*kind, weight * factor * one_of(rng, &KIND_FACTORS).max(minimum)));
            }
        }
        Weights(weights)
    }

    pub(super) fn pick(&self, rng: &mut Rng, interface: Interface) -> Kind {
        let prefers_native = interface != Interface::Library && rng.chance(5, 6);
        let weights = self.0.iter().filter(|(kind, _)| kind.suits(interface) || !prefers_native);
        // A seed may have left out all that S3 can express.
        let minimum = u64::from(prefers_native && interface == Interface::S3);
        crate::mix::weighted(rng, weights.map(|(kind, weight)| (*kind, minimum.max(*weight))))
    }
}
