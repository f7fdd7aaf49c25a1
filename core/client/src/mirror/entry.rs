//! The requests that make one name of the working tree equal to the next snapshot. A file is always replaced
//! and never changed in place, so nothing is left of an interrupted attempt, and its other names are
//! unaffected.

use alloc::string::String;
use alloc::vec::Vec;

use super::changes::Origin;
use super::{Result, Versions};
use crate::Caller;
use cairn_core_types::message::{
    FileKind, FileStatus, MasterRequest, NodeAcls, Replaces, StorageOptions, Xattr,
};

/// The mode of a node until it gets its attributes.
pub(super) const INITIAL_MODE: u16 = 0o700;

/// A name of the next snapshot.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) path: String,
    pub(super) origin: Origin,
    pub(super) source: FileStatus,
    /// What the target has at that path.
    pub(super) existing: Option<FileStatus>,
}

impl Entry {
    pub(super) fn has_directory(&self) -> bool {
        self.existing.as_ref().is_some_and(|existing| existing.directory)
    }

    pub(super) fn has_file_of_its_length(&self) -> bool {
        let shape = |status: &FileStatus| (status.directory, status.kind, status.length);
        self.existing.as_ref().map(shape) == Some(shape(&self.source))
    }
}

impl<S: Caller, T: Caller> Versions<'_, S, T> {
    pub(super) async fn delete(self, path: &str) -> Result<()> {
        let request = MasterRequest::Delete { path: self.in_working_tree(path), recursive: true };
        self.mirror.target.master(request).await.map(drop)
    }

    pub(super) async fn vacate(self, entry: &Entry) -> Result<()> {
        if entry.existing.is_some() { self.delete(&entry.path).await } else { Ok(()) }
    }

    pub(super) async fn create_directory(self, entry: &Entry) -> Result<FileStatus> {
        let target = &self.mirror.target;
        let path = self.in_working_tree(&entry.path);
        self.vacate(entry).await?;
        target
            .master(MasterRequest::Mkdir { path: path.clone(), parents: false, mode: INITIAL_MODE })
            .await?;
        target.status(MasterRequest::Stat { path }).await
    }

    pub(super) async fn finish_directory(self, entry: &Entry) -> Result<()> {
        let Some(copy) = &entry.existing else { return Err(self.mirror.target.unexpected(&entry)) };
        let old_xattrs = self.mirror.target.xattrs(copy.node).await?;
        self.copy_attributes(entry, copy, old_xattrs).await
    }

    /// Creates an empty file, or a node without data.
    pub(super) async fn make_node(self, entry: &Entry) -> Result<FileStatus> {
        let FileStatus { kind, ref notes, .. } = entry.source;
        let target = if kind == FileKind::Regular { String::new() } else { notes.clone() };
        let path = self.in_working_tree(&entry.path);
        let options = StorageOptions::default();
        self.mirror
            .target
            .status(MasterRequest::MakeNode { path, mode: INITIAL_MODE, kind, target, options })
            .await
    }

    /// Copies anything but a directory. Returns the number of bytes sent.
    pub(super) async fn copy_file(self, entry: &Entry) -> Result<u64> {
        self.vacate(entry).await?;
        let (copy, sent) = match entry.source.kind {
            FileKind::Regular => self.copy_data(entry).await?,
            _ => (self.make_node(entry).await?, 0),
        };
        self.copy_attributes(entry, &copy, Vec::new()).await.map(|()| sent)
    }

    pub(super) async fn link(self, entry: &Entry, anchor: &str) -> Result<()> {
        let target = &self.mirror.target;
        let file = target.status(MasterRequest::Stat { path: self.in_working_tree(anchor) }).await?.node;
        if entry.existing.as_ref().is_some_and(|existing| existing.node == file) {
            return Ok(());
        }
        self.vacate(entry).await?;
        target.master(MasterRequest::Link { file, to: self.in_working_tree(&entry.path) }).await.map(drop)
    }

    /// Runs after the data is written, which clears object metadata. A change of owner clears capabilities,
    /// so extended attributes come last.
    async fn copy_attributes(self, entry: &Entry, copy: &FileStatus, old_xattrs: Vec<Xattr>) -> Result<()> {
        let target = &self.mirror.target;
        let source = &entry.source;
        let file = copy.node;
        if source.kind == FileKind::Regular && source.notes != copy.notes {
            let path = self.in_working_tree(&entry.path);
            let notes = source.notes.clone();
            target
                .master(MasterRequest::Publish {
                    from: path.clone(),
                    to: path,
                    replaces: Replaces::Anything,
                    notes,
                })
                .await?;
        }
        // This also removes the ACLs that the copy has inherited.
        if (&source.acl, &source.default_acl) != (&copy.acl, &copy.default_acl) {
            let NodeAcls { access, default } = source.acls();
            let remove_default = default.is_none() && source.directory;
            target
                .master(MasterRequest::SetAcl {
                    file,
                    access: Some(access),
                    default,
                    remove_default,
                    expected: None,
                })
                .await?;
        }
        let owner = Some(source.owner.clone());
        let group = Some(source.group.clone());
        let modified = source.modified_at();
        target
            .master(MasterRequest::SetAttributesNs { file, mode: Some(source.mode), owner, group, modified })
            .await?;
        let xattrs = self.mirror.source.xattrs(source.node).await?;
        for Xattr { name, .. } in old_xattrs {
            target.master(MasterRequest::SetXattr { file, name, value: None, exists: None }).await?;
        }
        for Xattr { name, value } in xattrs {
            target.check_can_store(&name)?;
            target.master(MasterRequest::SetXattr { file, name, value: Some(value), exists: None }).await?;
        }
        Ok(())
    }
}
