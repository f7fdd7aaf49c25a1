//! The workloads that need the simulator. The others are in the crate `workload`.

pub(crate) mod file_system;
pub mod hosts;
pub(crate) mod space;
pub(crate) mod writers;
