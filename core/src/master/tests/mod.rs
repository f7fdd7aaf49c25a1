//! Stories of one master, with a disk in memory that completes in order and chunkservers played by hand.

mod accepted;
mod checkpoint;
mod classes;
mod deletes;
mod disk;
mod drain;
mod folders;
mod growing;
mod loans;
mod log;
mod members;
mod packs;
mod races;
mod rig;
mod seal;
mod service;
mod snapshots;
mod space;
mod tokens;
mod witnesses;
