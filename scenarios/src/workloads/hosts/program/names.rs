//! Calls on names: looking up, creating, opening, listing, renaming and deleting.

use cairn_core::mount::SeenAttributes;
use cairn_core::mount::calls::{EntryName, is_missing};
use cairn_core::time::Span;

use super::renames::Place;
use super::{Handle, MAX_OPEN, MAX_TAGS, Node, ROOT_NODE};
use crate::workload::perform::RequestResult;
use crate::workloads::hosts::model::{Call, CallResult, TOP, Tag};
use crate::workloads::hosts::mount::Page;
use crate::workloads::hosts::{Hosts, SHORT_UNLINK_GRACE, to_call_result};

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
        let Ok(node) = self.find(host, directory, name).await? else {
            let is_directory = self.rng.chance(if directory.tag == TOP { 3 } else { 1 }, 4);
            return self.make(host, directory, name, is_directory).await.map(drop);
        };
        match self.cluster.shape.mix.roll(&mut self.rng, 8) {
            0 if !node.is_directory() && self.rng.chance(1, 3) => {
                self.delete_after_loss(host, node, (directory, name)).await
            }
            0 | 1 => self.unlink(host, directory, name, node.is_directory()).await,
            2 | 3 => {
                let new = self.random_entry(host);
                self.move_name(host, node, (directory, name), new).await
            }
            4 | 5 if node.is_directory() && directory.tag == TOP => {
                self.open(host, node).await?;
                self.move_away(host, name, node).await
            }
            _ => self.open(host, node).await.map(drop),
        }
    }

    /// Returns whether the file with this name must stay available to the host's handles without a hold.
    pub(super) fn retains(&self, host: usize, name: EntryName<'_>) -> bool {
        let mount = &self.hosts[host].mount;
        let relies_on_holds = mount.is_upgraded() && self.options.unlink_grace == SHORT_UNLINK_GRACE;
        self.retains_open_files && mount.open_inode(name).is_some() && !relies_on_holds
    }

    pub(super) async fn unlink(
        &mut self,
        host: usize,
        directory: Node,
        name: &'static str,
        is_directory: bool,
    ) -> Result<(), String> {
        let mount_entry = directory.entry(name);
        let retains_open_files = self.retains(host, mount_entry);
        let open = self.hosts[host].mount.open_inode(mount_entry);
        let outcome = self.hosts[host].mount.unlink(mount_entry, is_directory).await;
        self.record_call(
            host,
            Call::Unlink((directory.tag, name), is_directory, retains_open_files),
            to_call_result(&outcome, |()| CallResult::Done),
        )?;
        match open {
            Some(number) if outcome.is_ok() => self.outlast_grace(host, number).await,
            _ => Ok(()),
        }
    }

    /// Makes a file lose a write. It must then get no new name, and deleting it must end the loss.
    async fn delete_after_loss(&mut self, host: usize, file: Node, place: Place) -> Result<(), String> {
        let is_open = self.hosts[host].handles.iter().any(|handle| handle.tag == file.tag);
        self.handles += 1;
        let handle = Handle { id: self.handles, number: file.number, tag: file.tag };
        let mount = &self.hosts[host].mount;
        if is_open || mount.open(handle.id, file.number, true).await.is_err() {
            return Ok(());
        }
        mount.try_write(handle.target(), &(None, vec![1], mount.wall()));
        mount.lose_changes(file.number);
        let _ = mount.release(handle.target()).await;
        let had_loss = mount.has_loss(file.number);
        let name = place.0.entry(place.1);
        if had_loss && mount.rename(name, name).await.is_ok() {
            return Err(format!("{:?} was renamed although it has lost a write", file.tag));
        }
        mount.take_published(file.number);
        self.unlink(host, place.0, place.1, false).await?;
        let mount = &self.hosts[host].mount;
        let is_deleted = mount.find_by_number(file.number).await.is_ok_and(|entry| entry.known.names == 0);
        if is_deleted && mount.has_loss(file.number) && self.is_undisturbed() && self.oracle.is_certain() {
            return Err(format!("the loss of {:?} is still reported after its deletion", file.tag));
        }
        mount.stop_file(file.number);
        Ok(())
    }

    /// Sometimes waits until only its hold keeps a file that was unlinked while open, and checks that it
    /// exists.
    async fn outlast_grace(&mut self, host: usize, number: u64) -> Result<(), String> {
        let world = self.cluster.world.clone();
        let duration = Span(self.options.unlink_grace.0 + Span::from_ms(1_500).0);
        let is_promised =
            self.retains_open_files && self.is_undisturbed() && self.hosts[host].mount.is_upgraded();
        if !is_promised || world.now() + duration >= self.until || !self.rng.chance(1, 4) {
            return Ok(());
        }
        world.sleep(duration).await;
        match self.hosts[host].mount.stat(number).await {
            Err(error) if is_missing(&error) => {
                Err(format!("the open inode {number} was freed after its unlink"))
            }
            _ => Ok(()),
        }
    }

    /// Has another host rename a directory that a program has just entered, and then lists it from that
    /// program.
    async fn move_away(&mut self, host: usize, name: &'static str, entered: Node) -> Result<(), String> {
        let other = (host + 1) % self.hosts.len();
        let new_name = self.names[self.rng.below(3) as usize];
        if !self.is_available(other)? {
            return Ok(());
        }
        let paths = self.oracle.paths_of_files();
        let below = paths.into_iter().find(|path| path[0] == name);
        // The first host caches a path that leads through the directory.
        if let Some(path) = &below {
            self.read_path(host, path.clone()).await?;
        }
        let Ok(moved) = self.find(other, ROOT_NODE, name).await? else { return Ok(()) };
        self.move_name(other, moved, (ROOT_NODE, name), (ROOT_NODE, new_name)).await?;
        if let Some(path) = below
            && self.is_available(host)?
        {
            self.read_path(host, path).await?;
        }
        if self.is_available(host)? {
            self.list(host, entered).await.map(drop)?;
        }
        Ok(())
    }

    pub(in crate::workloads::hosts) async fn find(
        &mut self,
        host: usize,
        directory: Node,
        name: &'static str,
    ) -> Result<RequestResult<Node>, String> {
        let lookup = self.hosts[host].mount.find(directory.entry(name)).await.map(|entry| Node::of(&entry));
        self.record_call(
            host,
            Call::Find((directory.tag, name)),
            to_call_result(&lookup, |node| CallResult::Found(node.tag)),
        )?;
        lookup.iter().try_for_each(|node| self.check_number(*node))?;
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
        self.handles += 1;
        let id = self.handles;
        let mount = &self.hosts[host].mount;
        let created = if is_directory {
            mount.make_directory(directory.entry(name), tag.mode()).await
        } else {
            mount.create(id, directory.entry(name), tag.mode()).await
        };
        self.record_call(
            host,
            Call::Make((directory.tag, name), tag),
            to_call_result(&created, |_| CallResult::Done),
        )?;
        let Ok(entry) = created else { return Ok(false) };
        let node = Node::of(&entry);
        self.check_number(node)?;
        if is_directory {
            return self.open(host, node).await;
        }
        self.on_opened(host, Handle { id, number: node.number, tag }, entry.known).await.map(|()| true)
    }

    /// Opens a file, or enters a directory. Returns whether that succeeded.
    pub(super) async fn open(&mut self, host: usize, node: Node) -> Result<bool, String> {
        let Node { number, tag } = node;
        if node.is_directory() {
            let directories = &mut self.hosts[host].directories;
            directories.push(node);
            directories.drain(..directories.len().saturating_sub(MAX_OPEN));
            return Ok(true);
        }
        self.handles += 1;
        let id = self.handles;
        let opened = self.hosts[host].mount.open(id, number, true).await;
        match opened {
            Ok(known) => self.on_opened(host, Handle { id, number, tag }, known).await?,
            Err(_) => {
                self.record_call(
                    host,
                    Call::Look(tag, Vec::new()),
                    to_call_result(&opened, |_| CallResult::Done),
                )?;
            }
        }
        Ok(opened.is_ok())
    }

    async fn on_opened(&mut self, host: usize, handle: Handle, known: SeenAttributes) -> Result<(), String> {
        let host_state = &mut self.hosts[host];
        host_state.handles.push(handle);
        host_state.fresh.insert(handle.tag);
        let oldest = host_state.handles.first().copied().filter(|_| host_state.handles.len() > MAX_OPEN);
        let call = Call::Look(handle.tag, self.unsent_writes(host, handle.tag));
        self.record_call(host, call, Some(CallResult::Attributes(known.length, Some(known.modified))))?;
        match oldest {
            Some(oldest) => self.close(host, oldest).await,
            None => Ok(()),
        }
    }

    pub(in crate::workloads::hosts) async fn list(
        &mut self,
        host: usize,
        directory: Node,
    ) -> Result<RequestResult<Page>, String> {
        // A late change could take effect between two pages, and so appear in only one.
        let limit = if self.oracle.is_certain() { 1 + self.rng.below(4) as u32 } else { 1_000 };
        let listed = self.hosts[host].mount.list(directory.number, limit).await;
        let names = |page: &Page| {
            CallResult::Names(page.entries.iter().map(|entry| (entry.path.clone(), Tag::of(entry))).collect())
        };
        self.record_call(host, Call::List(directory.tag), to_call_result(&listed, names))?;
        Ok(listed)
    }

    /// Consumes the listing that was fetched last, and fetches this directory's. Stale entries must not roll
    /// back what the kernel knows about open files.
    async fn list_with_attributes(&mut self, host: usize, directory: Node) -> Result<(), String> {
        if let Some(page) = self.hosts[host].listing.take() {
            for status in &page.entries {
                let Some(entry) = self.hosts[host].mount.read_entry(&page, status).await else { continue };
                let tag = Node::of(&entry).tag;
                if self.is_fresh(host, tag) && self.hosts[host].handles.iter().any(|handle| handle.tag == tag)
                {
                    let call = Call::Look(tag, self.unsent_writes(host, tag));
                    self.record_call(host, call, Some(CallResult::Attributes(entry.known.length, None)))?;
                }
            }
        }
        self.hosts[host].listing = self.list(host, directory).await?.ok();
        Ok(())
    }
}
