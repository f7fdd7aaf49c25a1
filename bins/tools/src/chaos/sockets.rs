//! Creates sockets in another network namespace. A socket stays in the namespace of the thread that created
//! it, so one dedicated thread enters the namespace and creates them on request.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::mpsc;

use anyhow::{Context, Result};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::net::TcpSocket;
use tokio::sync::oneshot;

/// An address to bind, and the channel on which to return the socket.
type SocketRequest = (Ipv4Addr, oneshot::Sender<io::Result<TcpSocket>>);

/// A handle to the thread, which exits when the handle is dropped.
#[derive(Debug)]
pub(super) struct Sockets {
    requests: mpsc::Sender<SocketRequest>,
}

impl Sockets {
    /// Starts the thread in the namespace that is mounted at `path`.
    pub(super) fn within(path: &Path) -> Result<Sockets> {
        let namespace = File::open(path).with_context(|| path.display().to_string())?;
        let (requests, incoming) = mpsc::channel::<SocketRequest>();
        let (entered_sender, entered_receiver) = mpsc::channel();
        std::thread::Builder::new().name("sockets".into()).spawn(move || {
            let entered = move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network));
            let is_inside = entered.is_ok();
            // The caller may be gone.
            let _ = entered_sender.send(entered);
            if is_inside {
                for (address, reply) in incoming {
                    let _ = reply.send(bound(address));
                }
            }
        })?;
        entered_receiver.recv().context("the socket thread exited")?.context("entering a namespace")?;
        Ok(Sockets { requests })
    }

    /// Returns a TCP socket that is bound to a free port of `address`.
    pub(super) async fn bound(&self, address: Ipv4Addr) -> io::Result<TcpSocket> {
        let (reply, response) = oneshot::channel();
        self.requests.send((address, reply)).map_err(io::Error::other)?;
        response.await.map_err(io::Error::other)?
    }
}

fn bound(address: Ipv4Addr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from((address, 0)))?;
    Ok(socket)
}
