//! The keeper: a process that holds a descriptor of each of the node's FUSE connections, so that the mounts
//! survive while the node plugin restarts. See `docs/internals/mount-handover.md`.
//!
//! A keeper runs with plugins of many releases, so its protocol never changes. Each message is one packet:
//!
//! - `hold NAME`, with one descriptor, which replaces any earlier one of that name;
//! - `drop NAME`;
//! - `ok`.
//!
//! The keeper greets a plugin with a `hold` for each of its descriptors, and then `ok`. It answers each of
//! the plugin's messages with `ok`.

pub(crate) mod channel;
pub(crate) mod link;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use crate::mounts::{DEFAULT_STATE_DIR, StateDir};
use channel::{Channel, Listener};

const SOCKET: &str = "keeper.sock";
const HOLD: &str = "hold ";
const DROP: &str = "drop ";
const OK: &[u8] = b"ok";

/// The flags of the subcommand.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The directory on the node that the keeper shares with the node plugin.
    #[arg(long, value_name = "DIR", default_value = DEFAULT_STATE_DIR)]
    pub state_dir: PathBuf,
    /// How long to hold the connections without a plugin. Calls to the volumes wait for that long, then fail.
    #[arg(long, value_name = "SECONDS", default_value_t = 120, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub patience: u64,
}

type Held = BTreeMap<String, OwnedFd>;

/// Runs the subcommand.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let state_path = || args.state_dir.display().to_string();
    let directory = StateDir::open(&args.state_dir).with_context(state_path)?;
    let _lock = tokio::select! {
        lock = directory.lock("keeper") => lock.with_context(state_path)?,
        _ = terminate.recv() => return Ok(()),
    };
    let listener = Listener::bind(&directory.socket(SOCKET)).with_context(state_path)?;
    tracing::info!("the keeper is listening in {}", state_path());
    Ok(keep(&listener, Duration::from_secs(args.patience), &mut terminate).await?)
}

async fn keep(listener: &Listener, plugin_timeout: Duration, terminate: &mut Signal) -> io::Result<()> {
    let mut held = Held::new();
    let mut is_stopping = false;
    let mut deadline = Instant::now() + plugin_timeout;
    // While no plugin has the descriptors, exiting would end the mounts.
    while !(is_stopping && held.is_empty()) {
        let plugin = tokio::select! {
            plugin = listener.accept() => plugin?,
            _ = terminate.recv() => {
                is_stopping = true;
                continue;
            }
            () = sleep_until(deadline), if !held.is_empty() => {
                tracing::error!("no node plugin for {plugin_timeout:?}; ending {} mounts, whose pods must restart", held.len());
                held.clear();
                continue;
            }
        };
        if greet(&plugin, &held).await.is_err() {
            continue;
        }
        if is_stopping {
            break;
        }
        tracing::info!("a node plugin has connected, and received {} mounts", held.len());
        tokio::select! {
            biased;
            served = serve(&plugin, &mut held) => served.unwrap_or_else(|error| tracing::warn!("node plugin: {error}")),
            _ = terminate.recv() => break,
        }
        tracing::info!("the node plugin has gone; holding {} mounts", held.len());
        deadline = Instant::now() + plugin_timeout;
    }
    Ok(())
}

async fn greet(plugin: &Channel, held: &Held) -> io::Result<()> {
    for (name, descriptor) in held {
        plugin.send(format!("{HOLD}{name}").as_bytes(), &[descriptor.as_fd()]).await?;
    }
    plugin.send(OK, &[]).await
}

async fn serve(plugin: &Channel, held: &mut Held) -> io::Result<()> {
    while let Some((message, descriptors)) = plugin.receive().await? {
        match parse(&message, descriptors)? {
            Message::Hold(name, descriptor) => {
                held.insert(name, descriptor);
            }
            Message::Drop(name) => {
                held.remove(&name);
            }
            Message::Ok => {}
        }
        plugin.send(OK, &[]).await?;
    }
    Ok(())
}

#[derive(Debug)]
enum Message {
    Hold(String, OwnedFd),
    Drop(String),
    Ok,
}

fn parse(message: &[u8], mut descriptors: Vec<OwnedFd>) -> io::Result<Message> {
    let name = |verb| Some(str::from_utf8(message).ok()?.strip_prefix(verb)?.to_owned());
    match (name(HOLD), name(DROP), descriptors.pop(), descriptors.is_empty()) {
        (Some(name), _, Some(descriptor), true) => Ok(Message::Hold(name, descriptor)),
        (_, Some(name), None, _) => Ok(Message::Drop(name)),
        (_, _, None, _) if message == OK => Ok(Message::Ok),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the message is not part of the keeper's protocol",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_three_messages_are_accepted_each_with_its_descriptors() {
        let descriptors = |count| (0..count).map(|_| tempfile::tempfile().unwrap().into()).collect();
        let messages: [(&[u8], Option<usize>); 7] = [
            (b"hold a", Some(1)),
            (b"drop a", Some(0)),
            (b"ok", Some(0)),
            (b"hold", None),
            (b"hold \xff", None),
            (b"ok ", None),
            (b"", None),
        ];
        for (message, needed) in messages {
            for count in 0..3 {
                assert_eq!(parse(message, descriptors(count)).is_ok(), needed == Some(count), "{message:?}");
            }
        }
    }
}
