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
    /// Maximum connections in total.
    pub all: usize,
    /// Maximum connections from one address.
    pub of_one: usize,
    /// Maximum responses in progress.
    pub answers: usize,
}

/// The limiter of one listening port.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter {
    places: Arc<Mutex<Places>>,
    answers: Arc<Semaphore>,
}

#[derive(Debug)]
struct Places {
    max: Limits,
    all: usize,
    next: u64,
    /// The connections of each address, oldest first.
    each: HashMap<IpAddr, VecDeque<(u64, CancellationToken)>>,
}

/// The slot of one connection, held until it authenticates or is evicted.
#[derive(Debug)]
pub struct Place {
    crowd: ConnectionLimiter,
    address: IpAddr,
    number: u64,
    /// Cancelled on eviction.
    pub lost: CancellationToken,
    is_authenticated: AtomicBool,
}

/// A response in progress to an unauthenticated peer. While it lasts, the connection occupies no slot and
/// cannot be evicted.
#[derive(Debug)]
pub struct Taken {
    place: Arc<Place>,
    _one_of_all: OwnedSemaphorePermit,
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
        let places = Places { max, all: 0, next: 0, each: HashMap::new() };
        ConnectionLimiter {
            places: Arc::new(Mutex::new(places)),
            answers: Arc::new(Semaphore::new(max.answers)),
        }
    }

    /// Returns a slot for a new connection, evicting another if necessary.
    pub fn enter(&self, address: IpAddr) -> Place {
        let (address, mut places) = (host(address), self.lock());
        let (number, lost) = (places.next, CancellationToken::new());
        places.next += 1;
        places.add(address, number, &lost);
        Place { crowd: self.clone(), address, number, lost, is_authenticated: AtomicBool::new(false) }
    }

    /// Like `enter`, but returns `None` if the address is at its limit.
    pub fn try_enter(&self, address: IpAddr) -> Option<Place> {
        let is_at_limit = self.lock().is_at_limit(host(address));
        (!is_at_limit).then(|| self.enter(address))
    }

    fn lock(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Places {
    fn is_at_limit(&self, address: IpAddr) -> bool {
        self.each.get(&address).is_some_and(|of_one| of_one.len() >= self.max.of_one)
    }

    /// Adds a connection. At a limit, it evicts the oldest connection of this address, or of the address that
    /// has the most. A peer that authenticates promptly thus gets through, however many others idle and from
    /// however many addresses.
    fn add(&mut self, address: IpAddr, number: u64, lost: &CancellationToken) {
        let crowded = match self.is_at_limit(address) {
            true => self.each.get_mut(&address),
            false if self.all >= self.max.all => self.each.values_mut().max_by_key(|of_one| of_one.len()),
            false => None,
        };
        if let Some((_, oldest)) = crowded.and_then(VecDeque::pop_front) {
            oldest.cancel();
            self.all -= 1;
        }
        self.all += 1;
        self.each.entry(address).or_default().push_back((number, lost.clone()));
    }

    fn remove(&mut self, address: IpAddr, number: u64) {
        let Some(of_one) = self.each.get_mut(&address) else { return };
        let before = of_one.len();
        of_one.retain(|(other, _)| *other != number);
        let (given_back, is_last) = (before - of_one.len(), of_one.is_empty());
        self.all -= given_back;
        if is_last {
            self.each.remove(&address);
        }
    }
}

impl Place {
    /// Releases the slot permanently, because the connection has authenticated.
    pub fn leave(&self) {
        let mut places = self.crowd.lock();
        self.is_authenticated.store(true, Ordering::Relaxed);
        places.remove(self.address, self.number);
    }

    /// Begins a response to an unauthenticated peer. Returns `None` if too many are in progress.
    pub fn take(self: Arc<Self>) -> Option<Taken> {
        let one_of_all = self.crowd.answers.clone().try_acquire_owned().ok()?;
        self.crowd.lock().remove(self.address, self.number);
        Some(Taken { place: self, _one_of_all: one_of_all })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.crowd.lock().remove(self.address, self.number);
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        let Place { crowd, address, number, lost, is_authenticated } = &*self.place;
        let mut places = crowd.lock();
        if !is_authenticated.load(Ordering::Relaxed) {
            places.add(*address, *number, lost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 1024;
    const MAX_PER_ADDRESS: usize = 256;
    const MAX_RESPONSES: usize = 256;
    const LIMITS: Limits = Limits { all: MOST, of_one: MAX_PER_ADDRESS, answers: MAX_RESPONSES };

    #[test]
    fn per_address_limit_holds_and_busiest_address_is_evicted_first() {
        const MOST: usize = 512;
        const MAX_PER_ADDRESS: usize = 64;
        let crowd = ConnectionLimiter::new(Limits { all: MOST, of_one: MAX_PER_ADDRESS, answers: 0 });
        let greedy = IpAddr::from([10, 0, 0, 1]);
        let mut held: Vec<Place> = (0..2 * MOST).filter_map(|_| crowd.try_enter(greedy)).collect();
        assert_eq!(held.len(), MAX_PER_ADDRESS);
        let others = (0..MOST as u32).map(|n| IpAddr::from(n.to_be_bytes()));
        let mut others: Vec<Place> = others.filter_map(|address| crowd.try_enter(address)).collect();
        assert_eq!((others.len(), crowd.lock().all), (MOST, MOST));
        // The greedy address was evicted first, until it had no more connections than the others.
        assert!(crowd.lock().each.get(&greedy).is_none_or(|of_one| of_one.len() <= 1));
        assert!(held[0].lost.is_cancelled());
        held.remove(0);
        assert_eq!(crowd.lock().all, MOST);
        others.clear();
        held.clear();
        assert!(crowd.try_enter(greedy).is_some());
        assert!(crowd.lock().each.is_empty());
        let of_one_network = |n: u128| IpAddr::V6((0xfe80 << 112 | n).into());
        let held: Vec<Place> = (0..MOST as u128).filter_map(|n| crowd.try_enter(of_one_network(n))).collect();
        assert_eq!(held.len(), MAX_PER_ADDRESS);
    }

    #[test]
    fn newest_and_authenticated_connections_are_not_evicted() {
        let (crowd, greedy) = (ConnectionLimiter::new(LIMITS), IpAddr::from([10, 0, 0, 1]));
        let known = crowd.enter(greedy);
        known.leave();
        let waiting: Vec<Place> = (0..2 * MOST).map(|_| crowd.enter(greedy)).collect();
        let lost = waiting.iter().filter(|place| place.lost.is_cancelled()).count();
        assert_eq!((lost, crowd.lock().all), (2 * MOST - MAX_PER_ADDRESS, MAX_PER_ADDRESS));
        assert!(!waiting[2 * MOST - 1].lost.is_cancelled() && !known.lost.is_cancelled());
        let others = (0..MOST as u32).map(|n| crowd.enter(IpAddr::from(n.to_be_bytes())));
        let others: Vec<Place> = others.collect();
        assert_eq!(crowd.lock().all, MOST);
        assert!(!others[MOST - 1].lost.is_cancelled());
        drop((waiting, others, known));
        assert!(crowd.lock().each.is_empty() && crowd.lock().all == 0);
    }

    #[test]
    fn connection_is_not_evicted_while_receiving_a_response() {
        let (crowd, outsider) = (ConnectionLimiter::new(LIMITS), IpAddr::from([10, 0, 0, 1]));
        let reader = Arc::new(crowd.enter(outsider));
        let taken = reader.clone().take().unwrap();
        let enter = |count: usize| (0..count).map(|_| crowd.enter(outsider)).collect::<Vec<_>>();
        drop(enter(2 * MAX_PER_ADDRESS));
        assert!(!reader.lost.is_cancelled());
        // After the response, the connection can be evicted again.
        drop(taken);
        drop(enter(MAX_PER_ADDRESS));
        assert!(reader.lost.is_cancelled());

        let others = enter(MAX_RESPONSES).into_iter().map(Arc::new).collect::<Vec<_>>();
        let answers: Vec<_> = others.iter().map(|place| place.clone().take()).collect();
        let late = Arc::new(crowd.enter(outsider));
        assert!(answers.iter().all(Option::is_some) && late.clone().take().is_none());
        drop(answers);
        let taken = late.clone().take().unwrap();
        late.leave();
        drop((taken, others, reader));
        assert!(crowd.lock().each.is_empty(), "an authenticated connection must not take a slot again");
    }
}
