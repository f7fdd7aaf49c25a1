//! Checkers that apply to both simulated and real clusters. `docs/internals/testing/invariants.md` numbers
//! the invariants.

pub mod durability;
pub mod health;
pub mod logs;
pub mod namespace;
