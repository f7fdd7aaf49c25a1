//! Ends the calls of programs that are killed while they wait for the cluster.

use std::collections::HashMap;
use std::sync::Mutex;

use cairn_client::Cluster;
use fuser::RequestId;
use tokio::sync::oneshot;

use crate::fuse::waiting::{SIGNAL_POLL_INTERVAL, until_masters_are_silent};
use crate::{locked, process};

/// The origin of a call.
#[derive(Clone, Copy)]
pub(super) struct Program {
    pub(super) request: RequestId,
    pub(super) thread: u32,
}

/// The waiting calls of programs in other PID namespaces, by request.
#[derive(Default)]
pub(super) struct Signals(Mutex<HashMap<u64, oneshot::Sender<()>>>);

impl Signals {
    pub(super) fn on_interrupt(&self, request: RequestId) {
        locked(&self.0).remove(&request.0);
    }

    /// Returns when a fatal signal is pending. The first poll must precede the reading of the next request.
    pub(super) async fn until_killed(&self, program: Program, cluster: &Cluster) {
        if process::is_visible(program.thread) {
            loop {
                tokio::time::sleep(SIGNAL_POLL_INTERVAL).await;
                if process::is_dying(program.thread) {
                    return;
                }
            }
        }
        let (sender, interrupted) = oneshot::channel();
        {
            let mut calls = locked(&self.0);
            calls.retain(|_, call| !call.is_closed());
            calls.insert(program.request.0, sender);
        }
        let _ = interrupted.await;
        until_masters_are_silent(cluster).await;
    }
}
