//! The extended attribute through which an operator reads and acknowledges a loss of write-back changes.

use std::ffi::OsStr;

use cairn_core::mount::ROOT;
use fuser::asynchronous::{RequestContext, Result};
use fuser::{Errno, INodeNo};

use super::Kernel;
use super::errno::errno;
use crate::LOSS_ATTRIBUTE;
use crate::write_back::WriteBack;

pub(super) fn is_loss_attribute(number: INodeNo, name: &OsStr) -> bool {
    number.0 == ROOT && name == LOSS_ATTRIBUTE
}

impl Kernel {
    /// The loss concerns all users of a shared mount, so only root and the user who mounted it may see or acknowledge it.
    fn write_back_for(&self, context: &RequestContext) -> Result<&WriteBack> {
        if !context.uid().is_some_and(|uid| uid == 0 || uid == rustix::process::geteuid().as_raw()) {
            return Err(Errno::EPERM);
        }
        self.write_back.as_deref().ok_or(Errno::ENODATA)
    }

    pub(super) async fn describe_loss(&self, context: &RequestContext) -> Result<Vec<u8>> {
        self.write_back_for(context)?.loss().await.map(String::into_bytes).ok_or(Errno::ENODATA)
    }

    pub(super) async fn acknowledge_loss(&self, context: &RequestContext) -> Result<()> {
        self.write_back_for(context)?.acknowledge().await.map_err(|error| errno(&error))
    }

    /// Fails while a loss is not acknowledged.
    pub(super) fn check_fence(&self) -> Result<()> {
        if self.write_back.as_deref().is_some_and(WriteBack::is_fenced) { Err(Errno::ESTALE) } else { Ok(()) }
    }
}
