//! The transport between the participants: either loopback, where the kernel cannot tell them apart, or a
//! virtual switch with one link per participant.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use tokio::net::{TcpListener, TcpStream};

use super::participant::{Participant, owner};
use super::switch::{Switch, host_address, proxy_address};
use crate::daemon::Daemon;

/// A master's port in its own namespace. It must stay the same across restarts.
const MASTER_PORT: u16 = 7400;
/// The listen backlog of a proxy.
const BACKLOG: u32 = 1024;

/// The transport of a chaos run.
#[derive(Debug)]
pub(super) enum Transport {
    Loopback,
    Switch(Switch),
}

impl Transport {
    /// Returns the name used by `--network` and in the report.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Transport::Loopback => "proxies",
            Transport::Switch(_) => "namespaces",
        }
    }

    /// Configures the daemon of `participant` to run in that participant's namespace.
    pub(super) fn place_in_namespace(&self, participant: Participant, daemon: Daemon) -> Result<Daemon> {
        let Transport::Switch(switch) = self else { return Ok(daemon) };
        let port = if matches!(participant, Participant::Master(_)) { MASTER_PORT } else { 0 };
        Ok(daemon
            .launched_by(switch.launcher(participant)?)?
            .with_option("--listen", &format!("{}:{port}", host_address(participant)))
            // The network is private to this run.
            .with_flag("--insecure-any-interface"))
    }

    /// Binds the listener for the proxy of `participant`.
    pub(super) async fn listener(&self, participant: Participant) -> std::io::Result<TcpListener> {
        match self {
            Transport::Loopback => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
            Transport::Switch(switch) => {
                switch.sockets().bound(proxy_address(participant)).await?.listen(BACKLOG)
            }
        }
    }

    /// Connects a proxy with `target` on behalf of `participant`.
    pub(super) async fn dial(
        &self,
        participant: Participant,
        target: SocketAddr,
    ) -> std::io::Result<TcpStream> {
        match self {
            Transport::Loopback => TcpStream::connect(target).await,
            Transport::Switch(switch) => {
                switch.sockets().bound(proxy_address(participant)).await?.connect(target).await
            }
        }
    }

    /// Identifies the participant that opened a connection to a proxy: by its address, or by which of
    /// `processes` owns the socket.
    pub(super) async fn sender(
        &self,
        peer: SocketAddr,
        local: SocketAddr,
        processes: Vec<(Participant, u32)>,
    ) -> Option<Participant> {
        match self {
            Transport::Switch(switch) => switch.participant_at(peer.ip()),
            Transport::Loopback => {
                // Scanning `/proc` takes milliseconds, so keep it off the async worker threads.
                tokio::task::spawn_blocking(move || owner(peer, local, &processes)).await.ok()?
            }
        }
    }
}
