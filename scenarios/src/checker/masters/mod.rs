//! Checkers for the masters and their log.

pub mod decided;
pub mod log_agreement;
pub mod old_news;
pub mod older_log;
pub mod once;
pub mod one_leader;
pub mod one_log;
pub mod promises;
pub mod room;
pub mod serves_all;
