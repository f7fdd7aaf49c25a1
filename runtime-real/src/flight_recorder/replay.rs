//! Feeds a recording to a new state machine, and compares its effects with the recorded hashes. No effect is
//! executed: the results of the real master's disk operations are among the inputs.

use std::any::Any;
use std::fmt;
use std::io::{self, ErrorKind, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};

use cairn_consensus::Member;
use cairn_core::invariant::violation_count;
use cairn_core::machine::{Effect, Effects, Input, Machine, WakeReason};
use cairn_core::master::catalog::Catalog;
use cairn_core::master::{Master, MasterCall, MasterCallReply};
use cairn_core::recording::{Decoder, Ending, Entry, RecordingError, Setup, build_name};
use cairn_core::time::Time;

use super::effects_hash::hash_effects;

const READ_BYTES: usize = 64 * 1024;

/// The builds whose recordings a replay accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptedBuilds {
    /// Only this program's build.
    Same,
    /// Any build, for testing a fix. The effects will differ wherever the code does.
    Any,
}

/// Why a recording cannot be replayed. Each text follows the file's name.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The operating system's error.
    #[error("can't be read: {0}")]
    Read(#[from] io::Error),
    /// The contents are invalid.
    #[error("{0}")]
    Format(#[from] RecordingError),
    /// The name of the build that wrote the recording.
    #[error(
        "was recorded by the build {0}, but this is {own}; replay it with that build, or pass --any-build",
        own = build_name()
    )]
    OtherBuild(String),
    /// The file ends before the master's setup does.
    #[error("is empty: the master ended, or its disk was full, before it had recorded anything")]
    Empty,
}

/// Something that is wrong with a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The replay does not do what the real master did. It ends here.
    Difference,
    /// The state machine reported a violated invariant, and continued.
    Violation,
    /// The state machine panicked. The replay ends here.
    Panic {
        /// The text of the panic.
        message: String,
        /// Whether the recording ends with a panic in this step too.
        is_recorded: bool,
    },
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Finding::Difference => f.write_str("the effects differ from the recorded ones"),
            Finding::Violation => f.write_str("an invariant is violated"),
            Finding::Panic { message, is_recorded: true } => {
                write!(f, "the master panics, as the real one did: {message}")
            }
            Finding::Panic { message, is_recorded: false } => {
                write!(f, "the master panics, but the recording shows no panic here: {message}")
            }
        }
    }
}

/// One replayed input.
#[derive(Debug)]
pub struct Step {
    /// Counts from 1, as in a dump of the same process.
    pub number: u64,
    /// The time since the master's start.
    pub now: Time,
    /// The recorded input.
    pub input: Input<MasterCall>,
    /// Why the state machine's timer was set.
    pub wake_reason: WakeReason,
    /// The effects in the replay.
    pub effects: Vec<Effect<MasterCallReply>>,
    /// What is wrong with the step, if anything.
    pub finding: Option<Finding>,
}

#[derive(Debug)]
struct Entries<R> {
    file: R,
    decoder: Decoder,
}

impl<R: Read> Entries<R> {
    fn next(&mut self) -> Result<Option<Entry>, ReplayError> {
        loop {
            if let Some(entry) = self.decoder.next_entry()? {
                return Ok(Some(entry));
            }
            let mut buffer = vec![0; READ_BYTES];
            match self.file.read(&mut buffer) {
                Ok(0) => return Ok(None),
                Ok(length) => self.decoder.feed(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// A replay in progress. It needs the memory of the real master, whatever the length of the recording.
#[derive(Debug)]
pub struct Replay<R, M = Master> {
    entries: Entries<R>,
    /// The entry after the last step.
    upcoming: Option<Entry>,
    setup: Setup,
    machine: M,
    wake_reason: WakeReason,
    steps: u64,
}

impl<R: Read> Replay<R> {
    /// Reads the start of a recording, and creates its master.
    pub fn open(file: R, accepted: AcceptedBuilds) -> Result<Replay<R>, ReplayError> {
        Replay::with_machine(file, accepted, |setup| {
            Master::new(setup.clone().with_consensus(Box::new(Member::new(setup.seed))))
        })
    }

    /// The master's catalog after the last step.
    pub fn catalog(&self) -> &Catalog {
        self.machine.catalog()
    }
}

impl<R: Read, M: Machine<Request = MasterCall, Response = MasterCallReply>> Replay<R, M> {
    pub(super) fn with_machine(
        file: R,
        accepted: AcceptedBuilds,
        create: impl FnOnce(&Setup) -> M,
    ) -> Result<Replay<R, M>, ReplayError> {
        let mut entries = Entries { file, decoder: Decoder::default() };
        let Some(Entry::Build(build)) = entries.next()? else { return Err(ReplayError::Empty) };
        if accepted == AcceptedBuilds::Same && build != build_name() {
            return Err(ReplayError::OtherBuild(build));
        }
        let Some(Entry::Setup(setup)) = entries.next()? else { return Err(ReplayError::Empty) };
        let upcoming = entries.next()?;
        Ok(Replay {
            entries,
            upcoming,
            machine: create(&setup),
            setup: *setup,
            wake_reason: "start",
            steps: 0,
        })
    }

    /// Returns the recorded master's setup.
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Returns the number of steps so far.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// After the last step, returns why the recording ends, if it says so.
    pub fn ending(&self) -> Option<Ending> {
        match self.upcoming {
            Some(Entry::End(ending)) => Some(ending),
            _ => None,
        }
    }

    /// Replays the next input. Returns `None` at the end, and after a difference or a panic.
    pub fn next_step(&mut self) -> Result<Option<Step>, ReplayError> {
        let Some(Entry::Input(now, input)) = self.upcoming.take_if(|entry| matches!(entry, Entry::Input(..)))
        else {
            return Ok(None);
        };
        // The hash is missing if the real master never finished this step, or if the file is torn.
        let mut recorded_hash = None;
        self.upcoming = self.entries.next()?;
        if let Some(Entry::Effects(hash)) = self.upcoming {
            recorded_hash = Some(hash);
            self.upcoming = self.entries.next()?;
        }
        self.steps += 1;
        let wake_reason = self.wake_reason;
        let violations_before = violation_count();
        let mut effects = Effects::default();
        let handled = catch_unwind(AssertUnwindSafe(|| {
            self.machine.handle(now, (*input).clone(), &mut effects);
            self.wake_reason = self.machine.next_wake().map_or("none", |(_, reason)| reason);
        }));
        let effects: Vec<_> = effects.drain().collect();
        let finding = match handled {
            Err(panic) => {
                let is_recorded = self.ending() == Some(Ending::Panicked);
                Some(Finding::Panic { message: panic_message(&*panic), is_recorded })
            }
            Ok(()) if self.differs(&effects, recorded_hash) => Some(Finding::Difference),
            Ok(()) => (violation_count() != violations_before).then_some(Finding::Violation),
        };
        if matches!(finding, Some(Finding::Difference | Finding::Panic { .. })) {
            self.upcoming = None;
        }
        Ok(Some(Step { number: self.steps, now, input: *input, wake_reason, effects, finding }))
    }

    fn differs(&self, effects: &[Effect<MasterCallReply>], recorded_hash: Option<u64>) -> bool {
        let has_halted = effects.iter().any(|effect| matches!(effect, Effect::Halt { .. }));
        let halt_differs = match self.upcoming {
            Some(Entry::End(Ending::Halted)) => !has_halted,
            Some(Entry::Input(..) | Entry::End(Ending::Stopped)) => has_halted,
            _ => false,
        };
        halt_differs || recorded_hash.is_some_and(|hash| hash != hash_effects(effects))
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let literal = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    literal.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}
