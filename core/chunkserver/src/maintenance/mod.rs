//! Background checks of the stored replicas: `scrub` verifies their bytes, and `report` looks for missing
//! files and sends block reports.

pub(super) mod position;
pub(super) mod report;
pub(super) mod scan;
pub(super) mod scrub;
mod scrubber;
