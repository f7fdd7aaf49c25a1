//! Keeps the summaries of a state machine's latest inputs, and decides when to dump them.

use std::collections::VecDeque;
use std::fmt::Write;
use std::sync::{Arc, Mutex, Once};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_core::invariant::violation_count;
use cairn_core::machine::{Effect, Input, Machine};
use cairn_core::recording::build_name;
use cairn_core::time::Time;
use cairn_node::panics;
use cairn_node::step_observer::StepObserver;

use super::dump;
use super::locking::lock;
use super::summary::{NamedCall, Summary};
use crate::directory::DataDir;

pub(super) const MAX_SUMMARIES: usize = 4_096;
/// A violation tends to repeat at every retry, and only the first has the inputs that caused it.
const MIN_DUMP_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct History {
    latest: VecDeque<Summary>,
    /// The number of inputs since the start.
    steps: u64,
}

impl History {
    fn text(&self, cause: &str) -> String {
        let mut text = format!(
            "Cairn {}: {cause}; the daemon's log has the message\n\
             Each line is an input: its step, the time since the start, its sender and its summary.\n",
            build_name()
        );
        let first_step = self.steps + 1 - self.latest.len() as u64;
        for (step, summary) in (first_step..).zip(&self.latest) {
            // Writing to a `String` cannot fail.
            let _ = writeln!(text, "{step} {summary}");
        }
        text
    }
}

struct Shared {
    history: Mutex<History>,
    directories: Vec<Arc<DataDir>>,
    panic_dump: Once,
}

impl Shared {
    /// Both the panic hook and the unwinding state machine call this. Neither returns before the dump exists.
    fn dump_after_panic(&self) {
        self.panic_dump.call_once(|| {
            let history = lock(&self.history).clone();
            dump::write(&self.directories, history.text("the process panicked"));
        });
    }
}

/// The observer that every daemon has.
pub(crate) struct Summaries {
    shared: Arc<Shared>,
    /// The count is that of the process, so all daemons of `cairn dev` write a dump.
    known_violations: usize,
    last_dump: Option<(Instant, JoinHandle<()>)>,
}

impl Summaries {
    /// Dumps go to the first of `directories` that accepts them.
    pub(crate) fn new(directories: &[Arc<DataDir>]) -> Summaries {
        // A write to a disk that hangs must not keep its directory locked.
        let directories = directories.iter().filter_map(|directory| directory.without_lock().ok());
        let shared = Arc::new(Shared {
            history: Mutex::new(History { latest: VecDeque::with_capacity(MAX_SUMMARIES), steps: 0 }),
            directories: directories.map(Arc::new).collect(),
            panic_dump: Once::new(),
        });
        let weak = Arc::downgrade(&shared);
        panics::before_exit(move || weak.upgrade().iter().for_each(|shared| shared.dump_after_panic()));
        Summaries { shared, known_violations: violation_count(), last_dump: None }
    }

    #[cold]
    fn dump_after_violation(&mut self) {
        if self.last_dump.as_ref().is_some_and(|(at, _)| at.elapsed() < MIN_DUMP_INTERVAL) {
            return;
        }
        let history = lock(&self.shared.history).clone();
        let shared = self.shared.clone();
        let write = move || dump::write(&shared.directories, history.text("an invariant was violated"));
        match std::thread::Builder::new().name("dump".into()).spawn(write) {
            Ok(thread) => self.last_dump = Some((Instant::now(), thread)),
            Err(error) => tracing::warn!("the latest inputs can't be dumped: {error}"),
        }
    }
}

impl<M: Machine<Request: NamedCall>> StepObserver<M> for Summaries {
    fn on_input(&mut self, now: Time, input: &Input<M::Request>) {
        let mut history = lock(&self.shared.history);
        if history.latest.len() == MAX_SUMMARIES {
            history.latest.pop_front();
        }
        history.latest.push_back(Summary::of(now, input));
        history.steps += 1;
    }

    fn on_effects(&mut self, _: &[Effect<M::Response>]) {
        let violations = violation_count();
        if std::mem::replace(&mut self.known_violations, violations) != violations {
            self.dump_after_violation();
        }
    }
}

impl Drop for Summaries {
    fn drop(&mut self) {
        if panics::is_panicking() {
            self.shared.dump_after_panic();
        }
        // Some violations halt the state machine, and the process exits next.
        if let Some((_, thread)) = self.last_dump.take() {
            let _ = thread.join();
        }
    }
}
