//! Chunk access control: a request needs a token that the master signed for that chunk and this server
//! (`core/types/src/access/token.rs`).
//!
//! A token accompanies each read, and each request that opens or joins a chunk. Data records and their
//! acknowledgements need none, because they are accepted only on the connections of the chunk's pipeline.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;

use crate::context::Context;
use crate::request::{DecodeRequest, ReadRequest};
use cairn_core_types::access::{Right, Secret, Token, TokenKey};
use cairn_core_types::config::ms;
use cairn_core_types::error::ChunkError;
use cairn_core_types::id::{ChunkId, Peer};
use cairn_core_types::message::{FromServer, Grant};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The maximum number of rejections reported individually to the master per interval. The rest are only
/// counted.
const MAX_REPORTS_PER_INTERVAL: u32 = 5;
const REPORT_INTERVAL: Span = Span::from_ms(60_000);
/// The reason for rejecting a private token on an unauthenticated connection.
const PRIVATE_TOKEN_UNAUTHENTICATED: &str = "a token that must not travel in the clear";

/// Token keys, and the authentication state of connections.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Guard {
    /// The keys by number, each with its expiry time.
    keys: BTreeMap<u64, (Secret, Time)>,
    /// Whether the master requires tokens. `None` until it has sent keys.
    master_requires_tokens: Option<bool>,
    /// Whether the current master understands rejection reports.
    master_accepts_reports: bool,
    /// Authenticated connections. `token_holders` holds the unauthenticated ones that presented a valid
    /// token.
    proven: BTreeSet<Peer>,
    token_holders: BTreeSet<Peer>,
    /// Connections to close once their response has been sent.
    rejected: Vec<Peer>,
    /// The start of the current reporting interval, and the number of rejections reported in it.
    interval: (Time, u32),
    /// The latest unreported rejection, and the number of unreported ones.
    unreported: Option<(Rejection, u64)>,
}

#[derive(Clone, Debug, Hash)]
struct Rejection {
    peer: String,
    chunk: ChunkId,
    reason: &'static str,
}

/// The right that a request needs on a chunk, and the token that it presents.
#[derive(Clone, Copy)]
struct Access<'a> {
    token: Option<Token>,
    chunk: ChunkId,
    right: &'a Right,
}

impl Guard {
    pub(crate) fn on_authenticated(&mut self, peer: Peer) {
        self.proven.insert(peer);
    }

    pub(crate) fn lost(&mut self, peer: &Peer) {
        self.proven.remove(peer);
        self.token_holders.remove(peer);
    }

    /// Removes and returns the peers whose connections are to be closed.
    pub(crate) fn take_rejected(&mut self) -> Vec<Peer> {
        core::mem::take(&mut self.rejected)
    }

    /// Suspends rejection reports when a session ends, because the next master may be an older release.
    pub(super) fn session_lost(&mut self) {
        self.master_accepts_reports = false;
    }

    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [("keys", self.keys.len()), ("proven connections", self.proven.len())]
    }

    /// Handles [`cairn_core_types::message::ToServer::Keys`]. As with leases, a key's lifetime is measured
    /// from the sending of the last message that the master responded to, so no key stays valid longer than
    /// the master assumes.
    pub(super) fn on_keys(&mut self, keys: Vec<TokenKey>, closed: bool, since: Time) {
        for TokenKey { number, secret, left_ms } in keys {
            let until = since + ms(left_ms);
            let until = self.keys.get(&number).map_or(until, |(_, expiry)| until.max(*expiry));
            self.keys.insert(number, (secret, until));
        }
        self.master_requires_tokens = Some(closed);
        self.master_accepts_reports = true;
    }

    /// Checks that this connection may read `length` bytes of the chunk at `offset`.
    pub(crate) fn admit_reader(
        &mut self,
        cx: &mut Context,
        from: &Peer,
        token: Option<Token>,
        request: ReadRequest,
    ) -> Result<(), ChunkError> {
        let ReadRequest { chunk, version, offset, length, .. } = request;
        if !self.requires_tokens(cx) {
            return Ok(());
        }
        // For a read outside its byte range, the token is verified as a whole-chunk token, which fails.
        let right = match token_range_covering(token, offset, length) {
            Some(range) => Right::read_within(chunk, version, range),
            None => Right::read(chunk, version),
        };
        self.check_token(cx, from, Access { token, chunk, right: &right })
    }

    /// Checks that the master issued exactly this ticket for these bytes, and decrypts the ticket's read
    /// tokens with `key`.
    pub(crate) fn admit_ticket(
        &mut self,
        cx: &mut Context,
        from: &Peer,
        request: &mut DecodeRequest,
    ) -> Result<(), ChunkError> {
        let DecodeRequest { token, offset, length, ref key, ref mut ticket, .. } = *request;
        let digest = ticket.digest();
        // The master signs no empty range, so a request outside the token's range fails the check.
        let right = digest.right(key, token_range_covering(token, offset, length).unwrap_or(0..0));
        if self.requires_tokens(cx) {
            self.check_token(cx, from, Access { token, chunk: ticket.wanted_shard().chunk, right: &right })?;
        }
        // While authentication is being enabled, the sources may require tokens although this chunkserver
        // does not.
        let mut secrets = self.keys.values().map(|(secret, _)| secret);
        if let Some(secret) = token.and_then(|token| secrets.rfind(|secret| token.allows(secret, &right))) {
            ticket.decrypt(&digest.wrap_key(key, secret));
        }
        Ok(())
    }

    /// Checks that this connection may open the chunk with this grant.
    pub(crate) fn admit_writer(
        &mut self,
        cx: &mut Context,
        from: &Peer,
        grant: &Grant,
        position: u8,
    ) -> Result<(), ChunkError> {
        if !self.requires_tokens(cx) {
            return Ok(());
        }
        let token = grant.tokens.at(usize::from(position));
        self.check_token(cx, from, Access { token, chunk: grant.chunk, right: &Right::write(grant) })
    }

    fn requires_tokens(&self, cx: &Context) -> bool {
        // A server with a certificate requires tokens until the master says whether the cluster is secure.
        let master_requires_tokens = self.master_requires_tokens.unwrap_or(cx.setup.certified.is_some());
        cx.setup.closed || master_requires_tokens
    }

    fn check_token(&mut self, cx: &mut Context, from: &Peer, access: Access) -> Result<(), ChunkError> {
        let Access { token, chunk, right } = access;
        if self.keys.values().all(|(_, until)| *until <= cx.now) {
            reached!("guard.no_keys");
            self.close_if_unauthenticated(from);
            return Err(ChunkError::NotReady("the master has not sent the keys of chunk tokens yet".into()));
        }
        let Err(reason) = self.verify_token(cx, from, token, right) else {
            if !self.proven.contains(from) {
                self.token_holders.insert(from.clone());
            }
            return Ok(());
        };
        reached!("guard.turned_away");
        self.report_rejection(cx, Rejection { peer: from.to_string(), chunk, reason });
        if reason == PRIVATE_TOKEN_UNAUTHENTICATED {
            // The client connected before it had a private token. Its next connection will be encrypted.
            self.token_holders.remove(from);
        }
        self.close_if_unauthenticated(from);
        // On `Busy`, clients of every release try other replicas and then query the master again.
        Err(ChunkError::Busy(format!(
            "{chunk} was asked for with {reason}; get its location from the master again"
        )))
    }

    /// Schedules a connection for closing if it has neither authenticated nor presented a valid token.
    /// Unauthenticated peers must not use up the connection limit.
    fn close_if_unauthenticated(&mut self, from: &Peer) {
        if !self.proven.contains(from) && !self.token_holders.contains(from) {
            self.rejected.push(from.clone());
        }
    }

    fn verify_token(
        &self,
        cx: &Context,
        from: &Peer,
        token: Option<Token>,
        right: &Right,
    ) -> Result<(), &'static str> {
        let token = token.ok_or("no token (the client may not have joined this cluster)")?;
        if token.server() != cx.server {
            return Err("a token for another chunkserver");
        }
        let keys = self.keys.range(token.key().map_or(0..=u64::MAX, |key| key..=key)).rev();
        let keys = keys.filter(|(_, (_, until))| cx.now < *until);
        if !keys.clone().any(|(_, (secret, _))| token.allows(secret, right)) {
            return Err(match keys.count() {
                0 => "an expired token",
                _ if token.key().is_some() => "a token for something else",
                _ => "an expired token or a token for something else",
            });
        }
        if token.is_private() && !self.proven.contains(from) {
            return Err(PRIVATE_TOKEN_UNAUTHENTICATED);
        }
        Ok(())
    }

    /// Reports a rejection to the master at once, or only counts it if this interval's limit is reached or no
    /// master can take the report.
    fn report_rejection(&mut self, cx: &mut Context, rejection: Rejection) {
        let others = self.unreported.take().map_or(0, |(_, others)| others);
        let (started_at, reported) = self.interval;
        let is_new_interval = cx.now >= started_at + REPORT_INTERVAL;
        if (reported >= MAX_REPORTS_PER_INTERVAL && !is_new_interval)
            || !self.master_accepts_reports
            || cx.session_id().is_none()
        {
            self.unreported = Some((rejection, others + 1));
            return;
        }
        self.interval = if is_new_interval { (cx.now, 1) } else { (started_at, reported + 1) };
        let Rejection { peer, chunk, reason } = rejection;
        cx.send_to_master(FromServer::TurnedAway { peer, chunk, reason: reason.into(), others });
    }

    /// Removes expired keys and reports deferred rejections to the master.
    pub(crate) fn guard_housekeeping(&mut self, cx: &mut Context) {
        let now = cx.now;
        self.keys.retain(|_, (_, until)| now < *until);
        if self.unreported.is_some()
            && now >= self.interval.0 + REPORT_INTERVAL
            && let Some((rejection, others)) = self.unreported.take()
        {
            if others > 1 {
                self.unreported = Some((rejection.clone(), others - 1));
            }
            self.report_rejection(cx, rejection);
        }
    }
}

/// The byte range that a token claims, if that contains the requested bytes.
fn token_range_covering(token: Option<Token>, offset: u64, length: u32) -> Option<Range<u32>> {
    let bytes = offset..offset.saturating_add(length.into());
    token?.window().filter(|window| {
        let is_within = u64::from(window.start) <= bytes.start && bytes.end <= u64::from(window.end);
        is_within && !window.is_empty()
    })
}
