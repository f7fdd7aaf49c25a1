//! Calls on names: looking up, creating, opening, listing, renaming and deleting.

use cairn_core::message::FileStatus;

use super::{Handle, MAX_OPEN, MAX_TAGS, Node, ROOT_NODE};
use crate::hosts::model::{Call, CallResult, TOP, Tag};
use crate::hosts::{Hosts, heard};
use crate::workload::perform::Answer;

impl Hosts {
    pub(super) fn place(&mut self, host: usize) -> (Node, &'static str) {
        let open = &self.hosts[host].directories;
        let directory = match self.rng.below(6) {
            0 => None,
            1 | 2 => self.rng.pick(open),
            _ => open.last(),
        };
        (directory.copied().unwrap_or(ROOT_NODE), self.names[self.rng.below(3) as usize])
    }

    pub(super) async fn use_names(&mut self, host: usize) -> Result<(), String> {
        let (directory, name) = self.place(host);
        if self.rng.chance(1, 6) {
            return self.read_names(host, directory).await;
        }
        let (at, place) = (directory.entry(name), (directory.tag, name));
        let Ok(status) = self.find(host, directory, name).await? else {
            let is_directory = self.rng.chance(if directory.tag == TOP { 3 } else { 1 }, 4);
            return self.make(host, directory, name, is_directory).await.map(drop);
        };
        match self.rng.below(8) {
            0 | 1 => self.unlink(host, directory, name, status.directory).await,
            2 | 3 => {
                let (other, new) = self.place(host);
                // The kernel looks up both names, and the mount first sends the buffered writes.
                let found = self.find(host, other, new).await?;
                if heard(&found, |_| CallResult::Done).is_none()
                    || !self.send(host, Node::of(&status)).await?
                {
                    return Ok(());
                }
                if self.hosts[host].mount.is_upgraded
                    && self.rng.chance(if found.is_ok() { 4 } else { 1 }, 10)
                {
                    return self.exchange(host, directory, name, other, new).await;
                }
                let keeps = self.keeps && self.hosts[host].mount.is_open(other.entry(new));
                let done = self.hosts[host].mount.rename(at, other.entry(new)).await;
                self.learn(
                    host,
                    Call::Move(place, (other.tag, new), keeps),
                    heard(&done, |()| CallResult::Done),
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
        let at = directory.entry(name);
        let keeps = self.keeps && self.hosts[host].mount.is_open(at);
        let done = self.hosts[host].mount.unlink(at, is_directory).await;
        self.learn(
            host,
            Call::Unlink((directory.tag, name), is_directory, keeps),
            heard(&done, |()| CallResult::Done),
        )
    }

    /// Has another host rename a directory that a program has just entered, and then lists it from that
    /// program.
    async fn move_away(&mut self, host: usize, name: &'static str, entered: Node) -> Result<(), String> {
        let other = (host + 1) % self.hosts.len();
        let new = self.names[self.rng.below(3) as usize];
        if !self.is_available(other)? || self.find(other, ROOT_NODE, name).await?.is_err() {
            return Ok(());
        }
        if heard(&self.find(other, ROOT_NODE, new).await?, |_| CallResult::Done).is_some() {
            let done = self.hosts[other].mount.rename(ROOT_NODE.entry(name), ROOT_NODE.entry(new)).await;
            self.learn(
                other,
                Call::Move((TOP, name), (TOP, new), false),
                heard(&done, |()| CallResult::Done),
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
    ) -> Result<Answer<FileStatus>, String> {
        let found = self.hosts[host].mount.find(directory.entry(name)).await;
        self.learn(
            host,
            Call::Find((directory.tag, name)),
            heard(&found, |status| CallResult::Found(Tag::of(status))),
        )?;
        found.iter().try_for_each(|status| self.tag(status).map(drop))?;
        Ok(found)
    }

    /// Creates and opens a directory or file. Returns whether it was created.
    pub(super) async fn make(
        &mut self,
        host: usize,
        directory: Node,
        name: &'static str,
        is_directory: bool,
    ) -> Result<bool, String> {
        if self.made == MAX_TAGS {
            return Ok(false);
        }
        self.made += 1;
        let tag = if is_directory { Tag::Directory(self.made) } else { Tag::File(self.made) };
        let made = self.hosts[host].mount.make(directory.entry(name), tag.mode(), is_directory).await;
        self.learn(host, Call::Make((directory.tag, name), tag), heard(&made, |_| CallResult::Done))?;
        let Ok(status) = made else { return Ok(false) };
        self.tag(&status)?;
        self.open(host, &status).await.map(|()| true)
    }

    /// Opens a file, or enters a directory.
    pub(super) async fn open(&mut self, host: usize, status: &FileStatus) -> Result<(), String> {
        let number = status.node.0;
        let tag = Tag::of(status);
        let here = &mut self.hosts[host];
        if status.directory {
            here.directories.push(Node { number, tag });
            here.directories.drain(..here.directories.len().saturating_sub(MAX_OPEN));
            return Ok(());
        }
        self.handles += 1;
        let told = here.mount.open(self.handles, status);
        here.handles.push(Handle { id: self.handles, number, tag });
        here.fresh.insert(tag);
        let oldest = here.handles.first().copied().filter(|_| here.handles.len() > MAX_OPEN);
        let call = Call::Look(tag, self.held(host, tag));
        self.learn(host, call, Some(CallResult::Attributes(told.length, Some(told.modified))))?;
        match oldest {
            Some(oldest) => self.close(host, oldest).await,
            None => Ok(()),
        }
    }

    pub(in crate::hosts) async fn list(
        &mut self,
        host: usize,
        directory: Node,
    ) -> Result<Answer<Vec<FileStatus>>, String> {
        // A late change could take effect between two pages, and so appear in only one.
        let limit = if self.judge.is_certain() { 1 + self.rng.below(4) as u32 } else { 1_000 };
        let listed = self.hosts[host].mount.list(directory.number, limit).await;
        let names = |all: &Vec<FileStatus>| {
            CallResult::Names(all.iter().map(|one| (one.path.clone(), Tag::of(one))).collect())
        };
        self.learn(host, Call::List(directory.tag), heard(&listed, names))?;
        Ok(listed)
    }

    /// Consumes the listing that was fetched last, and fetches this directory's. Stale entries must not roll
    /// back what the kernel knows about open files.
    async fn read_names(&mut self, host: usize, directory: Node) -> Result<(), String> {
        let (before, entries) = self.hosts[host].listing.take().unwrap_or_default();
        for status in entries {
            let told = self.hosts[host].mount.listed(before, &status);
            let tag = Tag::of(&status);
            if self.is_fresh(host, tag) && self.hosts[host].handles.iter().any(|handle| handle.tag == tag) {
                self.learn(
                    host,
                    Call::Look(tag, self.held(host, tag)),
                    Some(CallResult::Attributes(told.length, None)),
                )?;
            }
        }
        self.hosts[host].listing =
            self.list(host, directory).await?.ok().map(|entries| (directory.number, entries));
        Ok(())
    }
}
