//! The commands that start their own cluster: `dev`, `bench` and `chaos`.

mod bench;
mod chaos;
mod dev;

use super::*;
