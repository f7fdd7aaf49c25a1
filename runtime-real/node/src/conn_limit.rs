//! Limits the connections of unauthenticated peers, and the responses that they may receive concurrently. At
//! a limit, the oldest connection is evicted, so idle peers cannot lock out one that authenticates promptly.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub total: usize,
    pub per_address: usize,
    /// Maximum responses in progress.
    pub responses: usize,
}

/// The limiter of one listening port.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter {
    slots: Arc<Mutex<Slots>>,
    responses: Arc<Semaphore>,
}

#[derive(Debug)]
struct Slots {
    max: Limits,
    total: usize,
    next_id: u64,
    /// The connections of each address, oldest first.
    by_address: HashMap<IpAddr, VecDeque<(u64, CancellationToken)>>,
}

/// The slot of one connection, held until it authenticates or is evicted.
#[derive(Debug)]
pub struct Slot {
    limiter: ConnectionLimiter,
    address: IpAddr,
    id: u64,
    pub evicted: CancellationToken,
    is_authenticated: AtomicBool,
}

/// A response in progress to an unauthenticated peer. While it lasts, the connection occupies no slot and
/// cannot be evicted.
#[derive(Debug)]
pub struct ResponsePermit {
    slot: Arc<Slot>,
    _permit: OwnedSemaphorePermit,
}

/// Reduces an IPv6 address to its /64 prefix, because one host can use the whole prefix.
fn host(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}

impl ConnectionLimiter {
    pub fn new(max: Limits) -> ConnectionLimiter {
        let slots = Slots { max, total: 0, next_id: 0, by_address: HashMap::new() };
        ConnectionLimiter {
            slots: Arc::new(Mutex::new(slots)),
            responses: Arc::new(Semaphore::new(max.responses)),
        }
    }

    /// Returns a slot for a new connection, evicting another if necessary.
    pub fn admit(&self, address: IpAddr) -> Slot {
        let address = host(address);
        let mut slots = self.lock();
        let id = slots.next_id;
        let evicted = CancellationToken::new();
        slots.next_id += 1;
        slots.add(address, id, &evicted);
        Slot { limiter: self.clone(), address, id, evicted, is_authenticated: AtomicBool::new(false) }
    }

    /// Like `admit`, but returns `None` if the address is at its limit.
    pub fn try_admit(&self, address: IpAddr) -> Option<Slot> {
        if self.lock().is_at_limit(host(address)) {
            return None;
        }
        Some(self.admit(address))
    }

    fn lock(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slots {
    fn is_at_limit(&self, address: IpAddr) -> bool {
        self.by_address.get(&address).is_some_and(|connections| connections.len() >= self.max.per_address)
    }

    /// Adds a connection. At a limit, it evicts the oldest connection of this address, or of the address that
    /// has the most. A peer that authenticates promptly thus gets through, however many others idle and from
    /// however many addresses.
    fn add(&mut self, address: IpAddr, id: u64, evicted: &CancellationToken) {
        let busiest = match self.is_at_limit(address) {
            true => self.by_address.get_mut(&address),
            false if self.total >= self.max.total => {
                self.by_address.values_mut().max_by_key(|connections| connections.len())
            }
            false => None,
        };
        if let Some((_, oldest)) = busiest.and_then(VecDeque::pop_front) {
            oldest.cancel();
            self.total -= 1;
        }
        self.total += 1;
        self.by_address.entry(address).or_default().push_back((id, evicted.clone()));
    }

    fn remove(&mut self, address: IpAddr, id: u64) {
        let Some(connections) = self.by_address.get_mut(&address) else { return };
        let before = connections.len();
        connections.retain(|(other, _)| *other != id);
        self.total -= before - connections.len();
        if connections.is_empty() {
            self.by_address.remove(&address);
        }
    }
}

impl Slot {
    /// Releases the slot permanently, because the connection has authenticated.
    pub fn mark_authenticated(&self) {
        let mut slots = self.limiter.lock();
        self.is_authenticated.store(true, Ordering::Relaxed);
        slots.remove(self.address, self.id);
    }

    /// Begins a response to an unauthenticated peer. Returns `None` if too many are in progress.
    pub fn begin_response(self: Arc<Self>) -> Option<ResponsePermit> {
        let permit = self.limiter.responses.clone().try_acquire_owned().ok()?;
        self.limiter.lock().remove(self.address, self.id);
        Some(ResponsePermit { slot: self, _permit: permit })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.limiter.lock().remove(self.address, self.id);
    }
}

impl Drop for ResponsePermit {
    fn drop(&mut self) {
        let Slot { limiter, address, id, evicted, is_authenticated } = &*self.slot;
        let mut slots = limiter.lock();
        if !is_authenticated.load(Ordering::Relaxed) {
            slots.add(*address, *id, evicted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_TOTAL: usize = 1024;
    const MAX_PER_ADDRESS: usize = 256;
    const MAX_RESPONSES: usize = 256;
    const LIMITS: Limits =
        Limits { total: MAX_TOTAL, per_address: MAX_PER_ADDRESS, responses: MAX_RESPONSES };

    #[test]
    fn per_address_limit_holds_and_busiest_address_is_evicted_first() {
        const MAX_TOTAL: usize = 512;
        const MAX_PER_ADDRESS: usize = 64;
        let limiter =
            ConnectionLimiter::new(Limits { total: MAX_TOTAL, per_address: MAX_PER_ADDRESS, responses: 0 });
        let greedy = IpAddr::from([10, 0, 0, 1]);
        let mut held: Vec<Slot> = (0..2 * MAX_TOTAL).filter_map(|_| limiter.try_admit(greedy)).collect();
        assert_eq!(held.len(), MAX_PER_ADDRESS);
        let others = (0..MAX_TOTAL as u32).map(|n| IpAddr::from(n.to_be_bytes()));
        let mut others: Vec<Slot> = others.filter_map(|address| limiter.try_admit(address)).collect();
        assert_eq!((others.len(), limiter.lock().total), (MAX_TOTAL, MAX_TOTAL));
        // The greedy address was evicted first, until it had no more connections than the others.
        assert!(limiter.lock().by_address.get(&greedy).is_none_or(|connections| connections.len() <= 1));
        assert!(held[0].evicted.is_cancelled());
        held.remove(0);
        assert_eq!(limiter.lock().total, MAX_TOTAL);
        others.clear();
        held.clear();
        assert!(limiter.try_admit(greedy).is_some());
        assert!(limiter.lock().by_address.is_empty());
        let address_in_network = |n: u128| IpAddr::V6((0xfe80 << 112 | n).into());
        let held: Vec<Slot> =
            (0..MAX_TOTAL as u128).filter_map(|n| limiter.try_admit(address_in_network(n))).collect();
        assert_eq!(held.len(), MAX_PER_ADDRESS);
    }

    #[test]
    fn newest_and_authenticated_connections_are_not_evicted() {
        let limiter = ConnectionLimiter::new(LIMITS);
        let greedy = IpAddr::from([10, 0, 0, 1]);
        let authenticated = limiter.admit(greedy);
        authenticated.mark_authenticated();
        let waiting: Vec<Slot> = (0..2 * MAX_TOTAL).map(|_| limiter.admit(greedy)).collect();
        let evicted = waiting.iter().filter(|slot| slot.evicted.is_cancelled()).count();
        assert_eq!((evicted, limiter.lock().total), (2 * MAX_TOTAL - MAX_PER_ADDRESS, MAX_PER_ADDRESS));
        assert!(!waiting[2 * MAX_TOTAL - 1].evicted.is_cancelled() && !authenticated.evicted.is_cancelled());
        let others = (0..MAX_TOTAL as u32).map(|n| limiter.admit(IpAddr::from(n.to_be_bytes())));
        let others: Vec<Slot> = others.collect();
        assert_eq!(limiter.lock().total, MAX_TOTAL);
        assert!(!others[MAX_TOTAL - 1].evicted.is_cancelled());
        drop((waiting, others, authenticated));
        assert!(limiter.lock().by_address.is_empty() && limiter.lock().total == 0);
    }

    #[test]
    fn connection_is_not_evicted_while_receiving_a_response() {
        let limiter = ConnectionLimiter::new(LIMITS);
        let outsider = IpAddr::from([10, 0, 0, 1]);
        let reader = Arc::new(limiter.admit(outsider));
        let permit = reader.clone().begin_response().unwrap();
        let admit = |count: usize| (0..count).map(|_| limiter.admit(outsider)).collect::<Vec<_>>();
        drop(admit(2 * MAX_PER_ADDRESS));
        assert!(!reader.evicted.is_cancelled());
        // After the response, the connection can be evicted again.
        drop(permit);
        drop(admit(MAX_PER_ADDRESS));
        assert!(reader.evicted.is_cancelled());

        let others = admit(MAX_RESPONSES).into_iter().map(Arc::new).collect::<Vec<_>>();
        let responses: Vec<_> = others.iter().map(|slot| slot.clone().begin_response()).collect();
        let late = Arc::new(limiter.admit(outsider));
        assert!(responses.iter().all(Option::is_some) && late.clone().begin_response().is_none());
        drop(responses);
        let permit = late.clone().begin_response().unwrap();
        late.mark_authenticated();
        drop((permit, others, reader));
        assert!(
            limiter.lock().by_address.is_empty(),
            "an authenticated connection must not take a slot again"
        );
    }
}
