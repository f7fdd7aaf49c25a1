//! Checks access tokens in a secure cluster (invariant 51). Every read or open must present a recent token
//! that the master issued for those bytes, that chunk and that server. A request with such a token is not
//! rejected. The master signs only with keys that it distributed in time. The checker compares tokens and
//! computes no MAC.
//!
//! A chunkserver decodes only with the unchanged ticket and within the bytes that the master gave out, and an
//! ordinary user gets no token that opens another shard of the stripe (invariant 76).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use cairn_core::access::{Ticket, Token, Tokens};
use cairn_core::error::ChunkError;
use cairn_core::id::{Address, ChunkId, ChunkVersion, Peer, ProcessId, RequestId, ServerId};
use cairn_core::message::{
    AppendMessage, FilePlan, FromServer, Grant, MasterReply, MasterRequest, Message, ReadMessage, SmallFiles,
    ToServer,
};
use cairn_core::time::{Span, Time};

use super::decode_tickets::Tickets;
use crate::cluster::{Cluster, Exemption, lock};
use crate::violation::Violations;

const NAME: &str = "tokens";

/// Maximum age of a token, in eighths of a key period. Because clocks drift, a token may outlive its two
/// periods by a quarter.
const MAX_AGE_IN_EIGHTHS: u64 = 20;

/// The heartbeat intervals that the master may take to renew keys that expired during a stall.
const RENEWAL_HEARTBEATS: u64 = 4;

/// The access that a token grants.
#[derive(Clone, Debug, PartialEq)]
enum Access {
    /// Reading this byte range, at this version.
    Read(ChunkId, Option<ChunkVersion>, Range<u64>),
    Write(Box<Grant>),
    /// To have these bytes decoded with this ticket.
    Decode(Box<Ticket>, Range<u64>),
}

impl Access {
    fn whole(chunk: ChunkId) -> Access {
        Access::Read(chunk, None, 0..u64::MAX)
    }

    fn covers(&self, required: &Access) -> bool {
        match (self, required) {
            (Access::Read(chunk, version, window), Access::Read(other_chunk, other_version, bytes)) => {
                chunk == other_chunk
                    && (version.is_none() || version == other_version)
                    && window.start <= bytes.start
                    && bytes.end <= window.end
            }
            (Access::Decode(ticket, window), Access::Decode(presented, bytes)) => {
                ticket == presented && window.start <= bytes.start && bytes.end <= window.end
            }
            _ => self == required,
        }
    }
}

#[derive(Default)]
struct State {
    /// Each issued token's access, its server, and when it was last issued.
    issued: BTreeMap<Token, (Access, Address, Time)>,
    /// Reads and opens that must be rejected, by server, peer and request, with the reason.
    unauthorized_reads: BTreeMap<(String, Peer, u64), String>,
    unauthorized_opens: BTreeMap<(String, Peer, ChunkId), String>,
    /// Reads that were requested with a valid token.
    valid_reads: BTreeSet<(String, Peer, u64)>,
    /// Requests for locations by users other than root, by master, connection and number.
    user_locates: BTreeSet<(String, Peer, RequestId)>,
    tickets: Tickets,
    keys: Keys,
    uses_ranges: bool,
}

/// Which keys each chunkserver was sent, and when.
#[derive(Default)]
struct Keys {
    /// The address of the chunkserver that registered on each connection of a master's process.
    sessions: BTreeMap<(String, ProcessId, Peer), Address>,
    /// Sessions that have received keys.
    keyed_sessions: BTreeSet<(String, ProcessId, Peer)>,
    /// When each key was sent; `None` if it was sent at registration.
    sent: BTreeMap<(Address, u64), Option<Time>>,
    /// The keys that each chunkserver process has.
    received: BTreeSet<(String, ProcessId, u64)>,
    /// The current server id at each address. A server on a blank disk gets a new id.
    servers: BTreeMap<String, ServerId>,
    /// When each chunkserver last received a message from a master.
    last_message_at: BTreeMap<String, Time>,
    /// When each chunkserver's last silence ended that was long enough to expire the keys sent after it.
    stall_ended: BTreeMap<String, Time>,
}

/// Tracks every token.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.members.is_none() {
        return;
    }
    let checker = Checker {
        cluster: cluster.clone(),
        violations: violations.clone(),
        period: Span::from_ms(cluster.shape.master.token_key_ms),
        renewal: Span::from_ms(cluster.shape.master.heartbeat_ms * RENEWAL_HEARTBEATS),
        state: Arc::default(),
    };
    let senders = checker.clone();
    cluster.world.observe_sends(move |now, from, process, to, message| {
        senders.on_send(now, from, process, to, message)
    });
    let receivers = checker.clone();
    cluster
        .world
        .observe_arrivals(move |to, process, peer, message| receivers.on_arrival(to, process, peer, message));
    cluster.world.observe_chunkserver(move |_, name, _| checker.check_opens(name));
}

#[derive(Clone)]
struct Checker {
    cluster: Cluster,
    violations: Violations,
    period: Span,
    renewal: Span,
    state: Arc<Mutex<State>>,
}

impl Checker {
    fn on_send(&self, now: Time, from: &str, process: ProcessId, to: &Peer, message: &Message) {
        let state = &mut *lock(&self.state);
        match message {
            Message::ToServer(ToServer::Keys { keys, .. }) => {
                state.keys.on_sent(
                    now,
                    (from.to_owned(), process, to.clone()),
                    keys.iter().map(|key| key.number),
                );
            }
            Message::Read(ReadMessage::Reply { read, result }) => {
                let read = (from.to_owned(), to.clone(), *read);
                let required_rejection = state.unauthorized_reads.remove(&read);
                if let (true, Err(ChunkError::Busy(reason))) = (state.valid_reads.remove(&read), result)
                    && reason.contains("was asked for with")
                {
                    self.violations.add(NAME, format!("{from} rejects a valid token of {to}: {reason}"));
                }
                if let Some(reason) = required_rejection
                    && result.is_ok()
                {
                    self.violations.add(NAME, format!("{from} serves a read to {to} {reason}"));
                }
            }
            Message::Read(ReadMessage::Request { chunk, version, token: Some(token), .. }) => {
                if let Peer::Dial(source) = to {
                    self.violations
                        .add_err(NAME, state.on_shard_read(from, source, *chunk, *version, *token));
                }
            }
            Message::Append(AppendMessage::Failed { chunk, .. }) => {
                state.unauthorized_opens.remove(&(from.to_owned(), to.clone(), *chunk));
            }
            _ => self.check_issued_tokens(state, now, from, to, message),
        }
    }

    fn check_issued_tokens(&self, state: &mut State, now: Time, from: &str, to: &Peer, message: &Message) {
        // Once the first token with a byte range has been issued, files of different users may share
        // chunks.
        if let Message::MasterReply {
            result: Ok(MasterReply::Located(plan) | MasterReply::SmallFiles(SmallFiles { plan, .. })),
            ..
        } = message
        {
            let mut locations = plan.extents.iter().flat_map(|extent| &extent.replicas);
            state.uses_ranges |=
                locations.any(|location| location.token.is_some_and(|token| token.window().is_some()));
        }
        if let Message::MasterReply { request, result } = message {
            let is_user = state.user_locates.remove(&(from.to_owned(), to.clone(), *request));
            if let Ok(MasterReply::Located(plan) | MasterReply::SmallFiles(SmallFiles { plan, .. })) = result
            {
                self.violations.add_err(NAME, state.on_located(from, plan, is_user));
            }
        }
        for (token, access, address) in issued_tokens(message, state.uses_ranges) {
            // After a clock jump, whole key periods have elapsed at once.
            if let Err(reason) = state.keys.check(now, self.period, &token, &address)
                && !self.cluster.clock_jumped(from, oldest_key_time(now, self.period))
            {
                self.violations.add(NAME, format!("{from} signs for {address} with a key that {reason}"));
            }
            if let Access::Read(chunk, Some(_), bytes) = &access
                && token.window().is_none_or(|window| {
                    u64::from(window.start) < bytes.start || bytes.end < u64::from(window.end)
                })
            {
                self.violations
                    .add(NAME, format!("{from} issues a token for more of {chunk} than {bytes:?}"));
            }
            state.issued.insert(token, (access, address, now));
        }
    }

    fn on_arrival(&self, to: &str, process: ProcessId, peer: &Peer, message: &Message) {
        let state = &mut *lock(&self.state);
        let now = self.cluster.world.now();
        if matches!(message, Message::ToServer(_)) {
            state.keys.on_message(now, self.period, to);
        }
        if let Message::FromServer(FromServer::Register { address, server, .. }) = message {
            state.keys.servers.insert(address.0.to_string(), *server);
            state.keys.sessions.insert((to.to_owned(), process, peer.clone()), address.clone());
        }
        if let Message::ToServer(ToServer::Keys { keys, .. }) = message {
            state.keys.received.extend(keys.iter().map(|key| (to.to_owned(), process, key.number)));
        }
        if let Message::MasterRequest { request, identity, body, .. } = message {
            let request_key = (to.to_owned(), peer.clone(), *request);
            let is_locate = matches!(
                body,
                MasterRequest::Locate { .. }
                    | MasterRequest::LocateFile { .. }
                    | MasterRequest::LocateSmallFiles { .. }
            );
            // A restarted master numbers its connections from the beginning.
            state.user_locates.remove(&request_key);
            if is_locate && identity.user != "root" {
                state.user_locates.insert(request_key);
            }
        }
        self.note_presented_token(state, to, process, peer, message);
    }

    /// Notes whether a chunkserver must accept or reject a request.
    fn note_presented_token(
        &self,
        state: &mut State,
        to: &str,
        process: ProcessId,
        peer: &Peer,
        message: &Message,
    ) {
        let Some(required) = required_access(message) else { return };
        let now = self.cluster.world.now();
        let validity = state.validate(now, self.period, to, message.token(), &required);
        if let (Ok(age), Message::Read(ReadMessage::Request { read, token: Some(token), .. })) =
            (&validity, message)
            && age.0 < self.period.0 / 2
            && token.key().is_some_and(|key| state.keys.received.contains(&(to.to_owned(), process, key)))
            && state.keys.servers.get(to) == Some(&token.server())
            && state.keys.stall_ended.get(to).is_none_or(|at| now.since(*at) > self.renewal)
            && !token.is_private()
            && !self.cluster.clock_jumped(to, oldest_key_time(now, self.period))
            // A jump of the master's clock shortens the lifetime with which it sends the token's key again.
            && !self.cluster.exempts(Exemption::ClockJump, self.cluster.masters_jumped_at().is_some_and(|at| now.since(at).0 <= age.0))
        {
            state.valid_reads.insert((to.to_owned(), peer.clone(), *read));
        }
        if validity.is_ok()
            && let Some((Access::Decode(ticket, bytes), _, issued)) =
                message.token().and_then(|token| state.issued.get(&token).cloned())
        {
            state.tickets.on_ticket_presented(to, &ticket, &bytes, issued);
        }
        let Err(reason) = validity else { return };
        match (message, required) {
            (
                Message::Read(
                    ReadMessage::Request { read, .. }
                    | ReadMessage::Next { read, .. }
                    | ReadMessage::Decode { read, .. },
                ),
                _,
            ) => {
                state.unauthorized_reads.insert((to.to_owned(), peer.clone(), *read), reason);
            }
            (_, Access::Write(grant)) => {
                state.unauthorized_opens.insert((to.to_owned(), peer.clone(), grant.chunk), reason);
            }
            _ => {}
        }
    }

    /// A rejected open was answered while it was handled, so any that remains was accepted.
    fn check_opens(&self, name: &str) {
        let mut state = lock(&self.state);
        if state.unauthorized_opens.is_empty() {
            return;
        }
        let served: Vec<_> = state.unauthorized_opens.extract_if(.., |(node, ..), _| node == name).collect();
        for ((_, peer, chunk), reason) in served {
            self.violations.add(NAME, format!("{name} opens {chunk} for {peer} {reason}"));
        }
    }
}

/// Returns a time before the master sent any key that is still in use.
fn oldest_key_time(now: Time, period: Span) -> Time {
    Time(now.0.saturating_sub(4 * period.0))
}

/// Returns the access that a message to a chunkserver requires.
fn required_access(message: &Message) -> Option<Access> {
    match message {
        Message::Read(
            ReadMessage::Request { chunk, version, offset, length, .. }
            | ReadMessage::Next { chunk, version, offset, length, .. },
        ) => Some(Access::Read(*chunk, Some(*version), *offset..offset.saturating_add(u64::from(*length)))),
        Message::Read(ReadMessage::Decode { offset, length, ticket, .. }) => {
            Some(Access::Decode(ticket.clone(), *offset..offset.saturating_add(u64::from(*length))))
        }
        Message::Append(
            AppendMessage::Open { grant, .. }
            | AppendMessage::OpenTail { grant, .. }
            | AppendMessage::Join { grant, .. },
        ) => Some(write_access(grant)),
        _ => None,
    }
}

fn write_access(grant: &Grant) -> Access {
    Access::Write(Box::new(Grant { tokens: Tokens::default(), ..grant.clone() }))
}

/// Returns the tokens that a master issues in a message, each with its access and its server.
fn issued_tokens(message: &Message, uses_ranges: bool) -> Vec<(Token, Access, Address)> {
    let pair_with_servers = |tokens: &Tokens, access: Access, addresses: &[Address]| {
        let locations = addresses.iter().enumerate();
        locations.filter_map(|(i, to)| Some((tokens.at(i)?, access.clone(), to.clone()))).collect()
    };
    match message {
        Message::MasterReply {
            result: Ok(MasterReply::Grant(grant) | MasterReply::Tail { grant, .. }),
            ..
        } => pair_with_servers(&grant.tokens, write_access(grant), &grant.addresses),
        Message::MasterReply {
            result: Ok(MasterReply::Located(plan) | MasterReply::SmallFiles(SmallFiles { plan, .. })),
            ..
        } => {
            let mut issued_tokens = Vec::new();
            for extent in plan.extents.iter().chain(&plan.tail) {
                let chunk = extent.chunk.chunk;
                let bytes = extent.chunk_offset..extent.chunk_offset + extent.length;
                let is_tail = plan.tail.as_ref().is_some_and(|tail| tail.chunk.chunk == chunk);
                if let Some(decode) = &extent.decode {
                    let access = Access::Decode(Box::new(decode.ticket.clone()), bytes.clone());
                    let locations = decode.decoders.iter().map(|decoder| &decoder.place);
                    issued_tokens.extend(locations.filter_map(|location| {
                        Some((location.token?, access.clone(), location.address.clone()))
                    }));
                }
                // Use the file's range of the chunk, whatever range the token itself claims.
                let access = if uses_ranges && !is_tail {
                    Access::Read(chunk, Some(extent.chunk.version), bytes)
                } else {
                    Access::whole(chunk)
                };
                issued_tokens.extend(extent.replicas.iter().filter_map(|location| {
                    Some((location.token?, access.clone(), location.address.clone()))
                }));
                for shard in extent.group.iter().flat_map(|group| &group.members) {
                    let access = Access::whole(shard.chunk.chunk);
                    issued_tokens.extend(shard.replicas.iter().filter_map(|location| {
                        Some((location.token?, access.clone(), location.address.clone()))
                    }));
                }
            }
            issued_tokens
        }
        Message::ToServer(ToServer::Copy { sealed, sources, tokens, .. }) => {
            pair_with_servers(tokens, Access::whole(sealed.chunk), sources)
        }
        Message::ToServer(ToServer::Derive { terms, .. } | ToServer::Try { terms, .. }) => terms
            .iter()
            .flat_map(|term| -> Vec<_> {
                pair_with_servers(&term.tokens, Access::whole(term.chunk.chunk), &term.sources)
            })
            .collect(),
        Message::ToServer(ToServer::Complete { chunk, sources, tokens, .. }) => {
            pair_with_servers(tokens, Access::whole(*chunk), sources)
        }
        _ => Vec::new(),
    }
}

impl State {
    /// A master sends the locations of a file; `is_user`: to a user other than root.
    fn on_located(&mut self, master: &str, plan: &FilePlan, is_user: bool) -> Result<(), String> {
        for extent in &plan.extents {
            extent.decode.iter().for_each(|decode| self.tickets.on_issued(&decode.ticket));
            if is_user && extent.group.as_ref().is_some_and(|group| !group.members.is_empty()) {
                return Err(format!("{master} gives an ordinary user the stripe of {}", extent.chunk.chunk));
            }
        }
        Ok(())
    }

    /// A node sends a read to `source`. If it got the token from a ticket, the token counts as given out from
    /// now on.
    fn on_shard_read(
        &mut self,
        node: &str,
        source: &Address,
        chunk: ChunkId,
        version: ChunkVersion,
        token: Token,
    ) -> Result<(), String> {
        if self.tickets.is_visible_to_clients(&token) {
            return Err(format!("{node} reads {chunk} with a token that a client has seen in a ticket"));
        }
        if let Some((bytes, issued)) =
            self.tickets.permitted_range(&(node.to_owned(), chunk, source.clone()), &token)
            && (token.window().is_some() || !self.uses_ranges)
        {
            let access = Access::Read(chunk, Some(version), bytes);
            let (.., at) = self.issued.entry(token).or_insert((access, source.clone(), issued));
            *at = issued.max(*at);
        }
        Ok(())
    }

    /// Returns the token's age if the chunkserver may serve the request, and otherwise the reason why not.
    fn validate(
        &self,
        now: Time,
        period: Span,
        server: &str,
        token: Option<Token>,
        required: &Access,
    ) -> Result<Span, String> {
        let token = token.ok_or("without a token")?;
        let (access, address, at) = self.issued.get(&token).ok_or("with a token that no master issued")?;
        if *address.0 != *server {
            return Err(format!("with a token for {address}"));
        }
        if !access.covers(required) {
            return Err("with a token for something else".into());
        }
        let age = now.since(*at);
        if age.0 > period.0 / 8 * MAX_AGE_IN_EIGHTHS {
            return Err(format!("with a token that was issued {} ms ago", age.as_ms()));
        }
        Ok(age)
    }
}

impl Keys {
    fn on_sent(&mut self, now: Time, session: (String, ProcessId, Peer), numbers: impl Iterator<Item = u64>) {
        let Some(address) = self.sessions.get(&session).cloned() else { return };
        let at = (!self.keyed_sessions.insert(session)).then_some(now);
        for number in numbers {
            let sent = self.sent.entry((address.clone(), number)).or_insert(at);
            // A server that registers again receives all keys at once.
            if at.is_none() {
                *sent = None;
            }
        }
    }

    fn on_message(&mut self, now: Time, period: Span, server: &str) {
        let before = self.last_message_at.insert(server.to_owned(), now);
        if before.is_some_and(|before| now.since(before).0 > period.0 / 2 * 3) {
            self.stall_ended.insert(server.to_owned(), now);
        }
    }

    /// Checks that the chunkserver had time to receive the token's key.
    fn check(&self, now: Time, period: Span, token: &Token, address: &Address) -> Result<(), String> {
        let Some(key) = token.key() else { return Ok(()) };
        match self.sent.get(&(address.clone(), key)) {
            None => Err("it never sent there".into()),
            Some(Some(at)) if now.since(*at).0 < period.0 / 2 => {
                Err(format!("it sent there only {} ms before", now.since(*at).as_ms()))
            }
            Some(_) => Ok(()),
        }
    }
}
