//! A host's mount. It makes the calls of `runtime-real/mount` in the same order, without threads or a kernel.
//! The caches and decisions are the production code, [`cairn_core::mount`]. This file handles names and
//! attributes.

mod files;

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::client::ClientRequest;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::master::levels;
use cairn_core::message::{FileKind, FileStatus, Identity, MasterReply, MasterRequest, StorageOptions};
use cairn_core::mount::write_path::Settings;
use cairn_core::mount::{
    Addressing, Listing, Nodes, Prefetcher, Route, SeenAttributes, Step, split_numbered,
};
use cairn_core::time::{Span, UnixNs};
use runtime_sim::{ClientHandle, World};

use super::pages::Pages;
use crate::cluster::Cluster;
use crate::workload::perform::{RequestResult, master};
use crate::write_path::SimWrites;

/// How long an unlinked file is retained if it is open on this host, and if it may be open elsewhere.
const OPEN_LOCALLY_RETENTION_MS: u64 = 7 * 24 * 3_600_000;
const OPEN_REMOTELY_RETENTION_MS: u64 = 60_000;

/// A name in a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) directory: u64,
    pub(super) name: &'static str,
}

pub(super) struct Mount {
    world: World,
    client: ClientHandle,
    naming: Addressing,
    /// The wall-clock time at which the client's clock started.
    at_zero: UnixNs,
    /// The client has been given that time.
    has_clock: bool,
    /// The log is known to accept precise times and exchanges.
    pub(super) is_upgraded: bool,
    nodes: Nodes,
    identity: Identity,
    writes: Arc<SimWrites>,
    prefetcher: Prefetcher,
    /// The number of delegation losses that the mount has processed.
    pub(super) losses: u64,
    /// The kernel's page cache.
    pages: BTreeMap<u64, Pages>,
}

fn known(status: &FileStatus) -> SeenAttributes {
    SeenAttributes::of(status, (0, 0))
}

/// Returns the masters' feature level, or the lowest one that a run uses if they do not respond.
pub(super) async fn feature_level(client: &ClientHandle) -> u32 {
    match master(client, MasterRequest::FeatureLevel).await {
        Ok(MasterReply::FeatureLevel { level }) => level,
        _ => levels::ERASURE_CODING,
    }
}

fn unexpected<T>(response: impl std::fmt::Debug) -> T {
    panic!("a mount received the unexpected response {response:?}")
}

impl Mount {
    pub(super) fn new(
        cluster: &Cluster,
        client: ClientHandle,
        identity: Identity,
        root: &FileStatus,
    ) -> Mount {
        let world = cluster.world.clone();
        let naming = Addressing { root: root.node, by_number: true };
        let nodes = Nodes::new(&root.path, known(root));
        // The model must know when data leaves the buffer, so only calls flush it. Delegations may be enabled later.
        let timeout = Span::from_ms(cluster.shape.client.operation_deadline_ms);
        let settings = Settings { flush_delay: Span(u64::MAX / 4), ..Settings::new(timeout, true) };
        let writes = SimWrites::new(world.clone(), client.clone(), settings, levels::ERASURE_CODING);
        let at_zero = world.wall_clock(client.name()).at_zero.into();
        Mount {
            world,
            client,
            naming,
            at_zero,
            has_clock: false,
            is_upgraded: false,
            nodes,
            identity,
            writes,
            prefetcher: Prefetcher::default(),
            losses: 0,
            pages: BTreeMap::new(),
        }
    }

    /// Sets the client's clock, and finds out whether the masters have been upgraded.
    pub(super) async fn connect(&mut self) {
        if !std::mem::replace(&mut self.has_clock, true) {
            let _ =
                self.client.call(ClientRequest::SetClock { at_zero: self.at_zero, is_precise: true }).await;
            let level = feature_level(&self.client).await;
            self.writes.step(|path| path.set_level(level));
            self.is_upgraded = level >= levels::QUOTAS;
        }
    }

    /// Returns this host's wall-clock time, as precisely as the log can store it.
    pub(super) fn wall(&self) -> UnixNs {
        self.storable(self.at_zero.as_nanos() + i128::from(self.world.clock(self.client.name()).0))
    }

    /// Rounds nanoseconds since the epoch to a time that the log can store.
    pub(super) fn storable(&self, nanos: i128) -> UnixNs {
        let time = UnixNs::from_nanos(nanos);
        if self.is_upgraded { time } else { time.to_ms().into() }
    }

    async fn status(&self, request: MasterRequest) -> RequestResult<FileStatus> {
        match master(&self.client, request).await? {
            MasterReply::Status(status) => Ok(status),
            other => unexpected(other),
        }
    }

    fn child(&self, entry: Name) -> RequestResult<String> {
        let path = self.naming.child(&self.nodes, entry.directory, entry.name);
        path.ok_or_else(|| ClientError::Master(MasterError::NotFound(entry.name.into())))
    }

    /// Returns the attributes to give the kernel for a file, after invalidating the cached pages that
    /// contradict them.
    fn attributes_for_kernel(
        &mut self,
        number: u64,
        fetched: SeenAttributes,
        is_strict: bool,
    ) -> SeenAttributes {
        let known = self.with_written(number, fetched);
        let pages = self.pages.entry(number).or_default();
        let is_open = self.nodes.handles(number) > 0;
        if let Some(cached) = self.nodes.cached(number)
            && is_open
            && !known.directory
            && let Some(from) = cached.outdated(known.version(), is_strict)
        {
            pages.drop_from(from);
            cached.on_invalidated(from, known.version(), fetched.length);
        }
        pages.set_size(known.length);
        known
    }

    /// Lets the kernel complete its deferred invalidations.
    pub(super) fn catch_up(&mut self) {
        self.pages.values_mut().for_each(Pages::catch_up);
    }

    /// Evicts a file, as the kernel does under memory pressure.
    pub(super) fn forget(&mut self, number: u64) {
        if self.nodes.handles(number) == 0 {
            self.nodes.forget(number, u64::MAX);
            self.pages.remove(&number);
        }
    }

    fn on_found(&mut self, entry: Name, status: FileStatus) -> FileStatus {
        let fetched = self.nodes.found(status.node.0, entry.directory, entry.name, known(&status));
        self.attributes_for_kernel(status.node.0, fetched, false);
        status
    }

    pub(super) async fn find(&mut self, entry: Name) -> RequestResult<FileStatus> {
        match self.status(MasterRequest::Stat { path: self.child(entry)? }).await {
            Ok(status) => Ok(self.on_found(entry, status)),
            Err(error) => {
                if matches!(error, ClientError::Master(MasterError::NotFound(_))) {
                    self.nodes.vanished(entry.directory, entry.name);
                }
                Err(error)
            }
        }
    }

    pub(super) async fn make(
        &mut self,
        entry: Name,
        mode: u16,
        is_directory: bool,
    ) -> RequestResult<FileStatus> {
        let path = self.child(entry)?;
        if is_directory && split_numbered(&path).is_none() {
            master(&self.client, MasterRequest::Mkdir { path, parents: false, mode }).await?;
            return self.find(entry).await;
        }
        let path = path + if is_directory { "/" } else { "" };
        let (kind, target, options) = (FileKind::Regular, String::new(), StorageOptions::default());
        let status = self.status(MasterRequest::MakeNode { path, mode, kind, target, options }).await?;
        Ok(self.on_found(entry, status))
    }

    /// Returns whether a name refers to a file that is open on this host.
    pub(super) fn is_open(&self, entry: Name) -> bool {
        self.nodes.at(entry.directory, entry.name).is_some_and(|number| self.nodes.handles(number) > 0)
    }

    fn keep_ms(&self, entry: Name) -> Option<u64> {
        Some(if self.is_open(entry) { OPEN_LOCALLY_RETENTION_MS } else { OPEN_REMOTELY_RETENTION_MS })
    }

    pub(super) async fn unlink(&mut self, entry: Name, directory: bool) -> RequestResult<()> {
        let keep_ms = if directory { Some(0) } else { self.keep_ms(entry) };
        master(&self.client, MasterRequest::Unlink { path: self.child(entry)?, directory, keep_ms }).await?;
        self.nodes.unlinked(entry.directory, entry.name);
        Ok(())
    }

    pub(super) async fn rename(&mut self, old: Name, new: Name) -> RequestResult<()> {
        let from = self.child(old)?;
        let to = self.child(new)?;
        let keep_ms = self.keep_ms(new);
        master(&self.client, MasterRequest::Move { from, to, replace: true, keep_ms }).await?;
        if old != new {
            self.nodes.moved((old.directory, old.name), (new.directory, new.name));
        }
        Ok(())
    }

    pub(super) async fn exchange(&mut self, one: Name, other: Name) -> RequestResult<()> {
        let (first, second) = (self.child(one)?, self.child(other)?);
        master(&self.client, MasterRequest::Exchange { first, second }).await?;
        if one != other {
            self.nodes.exchanged((one.directory, one.name), (other.directory, other.name));
        }
        Ok(())
    }

    pub(super) fn route(&self, number: u64) -> Route {
        self.nodes.route(number)
    }

    /// Makes the request with which `open` checks the kernel's cached names.
    pub(super) async fn follow(&self, route: &Route) -> RequestResult<FileStatus> {
        let path = self.naming.route(&self.nodes, route).unwrap_or_default();
        self.status(MasterRequest::Stat { path }).await
    }

    /// Fetches a whole directory, in pages of `limit` names.
    pub(super) async fn list(&mut self, number: u64, limit: u32) -> RequestResult<Vec<FileStatus>> {
        let (mut listing, mut statuses) = (Listing::default(), Vec::new());
        loop {
            match listing.at(statuses.len() as u64) {
                Step::End => return Ok(statuses),
                Step::Entries(entries) => statuses.extend(entries.iter().map(|(_, status)| status.clone())),
                Step::Expired => unreachable!("this listing never seeks back"),
                Step::Ask(after) => {
                    let path = self.naming.directory(&self.nodes, number).unwrap_or_default();
                    match master(&self.client, MasterRequest::List { path, after, limit }).await? {
                        MasterReply::Entries { entries, more } => listing.take(entries, more),
                        other => unexpected(other),
                    }
                }
            }
        }
    }

    /// Gives the kernel a directory entry that was fetched earlier. Returns the attributes that it receives.
    pub(super) fn listed(&mut self, directory: u64, status: &FileStatus) -> SeenAttributes {
        let attributes = self.attributes_for_kernel(status.node.0, known(status), false);
        self.nodes.found_in_listing(status.node.0, directory, &status.path, known(status));
        attributes
    }

    /// Looks up a file that the kernel knows from a listing.
    pub(super) async fn find_listed(&mut self, number: u64) -> RequestResult<FileStatus> {
        let status = self.status(MasterRequest::StatFile { file: self.naming.file(number) }).await?;
        self.nodes.found_in_listing(number, number, "", known(&status));
        Ok(status)
    }

    /// Implements `fstat` or, with `is_strict`, the revalidation on open and lock.
    pub(super) async fn refresh_attributes(
        &mut self,
        number: u64,
        is_strict: bool,
    ) -> RequestResult<SeenAttributes> {
        let status = self.status(MasterRequest::StatFile { file: self.naming.file(number) }).await?;
        let fetched = self.nodes.seen(number, known(&status));
        Ok(self.attributes_for_kernel(number, fetched, is_strict))
    }

    pub(super) async fn touch(&mut self, number: u64, at: UnixNs) -> RequestResult<()> {
        let file = self.naming.file(number);
        let mode = None;
        let owner = None;
        let group = None;
        let request = match at.is_whole_ms() {
            true => MasterRequest::SetAttributes { file, mode, owner, group, modified: Some(at.to_ms()) },
            false => MasterRequest::SetAttributesNs { file, mode, owner, group, modified: at },
        };
        let status = self.status(request).await?;
        let fetched = self.nodes.seen(number, known(&status));
        self.attributes_for_kernel(number, fetched, false);
        Ok(())
    }
}
