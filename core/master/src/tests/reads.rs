//! The locations that readers get: replicas, plans for degraded reads, small files, and their tokens.

use super::*;
use crate::access::Access;
use crate::reads::stale;
use cairn_core_types::access::{self, Proof, Right, Role, derive_server_key};

const FIRST: ChunkId = ChunkId(1);

fn locate_as(f: &mut Fixture, user: &str) -> Result<ExtentPlan, MasterError> {
    match f.rig.call_as(70, user, MasterRequest::Locate { path: "/0".into(), offset: 0, length: 1_000 })? {
        MasterReply::Located(mut plan) => Ok(plan.extents.remove(0)),
        other => panic!("a plan, not {other:?}"),
    }
}

fn sorted(places: impl IntoIterator<Item = ServerId>) -> Vec<u64> {
    let mut servers: Vec<u64> = places.into_iter().map(|server| server.0).collect();
    servers.sort_unstable();
    servers
}

/// Gives the cluster a certificate authority, and registers each server again with a certificate.
fn add_authority(f: &mut Fixture, can_decode: impl Fn(u64) -> bool) {
    let cx = &mut f.rig.master.cx;
    cx.access = Access::new(Some(access::Access {
        closed: false,
        private: false,
        secret: SECRET,
        requires_encryption: false,
    }));
    cx.access.begin_keys(f.rig.now, 1, Span::from_ms(60_000));
    for n in f.servers() {
        f.rig.authenticate(n, Proof { role: Role::Server, name: ServerId(n).to_string(), joined: 0 });
        f.rig.knows = RECONSTRUCTS | CHECKS_BYTE_RANGES | if can_decode(n) { DECODES } else { 0 };
        let volumes = f.node(n).volumes.clone();
        f.rig.admit(Server { rack: "a", volumes, ..Server::new(n, n) });
    }
    f.run(STEP);
}

fn allows(place: &ReplicaPlace, right: &Right) -> bool {
    let first_key = derive_server_key(&SECRET, 1 << 32, place.server);
    place.token.is_some_and(|token| token.allows(&first_key, right))
}

fn shard_servers(f: &Fixture) -> Vec<u64> {
    f.stripes()[0].iter().map(|shard| f.holders(*shard)[0]).collect()
}

#[test]
fn reader_waits_only_while_its_first_chunk_has_no_replica_and_a_report_is_due() {
    fn restart_without_holders(f: &mut Fixture) {
        (1..=2).for_each(|server| f.stop(server));
        f.restart_master();
    }
    // The numbers of replicas that are readable and corrupt, or `None` if the reader must retry.
    let rows: &[(&str, Event, _)] = &[
        ("healthy", |_| {}, Some((2, 0))),
        ("one corrupt", |f| damage(f, 1, FIRST), Some((1, 0))),
        ("both corrupt", |f| (1..=2).for_each(|server| damage(f, server, FIRST)), Some((0, 2))),
        ("another server has not reported", |f| f.register(3), Some((2, 0))),
        ("holders absent", restart_without_holders, None),
        (
            "holders absent for long",
            |f| {
                restart_without_holders(f);
                f.run(2_000);
            },
            Some((0, 0)),
        ),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aaa", config());
        f.files(1_000, &[&[1, 2]]);
        event(&mut f);
        locate_as(&mut f, "root").ok().map(|extent| (extent.replicas.len(), extent.corrupt))
    });
}

#[test]
fn decodable_chunk_is_located_although_its_server_has_not_reported() {
    assert_table(&[(2, true), (3, false)], |absent| {
        let mut f = Fixture::encoded("aaaaaaa", 4, config());
        shard_servers(&f)[..absent].iter().for_each(|server| f.stop(*server));
        f.restart_master();
        locate_as(&mut f, "root").is_ok()
    });
}

#[test]
fn token_covers_the_extent_and_root_also_gets_tokens_for_the_other_shards() {
    let mut f = Fixture::encoded("aaaaaaa", 4, config());
    add_authority(&mut f, |_| true);
    let extent = locate_as(&mut f, "root").unwrap();
    assert_eq!((extent.chunk, &extent.decode), (f.sealed(FIRST), &None));
    assert!(allows(&extent.replicas[0], &Right::read_within(FIRST, extent.chunk.version, 0..1_000)));
    let shards = extent.group.unwrap().members;
    assert_eq!(shards.len(), 6);
    for shard in shards {
        assert!(allows(&shard.replicas[0], &Right::read(shard.chunk.chunk, shard.chunk.version)));
    }
}

#[test]
fn user_gets_a_ticket_that_names_the_servers_of_the_other_shards() {
    let mut f = Fixture::encoded("aaaaaaa", 4, config());
    add_authority(&mut f, |_| true);
    let extent = locate_as(&mut f, "ann").unwrap();
    assert_eq!(extent.group.unwrap().members, []);
    let DecodePlan { ticket, decoders } = *extent.decode.unwrap();
    assert!(ticket.is_located && ticket.servers.len() == 5);
    let shards = f.stripes().remove(0);
    let servers = shard_servers(&f);
    assert_eq!(shards[usize::from(ticket.wanted)], FIRST);
    for ((shard, chunk), server) in ticket.shards.iter().zip(shards).zip(servers) {
        let sources = sorted(shard.sources.iter().map(|source| ticket.servers[usize::from(source.server)].0));
        assert_eq!((shard.chunk, sources), (chunk, Vec::from_iter((chunk != FIRST).then_some(server))));
        assert!(shard.sources.iter().all(|source| source.token.is_some()));
    }
    assert!(decoders.iter().all(|decoder| decoder.place.token.is_some() && decoder.key.0 != [0; 32]));
}

#[test]
fn decoders_are_three_fast_holders_of_other_shards_and_then_any_other_server() {
    // Servers are given by their shard, and 6 is the spare one. The first shard is the wanted one.
    type Case = (&'static [usize], Option<usize>, Option<usize>);
    let rows: &[(Case, &[usize])] = &[
        ((&[0, 1, 2, 3, 6], None, None), &[1, 2, 3]),
        ((&[1, 2, 3, 4, 6], Some(2), None), &[1, 3, 4]),
        ((&[1, 2, 3, 6], None, Some(2)), &[1, 3, 6]),
        ((&[1, 6], None, None), &[1, 6]),
        ((&[], None, None), &[]),
    ];
    for ((able, slow, stopped), expected) in rows {
        let mut f = Fixture::encoded("aaaaaaa", 4, config());
        let mut servers = shard_servers(&f);
        let spare = f.servers().into_iter().find(|server| !servers.contains(server));
        servers.extend(spare);
        add_authority(&mut f, |server| able.iter().any(|shard| servers[*shard] == server));
        slow.iter().for_each(|shard| f.slow_down(servers[*shard]));
        stopped.iter().for_each(|shard| f.stop(servers[*shard]));
        f.run(STEP);
        for _ in 0..5 {
            let plan = locate_as(&mut f, "ann").unwrap().decode;
            assert_eq!(plan.is_none(), expected.is_empty());
            let decoders =
                plan.into_iter().flat_map(|plan| plan.decoders).map(|decoder| decoder.place.server);
            assert_eq!(sorted(decoders), sorted(expected.iter().map(|shard| ServerId(servers[*shard]))));
        }
    }
}

#[test]
fn plan_without_locations_names_every_server_for_every_shard() {
    let f = Fixture::encoded("aaaaaaa", 4, config());
    let master = &f.rig.master;
    let plan = master.catalog().plan(&root(), "/0", 0, 1_000, 1).unwrap();
    let Ok(MasterReply::Located(mut plan)) = stale::list_all_servers(&master.cx, &master.raft, plan) else {
        panic!("a plan")
    };
    let extent = plan.extents.remove(0);
    assert_eq!(sorted(extent.replicas.iter().map(|place| place.server)), f.servers());
    let DecodePlan { ticket, decoders } = *extent.decode.unwrap();
    let sources: Vec<usize> = ticket.shards.iter().map(|shard| shard.sources.len()).collect();
    assert_eq!(sources, [0, 7, 7, 7, 7, 7]);
    assert_eq!((ticket.is_located, ticket.servers.len(), decoders.len()), (false, 7, 7));
}

#[test]
fn small_files_are_located_in_stored_order_up_to_the_limits_of_size() {
    const MAX: u64 = SmallFiles::MAX_FILE_BYTES;
    let rows: &[(&[u64], &[u64])] =
        &[(&[3, MAX + 1, MAX, 1], &[3, MAX, 1]), (&[1, MAX, MAX, MAX, MAX, MAX, MAX, MAX, MAX], &[MAX; 8])];
    assert_table(
        &rows.iter().map(|(stored, found)| (*stored, found.to_vec())).collect::<Vec<_>>(),
        |lengths| {
            let mut f = Fixture::new("aaa", config());
            f.rig.mkdir("/directory").unwrap();
            f.rig.create("/empty", options_with_quorum(2));
            // The names are in the reverse order of the chunks.
            for (n, length) in lengths.iter().enumerate() {
                f.file(&format!("/{}", 9 - n), *length, &[1, 2, 3]);
            }
            f.file("/00-growing", 5, &[1, 2, 3]);
            let growing = f.rig.stat("/00-growing").id;
            f.rig.open_tail(growing);
            match f.rig.call(MasterRequest::LocateSmallFiles { path: "/".into(), after: None }) {
                Ok(MasterReply::SmallFiles(found)) => found.files.iter().map(|file| file.length).collect(),
                other => panic!("small files, not {other:?}"),
            }
        },
    );
}

#[test]
fn small_files_are_located_together_but_only_those_that_the_caller_may_read() {
    let mut rig = Rig::with_servers(3);
    let (pack, _) = begin_pack(&mut rig);
    make(&mut rig, pack, &["/d", "/c", "/private", "/b", "/a"]);
    rig.call(MasterRequest::Chmod { path: "/private".into(), mode: 0o600 }).unwrap();
    let ranges = |found: cairn_core_types::message::SmallFiles| {
        assert_eq!(found.files.iter().map(|file| file.length).sum::<u64>(), found.plan.length);
        found.plan.extents.iter().map(|extent| (extent.chunk_offset, extent.length)).collect::<Vec<_>>()
    };
    let request = MasterRequest::LocateSmallFiles { path: "/".into(), after: None };
    let Ok(MasterReply::SmallFiles(all)) = rig.call(request) else { panic!("no locations") };
    assert_eq!((all.files.len(), all.plan.extents[0].replicas.len()), (5, 3));
    assert_eq!(ranges(all), [(0, 50)]);
    let ann = Identity { user: "ann".into(), groups: Vec::new() };
    let find = |after| crate::reads::small_files::find(rig.master.catalog(), &ann, "/", after).unwrap();
    assert_eq!(ranges(find(None)), [(0, 20), (30, 20)]);
    assert_eq!(ranges(find(Some("b"))), [(0, 20)]);
}
