//! The path of a client's request: checks, retries and conflicts with changes in flight.

mod deletes;
mod evicted_clients;
mod handling;
mod lock_queues;
mod namespace;
mod pending_changes;
mod pending_moves;
mod promotions;
mod quotas;
mod retries;

use super::*;
