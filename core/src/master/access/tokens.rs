//! Chunk tokens, as their only signer has them: keys that change with time, and who was given which.
//!
//! Key number `n` signs for one period and is good for two. It is sent a period before it signs, so that no chunkserver is shown a token
//! whose key it lacks. Numbers begin with the logged start of this master: two leaders never share one, and what an earlier one signed
//! is good until its keys run out. No key is ever stored.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Range;

use super::Access;
use crate::access::{
    Right, Role, Secret, SigningKey, Token, TokenKey, Tokens, part_of, part_of_key, whole_key,
};
use crate::id::{ChunkId, ChunkVersion, Peer, ServerId};
use crate::message::{DecodePlan, FilePlan, Grant, SealedChunk, ToServer};
use crate::reached;
use crate::time::{Span, Time};

/// Keys of this master.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Signer {
    /// The number of the first one.
    first: u64,
    /// Periods that are over, and when the present one is.
    period: u64,
    ends: Time,
    /// How long each is.
    lasts: Span,
    /// Chunkservers that can check tokens.
    given: BTreeMap<ServerId, Given>,
}

/// What a chunkserver was given.
#[derive(Clone, Debug, Hash)]
struct Given {
    /// The last key's period.
    last: u64,
    /// The period of the key that signs for it now, and its part of that key.
    signs: u64,
    secret: Secret,
}

impl Signer {
    /// Chunkservers that can check tokens.
    pub(super) fn len(&self) -> usize {
        self.given.len()
    }
}

impl Access {
    /// This master leads from now on, by its logged start number `epoch`, and signs with keys of its own. Each period `lasts` so long.
    pub(in crate::master) fn begin_keys(&mut self, now: Time, epoch: u32, lasts: Span) {
        let first = u64::from(epoch) << 32;
        self.signer = Signer { first, ends: now + lasts, lasts, ..Signer::default() };
    }

    /// What gives a chunkserver the keys that are good now and the next one, if its connection proves that it is this very server.
    pub(in crate::master) fn give_keys(
        &mut self,
        now: Time,
        server: ServerId,
        peer: &Peer,
    ) -> Option<ToServer> {
        let name = server.to_string();
        let is_proven =
            self.caller(peer).is_some_and(|proof| proof.role == Role::Server && proof.name == name);
        let Some(authority) = self.authority.as_ref().filter(|_| is_proven) else {
            self.signer.given.remove(&server);
            return None;
        };
        let signer = &mut self.signer;
        let (first, period, lasts) = (signer.first, signer.period, signer.lasts.as_ms());
        let left = signer.ends.since(now).as_ms();
        // A key is good until the period after its own is over.
        let key = |n: u64| TokenKey {
            number: first + n,
            secret: part_of_key(&authority.secret, first + n, server),
            left_ms: left.saturating_add((n + 1 - period).saturating_mul(lasts)),
        };
        let keys: Vec<TokenKey> = (period.saturating_sub(1)..=period + 1).map(key).collect();
        let secret = part_of_key(&authority.secret, first + period, server);
        signer.given.insert(server, Given { last: period + 1, signs: period, secret });
        Some(ToServer::Keys { keys, closed: authority.closed })
    }

    /// Chunkservers that are gone need no keys.
    pub(in crate::master) fn forget_keys(&mut self, is_here: impl Fn(ServerId) -> bool) {
        self.signer.given.retain(|server, _| is_here(*server));
    }

    /// When a period is over, the next key signs, and the one after that is sent. None is left out, however late that is or far the clock
    /// jumped: chunkservers have the next one, and no other. Returns what each of `sessions` is to be sent.
    pub(in crate::master) fn turn_keys(
        &mut self,
        now: Time,
        sessions: impl Iterator<Item = (ServerId, Peer)>,
    ) -> Vec<(Peer, ToServer)> {
        let signer = &mut self.signer;
        let Some(authority) = self.authority.as_ref().filter(|_| now >= signer.ends) else {
            return Vec::new();
        };
        reached!("tokens.key_turned");
        let period = signer.period + 1;
        (signer.period, signer.ends) = (period, now + signer.lasts);
        // Who can't be reached now has this key already, unless it was away for longer.
        signer.given.retain(|_, given| given.last >= period);
        for (server, given) in &mut signer.given {
            given.signs = period;
            given.secret = part_of_key(&authority.secret, signer.first + period, *server);
        }
        let keys = sessions.map(|(server, peer)| (self.give_keys(now, server, &peer), peer));
        keys.filter_map(|(keys, peer)| Some((peer, keys?))).collect()
    }

    /// A token for one chunkserver; `None` for those that can't check any. Those that are gone have no keys, and a grant still names them.
    fn token(&self, server: ServerId, right: &Right) -> Option<Token> {
        let authority = self.authority.as_ref()?;
        let given = self.signer.given.get(&server)?;
        let number = self.signer.first + given.signs;
        Some(Token::sign(&given.secret, number, server, authority.private, right))
    }

    /// What lets a chunk be read at each of these servers.
    pub(in crate::master) fn read_tokens(
        &self,
        (chunk, version): (ChunkId, ChunkVersion),
        servers: impl Iterator<Item = ServerId>,
    ) -> Tokens {
        let right = Right::read(chunk, version);
        servers.map(|server| self.token(server, &right)).collect()
    }

    /// Lets who asked read what the plan names. `windows`: and no other byte of those chunks.
    pub(in crate::master) fn sign_plan(&self, plan: &mut FilePlan, windows: bool) {
        let Some(authority) = &self.authority else { return };
        let key_of = |server| {
            let given = self.signer.given.get(&server)?;
            Some((self.signer.first + given.signs, given.secret.clone()))
        };
        let keys =
            PlanKeys { key_of: &key_of, master_secret: &authority.secret, is_private: authority.private };
        sign(plan, windows, &keys);
    }

    /// The key that signs now, for the other masters of a closed cluster: letters between those are encrypted.
    pub(in crate::master) fn key(&self) -> Option<SigningKey> {
        let (authority, number) = (
            self.authority.as_ref().filter(|authority| authority.closed)?,
            self.signer.first + self.signer.period,
        );
        Some((number, whole_key(&authority.secret, number)))
    }

    /// [`Access::sign_plan`] by a master that does not lead, with a key of one that did: chunkservers have that for a period or two.
    pub(in crate::master) fn sign_plan_with(
        &self,
        (number, key): &SigningKey,
        plan: &mut FilePlan,
        windows: bool,
    ) {
        let is_private = self.authority.as_ref().is_some_and(|authority| authority.private);
        let key_of = |server| Some((*number, part_of(key, server)));
        sign(plan, windows, &PlanKeys { key_of: &key_of, master_secret: key, is_private });
    }

    /// Lets who asked write as granted. The addresses are signed, too: chunkservers dial them.
    pub(in crate::master) fn sign_grant(&self, grant: &mut Grant) {
        if self.has_members() {
            let right = Right::write(grant);
            grant.tokens = grant.members.iter().map(|member| self.token(member.server, &right)).collect();
        }
    }
}

/// The keys with which a leader or a follower signs a file's locations.
struct PlanKeys<'a> {
    /// The number of the current key and a chunkserver's part of it; `None` if that chunkserver cannot check tokens.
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

    /// Lets the reader have `bytes` of the wanted shard decoded, and lets the decoders, but not the reader, read the other shards. Without `windows`
    /// some chunkservers know only tokens for whole chunks. Returns whether the ticket is still small enough to be used.
    fn sign_decode(
        &self,
        DecodePlan { ticket, decoders }: &mut DecodePlan,
        bytes: Range<u32>,
        windows: bool,
    ) -> bool {
        for shard in &mut ticket.shards {
            let right = match windows {
                true => Right::read_within(shard.chunk, shard.version, bytes.clone()),
                false => Right::read(shard.chunk, shard.version),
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

fn sign(plan: &mut FilePlan, windows: bool, keys: &PlanKeys<'_>) {
    let token = |server, right: &Right| keys.token(server, right);
    // The open end of a log is that file's alone, and who follows it reads beyond what is there now.
    let tail = plan.tail.as_ref().map(|tail| tail.file_offset);
    for extent in plan.extents.iter_mut().chain(&mut plan.tail) {
        let SealedChunk { chunk, version, length, .. } = extent.chunk;
        let mut right = Right::read(chunk, version);
        if windows && tail != Some(extent.file_offset) {
            let first = extent.chunk_offset as u32;
            right = Right::read_within(chunk, version, first..(extent.chunk_offset + extent.length) as u32);
            // Whoever knows most of a chunk could work a short neighbour out of its checksum.
            if extent.length < length {
                extent.chunk.crc = 0;
            }
        }
        for place in &mut extent.replicas {
            place.token = token(place.server, &right);
        }
        let bytes = extent.chunk_offset as u32..(extent.chunk_offset + extent.length) as u32;
        extent.decode.take_if(|decode| !keys.sign_decode(decode, bytes, windows));
        for member in extent.group.iter_mut().flat_map(|group| &mut group.members) {
            let right = Right::read(member.chunk.chunk, member.chunk.version);
            member.replicas.iter_mut().for_each(|place| place.token = token(place.server, &right));
        }
    }
}
