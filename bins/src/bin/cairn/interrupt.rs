//! Handling of SIGINT, SIGTERM and SIGHUP. Most commands are cancelled by dropping their future. A command
//! that must clean up is notified through [`Stop`] instead.

use std::pin::pin;
use std::time::Duration;

use anyhow::Result;
use cairn_common::exit::{Exit, exit_of};
use rustix::process::{Signal as Number, getpid, kill_process};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Time limit for cleanup after a failure or a signal.
pub(crate) const GRACE: Duration = Duration::from_secs(3);
/// Time from a signal until the process is forced to exit.
const EXIT_TIMEOUT: Duration = GRACE.saturating_add(Duration::from_secs(1));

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
                let _ = kill_process(getpid(), Number::TERM);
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
        let end = signals.next().await;
        tokio::time::sleep(EXIT_TIMEOUT).await;
        exit_of(&end).now();
    });
    Ok(())
}

/// Handles SIGXFSZ, so that exceeding the file size limit fails the write, and cleanup runs, instead of
/// killing the process.
pub(crate) fn handle_file_size_signal() -> Result<()> {
    // Installing the handler is enough; the stream is not needed.
    drop(signal(SignalKind::from_raw(Number::XFSZ.as_raw()))?);
    Ok(())
}

/// Runs `work`, and drops it on a signal, which also removes its child processes and temporary files.
pub(crate) async fn dropped(work: impl Future<Output = Result<()>>) -> Result<()> {
    let mut signals = Signals::new()?;
    tokio::select! {
        biased;
        end = signals.next() => Err(end),
        result = work => result,
    }
}

/// Runs `work`, and notifies it of a signal. It then has [`GRACE`] to finish. A second signal ends it at
/// once.
pub(crate) async fn told<F>(work: impl FnOnce(Stop) -> F) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    let mut signals = Signals::new()?;
    let (tell, stop) = watch::channel(false);
    let mut work = pin!(work(Stop(stop)));
    let end = tokio::select! {
        biased;
        end = signals.next() => end,
        result = &mut work => return result,
    };
    tell.send_replace(true);
    tokio::select! {
        biased;
        again = signals.next() => Err(again),
        // Report the signal, whatever the result of the work.
        _ = tokio::time::timeout(GRACE, work) => Err(end),
    }
}

/// Tells a command that a termination signal has arrived.
#[derive(Clone, Debug)]
pub(crate) struct Stop(watch::Receiver<bool>);

impl Stop {
    /// Fails if a signal has arrived.
    pub(crate) fn check(&self) -> Result<()> {
        if *self.0.borrow() { Err(stopped()) } else { Ok(()) }
    }

    /// Runs `work` until it completes or a signal arrives.
    pub(crate) async fn or<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut told = self.0.clone();
        tokio::select! {
            biased;
            Ok(_) = told.wait_for(|told| *told) => Err(stopped()),
            result = work => result,
        }
    }
}

fn stopped() -> anyhow::Error {
    Exit::Interrupted.because("interrupted")
}
