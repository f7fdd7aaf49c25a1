//! The network of a chaos run. A proxy in front of every daemon delays, resets or corrupts the traffic
//! between two participants. Partitions are made by the switch, which drops packets, or by the proxies, which
//! hold data back.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use cairn_core::rng::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::participant::Participant;
use super::transport::Transport;

/// Maximum number of bytes forwarded at a time.
const BUFFER_BYTES: usize = 64 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NetworkFault {
    /// Blocks traffic from `senders` to `receivers`, and back unless `one_way`. If a connection survives, its
    /// data arrives later: TCP retransmits it, or the proxy has held it.
    Cut { senders: Vec<Participant>, receivers: Vec<Participant>, one_way: bool },
    /// Delays all traffic to and from one participant.
    Slow(Participant, Duration),
    /// Flips a bit in one of every N buffers to or from this chunkserver. Connections to masters rely on TCP
    /// checksums and are exempt.
    Garbled(Participant, u64),
}

/// The active faults, as the proxies see them.
#[derive(Clone, Debug, Default)]
struct ActiveFaults {
    active: BTreeMap<u64, NetworkFault>,
    /// The (sender, receiver) pairs that the proxies block.
    cut: BTreeSet<(Participant, Participant)>,
    /// The number of resets for each pair of participants. An increment breaks all their connections.
    resets: BTreeMap<(Participant, Participant), u64>,
}

impl ActiveFaults {
    /// Returns the blocked (sender, receiver) pairs.
    fn cuts(&self) -> BTreeSet<(Participant, Participant)> {
        let mut cuts = BTreeSet::new();
        for fault in self.active.values() {
            let NetworkFault::Cut { senders, receivers, one_way } = fault else { continue };
            for (one, other) in
                senders.iter().flat_map(|one| receivers.iter().map(move |other| (*one, *other)))
            {
                cuts.insert((one, other));
                if !one_way {
                    cuts.insert((other, one));
                }
            }
        }
        cuts
    }

    fn is_cut(&self, from: Participant, to: Participant) -> bool {
        self.cut.contains(&(from, to))
    }

    fn delay(&self, from: Participant, to: Participant) -> Duration {
        let delays = self.active.values().filter_map(|fault| match fault {
            NetworkFault::Slow(participant, delay) if *participant == from || *participant == to => {
                Some(*delay)
            }
            _ => None,
        });
        delays.max().unwrap_or_default()
    }

    fn garbled(&self, from: Participant, to: Participant) -> Option<u64> {
        self.active.values().find_map(|fault| match fault {
            NetworkFault::Garbled(participant, one_in)
                if (*participant == from || *participant == to)
                    && ![from, to]
                        .iter()
                        .any(|participant| matches!(participant, Participant::Master(_))) =>
            {
                Some(*one_in)
            }
            _ => None,
        })
    }

    fn resets(&self, a: Participant, b: Participant) -> u64 {
        self.resets.get(&(a.min(b), a.max(b))).copied().unwrap_or(0)
    }
}

/// The current address and process id of each participant.
#[derive(Debug, Default)]
struct Directory {
    addresses: BTreeMap<Participant, SocketAddr>,
    processes: BTreeMap<Participant, u32>,
}

/// The proxies. Dropping this stops them and closes every connection.
#[derive(Debug)]
pub(super) struct Network {
    transport: Arc<Transport>,
    faults: watch::Sender<ActiveFaults>,
    /// The (sender, receiver) pairs whose packets the switch drops.
    dropped: BTreeSet<(Participant, Participant)>,
    directory: Arc<Mutex<Directory>>,
    proxies: JoinSet<()>,
    seed: u64,
    last_fault_id: u64,
}

impl Network {
    /// Creates a network whose only participant is the users.
    pub(super) fn new(transport: Transport, seed: u64) -> Network {
        let directory = Directory {
            processes: BTreeMap::from([(Participant::Users, std::process::id())]),
            ..Directory::default()
        };
        Network {
            transport: Arc::new(transport),
            faults: watch::Sender::default(),
            dropped: BTreeSet::new(),
            directory: Arc::new(Mutex::new(directory)),
            proxies: JoinSet::new(),
            seed,
            last_fault_id: 0,
        }
    }

    /// Returns the transport under the proxies.
    pub(super) fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Starts the proxy of `participant`, and returns the address at which others reach it.
    pub(super) async fn open(&mut self, participant: Participant) -> Result<SocketAddr> {
        let listener = self.transport.listener(participant).await?;
        let address = listener.local_addr()?;
        let proxy = Proxy {
            target: participant,
            transport: self.transport.clone(),
            faults: self.faults.subscribe(),
            directory: self.directory.clone(),
        };
        self.proxies.spawn(proxy.serve(listener, self.seed));
        Ok(address)
    }

    /// Sets the listening address and process id of `participant`, or `None` while it is down.
    pub(super) fn set_endpoint(&self, participant: Participant, endpoint: Option<(SocketAddr, u32)>) {
        let mut directory = lock(&self.directory);
        match endpoint {
            Some((address, pid)) => {
                directory.addresses.insert(participant, address);
                directory.processes.insert(participant, pid);
            }
            None => {
                directory.addresses.remove(&participant);
                directory.processes.remove(&participant);
            }
        }
    }

    /// Injects a fault, and returns an id for `remove_fault`.
    pub(super) async fn add_fault(&mut self, fault: NetworkFault) -> Result<u64> {
        self.last_fault_id += 1;
        self.faults.send_modify(|active_faults| drop(active_faults.active.insert(self.last_fault_id, fault)));
        self.cut().await?;
        Ok(self.last_fault_id)
    }

    pub(super) async fn remove_fault(&mut self, fault_id: u64) -> Result<()> {
        self.faults.send_modify(|active_faults| drop(active_faults.active.remove(&fault_id)));
        self.cut().await
    }

    pub(super) async fn heal(&mut self) -> Result<()> {
        self.faults.send_modify(|active_faults| active_faults.active.clear());
        self.cut().await
    }

    /// Makes the partitions match the active faults.
    async fn cut(&mut self) -> Result<()> {
        let cuts = self.faults.borrow().cuts();
        match &*self.transport {
            Transport::Loopback => self.faults.send_modify(|active_faults| active_faults.cut = cuts),
            Transport::Switch(switch) => {
                let begin: Vec<_> = cuts.difference(&self.dropped).copied().collect();
                let end: Vec<_> = self.dropped.difference(&cuts).copied().collect();
                switch.drop_packets(&begin, &end).await?;
                self.dropped = cuts;
            }
        }
        Ok(())
    }

    /// Breaks all connections between two participants.
    pub(super) fn reset(&self, a: Participant, b: Participant) {
        self.faults
            .send_modify(|active_faults| *active_faults.resets.entry((a.min(b), a.max(b))).or_default() += 1);
    }
}

fn lock(directory: &Mutex<Directory>) -> MutexGuard<'_, Directory> {
    directory.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The proxy in front of one daemon.
#[derive(Clone)]
struct Proxy {
    target: Participant,
    transport: Arc<Transport>,
    faults: watch::Receiver<ActiveFaults>,
    directory: Arc<Mutex<Directory>>,
}

impl Proxy {
    async fn serve(self, listener: TcpListener, seed: u64) {
        let mut connections = JoinSet::new();
        let mut number = 0_u64;
        loop {
            while connections.try_join_next().is_some() {}
            let Ok((inbound, from)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            number += 1;
            let rng = Rng::stream(seed, &format!("connection {number} of {}", self.target));
            connections.spawn(self.clone().forward_connection(inbound, from, rng));
        }
    }

    /// Forwards one connection until it closes.
    async fn forward_connection(self, mut inbound: TcpStream, peer: SocketAddr, rng: Rng) {
        let Proxy { target: to, transport, mut faults, directory } = self;
        let processes =
            lock(&directory).processes.iter().map(|(participant, pid)| (*participant, *pid)).collect();
        let Ok(local) = inbound.local_addr() else { return };
        // The sender may have died meanwhile.
        let Some(from) = transport.sender(peer, local, processes).await else { return };
        let resets_at_start = faults.borrow().resets(from, to);
        // The TCP handshake needs both directions.
        if faults
            .wait_for(|active_faults| !active_faults.is_cut(from, to) && !active_faults.is_cut(to, from))
            .await
            .is_err()
        {
            return;
        }
        let target = lock(&directory).addresses.get(&to).copied();
        let connected = match target {
            Some(target) => transport.dial(from, target).await.ok(),
            None => None,
        };
        let Some(mut outbound) = connected else {
            reset_on_close(&inbound);
            return;
        };
        // Otherwise Nagle's algorithm would delay small frames.
        let _ = (inbound.set_nodelay(true), outbound.set_nodelay(true));
        let mut watched = faults.clone();
        let closed_cleanly = {
            let (inbound_read, inbound_write) = inbound.split();
            let (outbound_read, outbound_write) = outbound.split();
            let mut backward_rng = rng.clone();
            let _ = backward_rng.u64();
            let forward = forward_bytes(
                inbound_read,
                outbound_write,
                Direction { sender: from, receiver: to },
                faults.clone(),
                rng,
            );
            let backward = forward_bytes(
                outbound_read,
                inbound_write,
                Direction { sender: to, receiver: from },
                faults,
                backward_rng,
            );
            tokio::select! {
                result = async { tokio::try_join!(forward, backward) } => result.is_ok(),
                _ = watched.wait_for(|active_faults| active_faults.resets(from, to) != resets_at_start) => false,
            }
        };
        if !closed_cleanly {
            reset_on_close(&inbound);
            reset_on_close(&outbound);
        }
    }
}

/// Makes the stream send a TCP reset when it is closed.
fn reset_on_close(stream: &TcpStream) {
    // A peer that is already gone needs no reset.
    let _ = stream.set_zero_linger();
}

struct Direction {
    sender: Participant,
    receiver: Participant,
}

/// Forwards bytes in one direction, subject to the active faults.
async fn forward_bytes(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    Direction { sender, receiver }: Direction,
    mut faults: watch::Receiver<ActiveFaults>,
    mut rng: Rng,
) -> std::io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = from.read(&mut buffer).await?;
        let (delay, garbled) = {
            let active_faults =
                faults.wait_for(|active_faults| !active_faults.is_cut(sender, receiver)).await;
            let active_faults = active_faults.map_err(std::io::Error::other)?;
            (active_faults.delay(sender, receiver), active_faults.garbled(sender, receiver))
        };
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if length == 0 {
            return to.shutdown().await;
        }
        if garbled.is_some_and(|one_in| rng.chance(1, one_in)) {
            let bit = rng.below(length as u64 * 8);
            buffer[bit as usize / 8] ^= 1 << (bit % 8);
        }
        to.write_all(&buffer[..length]).await?;
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Runs an echo server.
    pub(in crate::chaos) async fn echo(listener: TcpListener) {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut read, mut write) = stream.split();
                tokio::io::copy(&mut read, &mut write).await
            });
        }
    }

    /// Starts an echo server behind a proxy, and connects to it.
    async fn proxied() -> (Network, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut network = Network::new(Transport::Loopback, 1);
        let proxy = network.open(Participant::Server(0)).await.unwrap();
        network.set_endpoint(Participant::Server(0), Some((listener.local_addr().unwrap(), u32::MAX)));
        tokio::spawn(echo(listener));
        (network, TcpStream::connect(proxy).await.unwrap())
    }

    async fn round_trip(stream: &mut TcpStream, byte: u8) -> std::io::Result<u8> {
        stream.write_u8(byte).await?;
        stream.read_u8().await
    }

    fn cut(one: Participant, other: Participant, one_way: bool) -> NetworkFault {
        NetworkFault::Cut { senders: vec![one], receivers: vec![other], one_way }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_way_partition_delays_data_without_losing_it() {
        let (mut network, mut stream) = proxied().await;
        assert_eq!(round_trip(&mut stream, 7).await.unwrap(), 7);
        let fault_id =
            network.add_fault(cut(Participant::Server(0), Participant::Users, true)).await.unwrap();
        stream.write_u8(8).await.unwrap();
        let waited = tokio::time::timeout(Duration::from_millis(200), stream.read_u8()).await;
        assert!(waited.is_err(), "{waited:?}");
        network.remove_fault(fault_id).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 8);
        network.add_fault(cut(Participant::Master(0), Participant::Server(0), false)).await.unwrap();
        assert_eq!(round_trip(&mut stream, 9).await.unwrap(), 9);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn reset_breaks_existing_connections_only() {
        let (network, mut stream) = proxied().await;
        let proxy = stream.peer_addr().unwrap();
        assert_eq!(round_trip(&mut stream, 7).await.unwrap(), 7);
        network.reset(Participant::Server(0), Participant::Users);
        assert!(stream.read_u8().await.is_err());
        let mut again = TcpStream::connect(proxy).await.unwrap();
        assert_eq!(round_trip(&mut again, 8).await.unwrap(), 8);
        network.set_endpoint(Participant::Server(0), None);
        // A connection that is refused at once may be broken before it is used.
        let refused = async { round_trip(&mut TcpStream::connect(proxy).await?, 9).await };
        assert!(refused.await.is_err());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn garble_flips_bits_and_slow_adds_latency() {
        let (mut network, mut stream) = proxied().await;
        let fault = network.add_fault(NetworkFault::Garbled(Participant::Server(0), 1)).await.unwrap();
        stream.write_all(&[0; 4096]).await.unwrap();
        let mut echoed = [0; 4096];
        stream.read_exact(&mut echoed).await.unwrap();
        assert!(echoed.iter().any(|byte| *byte != 0));
        network.add_fault(NetworkFault::Slow(Participant::Users, Duration::from_millis(50))).await.unwrap();
        network.remove_fault(fault).await.unwrap();
        let before = std::time::Instant::now();
        assert_eq!(round_trip(&mut stream, 5).await.unwrap(), 5);
        assert!(before.elapsed() >= Duration::from_millis(100));
        network.heal().await.unwrap();
    }
}
