//! Directed tests of the client against a scripted cluster, and a property test with random faults.

mod appending;
mod cluster;
mod degraded_reads;
mod driver;
mod edits;
mod following;
mod hedging;
mod master_requests;
mod masters;
mod random_faults;
mod read_failures;
mod reading;
mod stale_reads;
mod write_path;
mod writing;

use std::vec::Vec;

use self::cluster::*;
use crate::{Client, ClientRequest, ClientResponse, ClientResult, ClientSetup};
use cairn_core_testkit::{addresses, effects_of, is_due};
use cairn_core_types::config::ClientConfig;
use cairn_core_types::error::{ChunkError, ClientError, MasterError};
use cairn_core_types::id::*;
use cairn_core_types::machine::{Effect, Input, Machine};
use cairn_core_types::message::*;
use cairn_core_types::time::{Span, Time};

fn client(config: ClientConfig, seed: u64, masters: &[&str]) -> Client {
    Client::new(ClientSetup { config, seed, identity: Identity::default(), masters: addresses(masters) })
}

/// Returns test data in which nearby bytes differ.
fn bytes(count: usize) -> Vec<u8> {
    (0..count).map(|i| (i * 7 % 251) as u8).collect()
}

fn is_data(message: &Message) -> bool {
    matches!(message, Message::Append(AppendMessage::Data { .. }))
}

fn is_read(message: &Message) -> bool {
    matches!(message, Message::Read(_))
}

fn body(message: &Message) -> Option<&MasterRequest> {
    match message {
        Message::MasterRequest { body, .. } => Some(body),
        _ => None,
    }
}

/// A script's helper: true for the `n`-th (from 1) message that `which` accepts.
fn nth(n: usize, which: impl Fn(&Message) -> bool) -> impl FnMut(&Message) -> bool {
    let mut seen = 0;
    move |message| {
        seen += usize::from(which(message));
        which(message) && seen == n
    }
}
