//! Shows losses of accepted data to the kernel, and to an operator through an extended attribute.

use std::ffi::OsStr;
use std::sync::Arc;
use std::time::Duration;

use cairn_core_mount::ROOT;
use fuser::asynchronous::{RequestContext, Result};
use fuser::{Errno, INodeNo};

use super::FileSystem;
use super::errno::errno;
use super::requests::caller_of;
use crate::rescuer::Rescuer;
use crate::{Ended, LOSS_ATTRIBUTE};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn is_loss_attribute(number: INodeNo, name: &OsStr) -> bool {
    number.0 == ROOT && name == LOSS_ATTRIBUTE
}

impl FileSystem {
    /// Saves lost data until the mount ends, and keeps the kernel from serving it from the page cache.
    pub(crate) async fn watch_losses(self: Arc<Self>, mut ended: Ended) {
        while tokio::time::timeout(POLL_INTERVAL, ended.wait_for(Option::is_some)).await.is_err() {
            self.rescuer.save_losses().await;
            self.rescuer.take_spoiled().into_iter().for_each(|number| self.invalidate_in_background(number));
        }
    }

    /// The loss concerns all users of a shared mount, so only root and the user who mounted it may see or
    /// acknowledge it.
    fn rescuer_for(&self, context: &RequestContext) -> Result<&Rescuer> {
        if !caller_of(context)
            .is_some_and(|caller| [0, rustix::process::geteuid().as_raw()].contains(&caller.uid))
        {
            return Err(Errno::EPERM);
        }
        Ok(&self.rescuer)
    }

    pub(super) async fn describe_loss(&self, context: &RequestContext) -> Result<Vec<u8>> {
        self.rescuer_for(context)?.describe_losses().await.map(String::into_bytes).ok_or(Errno::ENODATA)
    }

    pub(super) async fn acknowledge_loss(&self, context: &RequestContext) -> Result<()> {
        self.rescuer_for(context)?.acknowledge().await.map_err(|error| errno(&error))
    }

    /// Fails while a loss of the write-back queue is not acknowledged.
    pub(super) fn check_fence(&self) -> Result<()> {
        if self.rescuer.is_fenced() { Err(Errno::ESTALE) } else { Ok(()) }
    }
}
