//! Signs chunk access tokens, rotates the signing keys, and tracks which keys each chunkserver has.
//!
//! Key `n` signs for one period and is valid for two. It is distributed one period before it signs, so that a
//! chunkserver never sees a token whose key it lacks. Key numbers start with the leader's logged epoch, so
//! two leaders never share one, and an earlier leader's tokens stay valid until its keys expire. Keys are
//! never stored on disk.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Range;

use super::Access;
use cairn_core_types::access::{
    Right, Role, Secret, SigningKey, Token, TokenKey, Tokens, derive_server_key, derive_signing_key,
    server_key_from,
};
use cairn_core_types::id::{ChunkId, ChunkVersion, Peer, ServerId};
use cairn_core_types::message::{DecodePlan, FilePlan, Grant, SealedChunk, ToServer};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// This master's signing keys.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Signer {
    /// The number of the first key.
    first: u64,
    /// The number of completed periods, and the end of the current one.
    period: u64,
    period_end: Time,
    /// When the previous key expires. A late rotation does not postpone that.
    previous_expires: Time,
    /// The length of a period.
    period_length: Span,
    /// Chunkservers that can verify tokens.
    issued: BTreeMap<ServerId, ServerKeys>,
}

/// The keys that a chunkserver has received.
#[derive(Clone, Debug, Hash)]
struct ServerKeys {
    /// The period of the newest key.
    newest_period: u64,
    /// The period of the key that currently signs for this server, and the server's subkey of it.
    signing_period: u64,
    secret: Secret,
    resend: Resend,
}

/// The progress towards sending a chunkserver its keys a second time: see [`Access::resend_keys`].
#[derive(Clone, Copy, Debug, Hash)]
enum Resend {
    AwaitsHeartbeat,
    /// Waits until the server confirms the acknowledgement of the heartbeat with this sequence number.
    AwaitsConfirmation(u64),
    Done,
}

/// See [`cairn_core_types::message::FromServer::Heartbeat`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeartbeatNumbers {
    pub(crate) sequence: u64,
    pub(crate) acked: u64,
}

impl Signer {
    /// Returns the number of chunkservers that can verify tokens.
    pub(super) fn len(&self) -> usize {
        self.issued.len()
    }
}

impl Access {
    /// Starts a new key sequence when this master becomes the leader with the logged `epoch`. `period_length`
    /// is the length of a period.
    pub(crate) fn begin_keys(&mut self, now: Time, epoch: u32, period_length: Span) {
        let first = u64::from(epoch) << 32;
        self.signer = Signer { first, period_end: now + period_length, period_length, ..Signer::default() };
    }

    /// Returns the message that gives a chunkserver the valid keys and the next one, if its connection is
    /// authenticated as that server.
    pub(crate) fn issue_keys(&mut self, now: Time, server: ServerId, peer: &Peer) -> Option<ToServer> {
        let name = server.to_string();
        let is_peer_authenticated =
            self.principal(peer).is_some_and(|proof| proof.role == Role::Server && proof.name == name);
        let (Some(authority), true) = (&self.authority, is_peer_authenticated) else {
            self.signer.issued.remove(&server);
            return None;
        };
        let signer = &mut self.signer;
        let Signer { first, period, .. } = *signer;
        let period_length = signer.period_length.as_ms();
        let left = signer.period_end.since(now).as_ms();
        let previous_left = signer.previous_expires.since(now).as_ms();
        // A key is valid until the end of the period after its own.
        let key = |n: u64| TokenKey {
            number: first + n,
            secret: derive_server_key(&authority.secret, first + n, server),
            left_ms: if n < period {
                previous_left
            } else {
                left.saturating_add((n + 1 - period).saturating_mul(period_length))
            },
        };
        let keys: Vec<TokenKey> =
            (period.saturating_sub(1)..=period + 1).map(key).filter(|key| key.left_ms > 0).collect();
        let secret = derive_server_key(&authority.secret, first + period, server);
        let resend = Resend::AwaitsHeartbeat;
        let issued = ServerKeys { newest_period: period + 1, signing_period: period, secret, resend };
        signer.issued.insert(server, issued);
        Some(ToServer::Keys { keys, closed: authority.closed })
    }

    /// Returns the keys to send after the acknowledgement of a heartbeat, if it is the first heartbeat that
    /// the server provably sent after it had received them. A chunkserver counts lifetimes from its last
    /// acknowledged heartbeat, so after a stall the first copy can expire while its key still signs.
    pub(crate) fn resend_keys(
        &mut self,
        now: Time,
        server: ServerId,
        peer: &Peer,
        heartbeat: HeartbeatNumbers,
    ) -> Option<ToServer> {
        let resend = &mut self.signer.issued.get_mut(&server)?.resend;
        match *resend {
            Resend::AwaitsHeartbeat => {
                *resend = Resend::AwaitsConfirmation(heartbeat.sequence);
                None
            }
            Resend::AwaitsConfirmation(first) if heartbeat.acked >= first => {
                let keys = self.issue_keys(now, server, peer)?;
                self.signer.issued.get_mut(&server)?.resend = Resend::Done;
                Some(keys)
            }
            Resend::AwaitsConfirmation(_) | Resend::Done => None,
        }
    }

    /// Forgets the keys of chunkservers that are gone.
    pub(crate) fn forget_keys(&mut self, is_known: impl Fn(ServerId) -> bool) {
        self.signer.issued.retain(|server, _| is_known(*server));
    }

    /// Returns whether the key rotation is too late to wait for the next background step.
    pub(crate) fn is_rotation_overdue(&self, now: Time) -> bool {
        self.authority.is_some()
            && now.since(self.signer.period_end).as_ms() > self.signer.period_length.as_ms() / 4
    }

    /// Rotates the keys at the end of a period: the next key signs, and the one after it is distributed. No
    /// key is skipped, however late the call is or far the clock has jumped, because chunkservers have only
    /// the next one. Returns the messages for `sessions`.
    pub(crate) fn rotate_keys(
        &mut self,
        now: Time,
        sessions: impl Iterator<Item = (ServerId, Peer)>,
    ) -> Vec<(Peer, ToServer)> {
        let signer = &mut self.signer;
        let Some(authority) = &self.authority else { return Vec::new() };
        if now < signer.period_end {
            return Vec::new();
        }
        reached!("tokens.key_turned");
        let period = signer.period + 1;
        signer.previous_expires = signer.period_end + signer.period_length;
        signer.period = period;
        signer.period_end = now + signer.period_length;
        // An unreachable server already has this key, unless it has been away for more than a period.
        signer.issued.retain(|_, issued| issued.newest_period >= period);
        for (server, issued) in &mut signer.issued {
            issued.signing_period = period;
            issued.secret = derive_server_key(&authority.secret, signer.first + period, *server);
        }
        let keys = sessions.map(|(server, peer)| (self.issue_keys(now, server, &peer), peer));
        keys.filter_map(|(keys, peer)| Some((peer, keys?))).collect()
    }

    /// Signs a token for one chunkserver. Returns `None` if the server has no keys, which includes a server
    /// that is gone but still named in a grant.
    fn token(&self, server: ServerId, right: &Right) -> Option<Token> {
        let authority = self.authority.as_ref()?;
        let issued = self.signer.issued.get(&server)?;
        let number = self.signer.first + issued.signing_period;
        Some(Token::sign(&issued.secret, number, server, authority.private, right))
    }

    /// Returns a read token for a chunk on each of `servers`.
    pub(crate) fn read_tokens(
        &self,
        chunk: ChunkId,
        version: ChunkVersion,
        servers: impl Iterator<Item = ServerId>,
    ) -> Tokens {
        let right = Right::read(chunk, version);
        servers.map(|server| self.token(server, &right)).collect()
    }

    /// Adds read tokens to a plan. With `with_byte_ranges`, each token covers only the plan's byte range of
    /// its chunk.
    pub(crate) fn sign_plan(&self, plan: &mut FilePlan, with_byte_ranges: bool) {
        let Some(authority) = &self.authority else { return };
        let key_of = |server| {
            let issued = self.signer.issued.get(&server)?;
            Some((self.signer.first + issued.signing_period, issued.secret.clone()))
        };
        let keys =
            PlanKeys { key_of: &key_of, master_secret: &authority.secret, is_private: authority.private };
        sign(plan, with_byte_ranges, &keys);
    }

    /// Returns the current signing key, to share with the other masters. Only a secure cluster shares it,
    /// because its peer messages are encrypted.
    pub(crate) fn signing_key(&self) -> Option<SigningKey> {
        let authority = self.authority.as_ref().filter(|authority| authority.closed)?;
        let number = self.signer.first + self.signer.period;
        Some((number, derive_signing_key(&authority.secret, number)))
    }

    /// Like [`Access::sign_plan`], for a follower that signs with a leader's key. Chunkservers accept that
    /// key for one or two periods.
    pub(crate) fn sign_plan_with(
        &self,
        signing_key: &SigningKey,
        plan: &mut FilePlan,
        with_byte_ranges: bool,
    ) {
        let (number, key) = signing_key;
        let is_private = self.authority.as_ref().is_some_and(|authority| authority.private);
        let key_of = |server| Some((*number, server_key_from(key, server)));
        sign(plan, with_byte_ranges, &PlanKeys { key_of: &key_of, master_secret: key, is_private });
    }

    /// Adds write tokens to a grant. They also cover the replicas' addresses, because chunkservers connect to
    /// those.
    pub(crate) fn sign_grant(&self, grant: &mut Grant) {
        if self.has_members() {
            let right = Right::write(grant);
            grant.tokens = grant.members.iter().map(|member| self.token(member.server, &right)).collect();
        }
    }
}

/// The keys with which a leader or a follower signs a file's locations.
struct PlanKeys<'a> {
    /// The number of the current key and a chunkserver's part of it; `None` if that chunkserver cannot check
    /// tokens.
    key_of: &'a dyn Fn(ServerId) -> Option<(u64, Secret)>,
    /// A secret that only masters know.
    master_secret: &'a Secret,
    is_private: bool,
}

impl PlanKeys<'_> {
    fn token(&self, server: ServerId, right: &Right) -> Option<Token> {
        let (number, secret) = (self.key_of)(server)?;
        Some(Token::sign(&secret, number, server, self.is_private, right))
    }

    /// Lets the reader have `bytes` of the wanted shard decoded, and lets the decoders, but not the reader,
    /// read the other shards. Without `with_byte_ranges` some chunkservers know only tokens for whole chunks.
    /// Returns whether the ticket is still small enough to be used.
    fn sign_decode(
        &self,
        DecodePlan { ticket, decoders }: &mut DecodePlan,
        bytes: Range<u32>,
        with_byte_ranges: bool,
    ) -> bool {
        for shard in &mut ticket.shards {
            let right = if with_byte_ranges {
                Right::read_within(shard.chunk, shard.version, bytes.clone())
            } else {
                Right::read(shard.chunk, shard.version)
            };
            for source in &mut shard.sources {
                source.token = self.token(ticket.servers[usize::from(source.server)].0, &right);
            }
        }
        let key = ticket.encrypt(self.master_secret);
        let digest = ticket.digest();
        for decoder in decoders {
            if let Some((_, secret)) = (self.key_of)(decoder.place.server) {
                decoder.key = digest.wrap_key(&key, &secret);
                decoder.place.token =
                    self.token(decoder.place.server, &digest.right(&decoder.key, bytes.clone()));
            }
        }
        ticket.fits_in_frame()
    }
}

fn sign(plan: &mut FilePlan, with_byte_ranges: bool, keys: &PlanKeys<'_>) {
    let token = |server, right: &Right| keys.token(server, right);
    // A file's open tail is not shared with other files, and a reader that follows it reads past its current
    // length.
    let tail = plan.tail.as_ref().map(|tail| tail.file_offset);
    for extent in plan.extents.iter_mut().chain(&mut plan.tail) {
        let SealedChunk { chunk, version, length, .. } = extent.chunk;
        let mut right = Right::read(chunk, version);
        if with_byte_ranges && tail != Some(extent.file_offset) {
            let first = extent.chunk_offset as u32;
            right = Right::read_within(chunk, version, first..(extent.chunk_offset + extent.length) as u32);
            // A reader that knows most of a chunk could derive a short neighbouring extent from the chunk's
            // checksum.
            if extent.length < length {
                extent.chunk.crc = 0;
            }
        }
        for place in &mut extent.replicas {
            place.token = token(place.server, &right);
        }
        let bytes = extent.chunk_offset as u32..(extent.chunk_offset + extent.length) as u32;
        extent.decode.take_if(|decode| !keys.sign_decode(decode, bytes, with_byte_ranges));
        for member in extent.group.iter_mut().flat_map(|group| &mut group.members) {
            let right = Right::read(member.chunk.chunk, member.chunk.version);
            member.replicas.iter_mut().for_each(|place| place.token = token(place.server, &right));
        }
    }
}
