//! SIGINT, SIGTERM and SIGHUP. Most commands end by being dropped; one that has something to put in order first is told.

use std::pin::pin;
use std::time::Duration;

use anyhow::Result;
use cairn_common::exit::{Exit, exit_of};
use rustix::process::{Signal as Number, getpid, kill_process};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// How long anything that is put in order after a failure or a signal may take.
pub(crate) const GRACE: Duration = Duration::from_secs(3);
/// How long a command may take to end after a signal, all in all.
const PATIENCE: Duration = GRACE.saturating_add(Duration::from_secs(1));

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

/// SIGHUP, unless this process was started to survive it, as `nohup` does.
fn hang_up() -> Result<Option<Signal>> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    let hang_up = SignalKind::hangup();
    Ok(if ignored & 1 << (hang_up.as_raw_value() - 1) == 0 { Some(signal(hang_up)?) } else { None })
}

/// Has SIGHUP do what SIGTERM does, for commands that listen to that one by themselves.
pub(crate) fn terminate_when_hung_up() -> Result<()> {
    if let Some(mut hang_up) = hang_up()? {
        tokio::spawn(async move {
            while hang_up.recv().await.is_some() {
                // A process may always do this to itself.
                let _ = kill_process(getpid(), Number::TERM);
            }
        });
    }
    Ok(())
}

/// Ends the process some time after a signal, if it has not ended: whatever else looks at signals may be held up by somebody,
/// such as a reader of its output who does not read.
pub(crate) fn insist() -> Result<()> {
    let mut signals = Signals::new()?;
    tokio::spawn(async move {
        let end = signals.next().await;
        tokio::time::sleep(PATIENCE).await;
        exit_of(&end).now();
    });
    Ok(())
}

/// Turns the death that a limit on the size of files brings into an error of the write, after which things are put in order.
pub(crate) fn outlive_size_limit() -> Result<()> {
    // A handler is enough; nobody needs to hear of it.
    drop(signal(SignalKind::from_raw(Number::XFSZ.as_raw()))?);
    Ok(())
}

/// A signal ends `work` by dropping it, so that its processes and temporary files go too.
pub(crate) async fn dropped(work: impl Future<Output = Result<()>>) -> Result<()> {
    let mut signals = Signals::new()?;
    tokio::select! {
        biased;
        end = signals.next() => Err(end),
        result = work => result,
    }
}

/// A signal tells `work`, which then has [`GRACE`] to end by itself. A second signal does not wait for that.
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
        // How it ended does not matter any more: the signal is the reason.
        _ = tokio::time::timeout(GRACE, work) => Err(end),
    }
}

/// Whether a command was told to end.
#[derive(Clone, Debug)]
pub(crate) struct Stop(watch::Receiver<bool>);

impl Stop {
    /// Fails once it was.
    pub(crate) fn check(&self) -> Result<()> {
        if *self.0.borrow() { Err(stopped()) } else { Ok(()) }
    }

    /// Runs `work` until it ends or the command is told to.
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
