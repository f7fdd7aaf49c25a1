//! Masters that run at another address than the log names.

use super::*;

fn from_address(f: &mut Fixture, master: u64, at: u64) {
    f.deliver(master, raft_message(), |envelope| envelope.address = address(at));
}

#[test]
fn raft_message_counts_fully_only_between_logged_addresses() {
    let moved: Setup = |f| f.group.membership.address = address(8);
    let moving: Setup = |f| f.start_write(APPLIED + 1, seat(3, 7, Role::Votes));
    let overwritten: Setup = |f| {
        f.start_write(APPLIED + 1, seat(3, 7, Role::Votes));
        f.start_write(APPLIED + 1, seat(1, 7, Role::Votes));
    };
    let applied: Setup = |f| {
        f.start_write(APPLIED + 1, seat(3, 6, Role::Votes));
        f.start_write(APPLIED + 2, seat(3, 7, Role::Votes));
        [6, 7].into_iter().for_each(|at| f.apply(seat(3, at, Role::Votes)));
    };
    let rows: &[(bool, bool, Setup, u64, &str)] = &[
        (true, true, |_| {}, 3, "hear"),
        (true, true, |_| {}, 7, "hear if unanimous"),
        (true, false, |_| {}, 7, "hear unverified"),
        (false, false, |_| {}, 7, "hear unverified"),
        (true, true, moved, 3, "hear if unanimous"),
        (true, false, moved, 3, "hear unverified"),
        (false, false, moved, 3, "hear if unanimous"),
        (true, false, moving, 3, "hear unverified"),
        (true, false, moving, 7, "hear unverified"),
        (true, false, |f| f.start_write(APPLIED + 1, seat(3, 3, Role::Votes)), 3, "hear"),
        (true, false, overwritten, 3, "hear"),
        (true, false, applied, 7, "hear"),
    ];
    for (row, (leads, are_all_present, setup, at, expected)) in rows.iter().enumerate() {
        let mut f = if *leads { Fixture::leader() } else { Fixture::follower() };
        f.pass(if *are_all_present { 2_000 } else { 2_500 });
        setup(&mut f);
        from_address(&mut f, 3, *at);
        assert_eq!(f.raft.calls(), [*expected], "row {row}");
    }
}

#[test]
fn move_is_logged_by_the_leader_once_the_old_address_is_silent() {
    for (leads, silence, has_moved) in [(true, 1_999, false), (true, 2_000, true), (false, 2_000, true)] {
        let mut f = if leads { Fixture::leader() } else { Fixture::follower() };
        f.pass(silence);
        from_address(&mut f, 3, 7);
        assert_eq!(f.raft.proposed(), Vec::from_iter((leads && has_moved).then(|| seat(3, 7, Role::Votes))));
        assert_eq!(f.group.unrecorded_move(f.view()), has_moved.then_some((&address(3), &address(7))));
        f.tick();
        let at = if has_moved { 7 } else { 3 };
        let to_third: Vec<_> = f.actions().into_iter().filter(|action| action.contains("to 3")).collect();
        assert_eq!(to_third, [format!("PeerStatus to 3 at m{at}"), format!("Fitness to 3 at m{at}")]);
        f.pass(2_000);
        assert_eq!(f.group.unrecorded_move(f.view()), None);
    }
}

#[test]
fn leader_logs_its_own_move() {
    let mut f = Fixture::leader();
    f.group.membership.address = address(8);
    f.run(|group, view, out| group.advance_membership(view, true, out));
    assert_eq!(f.raft.proposed()[0], seat(ME, 8, Role::Votes));
}

#[test]
fn clone_is_stopped_only_while_both_processes_are_certainly_running() {
    // Each message is the time since the previous one, and the sender's address. The original is at 3.
    let rows: &[(bool, &[_], bool)] = &[
        (true, &[(0, 7), (1_000, 3), (0, 7), (1_001, 3), (199, 7)], true),
        (true, &[(0, 7), (1_000, 3), (0, 7), (1_001, 3), (200, 7)], false),
        (true, &[(0, 7), (1_000, 3), (0, 7), (1_000, 3), (0, 7)], false),
        (true, &[(0, 7), (1_000, 3), (1_001, 3), (0, 7)], false),
        (true, &[(0, 7), (1_000, 3), (0, 8), (1_001, 3), (0, 8)], false),
        (false, &[(0, 7), (1_000, 3), (0, 7), (1_001, 3), (0, 7)], false),
    ];
    for (leads, messages, is_stopped) in rows {
        let mut f = if *leads { Fixture::leader() } else { Fixture::follower() };
        for (wait, at) in *messages {
            f.pass(*wait);
            from_address(&mut f, 3, *at);
            assert_eq!(f.raft.calls().len(), usize::from(*at == 3), "Raft never hears a clone");
        }
        if *is_stopped {
            from_address(&mut f, 3, 7);
        }
        f.raft.get().confirmed = 1;
        f.run(RaftNode::release_held);
        assert_eq!(
            f.actions(),
            if *is_stopped { &["Alarm", "Removed to 3 at m7"][..] } else { &[] },
            "{messages:?}"
        );
    }
}
