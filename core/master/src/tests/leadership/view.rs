//! The view of the leader's background work, on which the simulator's checkers rely.

use super::*;

fn view(f: &Fixture) -> Background<'_> {
    Background(&f.rig.master)
}

#[test]
fn view_shows_since_when_the_master_serves_and_whether_its_log_is_idle() {
    let mut f = Fixture::new("aaa", config());
    let control = Control::install(&mut f.rig);
    assert_eq!((view(&f).serving_since(), view(&f).now()), (Some(Time::ZERO), f.rig.now));
    assert!(view(&f).is_trusted() && view(&f).is_log_idle() && view(&f).is_indexed());
    f.rig.disk_held = true;
    f.rig.send_request(mkdir("/d"));
    assert!(!view(&f).is_log_idle());
    f.rig.release_disk();
    control.set(&mut f.rig, Mode::Following(0));
    assert_eq!(view(&f).serving_since(), None);
    control.elect(&mut f.rig);
    assert_eq!(view(&f).serving_since(), Some(f.rig.now));
}

#[test]
fn view_lists_the_live_servers() {
    let mut f = Fixture::new("abcd", config());
    f.stop(4);
    f.run(DEAD_AFTER);
    f.stop(2);
    f.drain(3);
    let servers = view(&f)
        .servers()
        .into_iter()
        .map(|server| (server.id.0, server.rack, server.is_connected, server.is_draining));
    assert_eq!(
        Vec::from_iter(servers),
        [(1, "a", true, false), (2, "b", false, false), (3, "c", true, true)]
    );
    assert_eq!([1, 2].map(|n| view(&f).server_at(&conn(n))), [Some(ServerId(1)), None]);
}

#[test]
fn view_rates_each_replica() {
    fn report(f: &mut Fixture, state: ReplicaState) {
        f.rig.report_state(1, f.sealed(ChunkId(1)), state);
    }
    // Whether it is readable, counts, is confirmed, and is good.
    let rows: &[(&str, Event, _)] = &[
        ("sealed", |_| {}, [true, true, true, true]),
        ("damaged", |f| report(f, ReplicaState::Damaged), [false, false, true, false]),
        ("draining", |f| f.drain(1), [true, false, true, true]),
        ("not reported in the new session", |f| f.register(1), [true, true, false, true]),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aaaa", config());
        let chunk = f.file("/f", 1_000, &[1, 2, 3]);
        event(&mut f);
        let replica =
            view(&f).replicas(chunk).into_iter().find(|replica| replica.server == ServerId(1)).unwrap();
        [replica.is_readable, replica.counts, replica.is_confirmed, replica.is_good]
    });
}

#[test]
fn view_follows_chunks_that_lack_replicas_or_have_too_many() {
    let mut f = Fixture::new("aaaa", config());
    let [a, b, c] = ["/a", "/b", "/c"].map(|path| f.file(path, 1_000, &[1, 2, 3]));
    for (server, chunk) in [(1, a), (1, b), (2, b)] {
        f.lose_replica(server, chunk);
    }
    f.add_replica(4, c);
    assert_eq!((Vec::from_iter(view(&f).reported_after(a)), view(&f).reported_count()), ([b, c].into(), 3));
    assert_eq!((Vec::from_iter(view(&f).endangered()), view(&f).endangered_count()), ([b, a].into(), 2));
    assert_eq!(
        (Vec::from_iter(view(&f).over_replicated()), view(&f).over_replicated_count()),
        ([c].into(), 1)
    );
    assert!(view(&f).is_delayed(a));
    f.held.push(Kind::Copy);
    f.take_next(Kind::Copy);
    assert!(!view(&f).is_delayed(a) && !view(&f).has_moves());
    assert!(view(&f).copies().iter().all(|copy| !copy.is_move) && !view(&f).copies().is_empty());
}

#[test]
fn view_names_the_source_of_a_move() {
    let mut f = Fixture::new("aaaa", config());
    let chunk = f.files(MIB, &[&[1, 2, 3]])[0];
    assert_eq!((view(&f).moving_from(chunk), view(&f).is_throttling()), (None, false));
    f.held.push(Kind::Copy);
    f.fill(2, 500);
    f.take_next(Kind::Copy);
    assert_eq!(view(&f).moving_from(chunk), Some(ServerId(2)));
    assert!(view(&f).has_moves() && view(&f).copies()[0].is_move);
}

#[test]
fn view_shows_expired_trash_until_it_is_reclaimed() {
    let mut f = Fixture::new("aaa", MasterConfig { undelete_ms: 2 * STEP, ..config() });
    f.rig.mkdir("/d").unwrap();
    f.rig.delete("/d", true);
    f.rig.disk_held = true;
    let expired = [(); 2].map(|()| {
        f.run(STEP);
        view(&f).has_expired_trash()
    });
    f.rig.release_disk();
    assert_eq!((expired, view(&f).has_expired_trash()), ([false, true], false));
}
