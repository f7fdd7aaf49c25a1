//! Calls on names: looking up, creating, opening, listing, renaming and deleting.

use cairn_core::message::FileStatus;

use super::{Handle, MAX_OPEN, MAX_TAGS, Node, ROOT_NODE};
use crate::hosts::model::{Call, CallResult, TOP, Tag};
use crate::hosts::{Hosts, to_call_result};
use crate::workload::perform::RequestResult;

impl Hosts {
    pub(super) fn random_entry(&mut self, host: usize) -> (Node, &'static str) {
        let open = &self.hosts[host].directories;
        let directory = match self.rng.below(6) {
            0 => None,
            1 | 2 => self.rng.pick(open),
            _ => open.last(),
        };
        (directory.copied().unwrap_or(ROOT_NODE), self.names[self.rng.below(3) as usize])
    }

    pub(super) async fn use_names(&mut self, host: usize) -> Result<(), String> {
        let (directory, name) = self.random_entry(host);
        if self.rng.chance(1, 6) {
            return self.list_with_attributes(host, directory).await;
        }
        let (mount_entry, model_entry) = (directory.entry(name), (directory.tag, name));
        let Ok(status) = self.find(host, directory, name).await? else {
            let is_directory = self.rng.chance(if directory.tag == TOP { 3 } else { 1 }, 4);
            return self.make(host, directory, name, is_directory).await.map(drop);
        };
        match self.rng.below(8) {
            0 | 1 => self.unlink(host, directory, name, status.directory).await,
            2 | 3 => {
                let (new_directory, new_name) = self.random_entry(host);
                // The kernel looks up both names, and the mount first sends the buffered writes.
                let lookup = self.find(host, new_directory, new_name).await?;
                if to_call_result(&lookup, |_| CallResult::Done).is_none()
                    || !self.flush(host, Node::of(&status)).await?
                {
                    return Ok(());
                }
                if self.hosts[host].mount.is_upgraded
                    && self.rng.chance(if lookup.is_ok() { 4 } else { 1 }, 10)
                {
                    return self.exchange(host, directory, name, new_directory, new_name).await;
                }
                let retains_open_files =
                    self.retains_open_files && self.hosts[host].mount.is_open(new_directory.entry(new_name));
                let outcome = self.hosts[host].mount.rename(mount_entry, new_directory.entry(new_name)).await;
                self.record_call(
                    host,
                    Call::Move(model_entry, (new_directory.tag, new_name), retains_open_files),
                    to_call_result(&outcome, |()| CallResult::Done),
                )
            }
            4 | 5 if status.directory && directory.tag == TOP => {
                self.open(host, &status).await?;
                self.move_away(host, name, Node::of(&status)).await
            }
            _ => self.open(host, &status).await,
        }
    }

    pub(super) async fn unlink(
        &mut self,
        host: usize,
        directory: Node,
        name: &'static str,
        is_directory: bool,
    ) -> Result<(), String> {
        let mount_entry = directory.entry(name);
        let retains_open_files = self.retains_open_files && self.hosts[host].mount.is_open(mount_entry);
        let outcome = self.hosts[host].mount.unlink(mount_entry, is_directory).await;
        self.record_call(
            host,
            Call::Unlink((directory.tag, name), is_directory, retains_open_files),
            to_call_result(&outcome, |()| CallResult::Done),
        )
    }

    /// Has another host rename a directory that a program has just entered, and then lists it from that
    /// program.
    async fn move_away(&mut self, host: usize, name: &'static str, entered: Node) -> Result<(), String> {
        let other = (host + 1) % self.hosts.len();
        let new_name = self.names[self.rng.below(3) as usize];
        if !self.is_available(other)? || self.find(other, ROOT_NODE, name).await?.is_err() {
            return Ok(());
        }
        if to_call_result(&self.find(other, ROOT_NODE, new_name).await?, |_| CallResult::Done).is_some() {
            let outcome =
                self.hosts[other].mount.rename(ROOT_NODE.entry(name), ROOT_NODE.entry(new_name)).await;
            self.record_call(
                other,
                Call::Move((TOP, name), (TOP, new_name), false),
                to_call_result(&outcome, |()| CallResult::Done),
            )?;
        }
        if self.is_available(host)? {
            self.list(host, entered).await.map(drop)?;
        }
        Ok(())
    }

    pub(in crate::hosts) async fn find(
        &mut self,
        host: usize,
        directory: Node,
        name: &'static str,
    ) -> Result<RequestResult<FileStatus>, String> {
        let lookup = self.hosts[host].mount.find(directory.entry(name)).await;
        self.record_call(
            host,
            Call::Find((directory.tag, name)),
            to_call_result(&lookup, |status| CallResult::Found(Tag::of(status))),
        )?;
        lookup.iter().try_for_each(|status| self.tag(status).map(drop))?;
        Ok(lookup)
    }

    /// Creates and opens a directory or file. Returns whether it was created.
    pub(super) async fn make(
        &mut self,
        host: usize,
        directory: Node,
        name: &'static str,
        is_directory: bool,
    ) -> Result<bool, String> {
        if self.last_tag == MAX_TAGS {
            return Ok(false);
        }
        self.last_tag += 1;
        let tag = if is_directory { Tag::Directory(self.last_tag) } else { Tag::File(self.last_tag) };
        let created = self.hosts[host].mount.make(directory.entry(name), tag.mode(), is_directory).await;
        self.record_call(
            host,
            Call::Make((directory.tag, name), tag),
            to_call_result(&created, |_| CallResult::Done),
        )?;
        let Ok(status) = created else { return Ok(false) };
        self.tag(&status)?;
        self.open(host, &status).await.map(|()| true)
    }

    /// Opens a file, or enters a directory.
    pub(super) async fn open(&mut self, host: usize, status: &FileStatus) -> Result<(), String> {
        let number = status.node.0;
        let tag = Tag::of(status);
        let host_state = &mut self.hosts[host];
        if status.directory {
            host_state.directories.push(Node { number, tag });
            host_state.directories.drain(..host_state.directories.len().saturating_sub(MAX_OPEN));
            return Ok(());
        }
        self.handles += 1;
        let attributes = host_state.mount.open(self.handles, status);
        host_state.handles.push(Handle { id: self.handles, number, tag });
        host_state.fresh.insert(tag);
        let oldest = host_state.handles.first().copied().filter(|_| host_state.handles.len() > MAX_OPEN);
        let call = Call::Look(tag, self.unsent_writes(host, tag));
        self.record_call(
            host,
            call,
            Some(CallResult::Attributes(attributes.length, Some(attributes.modified))),
        )?;
        match oldest {
            Some(oldest) => self.close(host, oldest).await,
            None => Ok(()),
        }
    }

    pub(in crate::hosts) async fn list(
        &mut self,
        host: usize,
        directory: Node,
    ) -> Result<RequestResult<Vec<FileStatus>>, String> {
        // A late change could take effect between two pages, and so appear in only one.
        let limit = if self.oracle.is_certain() { 1 + self.rng.below(4) as u32 } else { 1_000 };
        let listed = self.hosts[host].mount.list(directory.number, limit).await;
        let names = |entries: &Vec<FileStatus>| {
            CallResult::Names(entries.iter().map(|entry| (entry.path.clone(), Tag::of(entry))).collect())
        };
        self.record_call(host, Call::List(directory.tag), to_call_result(&listed, names))?;
        Ok(listed)
    }

    /// Consumes the listing that was fetched last, and fetches this directory's. Stale entries must not roll
    /// back what the kernel knows about open files.
    async fn list_with_attributes(&mut self, host: usize, directory: Node) -> Result<(), String> {
        let (listed_directory, entries) = self.hosts[host].listing.take().unwrap_or_default();
        for status in entries {
            let attributes = self.hosts[host].mount.listed(listed_directory, &status);
            let tag = Tag::of(&status);
            if self.is_fresh(host, tag) && self.hosts[host].handles.iter().any(|handle| handle.tag == tag) {
                self.record_call(
                    host,
                    Call::Look(tag, self.unsent_writes(host, tag)),
                    Some(CallResult::Attributes(attributes.length, None)),
                )?;
            }
        }
        self.hosts[host].listing =
            self.list(host, directory).await?.ok().map(|entries| (directory.number, entries));
        Ok(())
    }
}
