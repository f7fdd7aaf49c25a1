//! Defers SIGINT and SIGTERM, so that an interrupted sweep can report its results.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::low_level::emulate_default_handler;

/// The number of the signal that was received, or 0.
pub(crate) struct Interrupt(Arc<AtomicUsize>);

impl Interrupt {
    /// Installs the handlers. A second SIGINT ends the process at once. A second SIGTERM does not, because
    /// `timeout` sends it twice.
    pub(crate) fn install() -> io::Result<Interrupt> {
        let is_repeated = Arc::new(AtomicBool::new(false));
        flag::register_conditional_default(SIGINT, is_repeated.clone())?;
        flag::register(SIGINT, is_repeated)?;
        let received = Arc::new(AtomicUsize::new(0));
        for signal in [SIGINT, SIGTERM] {
            flag::register_usize(signal, received.clone(), signal as usize)?;
        }
        Ok(Interrupt(received))
    }

    pub(crate) fn is_received(&self) -> bool {
        self.0.load(Ordering::Relaxed) != 0
    }

    /// Ends the process by the signal that it received, if any, so that a calling shell script stops too.
    pub(crate) fn raise_again(&self) -> io::Result<()> {
        match self.0.load(Ordering::Relaxed) {
            0 => Ok(()),
            signal => emulate_default_handler(signal as i32),
        }
    }
}
