//! The commands that start their own cluster: `dev`, `bench` and `chaos`.

mod bench;
mod dev;
mod chaos;

use super::*;
