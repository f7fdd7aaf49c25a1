//! Tests with a toy state machine that has bugs on request. `bins/tests` has those with real masters.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use cairn_core::config::MasterConfig;
use cairn_core::consensus::SingleMaster;
use cairn_core::disk::DiskOk;
use cairn_core::id::{Address, CallId, OpId};
use cairn_core::invariant::Violation;
use cairn_core::machine::{Effect, Effects, Input, Level, Machine, WakeReason};
use cairn_core::master::{MasterCall, MasterCallReply, MasterSetup};
use cairn_core::payload::Payload;
use cairn_core::recording::{Ending, Framer, Setup};
use cairn_core::time::{Time, WallClock};
use cairn_node::connection::Budget;
use cairn_node::environment::{Node, run};
use cairn_node::membership::Membership;
use cairn_node::step_observer::StepObserver;
use tempfile::{TempDir, tempdir};

use super::dump::{self, MAX_AGE_MS, MAX_DUMPS};
use super::locking::lock;
use super::recorder::MAX_QUEUED_BYTES;
use super::summaries::MAX_SUMMARIES;
use super::*;
use crate::config::RecordOptions;
use crate::directory::{self, DataDir, Kind};

const MIB: u64 = 1024 * 1024;

/// Violations are counted for the whole process, so tests that run a state machine take turns.
static TURN: Mutex<()> = Mutex::new(());

/// Sums the lengths of the names that it is called with.
#[derive(Default)]
struct Toy {
    sum: usize,
    /// A name that it handles differently, like a build with a fix.
    ignored: &'static str,
}

impl Machine for Toy {
    type Request = MasterCall;
    type Response = MasterCallReply;

    fn handle(&mut self, _: Time, input: Input<MasterCall>, effects: &mut Effects<MasterCallReply>) {
        let Input::Call { request: MasterCall::FileOverwritten(name), .. } = input else { return };
        match name.as_str() {
            name if name == self.ignored => {}
            "halt" => effects.push(Effect::Halt { reason: "asked to".into(), failed: false }),
            "panic" => panic!("the sum is {}", self.sum),
            "violate" => {
                effects.note(Level::Alarm, Violation::new(false, format_args!("the sum is {}", self.sum)).0)
            }
            _ => {
                self.sum += name.len();
                effects.note(Level::Debug, self.sum.to_string());
            }
        }
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        None
    }
}

fn setup() -> Setup {
    Setup::of(&MasterSetup {
        config: MasterConfig::default(),
        seed: 1,
        wall: WallClock::default(),
        adopt: false,
        group: Box::new(SingleMaster::default()),
        address: Address::new("toy"),
        joins: false,
        masters: Vec::new(),
        access: None,
        encryption: None,
    })
}

fn options(home: &TempDir) -> RecordOptions {
    RecordOptions { file: home.path().join("recording"), limit_bytes: MIB }
}

/// Runs the toy as a daemon does, and calls it with `names`. Its first step is a wake-up.
fn run_toy(home: &TempDir, names: &[&str]) {
    let mut node = Node::<Toy>::new("toy".into(), Budget::unlimited(), Membership::None);
    node.add_observer(Summaries::new(&[DataDir::unlocked(home.path())]));
    Recorder::start(&options(home), &setup())
        .unwrap()
        .into_iter()
        .for_each(|recorder| node.add_observer(recorder));
    names.iter().for_each(|name| drop(node.mailbox.call(MasterCall::FileOverwritten((*name).into()))));
    node.mailbox.stop();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let has_panicked = runtime.block_on(runtime.spawn(run(Toy::default(), node))).is_err();
    assert_eq!(has_panicked, names.contains(&"panic"));
}

/// Returns the steps with a finding, and why the recording ends.
fn replay_toy(file: &Path, toy: Toy) -> (Vec<Step>, Option<Ending>) {
    let mut replay =
        Replay::with_machine(fs::File::open(file).unwrap(), AcceptedBuilds::Same, |_| toy).unwrap();
    let steps = std::iter::from_fn(|| replay.next_step().unwrap());
    (steps.filter(|step| step.finding.is_some()).collect(), replay.ending())
}

fn findings(steps: &[Step]) -> Vec<(u64, Finding)> {
    steps.iter().map(|step| (step.number, step.finding.clone().unwrap())).collect()
}

fn dumps(home: &TempDir) -> Vec<PathBuf> {
    let paths = fs::read_dir(home.path()).unwrap().map(|entry| entry.unwrap().path());
    let mut dumps: Vec<_> =
        paths.filter(|path| path.extension().is_some_and(|suffix| suffix == "txt")).collect();
    dumps.sort();
    dumps
}

fn only_dump(home: &TempDir) -> String {
    let [dump] = &dumps(home)[..] else { panic!("the dumps are {:?}", dumps(home)) };
    assert_eq!(fs::metadata(dump).unwrap().permissions().mode() & 0o777, 0o600);
    fs::read_to_string(dump).unwrap()
}

#[test]
fn replay_names_the_first_step_whose_effects_or_halt_differ() {
    let _turn = lock(&TURN);
    let home = tempdir().unwrap();
    run_toy(&home, &["a", "bb", "ccc", "halt"]);
    let file = options(&home).file;
    let (steps, ending) = replay_toy(&file, Toy::default());
    assert_eq!((findings(&steps), ending), (Vec::new(), Some(Ending::Halted)));
    for (ignored, step) in [("bb", 3), ("halt", 5)] {
        assert_eq!(findings(&replay_toy(&file, Toy { sum: 0, ignored }).0), [(step, Finding::Difference)]);
    }
    assert_eq!(dumps(&home), [] as [PathBuf; 0]);
}

#[test]
fn violation_is_dumped_once_and_replayed_in_the_same_step() {
    let _turn = lock(&TURN);
    let home = tempdir().unwrap();
    run_toy(&home, &[vec!["secret"; 5_000], vec!["violate", "a", "violate"]].concat());
    let dump = only_dump(&home);
    assert!(dump.contains("an invariant was violated") && !dump.contains("secret"), "{dump}");
    assert_eq!(dump.lines().count(), 2 + MAX_SUMMARIES);
    let last = dump.lines().last().unwrap();
    assert!(last.starts_with("5002 ") && last.ends_with(" FileOverwritten call=5001"), "{last}");

    let (steps, ending) = replay_toy(&options(&home).file, Toy::default());
    assert_eq!(findings(&steps), [(5_002, Finding::Violation), (5_004, Finding::Violation)]);
    assert!(steps[0].effects[0].to_string().contains("the sum is 30000"));
    assert_eq!(ending, Some(Ending::Stopped));
}

#[test]
fn input_that_panics_is_dumped_and_replayed() {
    let _turn = lock(&TURN);
    let home = tempdir().unwrap();
    run_toy(&home, &["abc", "panic"]);
    let dump = only_dump(&home);
    assert!(dump.contains("panicked") && dump.ends_with(" FileOverwritten call=2\n"), "{dump}");
    let panic = Finding::Panic { message: "the sum is 3".into(), is_recorded: true };
    assert_eq!(findings(&replay_toy(&options(&home).file, Toy::default()).0), [(3, panic)]);
}

#[test]
fn restarts_keep_earlier_recordings_and_share_the_limit() {
    let _turn = lock(&TURN);
    let home = tempdir().unwrap();
    let file = options(&home).file;
    let large = "x".repeat(100_000);
    run_toy(&home, &[large.as_str(); 6]);
    let first = fs::read(&file).unwrap();
    run_toy(&home, &[large.as_str(); 6]);
    run_toy(&home, &["a"]);
    let files = recordings(&file).unwrap();
    assert_eq!(files, [file.clone(), home.path().join("recording.1")]);
    assert!(fs::read(&file).unwrap() == first);
    assert!(first.len() as u64 + fs::metadata(&files[1]).unwrap().len() <= MIB);
    let (steps, ending) = replay_toy(&files[1], Toy::default());
    assert_eq!((findings(&steps), ending), (Vec::new(), Some(Ending::SizeLimit)));
}

#[test]
fn crash_loop_creates_a_bounded_number_of_recordings() {
    let home = tempdir().unwrap();
    let options = RecordOptions { limit_bytes: 1 << 40, ..options(&home) };
    let create_empty =
        |number| drop(fs::File::create(home.path().join(format!("recording.{number}"))).unwrap());
    (1..1_000).for_each(create_empty);
    ["recording.01", "recording.x", "other.7"]
        .into_iter()
        .for_each(|name| fs::write(home.path().join(name), "").unwrap());
    assert_eq!(files::create(&options).unwrap().unwrap().path, home.path().join("recording.1000"));
    assert!(files::create(&options).unwrap().is_none());
}

#[test]
fn stuck_writer_ends_the_recording_without_blocking_the_master() {
    let (mut recorder, queue) = Recorder::new(&setup());
    let data = Payload::new(0, vec![1; MIB as usize].into());
    let input = Input::DiskDone { op: OpId(1), result: Ok(DiskOk::Data(data)) };
    for _ in 0..MAX_QUEUED_BYTES as u64 / MIB + 5 {
        StepObserver::<Toy>::on_input(&mut recorder, Time::ZERO, &input);
    }
    let mut records = Vec::new();
    assert_eq!(queue.take(&mut records), Some(Ending::DiskTooSlow));
    assert!(records.len() < MAX_QUEUED_BYTES + 2 * MIB as usize);
    // The disk has recovered, but later steps would follow a gap.
    let call = Input::Call { call: CallId(1), request: MasterCall::Metrics };
    StepObserver::<Toy>::on_input(&mut recorder, Time::ZERO, &call);
    records.clear();
    queue.take(&mut records);
    assert!(records.is_empty());
    queue.mark_closed();
}

#[test]
fn recording_of_another_build_needs_consent() {
    let (mut framer, mut file) = Framer::start("9.9.9");
    let mut records = Vec::new();
    cairn_core::recording::put_setup(&mut records, &setup());
    file.extend(framer.records(&records));
    let refused = Replay::open(&file[..], AcceptedBuilds::Same);
    assert!(matches!(refused, Err(ReplayError::OtherBuild(build)) if build == "9.9.9"));
    assert!(Replay::open(&file[..], AcceptedBuilds::Any).is_ok());
}

#[test]
fn crash_loop_keeps_its_first_and_latest_dumps_until_they_expire() {
    let home = tempdir().unwrap();
    let directory = DataDir::unlocked(home.path());
    let written: Vec<_> =
        (100..120).map(|at_ms| dump::write_to(&directory, "text", at_ms).unwrap()).collect();
    assert_eq!(dumps(&home), [&written[..1], &written[written.len() + 1 - MAX_DUMPS..]].concat());
    let after_clock_change = dump::write_to(&directory, "text", 105).unwrap();
    assert!(after_clock_change.exists() && dumps(&home).len() == MAX_DUMPS);
    let late = dump::write_to(&directory, "text", 120 + MAX_AGE_MS).unwrap();
    assert_eq!(dumps(&home), [late]);
}

#[test]
fn blank_directory_with_a_dump_is_accepted_and_stays_blank() {
    for kind in [Kind::Master, Kind::Volume] {
        let home = tempdir().unwrap();
        dump::write_to(&DataDir::open(home.path(), kind).unwrap(), "text", 1).unwrap();
        assert!(!directory::lock(home.path(), kind).unwrap().is_formatted());
    }
}

#[test]
fn dump_goes_to_the_next_directory_if_one_fails() {
    let lost = tempdir().unwrap();
    let home = tempdir().unwrap();
    let directories = [DataDir::unlocked(lost.path()), DataDir::unlocked(home.path())];
    drop(lost);
    dump::write(&directories, "text".into());
    assert_eq!(only_dump(&home), "text");
}
