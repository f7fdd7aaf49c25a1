//! Authentication, the audit log, and chunk tokens.

mod admission;
mod limits;
mod tokens;

use super::*;
