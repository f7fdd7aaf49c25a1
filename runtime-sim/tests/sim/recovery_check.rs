//! Tests of the crash-recovery check.

use super::*;

/// Appends a byte to a file, syncs it, and halts with the file's length as the reason.
#[derive(Debug, Default)]
struct Counter(u64);

impl Machine for Counter {
    type Request = ();
    type Response = ();

    fn handle(&mut self, _: Time, input: Input<()>, effects: &mut Effects<()>) {
        self.0 += 1;
        let op = OpId(self.0);
        match (self.0, input) {
            (1, _) => effects.disk(op, DiskRequest::Read { path: path("count"), offset: 0, length: 100 }),
            (2, Input::DiskDone { result, .. }) => {
                let at = result.map_or(0, |done| if let DiskOk::Data(data) = done { data.len() } else { 0 });
                self.0 += at * 10;
                effects.disk(op, write("count", at, b"x"));
            }
            (n, _) if n % 10 == 3 => effects.disk(op, DiskRequest::Sync(path("count"))),
            (n, _) => {
                let reason = format!("{} bytes", n / 10 + 1);
                effects.push(Effect::Halt { reason, failed: false });
            }
        }
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        None
    }
}

fn crash_toy(world: &World, power: bool, seed: u64) -> RecoveryCheck<Toy> {
    let crash = Crash { power, during_recovery: None };
    world.recovery_check("a", crash, &mut Rng::new(seed), |_| Toy::default())
}

#[test]
fn recovery_check_shows_crash_outcomes_without_changing_the_run() {
    let test = |runs_checks: bool| {
        run(5, options(), move |world| async move {
            start(&world, "a", false);
            disk(&world, "a", write("safe", 0, b"safe")).await.unwrap();
            disk(&world, "a", DiskRequest::Sync(path("safe"))).await.unwrap();
            disk(&world, "a", DiskRequest::SyncDir(path(""))).await.unwrap();
            disk(&world, "a", write("risk", 0, b"risk")).await.unwrap();
            execute(&world, "a", Command::StartDisk(write("late", 0, b"late"))).await;
            let mut unsynced_survivals = 0;
            let mut in_flight_survivals = 0;
            let checks = if runs_checks { 40 } else { 0 };
            for seed in 0..checks {
                let contents = |recovered: &RecoveryCheck<Toy>, name| {
                    recovered.with_file(0, name, |bytes| bytes.to_vec())
                };
                let killed = crash_toy(&world, false, seed);
                assert_eq!(contents(&killed, "risk"), Some(b"risk".to_vec()));
                in_flight_survivals += u32::from(contents(&killed, "late").is_some());
                let cut = crash_toy(&world, true, seed);
                assert_eq!(contents(&cut, "safe"), Some(b"safe".to_vec()));
                unsynced_survivals += u32::from(contents(&cut, "risk").is_some());
            }
            assert!(
                !runs_checks
                    || (1..40).contains(&unsynced_survivals) && (1..40).contains(&in_flight_survivals),
                "{unsynced_survivals} {in_flight_survivals}"
            );
            assert_eq!(read(&world, "a", "risk").await.unwrap(), b"risk");
        })
    };
    let checked = test(true);
    let unchecked = test(false);
    assert!(checked.result.is_ok(), "{:?}", checked.result);
    assert_eq!((checked.trace_hash, checked.faults), (unchecked.trace_hash, unchecked.faults));
}

#[test]
fn power_loss_can_bring_back_a_damaged_file_that_was_removed() {
    with_one_toy(5, async |world| {
        disk(&world, "a", write("file", 0, b"data")).await.unwrap();
        disk(&world, "a", DiskRequest::Sync(path("file"))).await.unwrap();
        disk(&world, "a", DiskRequest::SyncDir(path(""))).await.unwrap();
        assert!(world.flip_bit("a", 0, "file", 3));
        disk(&world, "a", DiskRequest::Remove(path("file"))).await.unwrap();
        assert!(world.remaining_damage().is_empty());
        let mut returns = 0;
        for seed in 0..40 {
            let recovered = crash_toy(&world, true, seed);
            let has_returned = recovered.with_file(0, "file", |_| ()).is_some();
            assert_eq!(recovered.damaged.contains(&path("file")), has_returned);
            returns += u32::from(has_returned);
        }
        assert!((1..40).contains(&returns), "{returns}");
    });
}

#[test]
fn recovery_can_be_interrupted_by_a_second_crash() {
    with_one_toy(5, async |world| {
        let halt_reason = |after: Option<u64>, power| {
            let crash = Crash {
                power,
                during_recovery: after.map(|after| SecondCrash {
                    after,
                    counts_from_first_change: false,
                    power,
                    unreadable: None,
                }),
            };
            world.recovery_check("a", crash, &mut Rng::new(1), |_| Counter::default()).halted
        };
        assert_eq!(halt_reason(None, true).as_deref(), Some("1 bytes"));
        // The second process finds what the first wrote, unless a power cut lost it.
        assert_eq!(halt_reason(Some(2), false).as_deref(), Some("2 bytes"));
        assert_eq!(halt_reason(Some(0), true).as_deref(), Some("1 bytes"));
    });
}
