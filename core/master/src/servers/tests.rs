//! Tests of registration, liveness checks and the removal of replaced servers.

use super::*;
use crate::servers::Heartbeat;
use alloc::string::ToString;
use cairn_core_types::id::ConnId;

fn registration(server: u64, peer: u64, process: u64, address: &str) -> Registration {
    Registration {
        peer: Peer::Conn(ConnId(peer)),
        server: ServerId(server),
        cluster: None,
        boot: BootId(process),
        process: ProcessId(process),
        address: Address::new(address),
        rack: "rack".to_string(),
        volumes: Vec::new(),
        last_leader_position: None,
        last_leader_lineage: None,
        reports_persisted_leader: true,
        checks_byte_ranges: true,
        can_reconstruct_shards: true,
        can_decode: true,
        has_paged_reports: false,
        paths: Vec::new(),
    }
}

pub(in crate::servers) fn register(servers: &mut Servers, at: u64, server: u64, address: &str) {
    let request = registration(server, server, server, address);
    let admission = servers.register(Time(at), ClusterId(1), request);
    assert!(matches!(admission, Admission::Admitted { .. }), "{admission:?}");
}

fn ids(servers: &Servers) -> Vec<u64> {
    servers.iter().map(|(id, _)| id.0).collect()
}

#[test]
fn server_is_not_trusted_while_a_contender_waits() {
    let request = |peer, process| registration(1, peer, process, "a");
    let beat = |servers: &mut Servers, at, sequence, acked| {
        servers.heartbeat(
            Time(at),
            ServerId(1),
            Heartbeat { volumes: Vec::new(), load: 0, sequence, acked },
            ChunkId(0),
        )
    };
    let mut servers = Servers::default();
    servers.register(Time(0), ClusterId(1), request(1, 1));
    assert!(servers.has_trusted_reports(ServerId(1)));
    let held = servers.register(Time(10), ClusterId(1), request(2, 2));
    assert!(matches!(held, Admission::Parked));
    assert!(!servers.has_trusted_reports(ServerId(1)));
    assert_eq!(beat(&mut servers, 12, 7, 6), None);
    assert_eq!(beat(&mut servers, 13, 8, 6), None);
    assert!(!servers.has_trusted_reports(ServerId(1)), "it may have sent both heartbeats before it died");
    assert!(servers.take_admissible_contenders(Time(22), Span(10)).is_empty(), "it was heard from recently");
    assert_eq!(beat(&mut servers, 15, 9, 7), Some(Peer::Conn(ConnId(2))));
    assert!(servers.has_trusted_reports(ServerId(1)), "it is alive, so the contender is a copy");
    servers.register(Time(20), ClusterId(1), request(3, 3));
    assert!(!servers.has_trusted_reports(ServerId(1)));
    let contenders = servers.take_admissible_contenders(Time(30), Span(10));
    assert!(matches!(servers.readmit(Time(30), contenders[0].clone()), Admission::Admitted { .. }));
    assert!(servers.has_trusted_reports(ServerId(1)));
}

#[test]
fn server_whose_address_is_taken_is_not_trusted_until_it_responds() {
    let mut servers = Servers::default();
    register(&mut servers, 0, 1, "a");
    register(&mut servers, 0, 2, "b");
    register(&mut servers, 5, 3, "a");
    let trusted = |servers: &Servers| [1, 2, 3].map(|id| servers.has_trusted_reports(ServerId(id)));
    assert_eq!(trusted(&servers), [false, true, true], "its disks may be gone");
    // Both were configured with the same address.
    servers.heartbeat(
        Time(20),
        ServerId(1),
        Heartbeat { volumes: Vec::new(), load: 0, sequence: 4, acked: 3 },
        ChunkId(0),
    );
    servers.heartbeat(
        Time(30),
        ServerId(1),
        Heartbeat { volumes: Vec::new(), load: 0, sequence: 5, acked: 4 },
        ChunkId(0),
    );
    assert_eq!(trusted(&servers), [true, true, true]);
}

#[test]
fn a_dead_server_is_forgotten_when_another_lives_at_its_address() {
    // The disks were replaced either before or after the old server was declared dead.
    for replaced_first in [true, false] {
        let mut servers = Servers::default();
        register(&mut servers, 0, 1, "a");
        register(&mut servers, 0, 2, "b");
        if replaced_first {
            register(&mut servers, 5, 3, "a");
            assert_eq!(ids(&servers), [1, 2, 3]);
        }
        servers.heartbeat(
            Time(8),
            ServerId(2),
            Heartbeat { volumes: Vec::new(), load: 0, sequence: 1, acked: 0 },
            ChunkId(0),
        );
        assert_eq!(servers.silent(Time(11), Span(10)), [ServerId(1)]);
        servers.declare_dead(ServerId(1));
        if !replaced_first {
            assert_eq!(servers.forget_gone(), []);
            assert_eq!(ids(&servers), [1, 2], "it was not replaced, so operators still see it");
            register(&mut servers, 12, 3, "a");
        }
        assert_eq!(servers.forget_gone(), [Peer::Conn(ConnId(1))]);
        assert_eq!(ids(&servers), [2, 3]);
    }
}
