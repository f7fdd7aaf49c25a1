//! The chunk lifecycle: granting, appending, sealing, repair, and deletion once nothing refers to a chunk.

mod backlog;
pub(super) mod balance;
pub(super) mod class_scan;
pub(super) mod drops;
mod few;
pub(super) mod grants;
pub(super) mod groups;
pub(super) mod growing;
pub(super) mod locations;
pub(super) mod placement;
mod racks;
pub(super) mod repair;
pub(super) mod seal;
pub(super) mod space;

use alloc::collections::BTreeMap;

use self::backlog::Meter;
use self::balance::Mover;
use self::class_scan::Walk;
use self::drops::Drops;
use self::groups::health::Health;
use self::groups::making::Coder;
use self::growing::Growing;
use self::locations::Locations;
use self::racks::FewRacks;
use self::repair::Repair;
use self::seal::SealTask;
use self::space::Room;
use crate::id::ChunkId;
use crate::time::Time;

/// The master's volatile state about chunks. It is not logged, and is rebuilt from block reports after each
/// start.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Chunks {
    pub(super) locations: Locations,
    /// When to reindex the next batch of chunks after an event that affected a whole server.
    pub(super) next_judging: Time,
    /// When to assess the next batch of stripes, if any are queued.
    pub(super) next_groups: Option<Time>,
    /// Chunks being sealed.
    pub(super) seals: BTreeMap<ChunkId, SealTask>,
    pub(super) growing: Growing,
    pub(super) repair: Repair,
    pub(super) drops: Drops,
    pub(super) mover: Mover,
    pub(super) racks: FewRacks,
    pub(super) walk: Walk,
    pub(super) coder: Coder,
    pub(super) health: Health,
    room: Room,
    meters: [Meter; 4],
}
