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
pub struct Crowd {
    places: Arc<Mutex<Places>>,
    answers: Arc<Semaphore>,
}

#[derive(Debug)]
struct Places {
    most: Limits,
    all: usize,
    next: u64,
    /// The connections of each address, oldest first.
    each: HashMap<IpAddr, VecDeque<(u64, CancellationToken)>>,
}

/// The slot of one connection, held until it authenticates or is evicted.
#[derive(Debug)]
pub struct Place {
    crowd: Crowd,
    address: IpAddr,
    number: u64,
    /// Cancelled on eviction.
    pub lost: CancellationToken,
    has_shown_key: AtomicBool,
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

impl Crowd {
    pub fn new(most: Limits) -> Crowd {
        let places = Places { most, all: 0, next: 0, each: HashMap::new() };
        Crowd { places: Arc::new(Mutex::new(places)), answers: Arc::new(Semaphore::new(most.answers)) }
    }

    /// Returns a slot for a new connection, evicting another if necessary.
    pub fn enter(&self, address: IpAddr) -> Place {
        let (address, mut places) = (host(address), self.lock());
        let (number, lost) = (places.next, CancellationToken::new());
        places.next += 1;
        places.add(address, number, &lost);
        Place { crowd: self.clone(), address, number, lost, has_shown_key: AtomicBool::new(false) }
    }

    /// Like `enter`, but returns `None` if the address is at its limit.
    pub fn try_enter(&self, address: IpAddr) -> Option<Place> {
        let is_crowded = self.lock().is_crowded(host(address));
        (!is_crowded).then(|| self.enter(address))
    }

    fn lock(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Places {
    fn is_crowded(&self, address: IpAddr) -> bool {
        self.each.get(&address).is_some_and(|of_one| of_one.len() >= self.most.of_one)
    }

    /// Adds a connection. At a limit, it evicts the oldest connection of this address, or of the address that
    /// has the most. A peer that authenticates promptly thus gets through, however many others idle and from
    /// however many addresses.
    fn add(&mut self, address: IpAddr, number: u64, lost: &CancellationToken) {
        let crowded = match self.is_crowded(address) {
            true => self.each.get_mut(&address),
            false if self.all >= self.most.all => self.each.values_mut().max_by_key(|of_one| of_one.len()),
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
        self.has_shown_key.store(true, Ordering::Relaxed);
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
        let Place { crowd, address, number, lost, has_shown_key } = &*self.place;
        let mut places = crowd.lock();
        if !has_shown_key.load(Ordering::Relaxed) {
            places.add(*address, *number, lost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 1024;
    const MOST_OF_ONE: usize = 256;
    const MOST_ANSWERS: usize = 256;
    const LIMITS: Limits = Limits { all: MOST, of_one: MOST_OF_ONE, answers: MOST_ANSWERS };

    #[test]
    fn one_address_leaves_room_for_others_and_many_leave_it_for_who_is_quick() {
        const MOST: usize = 512;
        const MOST_OF_ONE: usize = 64;
        let crowd = Crowd::new(Limits { all: MOST, of_one: MOST_OF_ONE, answers: 0 });
        let greedy = IpAddr::from([10, 0, 0, 1]);
        let mut held: Vec<Place> = (0..2 * MOST).filter_map(|_| crowd.try_enter(greedy)).collect();
        assert_eq!(held.len(), MOST_OF_ONE);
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
        assert_eq!(held.len(), MOST_OF_ONE);
    }

    #[test]
    fn whoever_is_quick_gets_through_and_who_has_shown_a_key_stays() {
        let (crowd, greedy) = (Crowd::new(LIMITS), IpAddr::from([10, 0, 0, 1]));
        let known = crowd.enter(greedy);
        known.leave();
        let waiting: Vec<Place> = (0..2 * MOST).map(|_| crowd.enter(greedy)).collect();
        let lost = waiting.iter().filter(|place| place.lost.is_cancelled()).count();
        assert_eq!((lost, crowd.lock().all), (2 * MOST - MOST_OF_ONE, MOST_OF_ONE));
        assert!(!waiting[2 * MOST - 1].lost.is_cancelled() && !known.lost.is_cancelled());
        let others = (0..MOST as u32).map(|n| crowd.enter(IpAddr::from(n.to_be_bytes())));
        let others: Vec<Place> = others.collect();
        assert_eq!(crowd.lock().all, MOST);
        assert!(!others[MOST - 1].lost.is_cancelled());
        drop((waiting, others, known));
        assert!(crowd.lock().each.is_empty() && crowd.lock().all == 0);
    }

    #[test]
    fn who_takes_an_answer_without_a_key_is_left_in_peace_until_it_is_taken() {
        let (crowd, stranger) = (Crowd::new(LIMITS), IpAddr::from([10, 0, 0, 1]));
        let reader = Arc::new(crowd.enter(stranger));
        let taken = reader.clone().take().unwrap();
        let enter = |count: usize| (0..count).map(|_| crowd.enter(stranger)).collect::<Vec<_>>();
        drop(enter(2 * MOST_OF_ONE));
        assert!(!reader.lost.is_cancelled());
        // After the response, the connection can be evicted again.
        drop(taken);
        drop(enter(MOST_OF_ONE));
        assert!(reader.lost.is_cancelled());

        let others = enter(MOST_ANSWERS).into_iter().map(Arc::new).collect::<Vec<_>>();
        let answers: Vec<_> = others.iter().map(|place| place.clone().take()).collect();
        let late = Arc::new(crowd.enter(stranger));
        assert!(answers.iter().all(Option::is_some) && late.clone().take().is_none());
        drop(answers);
        let taken = late.clone().take().unwrap();
        late.leave();
        drop((taken, others, reader));
        assert!(crowd.lock().each.is_empty(), "an authenticated connection must not take a slot again");
    }
}
