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

use super::tickets::Tickets;
use crate::cluster::{Cluster, lock};
use crate::violation::Violations;

const NAME: &str = "tokens";

/// Maximum age of a token, in eighths of a key period. Because clocks drift, a token may outlive its two
/// periods by a quarter.
const MAX_AGE_IN_EIGHTHS: u64 = 20;

/// The heartbeat intervals that the master may take to renew keys that expired during a stall.
const RENEWAL_HEARTBEATS: u64 = 4;

/// The access that a token grants.
#[derive(Clone, Debug, PartialEq)]
enum Right {
    /// Reading this byte range, at this version.
    Read(ChunkId, Option<ChunkVersion>, Range<u64>),
    Write(Box<Grant>),
    /// To have these bytes decoded with this ticket.
    Decode(Box<Ticket>, Range<u64>),
}

impl Right {
    fn whole(chunk: ChunkId) -> Right {
        Right::Read(chunk, None, 0..u64::MAX)
    }

    fn covers(&self, wanted: &Right) -> bool {
        match (self, wanted) {
            (Right::Read(chunk, version, window), Right::Read(of, at, bytes)) => {
                chunk == of
                    && (version.is_none() || version == at)
                    && window.start <= bytes.start
                    && bytes.end <= window.end
            }
            (Right::Decode(ticket, window), Right::Decode(shown, bytes)) => {
                ticket == shown && window.start <= bytes.start && bytes.end <= window.end
            }
            _ => self == wanted,
        }
    }
}

#[derive(Default)]
struct Memory {
    /// Each issued token's access, its server, and when it was last issued.
    given: BTreeMap<Token, (Right, Address, Time)>,
    /// Reads and opens that must be rejected, by server, peer and request, with the reason.
    reads: BTreeMap<(String, Peer, u64), String>,
    opens: BTreeMap<(String, Peer, ChunkId), String>,
    /// Reads that were requested with a valid token.
    rightful: BTreeSet<(String, Peer, u64)>,
    /// Requests for locations by users other than root, by master, connection and number.
    of_users: BTreeSet<(String, Peer, RequestId)>,
    tickets: Tickets,
    keys: Keys,
    windows: bool,
}

/// Which keys each chunkserver was sent, and when.
#[derive(Default)]
struct Keys {
    /// The address of the chunkserver that registered on each connection of a master's process.
    sessions: BTreeMap<(String, ProcessId, Peer), Address>,
    /// Sessions that have received keys.
    begun: BTreeSet<(String, ProcessId, Peer)>,
    /// When each key was sent; `None` if it was sent at registration.
    sent: BTreeMap<(Address, u64), Option<Time>>,
    /// The keys that each chunkserver process has.
    had: BTreeSet<(String, ProcessId, u64)>,
    /// The current server id at each address. A server on a blank disk gets a new id.
    servers: BTreeMap<String, ServerId>,
    /// When each chunkserver last received a message from a master.
    heard: BTreeMap<String, Time>,
    /// When each chunkserver's last silence ended that was long enough to expire the keys sent after it.
    stall_ended: BTreeMap<String, Time>,
}

/// Tracks every token.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    if cluster.shape.members.is_none() {
        return;
    }
    let memory = Arc::new(Mutex::new(Memory::default()));
    let period = Span::from_ms(cluster.shape.master.token_key_ms);
    let seen = memory.clone();
    let found = violations.clone();
    let clocks = cluster.clone();
    cluster.world.observe_sends(move |now, from, process, to, message| {
        let mut memory = lock(&seen);
        match message {
            Message::ToServer(ToServer::Keys { keys, .. }) => {
                memory.keys.on_sent(
                    now,
                    (from.to_owned(), process, to.clone()),
                    keys.iter().map(|key| key.number),
                );
            }
            Message::Read(ReadMessage::Reply { read, result }) => {
                let read = (from.to_owned(), to.clone(), *read);
                let asked = memory.reads.remove(&read);
                if let (true, Err(ChunkError::Busy(why))) = (memory.rightful.remove(&read), result)
                    && why.contains("was asked for with")
                {
                    found.add(NAME, format!("{from} rejects a valid token of {to}: {why}"));
                }
                if let Some(why) = asked
                    && result.is_ok()
                {
                    found.add(NAME, format!("{from} serves a read to {to} {why}"));
                }
            }
            Message::Read(ReadMessage::Request { chunk, version, token: Some(token), .. }) => {
                if let Peer::Dial(source) = to {
                    found.add_err(NAME, memory.on_shard_read(from, source, *chunk, *version, *token));
                }
            }
            Message::Append(AppendMessage::Failed { chunk, .. }) => {
                memory.opens.remove(&(from.to_owned(), to.clone(), *chunk));
            }
            message => {
                // Once the first token with a byte range has been issued, files of different users may share
                // chunks.
                if let Message::MasterReply {
                    result: Ok(MasterReply::Located(plan) | MasterReply::SmallFiles(SmallFiles { plan, .. })),
                    ..
                } = message
                {
                    let mut places = plan.extents.iter().flat_map(|extent| &extent.replicas);
                    memory.windows |=
                        places.any(|place| place.token.is_some_and(|token| token.window().is_some()));
                }
                if let Message::MasterReply { request, result } = message {
                    let is_user = memory.of_users.remove(&(from.to_owned(), to.clone(), *request));
                    if let Ok(MasterReply::Located(plan) | MasterReply::SmallFiles(SmallFiles { plan, .. })) =
                        result
                    {
                        found.add_err(NAME, memory.on_located(from, plan, is_user));
                    }
                }
                for (token, right, address) in issued_tokens(message, memory.windows) {
                    // After a clock jump, whole key periods have elapsed at once.
                    if !clocks.clock_jumped(from, keys_began(now, period))
                        && let Err(why) = memory.keys.check(now, period, &token, &address)
                    {
                        found.add(NAME, format!("{from} signs for {address} with a key that {why}"));
                    }
                    if let Right::Read(chunk, Some(_), bytes) = &right
                        && token.window().is_none_or(|window| {
                            u64::from(window.start) < bytes.start || bytes.end < u64::from(window.end)
                        })
                    {
                        found.add(NAME, format!("{from} issues a token for more of {chunk} than {bytes:?}"));
                    }
                    memory.given.insert(token, (right, address, now));
                }
            }
        }
    });
    let seen = memory.clone();
    let world = cluster.world.clone();
    let shown = cluster.clone();
    let renewal = Span::from_ms(cluster.shape.master.heartbeat_ms * RENEWAL_HEARTBEATS);
    cluster.world.observe_arrivals(move |to, process, peer, message| {
        let mut memory = lock(&seen);
        if matches!(message, Message::ToServer(_)) {
            memory.keys.on_heard(world.now(), period, to);
        }
        if let Message::FromServer(FromServer::Register { address, server, .. }) = message {
            memory.keys.servers.insert(address.0.to_string(), *server);
            memory.keys.sessions.insert((to.to_owned(), process, peer.clone()), address.clone());
        }
        if let Message::ToServer(ToServer::Keys { keys, .. }) = message {
            memory.keys.had.extend(keys.iter().map(|key| (to.to_owned(), process, key.number)));
        }
        if let Message::MasterRequest { request, identity, body, .. } = message {
            let asked = (to.to_owned(), peer.clone(), *request);
            let is_locate = matches!(
                body,
                MasterRequest::Locate { .. }
                    | MasterRequest::LocateFile { .. }
                    | MasterRequest::LocateSmallFiles { .. }
            );
            // A restarted master numbers its connections from the beginning.
            memory.of_users.remove(&asked);
            if is_locate && identity.user != "root" {
                memory.of_users.insert(asked);
            }
        }
        let Some(wanted) = wanted(message) else { return };
        let judged = memory.judge(world.now(), period, to, message.token(), &wanted);
        if let (Ok(age), Message::Read(ReadMessage::Request { read, token: Some(token), .. })) =
            (&judged, message)
            && age.0 < period.0 / 2
            && token.key().is_some_and(|key| memory.keys.had.contains(&(to.to_owned(), process, key)))
            && memory.keys.servers.get(to) == Some(&token.server())
            && memory.keys.stall_ended.get(to).is_none_or(|at| world.now().since(*at) > renewal)
            && !shown.clock_jumped(to, keys_began(world.now(), period))
            // A jump of the master's clock shortens the lifetime with which it sends the token's key again.
            && shown.masters_jumped_at().is_none_or(|at| world.now().since(at).0 > age.0)
            && !token.is_private()
        {
            memory.rightful.insert((to.to_owned(), peer.clone(), *read));
        }
        if judged.is_ok()
            && let Some((Right::Decode(ticket, bytes), _, issued)) =
                message.token().and_then(|token| memory.given.get(&token).cloned())
        {
            memory.tickets.on_ticket_presented(to, &ticket, &bytes, issued);
        }
        let Err(why) = judged else { return };
        match (message, wanted) {
            (
                Message::Read(
                    ReadMessage::Request { read, .. }
                    | ReadMessage::Next { read, .. }
                    | ReadMessage::Decode { read, .. },
                ),
                _,
            ) => {
                memory.reads.insert((to.to_owned(), peer.clone(), *read), why);
            }
            (_, Right::Write(grant)) => {
                memory.opens.insert((to.to_owned(), peer.clone(), grant.chunk), why);
            }
            _ => {}
        }
    });
    let found = violations.clone();
    cluster.world.observe_chunkserver(move |_, name, _| {
        // A rejected open was answered while it was handled, so any that remains was accepted.
        let mut memory = lock(&memory);
        if memory.opens.is_empty() {
            return;
        }
        let served: Vec<_> = memory.opens.extract_if(.., |(node, ..), _| node == name).collect();
        for ((_, peer, chunk), why) in served {
            found.add(NAME, format!("{name} opens {chunk} for {peer} {why}"));
        }
    });
}

/// Returns a time before the master sent any key that is still in use.
fn keys_began(now: Time, period: Span) -> Time {
    Time(now.0.saturating_sub(4 * period.0))
}

/// Returns the access that a message to a chunkserver requires.
fn wanted(message: &Message) -> Option<Right> {
    match message {
        Message::Read(
            ReadMessage::Request { chunk, version, offset, length, .. }
            | ReadMessage::Next { chunk, version, offset, length, .. },
        ) => Some(Right::Read(*chunk, Some(*version), *offset..offset.saturating_add(u64::from(*length)))),
        Message::Read(ReadMessage::Decode { offset, length, ticket, .. }) => {
            Some(Right::Decode(ticket.clone(), *offset..offset.saturating_add(u64::from(*length))))
        }
        Message::Append(
            AppendMessage::Open { grant, .. }
            | AppendMessage::OpenTail { grant, .. }
            | AppendMessage::Join { grant, .. },
        ) => Some(write(grant)),
        _ => None,
    }
}

fn write(grant: &Grant) -> Right {
    Right::Write(Box::new(Grant { tokens: Tokens::default(), ..grant.clone() }))
}

/// Returns the tokens that a master issues in a message, each with its access and its server.
fn issued_tokens(message: &Message, windows: bool) -> Vec<(Token, Right, Address)> {
    let each = |tokens: &Tokens, right: Right, addresses: &[Address]| {
        let places = addresses.iter().enumerate();
        places.filter_map(|(i, to)| Some((tokens.at(i)?, right.clone(), to.clone()))).collect()
    };
    match message {
        Message::MasterReply {
            result: Ok(MasterReply::Grant(grant) | MasterReply::Tail { grant, .. }),
            ..
        } => each(&grant.tokens, write(grant), &grant.addresses),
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
                    let right = Right::Decode(Box::new(decode.ticket.clone()), bytes.clone());
                    let places = decode.decoders.iter().map(|decoder| &decoder.place);
                    issued_tokens
                        .extend(places.filter_map(|at| Some((at.token?, right.clone(), at.address.clone()))));
                }
                // Use the file's range of the chunk, whatever range the token itself claims.
                let right = match windows && !is_tail {
                    true => Right::Read(chunk, Some(extent.chunk.version), bytes),
                    false => Right::whole(chunk),
                };
                issued_tokens.extend(
                    extent
                        .replicas
                        .iter()
                        .filter_map(|at| Some((at.token?, right.clone(), at.address.clone()))),
                );
                for member in extent.group.iter().flat_map(|group| &group.members) {
                    let right = Right::whole(member.chunk.chunk);
                    issued_tokens.extend(
                        member
                            .replicas
                            .iter()
                            .filter_map(|at| Some((at.token?, right.clone(), at.address.clone()))),
                    );
                }
            }
            issued_tokens
        }
        Message::ToServer(ToServer::Copy { sealed, sources, tokens, .. }) => {
            each(tokens, Right::whole(sealed.chunk), sources)
        }
        Message::ToServer(ToServer::Derive { terms, .. } | ToServer::Try { terms, .. }) => terms
            .iter()
            .flat_map(|term| -> Vec<_> { each(&term.tokens, Right::whole(term.chunk.chunk), &term.sources) })
            .collect(),
        Message::ToServer(ToServer::Complete { chunk, sources, tokens, .. }) => {
            each(tokens, Right::whole(*chunk), sources)
        }
        _ => Vec::new(),
    }
}

impl Memory {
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

    /// A node sends a read to `source`. If it got the token from a ticket, the token counts as given out from now on.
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
        if let Some((bytes, issued)) = self.tickets.explain(&(node.to_owned(), chunk, source.clone()), &token)
            && (token.window().is_some() || !self.windows)
        {
            let right = Right::Read(chunk, Some(version), bytes);
            let (.., at) = self.given.entry(token).or_insert((right, source.clone(), issued));
            *at = issued.max(*at);
        }
        Ok(())
    }

    /// Returns the token's age if the chunkserver may serve the request, and otherwise the reason why not.
    fn judge(
        &self,
        now: Time,
        period: Span,
        server: &str,
        token: Option<Token>,
        wanted: &Right,
    ) -> Result<Span, String> {
        let token = token.ok_or("without a token")?;
        let (right, address, at) = self.given.get(&token).ok_or("with a token that no master issued")?;
        if *address.0 != *server {
            return Err(format!("with a token for {address}"));
        }
        if !right.covers(wanted) {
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
        let at = (!self.begun.insert(session)).then_some(now);
        for number in numbers {
            let sent = self.sent.entry((address.clone(), number)).or_insert(at);
            // A server that registers again receives all keys at once.
            if at.is_none() {
                *sent = None;
            }
        }
    }

    fn on_heard(&mut self, now: Time, period: Span, server: &str) {
        let before = self.heard.insert(server.to_owned(), now);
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
