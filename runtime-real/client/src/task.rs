//! The task that runs a client's state machine. A mount's write-back queue is part of that state machine, and
//! must outlive a panic.

use std::panic::{AssertUnwindSafe, catch_unwind};

use cairn_core_client::Client;
use cairn_core_client::delegation::QueueReport;
use cairn_core_types::driver::drive;
use cairn_node::environment::Node;
use tokio::sync::oneshot;

/// A client that hands over its write-back queue when it ends.
struct Running {
    client: Client,
    heir: Option<oneshot::Sender<QueueReport>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        // A second panic must not abort the process.
        if let Ok(Some(queue)) = catch_unwind(AssertUnwindSafe(|| self.client.write_back_queue()))
            && let Some(heir) = self.heir.take()
        {
            let _ = heir.send(queue);
        }
    }
}

/// Spawns the task, and returns the receiver of its queue. It needs no supervision: once it has ended, every
/// call fails with `Closed`.
pub(crate) fn spawn(client: Client, mut node: Node<Client>) -> oneshot::Receiver<QueueReport> {
    let (heir, queue) = oneshot::channel();
    tokio::spawn(async move {
        let mut running = Running { client, heir: Some(heir) };
        drive(&mut running.client, &mut node).await;
    });
    queue
}
