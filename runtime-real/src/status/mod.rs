//! Cluster status for operators: as text, as JSON, as recent history and as a web page.
//!
//! The master's process polls its state machine (`observer`), records throughput and space usage (`history`),
//! and serves both as `/status.json` (`routes`), along with a page that displays them (`page`). `cairn
//! status` and `cairn stats` use the same wording.

mod encryption;
mod health;
mod history;
mod json;
mod observer;
mod page;
mod remote;
mod risk;
mod routes;

pub use encryption::{encryption_label, encryption_summary};
pub use health::{Health, away, chunks, headline, health, server_state, usable};
pub use history::MINUTES;
pub use json::{cluster_json, cold_json, master_json, quota_json, tolerance_json, usage_json};
pub use page::page;
pub use remote::{Remote, RemoteError};
pub use risk::counted;

pub(crate) use observer::{Observer, observe};
pub(crate) use page::policy;
pub(crate) use routes::{document, front};
