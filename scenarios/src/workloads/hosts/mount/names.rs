//! System calls on names and attributes.

use cairn_core::id::FileId;
use cairn_core::message::{FileKind, FileStatus, MasterReply, MasterRequest};
use cairn_core::mount::calls::{
    self, Entry, EntryName, NewNode, Occasion, PageAge, RenameOptions, Runtime, SystemCallKind, is_missing,
};
use cairn_core::mount::{Listing, SeenAttributes, Step};
use cairn_core::time::{Time, UnixNs};

use super::runtime::Process;
use super::{Mount, error_of, unexpected, with_retry};
use crate::cluster::lock;
use crate::workload::perform::{RequestResult, master, status};

/// The entries of a directory, and the state of the mount when it requested them.
#[derive(Clone, Debug)]
pub(in crate::workloads::hosts) struct Page {
    directory: u64,
    pub(in crate::workloads::hosts) entries: Vec<FileStatus>,
    at: Time,
    name_changes: u64,
    names: u64,
}

impl Mount {
    /// Sends `LOOKUP`, and repeats it if a cached name turns out to be gone or to have another inode.
    pub(super) async fn look_up(&self, process: &Process, name: EntryName<'_>) -> calls::Result<Entry> {
        loop {
            let request = self.kernel().begin_request();
            let found = self.request(process).lookup(name).await;
            let mut kernel = self.kernel();
            match found {
                Ok(entry) => kernel.on_entry(request, name, entry, self.runtime.now()),
                Err(_) if kernel.has_name(name) => {
                    kernel.remove_name(name);
                    continue;
                }
                Err(_) => {}
            }
            return found;
        }
    }

    /// Looks up a name, whether or not it is cached.
    pub(in crate::workloads::hosts) async fn find(&self, name: EntryName<'_>) -> RequestResult<Entry> {
        let process = self.process(SystemCallKind::Other, ("stat", name));
        with_retry(|| self.look_up(&process, name)).await
    }

    /// Looks up an inode by its number, as for a file handle.
    pub(in crate::workloads::hosts) async fn find_by_number(&self, number: u64) -> RequestResult<Entry> {
        let process = self.process(SystemCallKind::OpensHandle, number);
        let request = self.kernel().begin_request();
        let call = self.request(&process);
        let entry = call.record_unnamed_entry(number, &call.status_of(number).await.map_err(error_of)?).await;
        self.kernel().on_attributes(request, entry, self.runtime.now());
        Ok(entry)
    }

    pub(in crate::workloads::hosts) async fn make_directory(
        &self,
        name: EntryName<'_>,
        mode: u16,
    ) -> RequestResult<Entry> {
        let process = self.process(SystemCallKind::CreatesName, name);
        let request = self.kernel().begin_request();
        let entry = with_retry(|| async { self.request(&process).make_directory(name, mode).await }).await?;
        self.kernel().on_entry(request, name, entry, self.runtime.now());
        Ok(entry)
    }

    /// Creates a file, and opens it for reading and writing.
    pub(in crate::workloads::hosts) async fn create(
        &self,
        handle: u64,
        name: EntryName<'_>,
        mode: u16,
    ) -> RequestResult<Entry> {
        let process = self.process(SystemCallKind::OpensPath, ("create", name));
        let node =
            NewNode { mode, kind: FileKind::Regular, target: String::new(), options: Default::default() };
        let request = self.kernel().begin_request();
        let stored_growth = self.runtime.query_write_path(|path| path.stored_growth());
        let status =
            with_retry(|| async { self.request(&process).make_node(name, node.clone()).await }).await?;
        let entry = self.request(&process).record_entry(name, &status).await;
        self.kernel().on_entry(request, name, entry, self.runtime.now());
        let opening = calls::Opening { status, seen: entry.known, stored_growth };
        Ok(Entry { known: self.add_handle(&process, handle, opening, true).await, ..entry })
    }

    pub(in crate::workloads::hosts) async fn link(
        &self,
        number: u64,
        name: EntryName<'_>,
    ) -> RequestResult<()> {
        let process = self.process(SystemCallKind::CreatesName, (number, name));
        let request = self.kernel().begin_request();
        let entry = with_retry(|| async { self.request(&process).link(number, name).await }).await?;
        self.kernel().on_entry(request, name, entry, self.runtime.now());
        Ok(())
    }

    /// Returns the inode of a name, if it is open on this host.
    pub(in crate::workloads::hosts) fn open_inode(&self, name: EntryName<'_>) -> Option<u64> {
        let nodes = self.runtime.nodes();
        nodes.at(name.parent, name.name).filter(|number| nodes.handles(*number) > 0)
    }

    pub(in crate::workloads::hosts) async fn unlink(
        &self,
        name: EntryName<'_>,
        is_directory: bool,
    ) -> RequestResult<()> {
        let process = self.process(SystemCallKind::Other, ("unlink", name));
        with_retry(|| async {
            let call = self.request(&process);
            if is_directory { call.remove_directory(name).await } else { call.unlink(name).await }
        })
        .await?;
        self.kernel().remove_name(name);
        Ok(())
    }

    pub(in crate::workloads::hosts) async fn rename(
        &self,
        old: EntryName<'_>,
        new: EntryName<'_>,
    ) -> RequestResult<()> {
        self.rename_with(old, new, RenameOptions { replace: true, leaves_whiteout: false }).await
    }

    pub(super) async fn rename_with(
        &self,
        old: EntryName<'_>,
        new: EntryName<'_>,
        options: RenameOptions,
    ) -> RequestResult<()> {
        let process = self.process(SystemCallKind::Other, ("rename", old, new));
        with_retry(|| async { self.request(&process).rename(old, new, options).await }).await?;
        self.kernel().rename(old, new);
        Ok(())
    }

    pub(in crate::workloads::hosts) async fn exchange(
        &self,
        one: EntryName<'_>,
        other: EntryName<'_>,
    ) -> RequestResult<()> {
        let process = self.process(SystemCallKind::Other, ("exchange", one, other));
        with_retry(|| async { self.request(&process).exchange(one, other).await }).await?;
        self.kernel().exchange(one, other);
        Ok(())
    }

    /// Returns the result of the flush that has preceded a file's new name, if there was one since the last
    /// call.
    pub(in crate::workloads::hosts) fn take_published(&self, number: u64) -> Option<RequestResult<()>> {
        lock(&self.runtime.observed).published.remove(&FileId(number))
    }

    /// Fetches a whole directory, in requests for `limit` names.
    pub(in crate::workloads::hosts) async fn list(&self, directory: u64, limit: u32) -> RequestResult<Page> {
        let mut page = Page {
            directory,
            entries: Vec::new(),
            at: self.runtime.now(),
            name_changes: lock(&self.runtime.observed).name_changes,
            names: self.runtime.nodes().version(),
        };
        let mut listing = Listing::default();
        loop {
            match listing.at(page.entries.len() as u64) {
                Step::End => return Ok(page),
                Step::Entries(entries) => {
                    page.entries.extend(entries.iter().map(|(_, status)| status.clone()))
                }
                Step::Expired => unreachable!("this listing never seeks back"),
                Step::Ask(after) => {
                    let path = self.caches().path(directory).map_err(error_of)?;
                    match master(
                        &self.runtime.client_as(&self.user),
                        MasterRequest::List { path, after, limit },
                    )
                    .await?
                    {
                        MasterReply::Entries { entries, more } => listing.take(entries, more),
                        other => unexpected(other),
                    }
                }
            }
        }
    }

    /// Gives the kernel an entry of a page that was fetched earlier, with its attributes. Returns what it
    /// receives.
    pub(in crate::workloads::hosts) async fn read_entry(
        &self,
        page: &Page,
        listed: &FileStatus,
    ) -> Option<Entry> {
        let process = self.process(SystemCallKind::Other, ("getdents", page.directory));
        let request = self.kernel().begin_request();
        let is_expired = self.runtime.now() >= page.at + self.kernel().timeout();
        let is_old = is_expired || lock(&self.runtime.observed).name_changes != page.name_changes;
        let mut added = None;
        let add = |entry| added.replace(entry).is_none();
        let age = PageAge { names: page.names, is_old };
        self.request(&process).add_listed(page.directory, listed, age, add).await.ok()?;
        let name = EntryName { parent: page.directory, name: &listed.path };
        self.kernel().on_entry(request, name, added?, self.runtime.now());
        added
    }

    /// Sends `GETATTR`. Returns the attributes in the reply, and whether the kernel has taken them.
    pub(super) async fn get_attributes(
        &self,
        process: &Process,
        number: u64,
    ) -> calls::Result<(SeenAttributes, bool)> {
        self.kernel().inode(number).acl = None;
        let request = self.kernel().begin_request();
        let attributes = self.request(process).attributes(number, None).await?;
        let entry = Entry { number, known: attributes.known, is_old: attributes.is_provisional };
        Ok((entry.known, self.kernel().on_attributes(request, entry, self.runtime.now())))
    }

    /// Returns the current attributes of an open file.
    pub(in crate::workloads::hosts) async fn stat(&self, number: u64) -> RequestResult<SeenAttributes> {
        // A program would have to wait a moment to be sure that no cached attributes are reused.
        self.runtime.nodes().take_ignored_reply(number);
        let process = self.process(SystemCallKind::Other, ("fstat", number));
        let (known, _) = self.get_attributes(&process, number).await.map_err(error_of)?;
        self.unless_gone(known)
    }

    /// An open file that the cluster has freed keeps its last attributes, which the model cannot predict.
    pub(super) fn unless_gone(&self, known: SeenAttributes) -> RequestResult<SeenAttributes> {
        lock(&self.runtime.observed).last_error.take().filter(is_missing).map_or(Ok(known), Err)
    }

    pub(in crate::workloads::hosts) async fn touch(&self, number: u64, at: UnixNs) -> RequestResult<()> {
        let file = FileId(number);
        let mode = None;
        let owner = None;
        let group = None;
        let request = if at.is_whole_ms() {
            MasterRequest::SetAttributes { file, mode, owner, group, modified: Some(at.to_ms()) }
        } else {
            MasterRequest::SetAttributesNs { file, mode, owner, group, modified: at }
        };
        self.set_attributes(number, request).await
    }

    pub(super) async fn set_attributes(&self, number: u64, request: MasterRequest) -> RequestResult<()> {
        let changed = status(&self.runtime.client_as(&self.user), "SetAttributes", request).await?;
        let seen = self.caches().record_status(number, &changed).await;
        let known = self.caches().refresh(number, seen, Occasion::Stat).await;
        self.runtime.nodes().on_attributes_reported(number);
        // The kernel always takes the reply to a change of attributes, and then drops the ACL.
        let mut kernel = self.kernel();
        let request = kernel.begin_request();
        kernel.on_attributes(request, Entry { number, known, is_old: false }, self.runtime.now());
        kernel.inode(number).acl = None;
        Ok(())
    }
}
