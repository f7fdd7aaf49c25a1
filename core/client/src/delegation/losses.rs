//! What a mount does after it had to discard acknowledged changes.
//!
//! The cluster must hold a prefix of the host's operations. A later change anywhere in the mount may depend
//! on a lost one: a job's completion marker, or the deletion of a file whose copy was lost. So every change
//! and every sync fails until an operator acknowledges the loss.

use cairn_core_types::error::{ClientError, MasterError};

use super::unsent::Loss;

#[derive(Debug, Default)]
pub(super) struct Losses {
    is_fenced: bool,
    /// Waits for the mount to save its data and to stop programs that have the files open.
    unreported: Option<Loss>,
    pub(super) count: u64,
}

/// The same error as for an expired lock, which the mount reports as `ESTALE`.
pub(super) fn loss_error() -> ClientError {
    let path = "a delegation with unsent changes".into();
    ClientError::Master(MasterError::Taken { path, term: 0 })
}

impl Losses {
    pub(super) fn add(&mut self, loss: Loss) {
        self.is_fenced = true;
        self.unreported = Some(loss);
        self.count += 1;
    }

    pub(super) fn report(&mut self) -> Option<Loss> {
        self.unreported.take()
    }

    /// Fails while a loss is not acknowledged.
    pub(super) fn check(&self) -> Result<(), ClientError> {
        if self.is_fenced { Err(loss_error()) } else { Ok(()) }
    }

    /// Allows changes again. A loss that the mount has not seen yet cannot be the one that the operator
    /// means.
    pub(super) fn acknowledge(&mut self) -> Result<(), ClientError> {
        self.is_fenced = self.unreported.is_some();
        self.check()
    }
}
