//! A cluster as its operators see it: in words, as JSON, over the last hours, and on a page.
//!
//! The master's process looks at its machine again and again (`observer`), keeps what went through the cluster (`history`), and
//! serves both as `/status.json` (`routes`), with a page that shows them (`page`). `cairn status` and `cairn stats` say the same
//! in the same words.

mod history;
mod json;
mod observer;
mod page;
mod remote;
mod risk;
mod routes;
mod words;

pub use history::MINUTES;
pub use json::{cluster_json, cold_json, master_json, tolerance_json};
pub use page::page;
pub use remote::{Remote, RemoteError};
pub use risk::counted;
pub use words::{Health, away, chunks, headline, health, server_state, usable};

pub(crate) use observer::{Observer, observe};
pub(crate) use page::policy;
pub(crate) use routes::{document, front};
