//! Opens a path as Linux does: from cached names and permissions first, and with fresh lookups after
//! `ESTALE`.

use cairn_core::access::acl::{Acl, WRITE};
use cairn_core::mount::SeenAttributes;
use cairn_core::mount::calls::{self, EntryName, Failure, Runtime, SystemCallKind};

use super::runtime::Process;
use super::{Mount, error_of};
use crate::workload::perform::RequestResult;
use crate::workloads::hosts::users::is_permitted;

/// The outcome of opening a path.
#[derive(Clone, Copy, Debug)]
pub(in crate::workloads::hosts) enum Opened {
    /// The handle is open on this inode.
    File(u64, SeenAttributes),
    /// The caller may not open the file with these attributes.
    Denied(SeenAttributes),
    /// The kernel has rejected the call from its cache, in a way that no mount can prevent.
    RejectedByKernel,
}

/// A call of `openat`.
#[derive(Clone, Copy, Debug)]
struct Open<'a> {
    start: u64,
    names: &'a [&'a str],
    /// `None` is the user who mounted, who may open every file.
    guest: Option<&'a str>,
    needs: u16,
}

/// Whether a walk may use cached names.
#[derive(Clone, Copy, PartialEq)]
enum Walk {
    Cached,
    Fresh,
}

impl Mount {
    /// Opens the regular file at a path that begins in the directory `start`.
    pub(in crate::workloads::hosts) async fn open_path(
        &self,
        handle: u64,
        start: u64,
        names: &[&str],
        guest: Option<&str>,
        needs: u16,
    ) -> RequestResult<Opened> {
        let open = Open { start, names, guest, needs };
        let process = match guest {
            Some(guest) => self.guest_process(guest, self.process(SystemCallKind::OpensPath, handle)),
            // A program that builds each path in the same buffer makes calls that the mount cannot tell
            // apart.
            None => self.process(SystemCallKind::OpensPath, "buffer"),
        };
        match self.try_open(&process, handle, open, Walk::Cached).await {
            Err(Failure::Stale) => self.try_open(&process, handle, open, Walk::Fresh).await,
            opened => opened,
        }
        .map_err(error_of)
    }

    async fn try_open(
        &self,
        process: &Process,
        handle: u64,
        open: Open<'_>,
        walk: Walk,
    ) -> calls::Result<Opened> {
        let mut number = open.start;
        for (index, name) in open.names.iter().enumerate() {
            let name = EntryName { parent: number, name };
            let cached = self.kernel().valid_name(name, self.runtime.now()).filter(|_| walk == Walk::Cached);
            number = match cached {
                Some(number) => number,
                None => self.look_up(process, name).await?.number,
            };
            let is_directory = self.cached_attributes(number)?.directory;
            if is_directory != (index + 1 < open.names.len()) {
                return Ok(Opened::RejectedByKernel);
            }
        }
        if let Some(guest) = open.guest
            && let Some(rejection) = self.check_permission(process, number, guest, open.needs).await?
        {
            return Ok(rejection);
        }
        match self.request(process).prepare_open(number, open.needs).await {
            Ok(opening) => Ok(Opened::File(
                number,
                self.add_handle(process, handle, opening, open.needs & WRITE != 0).await,
            )),
            Err(Failure::Denied) => Ok(Opened::Denied(self.cached_attributes(number)?)),
            Err(failure) => Err(failure),
        }
    }

    fn cached_attributes(&self, number: u64) -> calls::Result<SeenAttributes> {
        self.kernel().inode(number).attributes.ok_or(Failure::Stale)
    }

    /// Checks a file's permissions as `fuse_permission` does: only expiry or a denial makes it ask the mount.
    async fn check_permission(
        &self,
        process: &Process,
        number: u64,
        guest: &str,
        needs: u16,
    ) -> calls::Result<Option<Opened>> {
        let is_valid = self.kernel().has_valid_attributes(number, self.runtime.now());
        if is_valid && self.is_permitted_by_cache(number, guest, needs)? {
            return Ok(None);
        }
        // The model needs current attributes, and not those that the kernel has ignored a moment ago.
        self.runtime.nodes().take_ignored_reply(number);
        let (known, is_taken) = self.get_attributes(process, number).await?;
        if self.is_permitted_by_cache(number, guest, needs)? {
            return Ok(None);
        }
        // A file that the cluster has freed keeps its last attributes.
        let is_current = is_taken && self.unless_gone(known).is_ok();
        Ok(Some(if is_current { Opened::Denied(known) } else { Opened::RejectedByKernel }))
    }

    fn is_permitted_by_cache(&self, number: u64, guest: &str, needs: u16) -> calls::Result<bool> {
        let SeenAttributes { owner, mode, .. } = self.cached_attributes(number)?;
        let cached = self.kernel().inode(number).acl.clone();
        let acl = cached.unwrap_or_else(|| {
            let acls = self.runtime.nodes().acls_for_kernel(number, mode);
            acls.map_or(Acl::new(mode, None), |acls| acls.access)
        });
        let is_permitted = is_permitted(guest, needs, owner.0, mode, &acl);
        self.kernel().inode(number).acl = Some(acl);
        Ok(is_permitted)
    }
}
