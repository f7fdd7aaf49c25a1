//! Tests of the client, by component. Most use the [`Fixture`], in which the test responds to each message.
//! The end-to-end tests use a [`Cluster`] that responds by itself.

mod appender;
mod cluster;
mod compaction;
mod edits;
mod fixture;
mod follower;
mod layers;
mod locations;
mod reader;
mod requests;
mod writer;

use std::ops::Range;
use std::string::ToString;
use std::vec::Vec;
use std::{format, vec};

use bytes::Bytes;

use self::cluster::*;
use self::fixture::writes::Out::{Join, Log, Open, Reply, Request};
use self::fixture::writes::*;
use self::fixture::{Fixture, Sent, assert_backoff};
use crate::{Client, ClientRequest, ClientResponse, ClientResult, ClientSetup, FileEdit};
use cairn_core_testkit::{addresses, effects_of, is_due};
use cairn_core_types::config::ClientConfig;
use cairn_core_types::error::{ChunkError, ClientError, MasterError};
use cairn_core_types::id::*;
use cairn_core_types::machine::{Effect, Input, Level, Machine};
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

/// Returns a predicate that holds only for the `n`-th message, counted from 1, that `is_match` accepts.
fn nth(n: usize, is_match: impl Fn(&Message) -> bool) -> impl FnMut(&Message) -> bool {
    let mut seen = 0;
    move |message| {
        seen += usize::from(is_match(message));
        is_match(message) && seen == n
    }
}
