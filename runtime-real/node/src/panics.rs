//! Ends a daemon at its first panic, so that its supervisor restarts it. Otherwise only one task or thread
//! would end, and the process would go on without it. Only programs call [`exit_on_panic`]: a library must
//! leave its host's panics alone.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use crate::console;

/// The exit code after a panic, as in any Rust program.
pub const EXIT_CODE: i32 = 101;
/// How long the process may take to save its data.
const RESCUE_TIMEOUT: Duration = Duration::from_secs(30);

type Rescue = Box<dyn FnOnce() + Send>;

static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
static RESCUES: Mutex<Vec<Rescue>> = Mutex::new(Vec::new());

/// Makes a panic in any thread end this process.
pub fn exit_on_panic() {
    std::panic::set_hook(Box::new(on_panic));
    // SAFETY: the function takes no arguments, and does not unwind.
    unsafe { libc::atexit(defer_to_panic) };
}

/// Has `rescue` run on a thread of its own between a panic and the exit. The other threads keep running
/// meanwhile.
pub fn before_exit(rescue: impl FnOnce() + Send + 'static) {
    rescues().push(Box::new(rescue));
}

/// Whether this thread is unwinding, or the process is about to exit after a panic in any thread.
pub fn is_panicking() -> bool {
    std::thread::panicking() || HAS_PANICKED.load(Ordering::SeqCst)
}

fn rescues() -> MutexGuard<'static, Vec<Rescue>> {
    RESCUES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn on_panic(panic: &PanicHookInfo<'_>) {
    let is_first = !HAS_PANICKED.swap(true, Ordering::SeqCst);
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("unnamed");
    let backtrace = Backtrace::capture();
    let backtrace =
        if backtrace.status() == BacktraceStatus::Captured { backtrace.to_string() } else { String::new() };
    console::print_error(format!(
        "thread '{name}' {panic}\n{backtrace}exiting after a panic; this is a bug in Cairn, please report it\n"
    ));
    if is_first {
        let rescues = std::mem::take(&mut *rescues());
        let finish = move || {
            run(rescues);
            exit();
        };
        if std::thread::Builder::new().name("panic".into()).spawn(finish).is_err() {
            exit();
        }
    }
    // Unwinding releases the locks that a rescue needs, but in the main thread it would also end the runtime.
    if name == "main" {
        wait_for_exit();
    }
    // Unwinding can abort the process.
    console::flush(Duration::from_secs(1));
}

fn run(rescues: Vec<Rescue>) {
    let (running, ended) = mpsc::channel::<()>();
    for rescue in rescues {
        let running = running.clone();
        let _ = std::thread::Builder::new().name("rescue".into()).spawn(move || {
            rescue();
            drop(running);
        });
    }
    drop(running);
    if ended.recv_timeout(RESCUE_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
        console::print_error(format!(
            "unsaved changes may be lost: saving them took more than {RESCUE_TIMEOUT:?}\n"
        ));
    }
}

fn exit() -> ! {
    console::flush_before_exit();
    // SAFETY: it ends the process without running any more code, such as `defer_to_panic`.
    unsafe { libc::_exit(EXIT_CODE) }
}

/// Keeps the process from exiting early and with another code, when the panic makes its main function return.
extern "C" fn defer_to_panic() {
    if HAS_PANICKED.load(Ordering::SeqCst) {
        wait_for_exit();
    }
}

fn wait_for_exit() -> ! {
    loop {
        std::thread::sleep(RESCUE_TIMEOUT);
    }
}

/// For tests of real daemons: panics in the first thread that logs the text in `CAIRN_PANIC_AT`. Release
/// builds lack this.
#[cfg(debug_assertions)]
pub(crate) fn panic_if_requested(message: &[u8]) {
    static TRIGGER: std::sync::LazyLock<Option<String>> =
        std::sync::LazyLock::new(|| std::env::var("CAIRN_PANIC_AT").ok());
    let is_requested = TRIGGER.as_ref().is_some_and(|text| String::from_utf8_lossy(message).contains(text));
    assert!(!is_requested || HAS_PANICKED.load(Ordering::SeqCst), "CAIRN_PANIC_AT has requested a panic");
}
