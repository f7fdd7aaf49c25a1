//! The tokio runtime for Cairn's state machines: mailbox, clock and connections. This crate is internal to
//! Cairn's daemons and client library; applications use `cairn-client`.
#![allow(missing_docs, reason = "only this project uses it")]

pub mod buffer;
pub mod calls;
pub mod codec;
pub mod conn_limit;
pub mod connection;
pub mod console;
pub mod dialer;
pub mod entropy;
pub mod environment;
pub mod gf_simd;
mod huge_page;
pub mod log_limit;
pub mod mailbox;
pub mod membership;
pub mod outgoing;
pub mod panics;
pub mod raft_stream;
pub mod silence;
pub mod socket;
pub mod step_observer;
pub mod thread;
