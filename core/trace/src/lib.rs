//! What the trace of a simulation and the trace of a master's recording share: the filter flags, the chunk
//! that a line is about, and the text of messages.

mod filters;
pub mod subject;

use cairn_core::master::peer_messages::Envelope;
use cairn_core::message::Message;

pub use filters::{ReversedTimes, TraceFilters, is_between};

/// Returns a message's trace text, including the content of a peer message.
pub fn describe_message(message: &Message) -> String {
    let Message::Masters(bytes) = message else { return message.to_string() };
    let Some(envelope) = Envelope::read(bytes) else { return message.to_string() };
    let raft_message = envelope.raft_message().and_then(|body| cairn_consensus::describe(body));
    format!("Masters {}", raft_message.unwrap_or_else(|| envelope.brief()))
}
