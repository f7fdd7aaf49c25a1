//! Handling of SIGINT, SIGTERM and SIGHUP. Most commands are cancelled by dropping their future. A command
//! that must clean up is notified through [`Stop`] instead.

use std::pin::pin;
use std::time::Duration;

use anyhow::Result;
use cairn_common::exit::{Exit, exit_of};
use rustix::process::{Signal as RawSignal, getpid, kill_process};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Time limit for cleanup after a failure or a signal.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Time from a signal until the process is forced to exit.
const EXIT_TIMEOUT: Duration = CLEANUP_TIMEOUT.saturating_add(Duration::from_secs(1));

struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Option<Signal>,
}

impl Signals {
    fn new() -> Result<Signals> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: hang_up()?,
        })
    }

    async fn next(&mut self) -> anyhow::Error {
        let hung_up = async {
            match &mut self.hang_up {
                Some(signal) => signal.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => Exit::Interrupted.because("interrupted"),
            _ = self.terminate.recv() => Exit::Terminated.because("terminated"),
            _ = hung_up => Exit::HungUp.because("hung up"),
        }
    }
}

/// Returns a SIGHUP listener, unless the process was started with SIGHUP ignored, as by `nohup`.
fn hang_up() -> Result<Option<Signal>> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    let hang_up = SignalKind::hangup();
    Ok(if ignored & 1 << (hang_up.as_raw_value() - 1) == 0 { Some(signal(hang_up)?) } else { None })
}

/// Turns SIGHUP into SIGTERM, for commands that handle SIGTERM themselves.
pub(crate) fn terminate_when_hung_up() -> Result<()> {
    if let Some(mut hang_up) = hang_up()? {
        tokio::spawn(async move {
            while hang_up.recv().await.is_some() {
                // A process can always signal itself.
                let _ = kill_process(getpid(), RawSignal::TERM);
            }
        });
    }
    Ok(())
}

/// Forces the process to exit shortly after a signal. The regular handler may be blocked, for example by a
/// full output pipe.
pub(crate) fn force_exit_after_signal() -> Result<()> {
    let mut signals = Signals::new()?;
    tokio::spawn(async move {
        let signal_error = signals.next().await;
        tokio::time::sleep(EXIT_TIMEOUT).await;
        exit_of(&signal_error).now();
    });
    Ok(())
}

/// Handles SIGXFSZ, so that exceeding the file size limit fails the write, and cleanup runs, instead of
/// killing the process.
pub(crate) fn handle_file_size_signal() -> Result<()> {
    // Installing the handler is enough; the stream is not needed.
    drop(signal(SignalKind::from_raw(RawSignal::XFSZ.as_raw()))?);
    Ok(())
}

/// Runs `work`, and drops it on a signal, which also removes its child processes and temporary files.
pub(crate) async fn cancel_on_signal(work: impl Future<Output = Result<()>>) -> Result<()> {
    let mut signals = Signals::new()?;
    tokio::select! {
        biased;
        signal_error = signals.next() => Err(signal_error),
        result = work => result,
    }
}

/// Runs `work`, and notifies it of a signal. It then has [`CLEANUP_TIMEOUT`] to finish. A second signal ends
/// it at once.
pub(crate) async fn notify_on_signal<F>(work: impl FnOnce(Stop) -> F) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    let mut signals = Signals::new()?;
    let (sender, stop) = watch::channel(false);
    let mut work = pin!(work(Stop(stop)));
    let signal_error = tokio::select! {
        biased;
        signal_error = signals.next() => signal_error,
        result = &mut work => return result,
    };
    sender.send_replace(true);
    tokio::select! {
        biased;
        second_signal = signals.next() => Err(second_signal),
        // Report the signal, whatever the result of the work.
        _ = tokio::time::timeout(CLEANUP_TIMEOUT, work) => Err(signal_error),
    }
}

/// Tells a command that a termination signal has arrived.
#[derive(Clone, Debug)]
pub(crate) struct Stop(watch::Receiver<bool>);

impl Stop {
    /// Fails if a signal has arrived.
    pub(crate) fn check(&self) -> Result<()> {
        if *self.0.borrow() { Err(interrupted_error()) } else { Ok(()) }
    }

    /// Runs `work` until it completes or a signal arrives.
    pub(crate) async fn unless_signalled<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut receiver = self.0.clone();
        tokio::select! {
            biased;
            Ok(_) = receiver.wait_for(|is_signalled| *is_signalled) => Err(interrupted_error()),
            result = work => result,
        }
    }
}

fn interrupted_error() -> anyhow::Error {
    Exit::Interrupted.because("interrupted")
}
