//! Tests of the tools.

mod explain;
mod explore;
mod playback;
