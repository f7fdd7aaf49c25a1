//! Request deduplication. The table holds the outcomes of recent requests, so that a retry gets the original
//! response and changes nothing.
//!
//! It is bounded: 64 outcomes per client, for a number of clients that is recorded in the log. The client
//! that has been idle for the most log records is evicted first. A request whose id is not above the client's
//! last evicted one is rejected, because it may already have been applied. From feature level 8, that also
//! holds after the client itself was evicted.
//!
//! The catalog has one such table for logged requests. A single master keeps its rejections in a second,
//! volatile one. That one need not survive a restart: connections end with the process, so the next process
//! sees a rejected request again only if its client is still waiting for the response.

mod evicted;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::hash::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use self::evicted::Evicted;
use crate::record::Record;
use crate::shared_map::SharedMap;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ClientId, RequestId};
use cairn_core_types::message::{MasterReply, Message};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;
use cairn_core_types::wire::control::{decode_reply, encode_reply};

const MAX_OUTCOMES_PER_CLIENT: usize = 64;

/// The result of a request.
pub type Outcome = Result<MasterReply, MasterError>;

pub fn write(request: RequestId, mut result: Outcome) -> Box<[u8]> {
    if let Ok(MasterReply::Changed(changed)) = &mut result {
        // The listing of a delegated tree is too large to store.
        changed.loan.iter_mut().for_each(|delegation| delegation.below.clear());
    }
    encode_reply(request, &result).into()
}

pub(super) fn read(outcome: &[u8]) -> Outcome {
    match decode_reply(outcome) {
        Ok(Message::MasterReply { result, .. }) => result,
        _ => Err(MasterError::Unavailable("the stored response to this request cannot be decoded".into())),
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Window {
    last_used: u64,
    /// The highest request id that was evicted.
    floor: RequestId,
    /// Responses in their wire encoding.
    outcomes: BTreeMap<RequestId, Box<[u8]>>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Dedup {
    clients: SharedMap<ClientId, Arc<Window>>,
    by_use: SharedMap<u64, ClientId>,
    /// The maximum number of clients in the table.
    max: u32,
    /// Present from feature level 8. A checkpoint stores it separately.
    #[serde(skip)]
    pub(super) evicted: Option<Evicted>,
}

impl Default for Dedup {
    fn default() -> Dedup {
        Dedup::new(super::Rules::default().clients)
    }
}

impl Dedup {
    pub fn new(max: u32) -> Dedup {
        Dedup { clients: SharedMap::default(), by_use: SharedMap::default(), max, evicted: None }
    }

    pub(super) fn write(&self, record: &mut Record) {
        let Dedup { clients, by_use, max, evicted: _ } = self;
        record.table(clients);
        record.table(by_use);
        record.value(max);
    }

    /// Sets the maximum number of clients, evicting any excess.
    pub(super) fn set_max_clients(&mut self, max: u32) {
        self.max = max;
        self.evict_idle_clients();
    }

    fn evict_idle_clients(&mut self) {
        while self.clients.len() > self.max as usize
            && let Some((_, idle_client)) = self.by_use.pop_first()
        {
            reached!("requests.client_forgotten");
            if let (Some(window), Some(evicted)) = (self.clients.remove(&idle_client), &mut self.evicted) {
                evicted.insert(idle_client, window.outcomes.keys().copied().fold(window.floor, Ord::max));
            }
        }
    }

    pub fn outcome_of(&self, client: ClientId, request: RequestId) -> Option<Outcome> {
        let Some(window) = self.clients.get(&client) else {
            let floor = self.evicted.as_ref()?.floor(client)?;
            return (request <= floor).then(|| Err(MasterError::outcome_unknown()));
        };
        match window.outcomes.get(&request) {
            Some(outcome) => Some(read(outcome)),
            None if request <= window.floor => {
                reached!("catalog.retry_older_than_window");
                Some(Err(MasterError::outcome_unknown()))
            }
            None => None,
        }
    }

    /// Returns whether a request that was first sent `age_ms` before `now` may have been executed although
    /// [`Dedup::outcome_of`] knows nothing of it. A first attempt has the age 0.
    pub fn may_have_forgotten(&self, now: UnixMs, age_ms: u64) -> bool {
        let first_sent = UnixMs(now.0.saturating_sub(age_ms));
        age_ms > 0 && self.evicted.as_ref().is_some_and(|evicted| first_sent < evicted.horizon())
    }

    /// Returns the sizes of the client table and of its LRU index.
    pub fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [("clients", self.clients.len()), ("clients by use", self.by_use.len())]
    }

    /// Records an outcome. `index` increases with each command and determines the LRU order.
    pub fn remember(&mut self, client: ClientId, request: RequestId, outcome: Outcome, index: u64) {
        let window = Arc::make_mut(self.clients.get_or_insert_with(client, || {
            let floor = self.evicted.as_mut().and_then(|evicted| evicted.remove(client));
            Arc::new(Window { floor: floor.unwrap_or_default(), ..Window::default() })
        }));
        self.by_use.remove(&window.last_used);
        window.last_used = index;
        self.by_use.insert(window.last_used, client);
        window.outcomes.insert(request, write(request, outcome));
        if window.outcomes.len() > MAX_OUTCOMES_PER_CLIENT
            && let Some((dropped, _)) = window.outcomes.pop_first()
        {
            window.floor = window.floor.max(dropped);
        }
        self.evict_idle_clients();
    }
}

impl Hash for Dedup {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.by_use.hash(state);
        self.evicted.iter().for_each(|evicted| evicted.hash(state));
        for (client, window) in self.clients.iter() {
            (client, window.floor).hash(state);
            for (request, outcome) in &window.outcomes {
                (request, outcome).hash(state);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core_types::id::TrashId;

    fn reply(n: u64) -> Outcome {
        Ok(MasterReply::Trashed(TrashId(n)))
    }

    #[test]
    fn recent_outcomes_are_retained_and_older_requests_are_rejected() {
        let mut dedup = Dedup::new(1);
        for n in 1..=100 {
            dedup.remember(ClientId(7), RequestId(n), reply(n), n);
        }
        assert_eq!(dedup.outcome_of(ClientId(7), RequestId(100)), Some(reply(100)));
        assert_eq!(dedup.outcome_of(ClientId(7), RequestId(37)), Some(reply(37)));
        assert!(matches!(
            dedup.outcome_of(ClientId(7), RequestId(36)),
            Some(Err(MasterError::Unavailable(_)))
        ));
        assert_eq!(dedup.outcome_of(ClientId(7), RequestId(101)), None);
        assert_eq!(dedup.outcome_of(ClientId(8), RequestId(1)), None);
    }

    #[test]
    fn least_recently_used_client_is_evicted() {
        let mut dedup = Dedup::new(20);
        for n in 0..20 {
            dedup.remember(ClientId(n), RequestId(1), reply(n), n + 1);
        }
        dedup.remember(ClientId(0), RequestId(2), reply(0), 10_000);
        dedup.remember(ClientId(9_999), RequestId(1), reply(0), 10_001);
        assert_eq!(dedup.clients.len(), 20);
        assert_eq!(dedup.outcome_of(ClientId(1), RequestId(1)), None);
        assert_eq!(dedup.outcome_of(ClientId(0), RequestId(1)), Some(reply(0)));
        assert_eq!(dedup.by_use.len(), 20);
        dedup.set_max_clients(2);
        assert_eq!(
            dedup.clients.keys_in(..).copied().collect::<alloc::vec::Vec<_>>(),
            [ClientId(0), ClientId(9_999)]
        );
    }
}
