//! Tests of the linearizability checker: hand-written violations, a brute-force check, and a cross-check
//! against stateright.

mod force;
mod planted;
mod random;
mod stateright;
