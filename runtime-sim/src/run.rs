//! Runs one simulation, from one seed, on a fresh thread.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::time::Duration;

use cairn_core::time::Span;
use cairn_core::{coverage, limits};
use madsim::runtime::Runtime;

use crate::options::Options;
use crate::outcome::{Failure, Outcome};
use crate::pump::pump;
use crate::test_task::track_runnable;
use crate::world::World;

thread_local! {
    static IS_SIMULATION_THREAD: Cell<bool> = const { Cell::new(false) };
    static PANIC: RefCell<Option<Failure>> = const { RefCell::new(None) };
}

/// The stack size of a run's thread. Deep recursion in a state machine should fail here as it would in a
/// daemon.
const STACK_BYTES: usize = 8 << 20;

/// Runs `test` in a new world created from `seed`, and waits for it. It uses a new thread, because madsim
/// seeds hash maps once per thread. A panic anywhere in the run ends it and is returned.
///
/// # Panics
/// If the thread cannot be started.
pub fn run<T, F, Fut>(seed: u64, options: Options, test: F) -> Outcome<T>
where
    F: FnOnce(World) -> Fut + Send + 'static,
    Fut: Future<Output = T> + 'static,
    T: Send + 'static,
{
    install_panic_hook();
    std::thread::Builder::new()
        .name(format!("seed-{seed}"))
        .stack_size(STACK_BYTES)
        .spawn(move || run_on_this_thread(seed, options, test))
        .expect("threads can be started")
        .join()
        .expect("run_here catches panics")
}

fn run_on_this_thread<T, F, Fut>(seed: u64, options: Options, test: F) -> Outcome<T>
where
    F: FnOnce(World) -> Fut,
    Fut: Future<Output = T> + 'static,
{
    IS_SIMULATION_THREAD.set(true);
    for (name, value) in &options.lowered_limits {
        limits::lower(name, *value);
    }
    let cpu_before = cpu_time();
    let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    let world = runtime.block_on(async move { World::new(seed, options) });
    let caught = catch_unwind(AssertUnwindSafe(|| {
        let world = world.clone();
        runtime.block_on(async move {
            madsim::task::spawn(pump(world.clone()));
            track_runnable(world.runnable().clone(), test(world)).await
        })
    }));
    let result = caught.map_err(|_| {
        let unknown =
            || Failure { message: "unknown panic".into(), location: "unknown".into(), limit: false };
        let failure = PANIC.take().unwrap_or_else(unknown);
        Failure { limit: world.lock().limit_exceeded, ..failure }
    });
    let mut state = world.lock();
    let mut outcome = Outcome {
        seed,
        result,
        inputs: state.inputs,
        trace_hash: state.trace.hash(),
        trace: state.trace.take(),
        record: state.trace.take_record(world.now()),
        simulated: Span(world.now().0),
        cpu: Duration::ZERO,
        faults: state.faults,
        marks: coverage::reached_by_this_thread(),
    };
    drop(state);
    // Ignore a second panic from a task that the first one interrupted.
    let _ = catch_unwind(AssertUnwindSafe(|| runtime.block_on(world.shut_down())));
    drop(world);
    drop(runtime);
    outcome.cpu = cpu_time().saturating_sub(cpu_before);
    IS_SIMULATION_THREAD.set(false);
    outcome
}

/// Captures panics on simulation threads for the outcome, instead of printing them.
fn install_panic_hook() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !IS_SIMULATION_THREAD.get() {
                previous_hook(info);
                return;
            }
            let payload = info.payload();
            let message = payload
                .downcast_ref::<&str>()
                .map(|text| (*text).to_string())
                .or_else(|| payload.downcast_ref::<String>().cloned())
                .unwrap_or_else(|| "panic without a message".into());
            let location =
                info.location().map(|at| format!("{}:{}", at.file(), at.line())).unwrap_or_default();
            PANIC.with_borrow_mut(|first_failure| {
                first_failure.get_or_insert(Failure { message, location, limit: false });
            });
        }));
    });
}

/// Returns this thread's CPU time from `/proc`, because madsim intercepts the clock functions.
fn cpu_time() -> Duration {
    let nanos = std::fs::read_to_string("/proc/thread-self/schedstat")
        .ok()
        .and_then(|text| text.split_whitespace().next()?.parse().ok())
        .unwrap_or(0);
    Duration::from_nanos(nanos)
}
