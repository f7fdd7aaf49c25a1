//! The plugin's side of the keeper's protocol: makes whichever keeper is running hold the plugin's
//! connections.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use cairn_mount::Connection;
use tokio::sync::watch;

use super::channel::Channel;
use super::{DROP, HOLD, Message, SOCKET, parse};
use crate::mounts::StateDir;

const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// What the keeper should hold.
#[derive(Debug, Default)]
struct DesiredState {
    /// Each connection, and the version at which it was set.
    connections: BTreeMap<String, (u64, Arc<Connection>)>,
    version: u64,
}

/// The version of each descriptor that the keeper has, or `None` for one from an earlier plugin.
type Held = BTreeMap<String, Option<u64>>;

#[derive(Debug)]
pub(crate) struct Link {
    desired: watch::Sender<DesiredState>,
    /// The version that the keeper has confirmed, or `None` while there is no keeper.
    confirmed: watch::Receiver<Option<u64>>,
}

impl Link {
    /// Takes over the connections of a running keeper. It drops those that are not passed to [`Link::hold`]
    /// again before the returned future is spawned.
    pub(crate) async fn open(
        directory: Arc<StateDir>,
    ) -> (Link, BTreeMap<String, Connection>, impl Future<Output = ()> + Send + 'static) {
        let mut inherited = BTreeMap::new();
        let first = connect(&directory, |name, connection| drop(inherited.insert(name, connection))).await;
        if let Err(error) = &first {
            tracing::warn!("no keeper is running ({error}); until one is, mounts end with this process");
        }
        let (desired, mut changes) = watch::channel(DesiredState::default());
        let (confirm, confirmed) = watch::channel(first.is_ok().then_some(0));
        let maintain = async move {
            let mut keeper = first;
            while changes.has_changed().is_ok() {
                if let Ok((channel, held)) = keeper {
                    let Err(error) = sync_keeper(&channel, held, &mut changes, &confirm).await else {
                        return;
                    };
                    tracing::warn!(
                        "lost the keeper ({error}); until it is back, mounts end with this process"
                    );
                    confirm.send_replace(None);
                }
                tokio::time::sleep(RECONNECT_INTERVAL).await;
                keeper = connect(&directory, |_, _| ()).await;
            }
        };
        (Link { desired, confirmed }, inherited, maintain)
    }

    /// Sets, replaces or removes a connection.
    pub(crate) fn hold(&self, name: &str, connection: Option<Arc<Connection>>) {
        self.desired.send_modify(|desired| {
            desired.version += 1;
            match connection {
                Some(connection) => {
                    desired.connections.insert(name.to_owned(), (desired.version, connection))
                }
                None => desired.connections.remove(name),
            };
        });
    }

    /// Waits until a keeper has all changes so far, and returns whether one has. Unless `awaits_keeper` is
    /// set, gives up at once if none is running.
    pub(crate) async fn sync(&self, timeout: Duration, awaits_keeper: bool) -> bool {
        let version = Some(self.desired.borrow().version);
        let mut confirmed = self.confirmed.clone();
        let settled =
            confirmed.wait_for(|confirmed| *confirmed >= version || confirmed.is_none() && !awaits_keeper);
        matches!(tokio::time::timeout(timeout, settled).await, Ok(Ok(confirmed)) if confirmed.is_some())
    }
}

/// Connects, and passes the connections in the keeper's greeting to `on_inherited`.
async fn connect(
    directory: &StateDir,
    mut on_inherited: impl FnMut(String, Connection),
) -> io::Result<(Channel, Held)> {
    let keeper = Channel::connect(&directory.socket(SOCKET))?;
    let mut held = Held::new();
    while let Message::Hold(name, descriptor) = next(&keeper).await? {
        held.insert(name.clone(), None);
        on_inherited(name, descriptor.into());
    }
    Ok((keeper, held))
}

async fn next(keeper: &Channel) -> io::Result<Message> {
    let (message, descriptors) = keeper.receive().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    parse(&message, descriptors)
}

/// Sends all changes to a keeper, until it fails or the link is dropped.
async fn sync_keeper(
    keeper: &Channel,
    mut held: Held,
    changes: &mut watch::Receiver<DesiredState>,
    confirm: &watch::Sender<Option<u64>>,
) -> io::Result<()> {
    let mut is_first = true;
    loop {
        let (version, connections) = {
            let desired = changes.borrow_and_update();
            (desired.version, desired.connections.clone())
        };
        for name in held.keys().filter(|name| !connections.contains_key(*name)) {
            keeper.send(format!("{DROP}{name}").as_bytes(), &[]).await?;
            next(keeper).await?;
        }
        for (name, (version, connection)) in &connections {
            if held.get(name) != Some(&Some(*version)) {
                keeper.send(format!("{HOLD}{name}").as_bytes(), &[connection.as_fd()]).await?;
                next(keeper).await?;
            }
        }
        held = connections.into_iter().map(|(name, (version, _))| (name, Some(version))).collect();
        confirm.send_replace(Some(version));
        if std::mem::take(&mut is_first) {
            tracing::info!("the keeper holds {} mounts", held.len());
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return Ok(()) },
            unexpected = next(keeper) => drop(unexpected?),
        }
    }
}
