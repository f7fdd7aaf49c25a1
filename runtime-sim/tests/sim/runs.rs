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
            let (x, y) = (names[rng.below(4) as usize], names[rng.below(4) as usize]);
            match rng.below(40) {
                0 => world.kill(x),
                1 => world.power_cut(x),
                2 if x != y => world.partition(&[x], &[y]),
                3 => world.reset_connections(x, y),
                4 => world.pause(x),
                5 => world.heal_all(),
                _ if x != y && world.is_up(x) => {
                    send(&world, x, dial(y), ask(n)).await;
                    tell(&world, x, Order::Begin(write(&format!("f{}", n % 9), n * 10, &[n as u8; 700])))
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
        tell(&world, "a", Order::Panic).await;
    });
    let failure = outcome.result.unwrap_err();
    assert_eq!(failure.message, "told to panic");
    assert!(failure.location.contains("toy.rs:"), "{failure}");
    assert!(outcome.trace.contains("a starts"));
}

#[test]
fn a_halted_machine_is_gone_until_it_is_restarted() {
    let outcome = run(1, options(), |world| async move {
        start(&world, "a", true);
        start(&world, "b", true);
        send(&world, "b", dial("a"), ask(1)).await;
        world.sleep(Span::from_ms(100)).await;
        tell(&world, "a", Order::Halt).await;
        assert_eq!(world.state("a"), NodeState::Halted { reason: "told to".into(), failed: true });
        assert!(tell(&world, "a", Order::Halt).await.is_none());
        world.sleep(Span::from_ms(100)).await;
        assert_eq!(log(&world, "b"), ["told 1", "lost a"]);
        world.restart("a");
        assert!(world.is_up("a"));
        assert_eq!(disk(&world, "a", write("f", 0, &[1])).await, Ok(DiskOk::Done));
    });
    outcome.result.unwrap();
}

#[test]
fn pending_calls_fail_when_their_process_dies() {
    alone(1, async |world| {
        let own = world.clone();
        let asked = world
            .spawn(async move { tell(&own, "a", Order::Disk(DiskRequest::Sync(path("f")))).await.is_none() });
        world.pause("a");
        world.sleep(Span::from_ms(10)).await;
        world.kill("a");
        assert!(asked.await.unwrap());
    });
}

#[test]
fn wakes_come_by_the_nodes_own_clock_and_never_early() {
    for seed in 0..10 {
        let options = Options { clock_drift_ppm_max: 100_000, ..options() };
        let outcome = run(seed, options, |world| async move {
            start(&world, "a", false);
            let (own, truth) = (world.clock("a"), world.now());
            tell(&world, "a", Order::WakeIn(Span::from_ms(10_000))).await;
            assert!(world.eventually(Span::from_ms(12_000), || count(&world, "a", "wake") == 1).await);
            assert_eq!(world.inspect("a", |toy: &Toy| toy.woken_early), Some(false));
            let passed = world.clock("a").since(own);
            assert!(passed >= Span::from_ms(10_000) && passed < Span::from_ms(10_030), "{passed:?}");
            (passed.0, world.now().since(truth).0)
        });
        let (own, truth) = outcome.result.unwrap();
        assert_ne!(own / 1_000_000, truth / 1_000_000, "the clock drifts");
    }
}

#[test]
fn paused_process_receives_queued_messages_on_resume() {
    pair(1, options(), async |world| {
        world.pause("b");
        send(&world, "a", dial("b"), ask(1)).await;
        world.sleep(Span::from_ms(5_000)).await;
        assert!(log(&world, "a").is_empty());
        world.resume("b");
        world.sleep(Span::from_ms(10)).await;
        assert_eq!(log(&world, "a"), ["told 1"]);
    });
}

#[test]
fn observers_see_every_input_and_message() {
    let outcome = run(1, options(), |world| async move {
        let seen = Arc::new(Mutex::new((0, Vec::new(), Time::ZERO)));
        let (machines, messages) = (seen.clone(), seen.clone());
        world.observe(move |now, _, _: &Toy| {
            let mut seen = machines.lock().unwrap();
            seen.0 += 1;
            seen.2 = now;
        });
        world.observe_messages(move |_, from, to, message| {
            messages.lock().unwrap().1.push(format!("{from} {to} {}", message.to_string().len() > 4));
        });
        start(&world, "a", false);
        start(&world, "b", true);
        send(&world, "a", dial("b"), ask(1)).await;
        world.sleep(Span::from_ms(100)).await;
        let seen = seen.lock().unwrap();
        assert_eq!(seen.1, ["a b true", "b a true"]);
        assert!(seen.2 > Time::ZERO);
        seen.0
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
    alone(4, async |world| {
        let tasks: Vec<_> = (0..50_u64)
            .map(|n| {
                let own = world.clone();
                world.spawn(async move {
                    own.sleep(Span::from_ms(10)).await;
                    for _ in 0..n {
                        // Each awaits another task, which awaits a machine.
                        let other = own.clone();
                        own.spawn(async move { tell(&other, "a", Order::WakeIn(Span(1))).await })
                            .await
                            .unwrap();
                    }
                    own.now()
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
    let ((), faults) = alone(31, async |world| {
        tell(&world, "a", Order::WakeIn(Span::from_ms(60_000))).await;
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
    let faults = pair(32, options(), async |world| {
        world.set_slowness("b", Span::from_ms(100));
        for n in 0..10 {
            send(&world, "a", dial("b"), ask(n)).await;
        }
        world.sleep(Span::from_ms(550)).await;
        let some = log(&world, "b").len();
        assert!((4..=6).contains(&some), "{some} of 10 in half the time");
        world.sleep(Span::from_ms(1_000)).await;
        assert_eq!(log(&world, "b").len(), 10);
        world.set_slowness("b", Span(0));
    });
    assert_eq!(faults.slowdowns, 1);
}
