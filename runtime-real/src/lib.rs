//! Runs Cairn's state machines as real daemons, on tokio.
//!
//! - [`daemon`]: run a master or a chunkserver inside this process.
//! - [`config`]: their settings, from YAML.
//! - [`encryption`]: encrypt and unlock their directories.
//! - [`flight_recorder`]: record and replay a master's inputs.
//! - [`status`]: cluster status as text, as JSON, as recent history and as a web page.
//! - [`client`]: read and write a cluster from Rust. This re-exports `cairn-client`, which pure clients
//!   should depend on directly.
//!
//! The state machines do no I/O and live in `cairn_core`. This crate only executes their effects.

pub mod audit;
pub mod daemon;
pub mod encryption;
pub mod flight_recorder;
pub mod log;
pub mod status;

mod data_plane;
mod descriptors;
mod directory;
mod disk;
mod entrance;
mod exposition;
mod grpc;
mod held;
mod http;
mod page_cache;

pub use cairn_client as client;
pub use cairn_client::account;
pub use cairn_core as core;
pub use cairn_settings as config;
