//! Checks that the cached names by which the kernel reached an inode are still valid, so that `open` sees
//! every earlier rename.
//!
//! The check replaces a request that the call needs anyway, or runs beside it. If it fails, `ESTALE` makes
//! the kernel look up the whole path again; see [`stale`](super::stale).

use alloc::format;
use alloc::string::String;

use cairn_core_types::access::acl::{EXECUTE, READ, WRITE};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::message::{FileKind, FileStatus, MasterRequest};
use cairn_core_types::reached;

use super::failure::is_invalid_path;
use super::{Call, EntryName, Failure, Result, Runtime, SystemCallKind, is_missing, surely_allows};
use crate::Route;

impl<R: Runtime> Call<'_, R> {
    fn route(&self, number: u64) -> Route {
        self.caches().names().route(number)
    }

    fn path_of(&self, route: &Route) -> Option<String> {
        self.runtime.settings().addressing.route(&self.runtime.nodes(), route)
    }

    /// Threads of other PID namespaces all have the id 0. Their retries cannot be told apart reliably, so a
    /// mere doubt causes none.
    fn is_ambiguous(&self, route: &Route) -> bool {
        route.is_ambiguous && self.thread() != 0
    }

    /// Returns the cached path of an inode, if the kernel must have reached it that way.
    pub fn unambiguous_path(&self, number: u64) -> Option<String> {
        let route = self.route(number);
        (!route.names.is_empty() && !self.is_ambiguous(&route)).then(|| self.path_of(&route))?
    }

    /// Returns the status at a path, or `None` if the path leads nowhere for this caller.
    async fn status_at(&self, path: Option<String>) -> Result<Option<FileStatus>> {
        let Some(path) = path else { return Ok(None) };
        match self.status(MasterRequest::Stat { path }).await? {
            Ok(status) => Ok(Some(status)),
            Err(ClientError::Master(MasterError::PermissionDenied { .. })) => Ok(None),
            Err(error) if is_missing(&error) || is_invalid_path(&error) => Ok(None),
            Err(error) => Err(Failure::Cluster(error)),
        }
    }

    /// Returns the status of the inode at the end of a route, if the route still leads to it.
    async fn follow(&self, route: &Route) -> Result<Option<FileStatus>> {
        let Some((_, number)) = route.names.last() else { return Ok(None) };
        Ok(self.status_at(self.path_of(route)).await?.filter(|status| status.node.0 == *number))
    }

    /// Finds the last name of a route that another client has changed. Programs that work below it then need
    /// no retries.
    async fn find_broken_name(&self, route: &Route) -> Result<()> {
        for (index, (name, number)) in route.names.iter().enumerate().rev() {
            let parent = index.checked_sub(1).map_or(route.start, |parent| route.names[parent].1);
            let status = self.status_at(self.caches().child(EntryName { parent, name }).ok()).await?;
            if status.is_none_or(|status| status.node.0 != *number) {
                self.caches().names().broken(*number, parent, name);
                break;
            }
        }
        Ok(())
    }

    /// Returns the status of a file that is being opened, or of a link that is being followed. Fails unless
    /// the cached path still leads to it, or the caller wants this inode regardless of its name.
    pub(super) async fn status_by_route(&self, number: u64) -> Result<FileStatus> {
        let route = self.route(number);
        let status = self.follow(&route).await?;
        if status.is_none() || self.is_ambiguous(&route) {
            reached!("mount.cached_route_outdated");
            self.require_fresh_walk(number)?;
        }
        match status {
            Some(status) => Ok(status),
            None => {
                self.find_broken_name(&route).await?;
                self.status_of(number).await
            }
        }
    }

    /// Returns the escaped target of a symbolic link, which the kernel is following or a program is reading.
    pub async fn link_target(&self, number: u64) -> Result<String> {
        let status = self.status_by_route(number).await?;
        self.record_followed(status.node);
        if status.kind == FileKind::Link { Ok(status.notes) } else { Err(Failure::Unsupported) }
    }

    /// Checks the path of a directory or file that is being opened.
    pub async fn check_route(&self, number: u64) -> Result<()> {
        let route = self.route(number);
        let is_broken = !route.names.is_empty() && self.follow(&route).await?.is_none();
        if is_broken || self.is_ambiguous(&route) {
            self.require_fresh_walk(number)?;
        }
        if is_broken { self.find_broken_name(&route).await } else { Ok(()) }
    }

    /// Checks the path by which an `open` has reached a file whose permissions the kernel is checking. If
    /// they deny the access, no other request follows, although the path may lead to another file by now.
    pub(super) async fn check_before_denial(&self, number: u64, status: &FileStatus) -> Result<()> {
        // A retry of an `open` that has created the file would find it in its way.
        if self.runtime.nodes().take_uncached_creation(number) {
            return Ok(());
        }
        let is_repeated = self.record_permission_check(status.node);
        let route = self.route(number);
        let is_in_place =
            status.names > 0 && self.runtime.nodes().path(number).as_ref() == Some(&status.path);
        if is_in_place && !self.is_ambiguous(&route) {
            return Ok(());
        }
        let needs = if status.directory { READ | EXECUTE } else { READ | WRITE };
        if surely_allows(&self.identity().await, status, needs) || !self.is_in(SystemCallKind::OpensPath) {
            return Ok(());
        }
        if self.may_be_retrying() {
            // After a denied retry, a new call can have the same arguments.
            if !is_repeated || route.names.is_empty() || self.follow(&route).await?.is_some() {
                return Ok(());
            }
            self.on_call_finished();
        }
        self.check_route(number).await
    }

    /// Checks the path of a directory in which a name is about to be created. The lookup of that name has
    /// already asked the master.
    pub(super) fn check_parent(&self, parent: u64) -> Result<()> {
        // An overlay also creates files in calls that do not ask for one.
        let needs_walk = self.is_ambiguous(&self.route(parent)) && !self.is_in(SystemCallKind::Other);
        if needs_walk && !self.is_create_retry(self.file(parent)) { Err(Failure::Stale) } else { Ok(()) }
    }

    /// Fails unless the kernel has just looked up the caller's whole path again, or the call has no path.
    pub fn require_fresh_walk(&self, number: u64) -> Result<()> {
        // Any call by path can follow a link.
        let is_link = self.runtime.nodes().known(number).is_some_and(|known| known.kind == FileKind::Link);
        let has_no_path = || {
            let kind = self.runtime.system_call_kind(self.context);
            // To find the name of a directory that a handle refers to, the kernel opens its parent, and does
            // not retry that.
            !matches!(kind, SystemCallKind::OpensPath | SystemCallKind::Unknown)
        };
        if !is_link && has_no_path() || self.is_open_retry(self.file(number)) {
            Ok(())
        } else {
            Err(Failure::Stale)
        }
    }

    /// Checks the path of a directory that lacks a name. Fails if a directory that has taken over that path
    /// has the name.
    pub(super) async fn check_absence(&self, name: EntryName<'_>, error: &ClientError) -> Result<()> {
        let route = self.route(name.parent);
        if !route.names.is_empty()
            && !self.is_located_by(error, &route, name)
            && self.follow(&route).await?.is_none()
        {
            self.find_broken_name(&route).await?;
        }
        let routes = self.caches().names().former_routes(name.parent);
        for former in routes {
            let path =
                self.path_of(&former).map(|path| format!("{}/{}", path.trim_end_matches('/'), name.name));
            let Some(successor) = self.status_at(path).await? else { continue };
            // The kernel does not retry such a call after its lookup, only after the next request.
            let is_final = self.is_in(SystemCallKind::CreatesName)
                || self.is_lookup_retry(self.file(name.parent), successor.node);
            return if is_final { Ok(()) } else { Err(Failure::Stale) };
        }
        Ok(())
    }

    /// Returns whether the path that an error carries, which the cluster has built from the directory's
    /// current place, is the cached one. This saves a request for almost every missing name.
    fn is_located_by(&self, error: &ClientError, route: &Route, name: EntryName<'_>) -> bool {
        let ClientError::Master(MasterError::NotFound(path)) = error else { return false };
        let directory = path.strip_suffix(name.name).and_then(|path| path.strip_suffix('/'));
        let absolute = || self.runtime.nodes().path(name.parent);
        directory.is_some()
            && (directory == absolute().as_deref() || directory == self.path_of(route).as_deref())
    }
}
