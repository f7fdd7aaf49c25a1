//! A connection to a cluster: one client machine on a task of its own, shared by all clones.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::client::clean::{self, Cleaned};
use cairn_core::client::{Caller, Client, ClientRequest, ClientResponse, ClientSetup};
use cairn_core::config::ClientConfig;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::Address;
use cairn_core::message::{FileStatus, Identity, MasterReply, MasterRequest};

use cairn_settings::{ClientOptions, ConfigError};

use super::{File, FileReader, OpenAppend, OpenEdit, Result, identity, membership, writer::CreateFile};
use crate::edit::Recent;
use cairn_node::connection::Budget;
use cairn_node::entropy::random_u64;
use cairn_node::environment::{self, Node};
use cairn_node::mailbox::Mailbox;
use cairn_node::membership::Membership;
use cairn_node::silence::Silence;

/// A cluster, ready to be used. Clones share one client and its connections; they close when the last clone and the last
/// open file are gone.
#[derive(Clone, Debug)]
pub struct Cluster {
    client: Arc<Handle>,
    /// As whom, if not as the one who connected.
    identity: Option<Arc<Identity>>,
}

#[derive(Debug)]
struct Handle {
    mailbox: Mailbox<Client>,
    config: ClientConfig,
    /// Why no master can be asked, if none can have the addresses that were given.
    refused: Option<String>,
    silence: Silence,
    waits: Arc<Mutex<Option<String>>>,
    identity: Identity,
    recent: Mutex<Recent>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.mailbox.stop();
    }
}

/// Settings of a [`Cluster`] to be. From [`Cluster::builder`].
#[derive(Clone, Debug)]
pub struct ClusterBuilder {
    options: ClientOptions,
    identity: Option<Identity>,
    membership: Option<Membership>,
}

impl ClusterBuilder {
    /// Replaces all settings.
    pub fn options(mut self, options: ClientOptions) -> ClusterBuilder {
        self.options = options;
        self
    }

    /// The masters, each `host:port`.
    pub fn masters<S: Into<String>>(mut self, masters: impl IntoIterator<Item = S>) -> ClusterBuilder {
        self.options.masters = masters.into_iter().map(Into::into).collect();
        self
    }

    /// As whom; otherwise the user of this process.
    pub fn identity(mut self, identity: Identity) -> ClusterBuilder {
        self.identity = Some(identity);
        self
    }

    /// What it proves to masters, whatever the settings say.
    #[doc(hidden)]
    pub fn known_as(mut self, membership: Membership) -> ClusterBuilder {
        self.membership = Some(membership);
        self
    }

    /// The machine's settings: timeouts, windows, defaults of new files.
    pub fn tuning(mut self, tuning: ClientConfig) -> ClusterBuilder {
        self.options.tuning = tuning;
        self
    }

    /// After so long without progress an operation ends with [`ClientError::Timeout`]; otherwise after a minute.
    pub fn timeout(mut self, limit: Duration) -> ClusterBuilder {
        self.options.tuning.operation_deadline_ms =
            u64::try_from(limit.as_millis()).unwrap_or(u64::MAX).max(1);
        self
    }

    /// Names and attributes may be so old, and then masters answer that don't lead. While none leads they may be older, which
    /// [`Cluster::oldest_answer`] tells, and files can still be read. What this client has changed itself it sees. Decide on no deletion by
    /// such answers: use another client for that.
    pub fn stale(mut self, age: Duration) -> ClusterBuilder {
        self.options.tuning.stale_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX).min(u64::MAX - 1);
        self
    }

    /// Starts the client. Connections are made by the first operation that needs them: [`Cluster::ping`] tells whether they can be. If the
    /// address of a master can't be one, all operations say so.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn connect(self) -> Cluster {
        let options = self.options;
        let refused = match options.validate() {
            Err(error @ ConfigError::Value { key: "masters", .. }) => Some(error.to_string()),
            _ => None,
        };
        let membership = self.membership.unwrap_or_else(|| membership::of(&options));
        let identity = self.identity.unwrap_or_else(|| identity::of(&options, &membership));
        let setup = ClientSetup {
            config: options.tuning.clone(),
            seed: random_u64(),
            identity: identity.clone(),
            masters: options.masters.iter().map(|master| Address::new(master)).collect(),
        };
        let node = Node::new("client".into(), Budget::unlimited(), membership);
        let (mailbox, silence) = (node.mailbox.clone(), node.silence());
        let waits: Arc<Mutex<Option<String>>> = Arc::default();
        let told = waits.clone();
        let node = node.telling(move |text| {
            *told.lock().unwrap_or_else(PoisonError::into_inner) = Some(text.to_owned());
        });
        // Its end shows in the mailbox: a client machine that halted answers every later call with `Closed`.
        drop(environment::run(Client::new(setup).with_adder(cairn_node::sum::quickest()), node));
        let (config, recent) = (options.tuning, Mutex::default());
        Cluster {
            client: Arc::new(Handle { mailbox, config, refused, silence, waits, identity, recent }),
            identity: None,
        }
    }
}

fn found(identity: Option<&Path>, masters: &str) -> std::result::Result<ClusterBuilder, ConfigError> {
    let mut options = membership::options(identity)?;
    options.name_masters(&masters.split(',').map(str::to_owned).collect::<Vec<_>>());
    Ok(Cluster::builder().options(options))
}

impl Cluster {
    /// A client of the cluster with these masters, each `host:port`, with default settings and as the user of this process.
    ///
    /// Connections are made by the first operation that needs them.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn connect<S: Into<String>>(masters: impl IntoIterator<Item = S>) -> Cluster {
        Cluster::builder().masters(masters).connect()
    }

    /// The cluster that the `cairn` command of this account uses, with the same settings: its masters are those of `$CAIRN_MASTER`, else of the
    /// settings file, else of the cluster that was joined. `$CAIRN_IDENTITY` names what proves who it is, else it is what `cairn join` wrote.
    ///
    /// # Errors
    /// What is wrong with the settings file.
    pub fn find() -> std::result::Result<ClusterBuilder, ConfigError> {
        let identity = std::env::var_os("CAIRN_IDENTITY").map(PathBuf::from);
        found(identity.as_deref(), &std::env::var("CAIRN_MASTER").unwrap_or_default())
    }

    /// A client with other settings.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder { options: ClientOptions::default(), identity: None, membership: None }
    }

    /// The same cluster, over the same connections, for somebody else: what is asked, opened and created through it is theirs. For
    /// gateways and services that act for many users.
    pub fn with_identity(&self, identity: Identity) -> Cluster {
        Cluster { client: self.client.clone(), identity: Some(Arc::new(identity)) }
    }

    /// As whom this asks.
    pub fn identity(&self) -> Identity {
        self.identity
            .as_ref()
            .map_or_else(|| self.client.identity.clone(), |identity| Identity::clone(identity))
    }

    /// Opens a file that was looked at for changes, whatever its path leads to by now.
    pub async fn edit_found(&self, status: FileStatus) -> Result<File> {
        File::open(self.clone(), status, self.tuning().quorum).await
    }

    /// Starts a new file; await the result for its [`FileWriter`](super::FileWriter).
    pub fn create(&self, path: impl Into<String>) -> CreateFile {
        CreateFile { options: self.options(path.into()), replace: false }
    }

    /// Opens a file for appends, by any number of writers at once; await the result for its [`FileAppender`](super::FileAppender).
    pub fn append(&self, path: impl Into<String>) -> OpenAppend {
        OpenAppend { options: self.options(path.into()), create: true, exclusive: false }
    }

    /// Opens a file for changes anywhere in it; await the result for its [`File`](super::File).
    pub fn edit(&self, path: impl Into<String>) -> OpenEdit {
        OpenEdit { options: self.options(path.into()), create: false }
    }

    /// Opens a file for reading. What is read is the file of this moment, even if it is moved, replaced or deleted meanwhile, for as
    /// long as the trash keeps it.
    pub async fn open(&self, path: impl Into<String>) -> Result<FileReader> {
        let open = |mut paths: Vec<String>| self.call(ClientRequest::Open { path: paths.remove(0) });
        Ok(FileReader::new(self.clone(), self.through_links(vec![path.into()], open).await?))
    }

    /// Writes files together that consist of many small parts, so that they are read as fast as others. `keep` as in [`Cluster::clean`]. No file
    /// changes. Root only; the master that leads does it by itself.
    pub async fn gather(&self, keep: bool) -> Result<Cleaned> {
        let (mut gathered, mut from) = (Cleaned::default(), None);
        while let Some(next) = clean::gather(self, from, 0, keep, &mut gathered).await? {
            from = Some(next);
        }
        Ok(gathered)
    }

    /// The settings in use.
    pub fn tuning(&self) -> &ClientConfig {
        &self.client.config
    }

    /// Asks the master itself, retrying until it answers: for what has no method of its own.
    pub async fn master(&self, request: MasterRequest) -> Result<MasterReply> {
        match self.call(ClientRequest::Master(request)).await? {
            ClientResponse::Master(reply) => Ok(reply),
            other => unreachable!("{other:?} in answer to a master request"),
        }
    }

    /// How old the oldest answer was that this client took while no master led, if it took any: see [`ClusterBuilder::stale`].
    pub async fn oldest_answer(&self) -> Option<Duration> {
        match self.call(ClientRequest::Age).await {
            Ok(ClientResponse::Age(ms)) => ms.map(Duration::from_millis),
            _ => None,
        }
    }

    /// The master asked last, and why it does not answer, when nothing has been answered for `patience` though it was asked.
    pub fn silent_for(&self, patience: Duration) -> Option<(Address, String)> {
        self.client.silence.after(patience)
    }

    /// What an operation under way has begun to wait for since this was asked last, if anything: more chunkservers, or one with a certain
    /// chunk. The operation goes on by itself when that comes.
    pub fn waits_for(&self) -> Option<String> {
        self.client.waits.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Forgets what mounts have just written: not all of it has arrived.
    #[doc(hidden)]
    pub fn forget_written(&self) {
        *self.recent() = Recent::default();
    }

    /// What mounts have just stored through this client.
    pub(super) fn recent(&self) -> MutexGuard<'_, Recent> {
        self.client.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Puts the request into the machine's mailbox at once, before anything is awaited.
    pub(super) fn start(
        &self,
        request: ClientRequest,
    ) -> tokio::sync::oneshot::Receiver<Result<ClientResponse>> {
        if let Some(why) = &self.client.refused {
            let (answer, receiver) = tokio::sync::oneshot::channel();
            let error = MasterError::InvalidArgument(why.clone());
            let _ = answer.send(Err(ClientError::Master(error)));
            return receiver;
        }
        // What is open already belongs to whom it was opened for.
        let names_nobody = matches!(
            request,
            ClientRequest::Master(_)
                | ClientRequest::Create { .. }
                | ClientRequest::Open { .. }
                | ClientRequest::OpenAppend { .. }
                | ClientRequest::OpenFile { .. }
                | ClientRequest::Fetch(_)
                | ClientRequest::Edit { .. }
        );
        let request = match &self.identity {
            Some(identity) if names_nobody => {
                ClientRequest::As { identity: (**identity).clone(), request: Box::new(request) }
            }
            _ => request,
        };
        self.client.mailbox.call(request)
    }
}

/// The machine's own calls, for what drives any client, real or simulated.
impl Caller for Cluster {
    async fn call(&self, request: ClientRequest) -> Result<ClientResponse> {
        self.start(request).await.unwrap_or(Err(ClientError::Closed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_environment_names_goes_first() {
        let nobody = Some(Path::new("none"));
        let named = found(nobody, "m1.example:7400, m2.example:7400").unwrap();
        assert_eq!(named.options.masters, ["m1.example:7400", "m2.example:7400"]);
        assert_eq!(named.options.identity, Path::new("none"));
        let others = found(nobody, "").unwrap();
        assert_eq!(others.options.masters, membership::options(nobody).unwrap().masters);
    }
}
