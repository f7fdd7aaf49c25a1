//! Operator tasks, and daemon starts, stops and failures.

mod backups;
mod changed_files;
mod crashes;
mod doctor;
mod drain;
mod feeds;
mod health;
mod hung_disks;
mod inspect;
mod invitations;
mod logs_and_panics;
mod masters;
mod mirrors;
mod packages;
mod recordings;
mod secure;
mod startup;
mod stats;
pub(crate) mod versioning;

use super::*;
