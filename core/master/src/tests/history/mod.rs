//! Whether a master's log is the authoritative one.

mod accepted_backup;
mod outdated_log;
mod votes;

use super::*;
