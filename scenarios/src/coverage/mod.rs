//! Measures what the runs of a sweep have exercised.

pub mod census;
pub mod combinations;
