//! Fetches a file's attributes and ACLs for the kernel.

use alloc::sync::Arc;

use cairn_core_types::message::{FileStatus, MasterRequest};

use super::{
    Caches, Call, FAST_FAIL_TIMEOUT, Failure, Occasion, Result, Runtime, SystemCallKind, is_missing,
    status_in,
};
use crate::{ROOT, SeenAttributes};

/// The reply to a request for attributes.
#[derive(Clone, Copy, Debug)]
pub struct Attributes {
    /// The attributes, including local writes.
    pub known: SeenAttributes,
    /// The kernel must not cache them.
    pub is_provisional: bool,
}

impl<R: Runtime> Caches<'_, R> {
    /// Converts a status from the master.
    pub async fn attributes_of(&self, status: &FileStatus) -> SeenAttributes {
        SeenAttributes::of(status, self.0.owner_ids(status).await)
    }

    /// Records a status from the master. Returns the latest known attributes.
    pub async fn record_status(&self, number: u64, status: &FileStatus) -> SeenAttributes {
        let seen = self.attributes_of(status).await;
        let mut nodes = self.0.nodes();
        let known = nodes.seen(number, seen);
        nodes.record_acls(number, status);
        known
    }
}

impl<R: Runtime> Call<'_, R> {
    /// Fetches a file's current attributes, without unsent changes.
    pub async fn fetch_attributes(
        &self,
        number: u64,
        handle: Option<Arc<R::Handle>>,
    ) -> Result<SeenAttributes> {
        Ok(self.fetch_status(number, handle).await?.0)
    }

    /// Also returns the status, unless the attributes are only the last known ones.
    async fn fetch_status(
        &self,
        number: u64,
        handle: Option<Arc<R::Handle>>,
    ) -> Result<(SeenAttributes, Option<FileStatus>)> {
        // Use the opener's identity: a descriptor can be passed to a user who could not have opened the file.
        let client = match handle.or_else(|| self.runtime.find_handle(number, |_| true)) {
            Some(handle) => self.runtime.client_of(&handle),
            None => self.runtime.caller(self.context).await,
        };
        let file = self.file(number);
        let request = self.request_as(&client, MasterRequest::StatFile { file });
        let response = match number {
            ROOT => match self.caches().within(FAST_FAIL_TIMEOUT, request).await {
                Some(response) => response?,
                None => return Ok((self.runtime.nodes().known(ROOT).ok_or(Failure::Unavailable)?, None)),
            },
            _ => request.await?,
        };
        match response.and_then(status_in) {
            Ok(status) => Ok((self.caches().record_status(number, &status).await, Some(status))),
            // Another client deleted or replaced it. An open file or a working directory keeps its last known
            // attributes.
            Err(error) if is_missing(&error) => {
                let is_open = self.runtime.nodes().handles(number) > 0;
                if !is_open && !self.is_retry(file) {
                    return Err(Failure::Stale);
                }
                Ok((self.runtime.nodes().mark_unlinked(number).ok_or(Failure::Stale)?, None))
            }
            Err(error) => Err(Failure::Cluster(error)),
        }
    }

    /// Serves a request for attributes, before which the kernel has dropped the file's cached ACLs.
    pub async fn attributes(&self, number: u64, handle: Option<Arc<R::Handle>>) -> Result<Attributes> {
        let caches = self.caches();
        let may_check_permissions = handle.is_none() && number != ROOT && self.runtime.settings().is_shared;
        // The kernel also asks before it denies an access, and needs the current permissions then.
        let is_reusable = |_: &SeenAttributes| {
            let kind = || self.runtime.system_call_kind(self.context);
            !may_check_permissions || matches!(kind(), SystemCallKind::ReadsStatus | SystemCallKind::Unknown)
        };
        let ignored = caches.names().take_ignored_reply(number);
        let ignored = ignored.filter(is_reusable);
        let (seen, status) = match ignored {
            Some(seen) => (seen, None),
            None => self.fetch_status(number, handle).await?,
        };
        if may_check_permissions && let Some(status) = status {
            self.check_before_denial(number, &status).await?;
        }
        let known = caches.refresh(number, seen, Occasion::Stat).await;
        if ignored.is_some() {
            // Even if the kernel ignores them again, they are too old for a third reply.
            self.runtime.nodes().take_ignored_reply(number);
        }
        self.runtime.nodes().on_reply(number, self.began);
        Ok(Attributes { known, is_provisional: caches.is_length_provisional(number, &known) })
    }
}
