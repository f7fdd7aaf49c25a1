//! Properties of every order, which the fixture checks in all tests before a chunkserver receives it.

use alloc::collections::BTreeSet;

use super::*;
use crate::Background;

impl Fixture {
    pub(super) fn check_order(&mut self, order: &Order) {
        let volumes = Vec::from_iter(self.node(order.server).volumes.iter().map(|volume| volume.volume));
        let view = Background(&self.rig.master);
        let catalog = self.rig.master.catalog();
        let server = ServerId(order.server);
        let copy = view.copies().into_iter().find(|it| (it.chunk, it.target) == (order.chunk, server));
        match &order.body {
            ToServer::Copy { sealed, volume, moves, .. } => {
                let sources = order.sources();
                let replicas = view.replicas(order.chunk);
                let holds = |n: u64| replicas.iter().any(|it| it.server.0 == n && it.is_readable);
                assert!(volumes.contains(volume) && *sealed == self.sealed(order.chunk), "{order:?}");
                assert!(sources.iter().all(|source| holds(*source)), "{order:?}");
                assert_eq!(*moves, holds(order.server), "{order:?}");
                assert_eq!(copy.map(|it| it.sources), Some(&[ServerId(sources[0])][..]), "{order:?}");
            }
            ToServer::Derive { is_new: true, terms, volume, trailer, .. } => {
                assert!(volumes.contains(volume) && !trailer.is_empty(), "{order:?}");
                assert!(catalog.is_pending_parity(order.chunk) && copy.is_none(), "{order:?}");
                self.check_terms(order, terms);
            }
            ToServer::Derive { sealed, terms, volume, .. } => {
                assert!(volumes.contains(volume) && *sealed == self.sealed(order.chunk), "{order:?}");
                let (name, _) = catalog.chunk(order.chunk).unwrap().group.unwrap();
                let stripe = catalog.group(name).unwrap();
                let index = |chunk| stripe.members(name).position(|shard| shard == chunk).unwrap();
                let from = Vec::from_iter(terms.iter().map(|term| index(term.chunk.chunk)));
                let factors = Vec::from_iter(terms.iter().map(|term| term.factor));
                assert_eq!(Some(factors), stripe.code().factors(index(order.chunk), &from), "{order:?}");
                assert_eq!(copy.map(|it| it.sources.len()), Some(terms.len()), "{order:?}");
                self.check_terms(order, terms);
            }
            ToServer::Try { terms, .. } => self.check_terms(order, terms),
            ToServer::Confirm { sealed, .. } | ToServer::Seal { sealed, .. } => {
                assert!(catalog.sealed(order.chunk).is_none_or(|logged| logged == *sealed), "{order:?}");
            }
            ToServer::Drop { volume, .. } => assert!(volumes.contains(volume), "{order:?}"),
            ToServer::Measure { .. } => {
                let open = catalog.open_chunk(order.chunk);
                assert!(open.is_none_or(|open| open.members[0].server == server), "{order:?}");
            }
            ToServer::Fence { durability, .. } => {
                let open = catalog.open_chunk(order.chunk);
                assert!(open.is_none_or(|open| open.durability == *durability), "{order:?}");
            }
            _ => {}
        }
    }

    /// A shard is computed from distinct other shards, on servers that have them.
    fn check_terms(&self, order: &Order, terms: &[Term]) {
        let shards: BTreeSet<ChunkId> = terms.iter().map(|term| term.chunk.chunk).collect();
        assert!(shards.len() == terms.len() && !shards.contains(&order.chunk), "{order:?}");
        for term in terms {
            let chunk = term.chunk.chunk;
            let sources = Vec::from_iter(term.sources.iter().map(server_at));
            let holds = |server: &u64| self.holders(chunk).contains(server);
            assert!(!sources.is_empty() && sources.iter().all(holds), "{order:?}");
            let catalog = self.rig.master.catalog();
            assert!(catalog.sealed(chunk).is_none_or(|sealed| sealed == term.chunk), "{order:?}");
            assert!(!catalog.is_pending_parity(chunk) || term.chunk.crc == parity_crc(chunk), "{order:?}");
        }
    }
}
