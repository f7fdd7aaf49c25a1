//! Everything about names: directories, attributes, the trash, and what operators ask.

use cairn_core::client::clean::{self, Cleaned};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::{Address, ChunkId, FileId, ServerId, TrashId};
use cairn_core::message::{
    ChunkUsers, ClassProgress, ClassStatus, ClusterStatus, FileKind, FileStatus, FileToDelete, Finding,
    MasterReply, MasterRequest, Replaces, Schedule, ScheduleStatus, SnapshotStatus, StorageClass,
    StorageOptions, Stray, TrashEntry,
};
use cairn_core::time::UnixMs;

use super::{Boxed, Cluster, Result};

/// Entries of one page.
const PAGE: u32 = 1000;
/// Chunks looked at for one page of a check.
const FSCK_PAGE: u32 = 10_000;
/// Bytes of paths that are deleted in one step: masters take requests of 1 MiB.
const STEP_BYTES: usize = 512 * 1024;

/// As many files as can be deleted in one step, at least one.
fn step_of(files: &mut std::iter::Peekable<impl Iterator<Item = FileToDelete>>) -> Vec<FileToDelete> {
    let (mut step, mut bytes) = (Vec::new(), 0);
    while let Some(file) = files.next_if(|file| {
        step.is_empty() || step.len() < PAGE as usize && bytes + file.path.len() <= STEP_BYTES
    }) {
        bytes += file.path.len();
        step.push(file);
    }
    step
}

impl Cluster {
    /// Makes a directory; with `parents` also the missing ones above it, and none of them needs to be new.
    pub async fn mkdir(&self, path: impl Into<String>, parents: bool, mode: u16) -> Result<()> {
        self.done(MasterRequest::Mkdir { path: path.into(), parents, mode }).await
    }

    /// Lists a directory (or one file), page by page in name order.
    pub fn list(&self, path: impl Into<String>) -> Listing {
        Listing { cluster: self.clone(), path: path.into(), after: None, ended: false }
    }

    /// Attributes of a file or directory.
    pub async fn stat(&self, path: impl Into<String>) -> Result<FileStatus> {
        self.file_status(MasterRequest::Stat { path: path.into() }).await
    }

    /// Makes a symbolic link. Where it leads is not looked at.
    pub async fn symlink(&self, target: impl Into<String>, path: impl Into<String>) -> Result<FileStatus> {
        let (path, target, options) = (path.into(), target.into(), StorageOptions::default());
        self.file_status(MasterRequest::MakeNode { path, mode: 0o777, kind: FileKind::Link, target, options })
            .await
    }

    /// Says how a file, or a directory with all that is below it, is kept: what has a class of its own stays as that says. `None`: as what is
    /// above it. 0 replicas: as many as the class has, which is the cluster's default, and 2 in memory. Data moves in the background.
    pub async fn set_class(
        &self,
        path: impl Into<String>,
        class: Option<StorageClass>,
        replicas: u8,
    ) -> Result<()> {
        self.done(MasterRequest::SetClass { path: path.into(), class, replicas }).await
    }

    /// The class [`StorageClass::Cold`] for data of an age: each chunk has `replicas` (0: the cluster's default) until it is so old, and is coded
    /// then. [`Cluster::set_class`] has all coded that is there, and what comes later at the cluster's own age.
    pub async fn set_cold_after(
        &self,
        path: impl Into<String>,
        age: std::time::Duration,
        replicas: u8,
    ) -> Result<()> {
        let after_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        self.done(MasterRequest::SetColdAfter { path: path.into(), replicas, after_ms }).await
    }

    /// How a file or directory is kept, and where that was said.
    pub async fn class_of(&self, path: impl Into<String>) -> Result<ClassStatus> {
        let path = path.into();
        let missing = || ClientError::Master(MasterError::NotFound(path.clone()));
        let classes = self.list_classes(Some(path.clone())).await?;
        classes.into_iter().next().ok_or_else(missing)
    }

    /// How far a file, or some of those below a directory, are from their class; [`ClassProgress::next`] says where to go on. What was moved or
    /// copied out of `scratch` is safe once nothing is [`in_memory`](ClassProgress::in_memory).
    pub async fn class_progress(
        &self,
        path: impl Into<String>,
        after: Option<FileId>,
    ) -> Result<ClassProgress> {
        match self.master(MasterRequest::CheckClass { path: path.into(), after }).await? {
            MasterReply::ClassProgress(progress) => Ok(progress),
            other => unreachable!("{other:?} in answer to CheckClass"),
        }
    }

    /// All that was said of how files are kept.
    pub async fn classes(&self) -> Result<Vec<ClassStatus>> {
        self.list_classes(None).await
    }

    /// Keeps how a directory is now, with all below it, under `name`: it can be read at `.snapshot/NAME` there. Takes the same time whatever there
    /// is, unless programs append to logs there: what they were told is stored is in it.
    pub async fn create_snapshot(&self, path: impl Into<String>, name: impl Into<String>) -> Result<()> {
        self.done(MasterRequest::CreateSnapshot { path: path.into(), name: name.into() }).await
    }

    /// Gives a snapshot up. It can't be restored.
    pub async fn delete_snapshot(&self, path: impl Into<String>, name: impl Into<String>) -> Result<()> {
        self.done(MasterRequest::DeleteSnapshot { path: path.into(), name: name.into() }).await
    }

    /// Snapshots, the oldest first, and what is made by itself: of a directory, or of all that this client's user may find.
    pub async fn snapshots(
        &self,
        path: Option<String>,
    ) -> Result<(Vec<SnapshotStatus>, Vec<ScheduleStatus>)> {
        match self.master(MasterRequest::ListSnapshots { path }).await? {
            MasterReply::Snapshots { snapshots, schedules } => Ok((snapshots, schedules)),
            other => unreachable!("{other:?} in answer to ListSnapshots"),
        }
    }

    /// What would be given back on disks, all replicas counted, if these snapshots of a directory were deleted together.
    pub async fn weigh_snapshots(&self, path: impl Into<String>, names: &[String]) -> Result<u64> {
        match self.master(MasterRequest::WeighSnapshots { path: path.into(), names: names.to_vec() }).await? {
            MasterReply::Weight { bytes } => Ok(bytes),
            other => unreachable!("{other:?} in answer to WeighSnapshots"),
        }
    }

    /// Who needs a chunk, and how much of it. Root only, in a closed cluster.
    pub async fn users(&self, chunk: ChunkId) -> Result<ChunkUsers> {
        match self.master(MasterRequest::FindUsers { chunk }).await? {
            MasterReply::Users(users) => Ok(users),
            other => unreachable!("{other:?} in answer to FindUsers"),
        }
    }

    /// Has so many snapshots of a directory made by themselves, and the oldest of them removed. With none of any kind no more are made, and those
    /// that were stay.
    pub async fn keep_snapshots(&self, path: impl Into<String>, schedule: Schedule) -> Result<()> {
        self.done(MasterRequest::KeepSnapshots { path: path.into(), schedule }).await
    }

    async fn list_classes(&self, path: Option<String>) -> Result<Vec<ClassStatus>> {
        match self.master(MasterRequest::ListClasses { path }).await? {
            MasterReply::Classes { classes } => Ok(classes),
            other => unreachable!("{other:?} in answer to ListClasses"),
        }
    }

    /// Renames a file or a tree, atomically; `replace` allows to replace a file.
    pub async fn rename(&self, from: impl Into<String>, to: impl Into<String>, replace: bool) -> Result<()> {
        self.done(MasterRequest::Rename { from: from.into(), to: to.into(), replace }).await
    }

    /// Moves a file, or with `recursive` a whole tree, to the trash.
    pub async fn delete(&self, path: impl Into<String>, recursive: bool) -> Result<TrashId> {
        match self.master(MasterRequest::Delete { path: path.into(), recursive }).await? {
            MasterReply::Trashed(entry) => Ok(entry),
            other => unreachable!("{other:?} in answer to Delete"),
        }
    }

    /// Moves files to the trash: `(path, Some(id))` only if it is still that file, `(path, None)` whatever file is there. The master looks and
    /// deletes in one step, for up to 1,000 files and 512 KiB of paths; more go in several steps.
    ///
    /// The answers are in the order of `files`: the entry of the trash, or why the file stays. [`MasterError::NotFound`] says that there is
    /// none, [`MasterError::Changed`] that it is another one, [`MasterError::IsADirectory`] that it is no file. Once a step is done, an error of a
    /// later one is the answer for the files of that one and those after it.
    ///
    /// Masters of earlier releases can't do this: they answer [`MasterError::Protocol`] to all of it, and delete nothing.
    pub async fn delete_files<S: Into<String>>(
        &self,
        files: impl IntoIterator<Item = (S, Option<FileId>)>,
    ) -> Result<Vec<std::result::Result<TrashId, MasterError>>> {
        let files = files.into_iter().map(|(path, only)| FileToDelete { path: path.into(), only });
        // Collected: with the caller's iterator in it, this future could not be sent to another thread.
        let files: Vec<FileToDelete> = files.collect();
        let (mut files, mut answers) = (files.into_iter().peekable(), Vec::new());
        let mut failed = None;
        while files.peek().is_some() {
            let step = step_of(&mut files);
            if let Some(error) = &failed {
                answers.extend(step.iter().map(|_| Err(MasterError::clone(error))));
                continue;
            }
            match self.master(MasterRequest::DeleteFiles { files: step.clone() }).await {
                Ok(MasterReply::Deleted { files }) => {
                    answers.extend(files.into_iter().zip(&step).map(|(file, asked)| file.at(&asked.path)));
                }
                Ok(other) => unreachable!("{other:?} in answer to DeleteFiles"),
                Err(error) if answers.is_empty() => return Err(error),
                Err(error) => {
                    let error = match error {
                        ClientError::Master(error) => error,
                        error => MasterError::Unavailable(error.to_string()),
                    };
                    answers.extend(step.iter().map(|_| Err(error.clone())));
                    failed = Some(error);
                }
            }
        }
        Ok(answers)
    }

    /// Moves a file to the trash if it is still this one; else [`MasterError::Changed`], or [`MasterError::NotFound`]. See
    /// [`Cluster::delete_files`].
    pub async fn delete_if(&self, path: impl Into<String>, file: FileId) -> Result<TrashId> {
        let mut answers = self.delete_files([(path, Some(file))]).await?;
        Ok(answers.pop().unwrap_or_else(|| unreachable!("one answer for one file"))?)
    }

    /// Lists what was deleted and can still be restored, page by page, oldest first.
    pub fn trash(&self) -> TrashListing {
        TrashListing { cluster: self.clone(), after: None, ended: false }
    }

    /// Brings back what was deleted: a certain entry, or else the latest that was deleted from `path`. Returns its path.
    pub async fn restore(
        &self,
        path: impl Into<String>,
        entry: Option<TrashId>,
        to: Option<String>,
    ) -> Result<String> {
        match self.master(MasterRequest::Restore { entry, path: path.into(), to }).await? {
            MasterReply::Restored(path) => Ok(path),
            other => unreachable!("{other:?} in answer to Restore"),
        }
    }

    /// Makes a file of what others have, one after the other; one source makes a copy. No data moves, and the sources stay as they are.
    /// All must have the same number of replicas.
    pub async fn concat<S: Into<String>>(
        &self,
        sources: impl IntoIterator<Item = S>,
        to: impl Into<String>,
        replace: bool,
        mode: u16,
    ) -> Result<FileStatus> {
        let (sources, to) = (sources.into_iter().map(Into::into).collect(), to.into());
        let concat =
            |sources| self.file_status(MasterRequest::Concat { sources, to: to.clone(), replace, mode });
        self.through_links(sources, concat).await
    }

    /// Gives a finished file its place, and notes with it that Cairn does not read, in one step. With the same path twice only the notes
    /// change; they come back with [`FileStatus::notes`].
    pub async fn publish(
        &self,
        from: impl Into<String>,
        to: impl Into<String>,
        replaces: Replaces,
        notes: impl Into<String>,
    ) -> Result<FileStatus> {
        let (from, to, notes) = (from.into(), to.into(), notes.into());
        self.file_status(MasterRequest::Publish { from, to, replaces, notes }).await
    }

    /// Changes permission bits.
    pub async fn chmod(&self, path: impl Into<String>, mode: u16) -> Result<()> {
        self.done(MasterRequest::Chmod { path: path.into(), mode }).await
    }

    /// Sets the time of the last change, as who copies a file with its times does.
    pub async fn set_modified(&self, path: impl Into<String>, modified: UnixMs) -> Result<()> {
        self.done(MasterRequest::SetModified { path: path.into(), modified }).await
    }

    /// Gives entries of the trash up for good, and has their space back at once. Those that are gone already are passed over.
    pub async fn purge_trash(&self, entries: &[TrashId]) -> Result<()> {
        for entries in entries.chunks(PAGE as usize) {
            self.done(MasterRequest::PurgeTrash { entries: entries.to_vec() }).await?;
        }
        Ok(())
    }

    /// Changes owner, group, or both.
    pub async fn chown(
        &self,
        path: impl Into<String>,
        owner: Option<String>,
        group: Option<String>,
    ) -> Result<()> {
        self.done(MasterRequest::Chown { path: path.into(), owner, group }).await
    }

    /// The cluster's state.
    pub async fn status(&self) -> Result<ClusterStatus> {
        match self.master(MasterRequest::ClusterStatus).await? {
            MasterReply::Cluster(status) => Ok(status),
            other => unreachable!("{other:?} in answer to ClusterStatus"),
        }
    }

    /// Has a chunkserver emptied so that it can be taken away, or keeps it after all. [`Cluster::status`] tells when nothing needs
    /// it any more.
    pub async fn drain(&self, server: ServerId, draining: bool) -> Result<()> {
        self.done(MasterRequest::Drain { server, draining }).await
    }

    /// Takes a master into the cluster that waits at `address`, `host:port`, with a blank directory. It gets a vote once it has everything,
    /// or with `votes` false only a copy. [`Cluster::status`] tells how far it is.
    pub async fn add_master(&self, address: impl Into<String>, votes: bool) -> Result<()> {
        self.done(MasterRequest::AddMaster { address: Address::new(&address.into()), votes }).await
    }

    /// Takes a master out of the cluster: it ends, and has no say any more.
    pub async fn remove_master(&self, address: impl Into<String>) -> Result<()> {
        self.done(MasterRequest::RemoveMaster { address: Address::new(&address.into()) }).await
    }

    /// Goes through all chunks and tells which are not as they should be.
    pub fn fsck(&self) -> FsckScan {
        FsckScan { cluster: self.clone(), after: None, ended: false }
    }

    /// Gives back space in chunks that files have parts of: what still lives in those of which at least `dead_percent` is dead moves elsewhere, until
    /// `most_bytes` were moved. With `keep` the old chunks stay for as long as something deleted, since a backup of the master's directory may refer to
    /// them. No file changes. Root only; the master that leads does it by itself.
    pub async fn clean(&self, dead_percent: u8, most_bytes: u64, keep: bool) -> Result<Cleaned> {
        clean::clean(self, dead_percent, most_bytes, keep).await
    }

    /// Replicas that chunkservers have of chunks which the master's log does not know, among the next chunks after `after`, and where
    /// to go on. There are some after the cluster went on from a backup.
    pub async fn strays(&self, after: Option<ChunkId>) -> Result<(Vec<Stray>, Option<ChunkId>)> {
        match self.master(MasterRequest::ListStrays { after, limit: FSCK_PAGE }).await? {
            MasterReply::Strays { strays, next } => Ok((strays, next)),
            other => unreachable!("{other:?} in answer to ListStrays"),
        }
    }

    /// Asks for something whose answer is how a file is.
    #[doc(hidden)]
    pub fn file_status(&self, request: MasterRequest) -> Boxed<'_, FileStatus> {
        Box::pin(async move {
            match self.master(request).await? {
                MasterReply::Status(status) => Ok(status),
                other => unreachable!("{other:?} in answer to a question for a file"),
            }
        })
    }

    pub(crate) async fn done(&self, request: MasterRequest) -> Result<()> {
        self.master(request).await.map(|_| ())
    }
}

/// Pages of a directory. From [`Cluster::list`].
#[derive(Debug)]
pub struct Listing {
    cluster: Cluster,
    path: String,
    after: Option<String>,
    ended: bool,
}

impl Listing {
    /// The next page, `None` after the last. The first page of an empty directory is empty.
    pub async fn next_page(&mut self) -> Result<Option<Vec<FileStatus>>> {
        if self.ended {
            return Ok(None);
        }
        let request = MasterRequest::List { path: self.path.clone(), after: self.after.clone(), limit: PAGE };
        match self.cluster.master(request).await? {
            MasterReply::Entries { entries, more } => {
                self.ended = !more || entries.is_empty();
                self.after = entries.last().map(|entry| entry.path.clone());
                Ok(Some(entries))
            }
            other => unreachable!("{other:?} in answer to List"),
        }
    }

    /// All that is left, in one list.
    pub async fn all(mut self) -> Result<Vec<FileStatus>> {
        let mut all = Vec::new();
        while let Some(page) = self.next_page().await? {
            all.extend(page);
        }
        Ok(all)
    }
}

/// Pages of the trash. From [`Cluster::trash`].
#[derive(Debug)]
pub struct TrashListing {
    cluster: Cluster,
    after: Option<TrashId>,
    ended: bool,
}

impl TrashListing {
    /// The next page, `None` after the last.
    pub async fn next_page(&mut self) -> Result<Option<Vec<TrashEntry>>> {
        if self.ended {
            return Ok(None);
        }
        match self.cluster.master(MasterRequest::ListTrash { after: self.after, limit: PAGE }).await? {
            MasterReply::Trash { entries, more } => {
                self.ended = !more || entries.is_empty();
                self.after = entries.last().map(|entry| entry.id);
                Ok(Some(entries))
            }
            other => unreachable!("{other:?} in answer to ListTrash"),
        }
    }

    /// All that is left, in one list.
    pub async fn all(mut self) -> Result<Vec<TrashEntry>> {
        let mut all = Vec::new();
        while let Some(page) = self.next_page().await? {
            all.extend(page);
        }
        Ok(all)
    }
}

/// Pages of a check of all chunks. From [`Cluster::fsck`].
#[derive(Debug)]
pub struct FsckScan {
    cluster: Cluster,
    after: Option<ChunkId>,
    ended: bool,
}

impl FsckScan {
    /// Findings among the next hundreds of chunks, possibly none; `None` when all were looked at.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Finding>>> {
        if self.ended {
            return Ok(None);
        }
        match self.cluster.master(MasterRequest::Fsck { after: self.after, limit: FSCK_PAGE }).await? {
            MasterReply::Findings { findings, next } => {
                self.ended = next.is_none();
                self.after = next;
                Ok(Some(findings))
            }
            other => unreachable!("{other:?} in answer to Fsck"),
        }
    }

    /// All that is left, in one list.
    pub async fn all(mut self) -> Result<Vec<Finding>> {
        let mut all = Vec::new();
        while let Some(page) = self.next_page().await? {
            all.extend(page);
        }
        Ok(all)
    }
}
