//! Tests of one chunkserver with several masters, one of which is the leader.

use alloc::collections::VecDeque;

use super::*;
use crate::{Chunkserver, ChunkserverSetup};

struct Masters {
    server: Chunkserver,
    disk: MemoryDisk,
    now: Time,
    queue: VecDeque<Input<crate::ChunkserverCall>>,
    /// The other masters close the connection on a registration, unless they are silent.
    leader: &'static str,
    silent: Vec<&'static str>,
    /// The master addresses that the leader reports.
    reported_masters: Vec<Address>,
    /// The masters that received a registration, in order.
    registered: Vec<Address>,
    process: u64,
    /// A master that runs on another cluster's directory.
    foreign: Option<&'static str>,
}

fn new_server(process: u64) -> Chunkserver {
    let setup = setup(0, 1, process, &ChunkserverConfig::default());
    Chunkserver::new(ChunkserverSetup { masters: addresses(&["m1", "m2", "m3"]), ..setup })
}

impl Masters {
    fn new() -> Masters {
        Masters {
            server: new_server(1),
            disk: MemoryDisk::new(),
            now: Time(1_000_000_000),
            queue: VecDeque::from([Input::Wake]),
            leader: "m1",
            silent: Vec::new(),
            reported_masters: Vec::new(),
            registered: Vec::new(),
            process: 1,
            foreign: None,
        }
    }

    fn restart(&mut self) {
        self.process += 1;
        self.server = new_server(self.process);
        self.queue.clear();
        self.queue.push_back(Input::Wake);
    }

    /// Runs until the server has registered with the leader, for at most `ms`. Returns the elapsed
    /// milliseconds.
    fn time_to_register(&mut self, ms: u64) -> u64 {
        self.registered.clear();
        let is_with_leader =
            |registered: &Vec<Address>, leader| registered.last() == Some(&Address::new(leader));
        (0..ms)
            .find(|_| {
                self.step();
                is_with_leader(&self.registered, self.leader)
            })
            .unwrap_or(ms)
    }

    fn pass(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.now = self.now + Span::from_ms(1);
        if is_due(&self.server, self.now) {
            self.queue.push_back(Input::Wake);
        }
        while let Some(input) = self.queue.pop_front() {
            for effect in effects_of(&mut self.server, self.now, input) {
                match effect {
                    Effect::Disk { op, request } => {
                        let result = self.disk.perform(&request);
                        self.queue.push_back(Input::DiskDone { op, result });
                    }
                    Effect::Send { to: Peer::Dial(master), message: Message::FromServer(message) } => {
                        self.respond(master, &message);
                    }
                    Effect::Halt { reason, .. } => panic!("{reason}"),
                    _ => {}
                }
            }
        }
    }

    fn respond(&mut self, master: Address, message: &FromServer) {
        let registers = matches!(message, FromServer::Register { .. });
        if registers {
            self.registered.push(master.clone());
        }
        if self.silent.iter().any(|silent| *silent == &*master.0) {
            return;
        }
        let peer = Peer::Dial(master.clone());
        if self.foreign.is_some_and(|foreign| *master.0 == *foreign) {
            let refused = ToServer::Refused { reason: "of another cluster".into() };
            return self.queue.push_back(Input::Message { from: peer, message: refused.into() });
        }
        if *master.0 != *self.leader {
            return self.queue.push_back(Input::PeerLost { peer });
        }
        let response = match message {
            FromServer::Register { .. } => ToServer::Registered {
                cluster: CLUSTER,
                session: SessionId(self.now.0),
                heartbeat_ms: 3_000,
                block_report_ms: 30_000,
                paged_reports: false,
            },
            FromServer::Heartbeat { sequence, .. } => ToServer::HeartbeatAck {
                sequence: *sequence,
                lease_ms: 10_000,
                position: None,
                masters: self.reported_masters.clone(),
                lineage: None,
                probe: false,
            },
            _ => return,
        };
        self.queue.push_back(Input::Message { from: peer, message: response.into() });
    }
}

#[test]
fn rejection_by_a_foreign_master_is_fatal_only_if_no_other_accepts() {
    let mut masters = Masters::new();
    masters.foreign = Some("m1");
    masters.leader = "m2";
    for _ in 0..20 {
        assert!(masters.time_to_register(5_000) < 5_000);
        masters.restart();
    }
    masters.leader = "none";
    let outcome = std::panic::catch_unwind(core::panic::AssertUnwindSafe(|| masters.pass(120_000)));
    assert!(outcome.is_err(), "the server exits if no other master accepts it");
}

#[test]
fn server_leaves_a_silent_leader_as_soon_as_there_is_a_new_one() {
    let mut masters = Masters::new();
    assert!(masters.time_to_register(1_000) < 10);
    masters.pass(10_300);
    masters.registered.clear();
    masters.silent.push("m1");
    masters.pass(5_000);
    assert!(!masters.registered.contains(&Address::new("m1")), "the session with the silent master is kept");
    assert!(
        (10..30).contains(&masters.registered.len()),
        "the other masters are tried in turn: {}",
        masters.registered.len()
    );
    masters.leader = "m3";
    let waited = masters.time_to_register(2_000);
    assert!(waited <= 500, "{waited} ms");
    masters.registered.clear();
    masters.pass(20_000);
    assert_eq!(masters.registered, [], "the server stays with the new leader");
}

#[test]
fn a_leader_that_was_silent_for_a_moment_keeps_its_chunkserver() {
    let mut masters = Masters::new();
    masters.pass(10_000);
    masters.silent.push("m1");
    masters.pass(3_000);
    masters.silent.clear();
    masters.pass(1_000);
    masters.registered.clear();
    masters.pass(10_000);
    assert_eq!(masters.registered, []);
}

#[test]
fn server_finds_the_new_leader_within_half_a_second_of_a_disconnect() {
    let mut masters = Masters::new();
    masters.pass(10_000);
    for (gone, next) in [("m1", "m3"), ("m3", "m2"), ("m2", "m1")] {
        masters.leader = next;
        masters.queue.push_back(Input::PeerLost { peer: Peer::Dial(Address::new(gone)) });
        let waited = masters.time_to_register(3_000);
        assert!(waited <= 500, "from {gone} to {next}: {waited} ms");
        masters.pass(100);
    }
}

#[test]
fn added_masters_are_found_after_a_restart_without_being_configured() {
    let mut masters = Masters::new();
    masters.reported_masters = addresses(&["m4", "m1"]);
    masters.pass(10_000);
    assert_eq!(masters.registered, addresses(&["m1"]), "a new master list does not end the session");
    masters.leader = "m4";
    masters.silent = Vec::from(["m1", "m2", "m3"]);
    masters.restart();
    let waited = masters.time_to_register(10_000);
    assert!(waited <= 2_000, "{waited} ms");
}
