use super::*;

/// Runs a busy simulation with many kinds of fault.
pub fn chaos(seed: u64, options: Options, rounds: u64) -> Outcome<u64> {
    run(seed, options, move |world| async move {
        let names = ["a", "b", "c", "d"];
        for name in names {
            start(&world, name, true);
        }
        let mut rng = world.rng("storm");
        for n in 0..rounds {
            let x = names[rng.below(4) as usize];
            let y = names[rng.below(4) as usize];
            match rng.below(40) {
                0 => world.kill(x),
                1 => world.power_cut(x),
                2 if x != y => world.partition(&[x], &[y]),
                3 => world.reset_connections(x, y),
                4 => world.pause(x),
                5 => world.heal_all(),
                _ if x != y && world.is_up(x) => {
                    send(&world, x, dial(y), read_request(n)).await;
                    execute(
                        &world,
                        x,
                        Command::StartDisk(write(&format!("f{}", n % 9), n * 10, &[n as u8; 700])),
                    )
                    .await;
                }
                _ => {}
            }
            if rng.chance(1, 10) {
                world.sleep(Span::from_ms(rng.between(1, 300))).await;
                world.resume(x);
                world.restart(x);
            }
        }
        world.sleep(Span::from_ms(1_000)).await;
        let files: Vec<_> = names.iter().map(|name| world.files(name, 0)).collect();
        files.iter().flatten().map(|(_, length)| length).sum()
    })
}

#[test]
fn same_seed_produces_an_identical_trace() {
    for seed in [1, 2, 3] {
        let first = chaos(seed, options(), 400);
        let second = chaos(seed, options(), 400);
        assert!(first.inputs > 500, "{} inputs", first.inputs);
        if first.trace != second.trace {
            let differ = first.trace.lines().zip(second.trace.lines()).find(|(a, b)| a != b);
            panic!("two runs of seed {seed} differ: {differ:?}");
        }
        let hashed = chaos(seed, Options { trace: TraceMode::Hash, ..Options::default() }, 400);
        assert_eq!((hashed.trace_hash, hashed.result.unwrap()), (first.trace_hash, first.result.unwrap()));
        assert_eq!((hashed.inputs, hashed.faults), (second.inputs, second.faults));
    }
    assert_ne!(chaos(1, Options::default(), 400).trace_hash, chaos(2, Options::default(), 400).trace_hash);
}

#[test]
fn a_panic_in_a_machine_is_the_outcome() {
    let outcome = run(1, options(), |world| async move {
        start(&world, "a", false);
        execute(&world, "a", Command::Panic).await;
    });
    let failure = outcome.result.unwrap_err();
    assert_eq!(failure.message, "commanded to panic");
    assert!(failure.location.contains("toy.rs:"), "{failure}");
    assert!(outcome.trace.contains("a starts"));
}

#[test]
fn a_halted_machine_is_gone_until_it_is_restarted() {
    let outcome = run(1, options(), |world| async move {
        start(&world, "a", true);
        start(&world, "b", true);
        send(&world, "b", dial("a"), read_request(1)).await;
        world.sleep(Span::from_ms(100)).await;
        execute(&world, "a", Command::Halt).await;
        assert_eq!(world.state("a"), NodeState::Halted { reason: "commanded to".into(), failed: true });
        assert!(execute(&world, "a", Command::Halt).await.is_none());
        world.sleep(Span::from_ms(100)).await;
        assert_eq!(log(&world, "b"), ["reply 1", "lost a"]);
        world.restart("a");
        assert!(world.is_up("a"));
        assert_eq!(disk(&world, "a", write("f", 0, &[1])).await, Ok(DiskOk::Done));
    });
    outcome.result.unwrap();
}

#[test]
fn pending_calls_fail_when_their_process_dies() {
    with_one_toy(1, async |world| {
        let world_handle = world.clone();
        let call_failed = world.spawn(async move {
            execute(&world_handle, "a", Command::Disk(DiskRequest::Sync(path("f")))).await.is_none()
        });
        world.pause("a");
        world.sleep(Span::from_ms(10)).await;
        world.kill("a");
        assert!(call_failed.await.unwrap());
    });
}

#[test]
fn wakes_come_by_the_nodes_own_clock_and_never_early() {
    for seed in 0..10 {
        let options = Options { clock_drift_ppm_max: 100_000, ..options() };
        let outcome = run(seed, options, |world| async move {
            start(&world, "a", false);
            let node_time = world.clock("a");
            let true_time = world.now();
            execute(&world, "a", Command::WakeIn(Span::from_ms(10_000))).await;
            assert!(world.eventually(Span::from_ms(12_000), || count(&world, "a", "wake") == 1).await);
            assert_eq!(world.inspect("a", |toy: &Toy| toy.woken_early), Some(false));
            let elapsed = world.clock("a").since(node_time);
            assert!(elapsed >= Span::from_ms(10_000) && elapsed < Span::from_ms(10_030), "{elapsed:?}");
            (elapsed.0, world.now().since(true_time).0)
        });
        let (node_time, true_time) = outcome.result.unwrap();
        assert_ne!(node_time / 1_000_000, true_time / 1_000_000, "the clock drifts");
    }
}

#[test]
fn paused_process_receives_queued_messages_on_resume() {
    with_two_toys(1, options(), async |world| {
        world.pause("b");
        send(&world, "a", dial("b"), read_request(1)).await;
        world.sleep(Span::from_ms(5_000)).await;
        assert!(log(&world, "a").is_empty());
        world.resume("b");
        world.sleep(Span::from_ms(10)).await;
        assert_eq!(log(&world, "a"), ["reply 1"]);
    });
}

#[test]
fn observers_see_every_input_and_message() {
    let outcome = run(1, options(), |world| async move {
        let observed = Arc::new(Mutex::new((0, Vec::new(), Time::ZERO)));
        let machines = observed.clone();
        let messages = observed.clone();
        world.observe(move |now, _, _: &Toy| {
            let mut observed = machines.lock().unwrap();
            observed.0 += 1;
            observed.2 = now;
        });
        world.observe_messages(move |_, from, to, message| {
            messages.lock().unwrap().1.push(format!("{from} {to} {}", message.to_string().len() > 4));
        });
        start(&world, "a", false);
        start(&world, "b", true);
        send(&world, "a", dial("b"), read_request(1)).await;
        world.sleep(Span::from_ms(100)).await;
        let observed = observed.lock().unwrap();
        assert_eq!(observed.1, ["a b true", "b a true"]);
        assert!(observed.2 > Time::ZERO);
        observed.0
    });
    assert_eq!(outcome.result.unwrap(), outcome.inputs);
}

#[test]
fn endless_test_fails_at_the_time_limit() {
    let options = Options { simulated_limit: Span::from_ms(60_000), ..options() };
    let outcome = run(3, options, |world| async move {
        start(&world, "a", false);
        loop {
            world.sleep(Span::from_ms(7_000)).await;
        }
    });
    let failure = outcome.result.unwrap_err();
    assert!(failure.limit && failure.message.contains("60 simulated seconds"), "{failure}");
    assert_eq!(outcome.simulated, Span::from_ms(56_000));
}

/// All tasks that are woken at one instant finish before time advances, whatever woke them.
#[test]
fn time_does_not_advance_while_a_test_task_is_runnable() {
    with_one_toy(4, async |world| {
        let tasks: Vec<_> = (0..50_u64)
            .map(|n| {
                let world_handle = world.clone();
                world.spawn(async move {
                    world_handle.sleep(Span::from_ms(10)).await;
                    for _ in 0..n {
                        // Each awaits another task, which awaits a machine.
                        let inner_handle = world_handle.clone();
                        world_handle
                            .spawn(async move { execute(&inner_handle, "a", Command::WakeIn(Span(1))).await })
                            .await
                            .unwrap();
                    }
                    world_handle.now()
                })
            })
            .collect();
        for task in tasks {
            assert_eq!(task.await.unwrap(), Time(10_000_000));
        }
    });
}

/// Returns the resident memory of this process in KiB.
fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
fn memory_stays_flat_over_runs() {
    for seed in 0..4 {
        chaos(seed, Options::default(), 300).result.unwrap();
    }
    let before = resident_kib();
    for seed in 0..40 {
        chaos(seed, Options::default(), 300).result.unwrap();
    }
    let grown = resident_kib().saturating_sub(before);
    assert!(grown < 40_000, "40 runs left {grown} KiB behind");
}

#[test]
fn clock_jump_fires_timers_earlier() {
    let ((), faults) = with_one_toy(31, async |world| {
        execute(&world, "a", Command::WakeIn(Span::from_ms(60_000))).await;
        world.sleep(Span::from_ms(1_000)).await;
        let before = world.clock("a");
        world.jump_clock("a", Span::from_ms(59_500));
        assert_eq!(world.clock("a"), before + Span::from_ms(59_500));
        assert_eq!(log(&world, "a"), Vec::<String>::new());
        world.sleep(Span::from_ms(1_000)).await;
        assert_eq!(log(&world, "a"), ["wake"]);
    });
    assert_eq!(faults.clock_jumps, 1);
}

#[test]
fn slow_node_delays_inputs_without_losing_them() {
    let faults = with_two_toys(32, options(), async |world| {
        world.set_slowness("b", Span::from_ms(100));
        for n in 0..10 {
            send(&world, "a", dial("b"), read_request(n)).await;
        }
        world.sleep(Span::from_ms(550)).await;
        let handled = log(&world, "b").len();
        assert!((4..=6).contains(&handled), "{handled} of 10 in half the time");
        world.sleep(Span::from_ms(1_000)).await;
        assert_eq!(log(&world, "b").len(), 10);
        world.set_slowness("b", Span(0));
    });
    assert_eq!(faults.slowdowns, 1);
}
