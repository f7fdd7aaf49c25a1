//! Operator tasks, and daemon starts, stops and failures.

mod backups;
mod crashes;
mod doctor;
mod drain;
mod inspect;
mod invitations;
mod masters;
mod packages;
pub(crate) mod secure;
mod starts;
mod stats;

use super::*;
