//! Tests that run daemons inside the test process. They share one binary, because each binary links and
//! instantiates all of the daemons' code.

mod attributes;
mod cluster;
mod locality;
mod object_store;
#[path = "../rig/mod.rs"]
mod rig;
mod secure;
mod streams;
mod whole_files;
