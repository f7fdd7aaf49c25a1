//! Checks that the cached names by which the kernel reached an inode are still valid, so that `open` sees every earlier rename.
//!
//! The check replaces a request that the call needs anyway, or runs beside it. If it fails, `ESTALE` makes the kernel look up the whole path
//! again; see [`stale`](super::stale).

use std::sync::MutexGuard;

use cairn_client::{ClientError, FileStatus, MasterError, MasterRequest};
use cairn_core_mount::{Nodes, Route};
use cairn_core_types::message::FileKind;
use cairn_core_types::time::Time;
use fuser::asynchronous::{RequestContext, Result};
use fuser::{Errno, INodeNo};

use super::FileSystem;
use super::errno::errno;
use super::names::EntryName;
use super::stale::is_creating_a_name;
use super::system_calls::opens_without_a_path;
use crate::files::is_missing;
use crate::locked;

impl FileSystem {
    /// Locks the inode table for a use that depends on the age of cached names.
    pub(super) fn names(&self) -> MutexGuard<'_, Nodes> {
        let mut nodes = locked(&self.nodes);
        nodes.set_time(Time(self.started.elapsed().as_nanos() as u64));
        nodes
    }

    fn path_of(&self, route: &Route) -> Option<String> {
        self.masters.naming().route(&locked(&self.nodes), route)
    }

    /// Returns the cached path of an inode, if the kernel must have reached it that way.
    pub(super) fn unambiguous_path(&self, context: &RequestContext, number: INodeNo) -> Option<String> {
        let route = self.names().route(number.0);
        (!route.names.is_empty() && !is_ambiguous_route(context, &route)).then(|| self.path_of(&route))?
    }

    /// Returns the status at a path, or `None` if the path leads nowhere for this caller.
    async fn status_at(&self, context: &RequestContext, path: Option<String>) -> Result<Option<FileStatus>> {
        let Some(path) = path else { return Ok(None) };
        match self.status(context, MasterRequest::Stat { path }).await? {
            Ok(status) => Ok(Some(status)),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => match errno(&error) {
                Errno::EACCES | Errno::ENAMETOOLONG | Errno::EINVAL => Ok(None),
                other => Err(other),
            },
        }
    }

    /// Returns the status of the inode at the end of a route, if the route still leads to it.
    async fn follow(&self, context: &RequestContext, route: &Route) -> Result<Option<FileStatus>> {
        let Some((_, number)) = route.names.last() else { return Ok(None) };
        Ok(self.status_at(context, self.path_of(route)).await?.filter(|status| status.node.0 == *number))
    }

    /// Finds the last name of a route that another client has changed. Programs that work below it then need no retries.
    async fn find_broken_name(&self, context: &RequestContext, route: &Route) -> Result<()> {
        for (index, (name, number)) in route.names.iter().enumerate().rev() {
            let parent = index.checked_sub(1).map_or(route.start, |parent| route.names[parent].1);
            let status =
                self.status_at(context, self.child(EntryName { parent: INodeNo(parent), name }).ok()).await?;
            if status.is_none_or(|status| status.node.0 != *number) {
                self.names().broken(*number, parent, name);
                break;
            }
        }
        Ok(())
    }

    /// Returns the status of a file that is being opened, or of a link that is being followed, if the cached path still leads to it. Returns
    /// `None` if the caller wants this inode regardless of its name.
    pub(super) async fn status_by_route(
        &self,
        context: &RequestContext,
        number: INodeNo,
    ) -> Result<Option<FileStatus>> {
        let route = self.names().route(number.0);
        let status = self.follow(context, &route).await?;
        if status.is_none() || is_ambiguous_route(context, &route) {
            self.require_fresh_walk(context, number)?;
        }
        if status.is_none() {
            self.find_broken_name(context, &route).await?;
        }
        Ok(status)
    }

    /// Like `status_by_route`, for a directory that is being opened.
    pub(super) async fn check_directory(&self, context: &RequestContext, number: INodeNo) -> Result<()> {
        let route = self.names().route(number.0);
        let is_broken = !route.names.is_empty() && self.follow(context, &route).await?.is_none();
        if is_broken || is_ambiguous_route(context, &route) {
            self.require_fresh_walk(context, number)?;
        }
        if is_broken { self.find_broken_name(context, &route).await } else { Ok(()) }
    }

    /// Checks the path of a directory in which a name is about to be created. The lookup of that name has already asked the master.
    pub(super) fn check_parent(&self, context: &RequestContext, parent: INodeNo) -> Result<()> {
        let is_ambiguous_route = is_ambiguous_route(context, &self.names().route(parent.0));
        // An overlay also creates files in calls that do not ask for one.
        let is_requested = || !opens_without_a_path(context.pid()) || is_creating_a_name(context.pid());
        match is_ambiguous_route
            && is_requested()
            && !self.stale.is_create_retry(context.pid(), self.file(parent))
        {
            true => Err(Errno::ESTALE),
            false => Ok(()),
        }
    }

    /// Fails with `ESTALE`, unless the kernel has just looked up the caller's whole path again, or the call has no path.
    pub(super) fn require_fresh_walk(&self, context: &RequestContext, number: INodeNo) -> Result<()> {
        // Any call by path can follow a link.
        let is_link = locked(&self.nodes).known(number.0).is_some_and(|known| known.kind == FileKind::Link);
        if !is_link && opens_without_a_path(context.pid()) {
            return Ok(());
        }
        if self.stale.is_open_retry(context.pid(), self.file(number)) { Ok(()) } else { Err(Errno::ESTALE) }
    }

    /// Checks the path of a directory that lacks a name. Fails with `ESTALE` if a directory that has taken over that path has the name.
    pub(super) async fn check_absence(
        &self,
        context: &RequestContext,
        EntryName { parent, name }: EntryName<'_>,
        error: &ClientError,
    ) -> Result<()> {
        let route = self.names().route(parent.0);
        if !route.names.is_empty()
            && !self.is_located_by(error, &route, EntryName { parent, name })
            && self.follow(context, &route).await?.is_none()
        {
            self.find_broken_name(context, &route).await?;
        }
        let routes = self.names().former_routes(parent.0);
        let mut successor = None;
        for former in routes {
            let path = self.path_of(&former).map(|path| format!("{}/{name}", path.trim_end_matches('/')));
            successor = self.status_at(context, path).await?;
            if successor.is_some() {
                break;
            }
        }
        let Some(successor) = successor else { return Ok(()) };
        // The kernel does not retry such a call after its lookup, only after the next request.
        let is_final = is_creating_a_name(context.pid())
            || self.stale.is_lookup_retry(context.pid(), self.file(parent), successor.node);
        if is_final { Ok(()) } else { Err(Errno::ESTALE) }
    }

    /// Whether the path that an error carries, which the cluster has built from the directory's current place, is the cached one. This saves a
    /// request for almost every missing name.
    fn is_located_by(
        &self,
        error: &ClientError,
        route: &Route,
        EntryName { parent, name }: EntryName<'_>,
    ) -> bool {
        let ClientError::Master(MasterError::NotFound(path)) = error else { return false };
        let directory = path.strip_suffix(name).and_then(|path| path.strip_suffix('/'));
        let absolute = || locked(&self.nodes).path(parent.0);
        directory.is_some()
            && (directory == absolute().as_deref() || directory == self.path_of(route).as_deref())
    }
}

/// Threads of other PID namespaces all have the id 0. Their retries cannot be told apart reliably, so a mere doubt causes none.
fn is_ambiguous_route(context: &RequestContext, route: &Route) -> bool {
    route.is_ambiguous && context.pid() != 0
}
