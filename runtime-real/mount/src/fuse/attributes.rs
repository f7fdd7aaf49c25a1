//! File attributes, extended attributes and permission checks.

use std::ffi::OsStr;
use std::time::{Duration, SystemTime};

use cairn_client::{ClientError, FileStatus, MasterError, MasterReply, MasterRequest, UnixMs, account};
use cairn_core::message::Xattr;
use cairn_core::mount::{Known, NOW, ROOT};
use fuser::asynchronous::{AttrResponse, RequestContext, Result, SetAttr};
use fuser::{AccessFlags, Errno, FileHandle, INodeNo, TimeOrNow};

use super::Kernel;
use super::errno::{attributes, errno, is_in_snapshot, is_xattr};
use super::requests::FAST_FAIL_TIMEOUT;
use super::stale::is_gone;
use crate::deferred_attributes::Changes;
use crate::files::is_missing;
use crate::locked;

/// Returns the file's mode without its set-user-ID and set-group-ID bits, if it has any.
fn without_set_id(known: &Known) -> Option<u16> {
    // Without group execute permission, the set-group-ID bit has another meaning.
    let bits = if known.mode & 0o010 == 0 { 0o4000 } else { 0o6000 };
    (!known.directory && known.mode & bits != 0).then_some(known.mode & !bits)
}

impl Kernel {
    /// Records a status from the master. Returns the latest known attributes.
    pub(super) async fn seen(&self, number: u64, status: &FileStatus) -> Known {
        let seen = Known::of(status, self.owners.of(status).await);
        locked(&self.nodes).seen(number, seen)
    }

    /// Fetches a file's current attributes, without unsent changes.
    pub(super) async fn look(
        &self,
        context: &RequestContext,
        number: INodeNo,
        handle: Option<FileHandle>,
    ) -> Result<Known> {
        // Use the opener's identity: a descriptor can be passed to a user who could not have opened the file.
        let open = handle.and_then(|handle| self.files.at(handle.0));
        let cluster = match open.or_else(|| self.files.find(number.0, |_| true)) {
            Some(open) => open.file.cluster.clone(),
            None => self.cluster(context).await,
        };
        let file = self.file(number);
        let asked = self.answer(context, cluster.file_status(MasterRequest::StatFile { file }));
        let answer = match number.0 {
            ROOT => match tokio::time::timeout(FAST_FAIL_TIMEOUT, asked).await {
                Ok(answer) => answer?,
                Err(_) => return locked(&self.nodes).known(ROOT).ok_or(Errno::EIO),
            },
            _ => asked.await?,
        };
        match answer {
            Ok(status) => Ok(self.seen(number.0, &status).await),
            // Another client deleted or replaced it. An open file or a working directory keeps its last known
            // attributes.
            Err(error) if is_missing(&error) => {
                let mut nodes = locked(&self.nodes);
                let is_in_use = nodes.handles(number.0) > 0 || self.stale.is_again(context.pid(), file);
                is_in_use.then(|| nodes.nameless(number.0)).flatten().ok_or(Errno::ESTALE)
            }
            Err(error) => Err(errno(&error)),
        }
    }

    pub(super) async fn attributes(
        &self,
        context: &RequestContext,
        number: INodeNo,
        handle: Option<FileHandle>,
    ) -> Result<AttrResponse> {
        let seen = match self.ignored(number.0) {
            Some(seen) => seen,
            None => self.look(context, number, handle).await?,
        };
        let known = self.tell(number.0, seen, false).await;
        let shown = locked(&self.nodes).shown(number.0, &known);
        let ttl = if self.is_guess(number.0, &known) { Duration::ZERO } else { self.timeouts.attributes };
        Ok(AttrResponse::new(ttl, attributes(shown, &known)))
    }

    pub(super) async fn change_attributes(
        &self,
        context: &RequestContext,
        number: INodeNo,
        (changes, drops_set_id): (&SetAttr, bool),
        handle: Option<FileHandle>,
    ) -> Result<AttrResponse> {
        if is_in_snapshot(self.file(number)) {
            return Err(Errno::EROFS);
        }
        let mut wanted = self.in_names(changes).await;
        if changes.size.is_none()
            && let Some(known) = self.set_later(context, number, &wanted).await
        {
            return Ok(AttrResponse::new(self.timeouts.attributes, attributes(number.0, &known)));
        }
        self.settle_attributes(context, number).await?;
        // A file must not run as its new owner after `chown`, even if another host set the bit a moment ago.
        if drops_set_id && wanted.mode.is_none() && (changes.size.is_none() || self.has_set_id(number)) {
            wanted.mode = without_set_id(&self.look(context, number, handle).await?);
        }
        if let Some(size) = changes.size {
            self.resize(context, number, size, handle).await?;
        }
        let is_touch = changes.mtime == Some(TimeOrNow::Now);
        let seen = match wanted == Changes::default() {
            true => self.look(context, number, handle).await?,
            false => self.set_attributes(context, number, wanted, is_touch).await?,
        };
        let known = match changes.size {
            Some(_) => self.with_written(number.0, seen),
            None => self.tell(number.0, seen, false).await,
        };
        Ok(AttrResponse::new(self.timeouts.attributes, attributes(number.0, &known)))
    }

    /// Converts all changes except the size to the form that the masters accept.
    async fn in_names(&self, changes: &SetAttr) -> Changes {
        let owner = changes.uid.map(|id| (id, account::user_name(id).unwrap_or_else(|| id.to_string())));
        let group = match changes.gid {
            Some(id) => Some((id, self.owners.assigned_group_name(id).await)),
            None => None,
        };
        let modified = match changes.mtime {
            // A size change already sets the modification time.
            Some(TimeOrNow::Now) if changes.size.is_some() => None,
            Some(TimeOrNow::Now) => Some(UnixMs::from(SystemTime::now())),
            Some(TimeOrNow::SpecificTime(at)) => Some(UnixMs::from(at).min(UnixMs(NOW.0 - 1))),
            None => None,
        };
        Changes { mode: changes.mode.map(|mode| mode.bits() & 0o7777), owner, group, modified }
    }

    /// Defers attribute changes if that is allowed. Returns the attributes with them applied.
    async fn set_later(&self, context: &RequestContext, number: INodeNo, wanted: &Changes) -> Option<Known> {
        let made = self.files.usable(number.0).into_iter().find(|file| locked(&file.later).is_allowed)?;
        let identity = self.cluster(context).await.identity();
        let may_wait = wanted.may_wait(&self.known(number.0)?, identity.user == "root");
        let mut later = locked(&made.later);
        later.is_allowed &= may_wait && identity == made.cluster.identity() && *wanted != Changes::default();
        later.is_allowed.then(|| later.add(wanted.clone()))?;
        drop(later);
        self.known(number.0)
    }

    /// Sends deferred attributes, before a request that depends on them.
    pub(super) async fn settle_attributes(&self, context: &RequestContext, number: INodeNo) -> Result<()> {
        let waits = self.files.usable(number.0).iter().any(|file| locked(&file.later).is_waiting());
        if waits { self.settle(context, number.0).await } else { Ok(()) }
    }

    async fn set_attributes(
        &self,
        context: &RequestContext,
        number: INodeNo,
        wanted: Changes,
        is_touch: bool,
    ) -> Result<Known> {
        // Flush first: data sent afterwards would reset the time, or be rejected for its writer.
        if wanted.modified.is_some()
            || wanted.owner.is_some()
            || self.is_written_by_others(context, number.0).await
        {
            self.settle(context, number.0).await?;
        }
        let file = self.file(number);
        let mut set = self.status(context, wanted.request(file)).await?;
        let is_denied = matches!(set, Err(ClientError::Master(MasterError::PermissionDenied { .. })));
        if is_denied && is_touch && self.masters.are_current() {
            // `touch` only needs write permission, in which case the master's clock is used.
            set = self.status(context, Changes { modified: Some(NOW), ..wanted }.request(file)).await?;
        }
        Ok(self.seen(number.0, &set.map_err(|error| self.refusal(context, &error, &[file]))?).await)
    }

    fn has_set_id(&self, number: INodeNo) -> bool {
        locked(&self.nodes).known(number.0).is_some_and(|known| without_set_id(&known).is_some())
    }

    /// Clears the set-user-ID and set-group-ID bits of a file that is being written.
    pub(super) async fn drop_set_id(&self, context: &RequestContext, number: INodeNo) -> Result<()> {
        if self.has_set_id(number)
            && let Some(mode) = without_set_id(&self.look(context, number, None).await?)
        {
            let wanted = Changes { mode: Some(mode), ..Changes::default() };
            self.set_attributes(context, number, wanted, false).await?;
            self.notify(Box::new(move |kernel| kernel.inval_inode(number, -1, 0))).await;
        }
        Ok(())
    }

    async fn is_written_by_others(&self, context: &RequestContext, number: u64) -> bool {
        let mut written = self.files.usable(number);
        written.retain(|file| file.unsent().is_some());
        !written.is_empty() && {
            let user = self.cluster(context).await.identity().user;
            written.iter().any(|file| file.cluster.identity().user != user)
        }
    }

    /// Checks the caller's access to a file against its permission bits.
    pub(super) async fn check_access(
        &self,
        context: &RequestContext,
        status: &FileStatus,
        wanted: AccessFlags,
    ) -> Result<()> {
        if wanted.contains(AccessFlags::W_OK) && is_in_snapshot(status.node) {
            return Err(Errno::EROFS);
        }
        let (identity, mode) = (self.cluster(context).await.identity(), status.mode);
        let has = match () {
            () if identity.user == "root" => 6 | u16::from(status.directory || mode & 0o111 != 0),
            () if identity.user == status.owner => mode >> 6,
            // In a secure cluster, only the master knows a user's groups.
            () if identity.groups.is_empty() => mode >> 3 | mode,
            () if identity.groups.contains(&status.group) => mode >> 3,
            () => mode,
        };
        let wanted = wanted.bits() as u16 & 7;
        if has & wanted == wanted { Ok(()) } else { Err(Errno::EACCES) }
    }

    /// Fetches a file's status by id, under the caller's identity.
    pub(super) async fn status_of(&self, context: &RequestContext, number: INodeNo) -> Result<FileStatus> {
        let file = self.file(number);
        let found = self.status(context, MasterRequest::StatFile { file }).await?;
        found.map_err(|error| self.refusal(context, &error, &[file]))
    }

    pub(super) async fn may(
        &self,
        context: &RequestContext,
        number: INodeNo,
        wanted: AccessFlags,
    ) -> Result<()> {
        self.settle_attributes(context, number).await?;
        let status = self.status_of(context, number).await?;
        self.check_access(context, &status, wanted).await?;
        if !self.cluster(context).await.identity().groups.is_empty() {
            return Ok(());
        }
        // The groups are unknown here, so probe with requests that need the permission.
        let mut trials = Vec::new();
        if wanted.contains(AccessFlags::R_OK) {
            trials.push(match status.directory {
                true => MasterRequest::List { path: self.path(number)?, after: None, limit: 1 },
                false => MasterRequest::LocateFile { file: status.id, offset: 0, length: 0 },
            });
        }
        if wanted.contains(AccessFlags::X_OK) && status.directory {
            trials.push(MasterRequest::Stat { path: self.child((number, "-"))? });
        }
        for trial in trials {
            if let Err(ClientError::Master(MasterError::PermissionDenied { .. })) =
                self.ask(context, trial).await?
            {
                return Err(Errno::EACCES);
            }
        }
        Ok(())
    }

    pub(super) async fn xattrs(&self, context: &RequestContext, number: INodeNo) -> Result<Vec<Xattr>> {
        let file = self.file(number);
        match self.ask(context, MasterRequest::Xattrs { file }).await? {
            Ok(MasterReply::Xattrs { attributes }) => Ok(attributes),
            Ok(other) => unreachable!("unexpected response to Xattrs: {other:?}"),
            Err(error) => Err(self.refusal(context, &error, &[file])),
        }
    }

    pub(super) async fn set_xattr(
        &self,
        context: &RequestContext,
        number: INodeNo,
        name: &OsStr,
        value: Option<Vec<u8>>,
        exists: Option<bool>,
    ) -> Result<()> {
        let known = Some(name).filter(|name| is_xattr(name)).and_then(OsStr::to_str);
        let (name, file) = (known.ok_or(Errno::EOPNOTSUPP)?.to_owned(), self.file(number));
        if is_in_snapshot(file) {
            return Err(Errno::EROFS);
        }
        if value.as_ref().is_some_and(|value| value.len() > Xattr::MAX_VALUE) {
            return Err(Errno::ENOSPC);
        }
        match self.ask(context, MasterRequest::SetXattr { file, name, value, exists }).await? {
            Ok(_) => Ok(()),
            Err(error) if is_missing(&error) && !is_gone(&error, file) => Err(Errno::ENODATA),
            Err(ClientError::Master(MasterError::InvalidArgument(_))) => Err(Errno::ENOSPC),
            Err(error) => Err(self.refusal(context, &error, &[file])),
        }
    }
}
