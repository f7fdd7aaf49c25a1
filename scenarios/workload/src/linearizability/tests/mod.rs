//! Tests of the linearizability checker: hand-written violations, a brute-force check, and a cross-check
//! against stateright.

mod brute_force;
mod random;
mod stateright;
mod violations;
