//! Stories of three chunkservers, with a scripted master and writer.

mod derive;
mod disk;
mod disks;
mod faults;
mod flushing;
mod guard;
mod journal;
mod journaled;
mod losers;
mod masters;
mod misreads;
mod quarantine;
mod settling;
mod upkeep;
mod world;
mod writing;
