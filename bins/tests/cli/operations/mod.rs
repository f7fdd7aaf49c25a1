//! Operator tasks, and daemon starts, stops and failures.

mod backups;
mod crashes;
mod doctor;
mod drain;
mod inspect;
mod invitations;
mod masters;
mod packages;
mod secure;
mod startup;
mod stats;

use super::*;
