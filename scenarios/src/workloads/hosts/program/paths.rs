//! Programs open files by paths that the kernel may have cached, also as other users, and change who may do
//! so.

use cairn_core::access::acl::{READ, WRITE};
use cairn_core::error::ClientError;
use cairn_core::id::FileId;
use cairn_core::message::MasterRequest;
use cairn_core::mount::ROOT;

use super::{Call, CallResult, Handle, Hosts, Node, Tag, to_call_result};
use crate::workload::perform::master;
use crate::workloads::hosts::model::Grant;
use crate::workloads::hosts::mount::Opened;
use crate::workloads::hosts::users::GUESTS;

impl Hosts {
    /// Opens a file by its path from the mounted directory, and reads it. The path must lead where it does
    /// now, whatever names the kernel has cached.
    pub(super) async fn read_by_path(&mut self, host: usize) -> Result<(), String> {
        let depth = 1 + self.rng.below(3) as usize;
        let random: Vec<&'static str> = (0..depth).map(|_| self.names[self.rng.below(3) as usize]).collect();
        let names = self.rng.pick(&self.oracle.paths_of_files()).cloned().unwrap_or(random);
        self.read_path(host, names).await
    }

    pub(super) async fn read_path(&mut self, host: usize, names: Vec<&'static str>) -> Result<(), String> {
        // A walk takes several requests, and a late change could take effect between two of them.
        let was_settled = self.is_tree_settled()?;
        self.handles += 1;
        let id = self.handles;
        let opened = self.hosts[host].mount.open_path(id, ROOT, &names, None, READ).await;
        let is_settled = was_settled && self.is_tree_settled()?;
        let result = match &opened {
            Ok(Opened::File(_, known)) => Some(CallResult::Found(Tag::of_attributes(known))),
            Ok(_) => return Ok(()),
            Err(error @ ClientError::Stale(_)) if is_settled && self.is_undisturbed() => {
                return Err(format!("opening {names:?} failed in a healthy cluster: {error}"));
            }
            Err(_) => to_call_result(&opened, |_| CallResult::Done),
        };
        if is_settled {
            self.record_call(host, Call::Resolve(names), result)?;
        }
        let Ok(Opened::File(number, known)) = opened else { return Ok(()) };
        self.read_and_close(host, Handle { id, number, tag: Tag::of_attributes(&known) }).await
    }

    /// Returns whether no change can still arrive from a host's queue or from the network.
    fn is_tree_settled(&mut self) -> Result<bool, String> {
        for host in 0..self.hosts.len() {
            if self.update_delegation_state(host)? || self.has_unprocessed_loss(host) {
                return Ok(false);
            }
        }
        Ok(self.oracle.is_certain())
    }

    async fn read_and_close(&mut self, host: usize, handle: Handle) -> Result<(), String> {
        self.hosts[host].fresh.insert(handle.tag);
        self.read(host, handle).await?;
        let _ = self.hosts[host].mount.release(handle.target()).await;
        Ok(())
    }

    /// Lets a guest open a file, before and after another host has changed the guest's rights and perhaps the
    /// file's name and content.
    pub(super) async fn visit(&mut self, host: usize) -> Result<(), String> {
        let guest = GUESTS[self.rng.below(2) as usize];
        let needs = [READ, READ | WRITE][self.rng.below(2) as usize];
        let (directory, mut name) = self.random_entry(host);
        let other = (host + 1) % self.hosts.len();
        for _ in 0..3 {
            if !self.is_available(host)? {
                break;
            }
            self.open_as_guest(host, directory, name, guest, needs).await?;
            // No other host can know the inode number of a directory that has not been sent.
            if self.oracle.has_too_many_unknowns()
                || self.update_delegation_state(host)?
                || !self.is_available(other)?
            {
                break;
            }
            let found = self.find(other, directory, name).await?;
            let Some(file) = found.ok().filter(|node| !node.is_directory()) else { break };
            self.change_rights(other, file, guest).await?;
            if self.oracle.has_too_many_unknowns() {
                break;
            }
            match self.rng.below(4) {
                0 | 1 => {
                    let new_name = self.names[self.rng.below(3) as usize];
                    self.move_name(other, file, (directory, name), (directory, new_name)).await?;
                    name = new_name;
                }
                2 => drop(self.write_and_flush(other, file.tag).await?),
                _ => {}
            }
        }
        Ok(())
    }

    async fn open_as_guest(
        &mut self,
        host: usize,
        directory: Node,
        name: &'static str,
        guest: &'static str,
        needs: u16,
    ) -> Result<(), String> {
        self.handles += 1;
        let id = self.handles;
        let was_settled = self.is_tree_settled()?;
        let opened =
            self.hosts[host].mount.open_path(id, directory.number, &[name], Some(guest), needs).await;
        let (known, result) = match opened {
            Ok(Opened::File(_, known)) => (known, CallResult::Done),
            // Any other mount also needs permissions on the directories, which the model leaves out.
            Ok(Opened::Denied(known)) if self.hosts[host].mount.trusts_kernel() => {
                (known, CallResult::Denied)
            }
            _ => return Ok(()),
        };
        let tag = Tag::of_attributes(&known);
        if was_settled && self.is_tree_settled()? {
            self.record_call(host, Call::Find((directory.tag, name)), Some(CallResult::Found(tag)))?;
            self.record_call(host, Call::Access(tag, guest, needs), Some(result))?;
        }
        let Ok(Opened::File(number, _)) = opened else { return Ok(()) };
        // Closing a descriptor that can write stores the file's buffer, which the model must know.
        if needs & WRITE != 0 && !self.flush(host, Node { number, tag }).await? {
            let _ = self.hosts[host].mount.release(Handle { id, number, tag }.target()).await;
            return Ok(());
        }
        self.read_and_close(host, Handle { id, number, tag }).await
    }

    /// Changes a guest's ACL entry or the file's owner, as the command line on a host would.
    async fn change_rights(&mut self, host: usize, file: Node, guest: &'static str) -> Result<(), String> {
        if !self.hosts[host].mount.is_upgraded() {
            return Ok(());
        }
        let id = FileId(file.number);
        let grant = match self.rng.below(6) {
            0 | 1 if self.options.identity.user == "root" => {
                Grant::Owner([guest, "root"][self.rng.below(2) as usize])
            }
            0..=2 => Grant::Entry(None),
            _ => Grant::Entry(Some((guest, [0, 4, 6, 6][self.rng.below(4) as usize]))),
        };
        let request = match grant {
            Grant::Owner(owner) => MasterRequest::SetAttributes {
                file: id,
                mode: None,
                owner: Some(owner.into()),
                group: None,
                modified: None,
            },
            Grant::Entry(entry) => {
                let access = Some(file.tag.acl(entry));
                MasterRequest::SetAcl {
                    file: id,
                    access,
                    default: None,
                    remove_default: false,
                    expected: None,
                }
            }
        };
        let outcome = master(&self.clients[host], request).await;
        self.record_call(host, Call::Grant(file.tag, grant), to_call_result(&outcome, |_| CallResult::Done))
    }
}
