//! Holds files open, as a mount does (invariant 69). A held file stays usable under its handle until it is
//! released or the lease ends.

use cairn_core::id::FileId;
use cairn_core::message::{FileKind, Hold, MasterReply, MasterRequest, StorageOptions};

use super::PosixUser;
use crate::operation::Outcome;
use crate::perform::{self, Caller, RequestResult, master, unexpected};
use crate::posix::compare::{CheckError, CheckResult, expect_exists, violation};
use crate::posix::state::{QuotaVerdict, is_handle};
use crate::posix::{EmptyNode, PosixOp};
use crate::quotas::is_over_quota;

/// A file that nothing retains any more.
#[derive(Clone, Copy, Debug)]
pub struct Released {
    pub file: FileId,
    /// Whether it never had a name. The master retains such a file for a minute in any case.
    pub is_unnamed: bool,
}

/// Starts a lease, and returns the pack that represents it.
pub async fn begin_lease(client: &impl Caller) -> RequestResult<FileId> {
    match master(client, MasterRequest::BeginPack { options: StorageOptions::default() }).await? {
        MasterReply::Pack(pack) => Ok(pack.file),
        other => Err(unexpected("BeginPack", &other)),
    }
}

/// Renews a lease, takes and releases holds, and returns the files that could not be held.
pub async fn hold_files(
    client: &impl Caller,
    holder: FileId,
    hold: Option<Hold>,
    release: Option<FileId>,
) -> RequestResult<Vec<FileId>> {
    let (hold, release) = (Vec::from_iter(hold), Vec::from_iter(release));
    match master(client, MasterRequest::HoldFiles { holder, hold, release }).await? {
        MasterReply::Held { refused } => Ok(refused),
        other => Err(unexpected("HoldFiles", &other)),
    }
}

impl PosixUser {
    /// Returns the files that the master must free, because they were released after their last name was gone.
    pub fn released(&self) -> &[Released] {
        &self.released
    }

    /// Renews the lease, or gives it up if that fails. An expired lease never returns, so success proves that
    /// it has lasted all along.
    pub(super) async fn renew(&mut self, client: &impl Caller) -> bool {
        let Some(holder) = self.holder else { return false };
        let is_alive = hold_files(client, holder, None, None).await.is_ok();
        if !is_alive {
            self.forget_lease();
        }
        is_alive
    }

    /// Stops renewing the lease, so that it expires.
    pub fn forget_lease(&mut self) {
        self.holder = None;
        for handle in self.held.keys().cloned().collect::<Vec<_>>() {
            self.forget_hold(&handle);
        }
    }

    fn forget_hold(&mut self, handle: &str) {
        let is_unnamed = self.state.is_unnamed(handle);
        if let Some(file) = self.held.remove(handle)
            && self.state.release(handle)
        {
            self.released.push(Released { file, is_unnamed });
        }
    }

    /// Excuses a violation on a held file if the lease may have ended before it.
    pub(super) async fn excuse_if_lease_expired<T>(
        &mut self,
        client: &impl Caller,
        name: &str,
        result: CheckResult<T>,
    ) -> CheckResult<T> {
        if !is_handle(name) || !matches!(result, Err(CheckError::Broken(_))) {
            return result;
        }
        let Some(holder) = self.holder else { return result };
        let Err(error) = hold_files(client, holder, None, None).await else { return result };
        // The model may have applied a change that the master has rejected.
        self.abandon_directory(None);
        self.abandoned.pop();
        Err(CheckError::Failed(error))
    }

    pub(super) async fn hold(&mut self, client: &impl Caller, file: &str) -> CheckResult<Outcome> {
        let status = self.stat(client, file).await?;
        let Some(status) = status.filter(|status| !status.directory && status.kind == FileKind::Regular)
        else {
            return Ok(Outcome::Done);
        };
        self.take_hold(client, status.node).await?;
        self.held.extend(self.state.hold(file).map(|handle| (handle, status.node)));
        Ok(Outcome::Done)
    }

    pub(super) async fn make_unnamed(
        &mut self,
        client: &impl Caller,
        directory: &str,
    ) -> CheckResult<Outcome> {
        if !self.state.node(directory).is_some_and(|node| node.is_directory()) {
            return Ok(Outcome::Done);
        }
        let path = format!("{}{directory}", self.working_directory());
        let request = MasterRequest::MakeUnnamed {
            directory: path.clone(),
            mode: 0o644,
            options: self.storage.options(),
        };
        // The file is not counted until it is linked, but it needs room for one inode, as on Linux.
        let mut after = self.state.clone();
        let make = PosixOp::Make { path: format!("{directory}/unnamed"), what: EmptyNode::File };
        // This cannot fail, because the workload never uses that name.
        let _ = after.apply(&make);
        let verdict = self.state.quota_verdict_for_change(&after, false);
        let status = match perform::status(client, "MakeUnnamed", request).await {
            Err(error) if is_over_quota(&error) && verdict != QuotaVerdict::Fits => {
                return Ok(Outcome::Failed(error));
            }
            Ok(_) if verdict == QuotaVerdict::Exceeds => {
                return violation(&path, "an unnamed file was created although no inode is free");
            }
            answer => expect_exists(&path, answer)?,
        };
        match self.take_hold(client, status.node).await {
            // A master whose clock jumps may have freed it already.
            Err(CheckError::Broken(_)) => return Ok(Outcome::Done),
            held => held?,
        }
        let handle = self.state.hold_unnamed();
        self.state.check_status(&handle, &status, false).or_else(|text| violation(&path, text))?;
        self.held.insert(handle, status.node);
        Ok(Outcome::Done)
    }

    async fn take_hold(&mut self, client: &impl Caller, file: FileId) -> CheckResult<()> {
        let holder = match self.holder {
            Some(holder) => holder,
            None => *self.holder.insert(begin_lease(client).await.map_err(CheckError::Failed)?),
        };
        match hold_files(client, holder, Some(Hold { file, is_writable: true }), None).await {
            Ok(refused) if refused.is_empty() => Ok(()),
            Ok(_) => violation(&file.to_string(), "its owner cannot hold it"),
            Err(error) => {
                self.forget_lease();
                Err(CheckError::Failed(error))
            }
        }
    }

    pub(super) async fn read_held(
        &mut self,
        client: &impl Caller,
        handle: &str,
        release: bool,
    ) -> CheckResult<Outcome> {
        let (Some(holder), Some(&file)) = (self.holder, self.held.get(handle)) else {
            return Ok(Outcome::Done);
        };
        self.stat(client, handle).await?;
        self.read_and_learn(client, handle).await?;
        if release {
            self.forget_hold(handle);
            if hold_files(client, holder, None, Some(file)).await.is_err() {
                // The release may arrive late, and end a new hold on the same file.
                self.forget_lease();
            }
        }
        Ok(Outcome::Done)
    }

    pub(super) async fn end_lease(&mut self, client: &impl Caller, notifies_master: bool) {
        if notifies_master && let Some(pack) = self.holder {
            // If this fails, the lease expires.
            let _ = master(client, MasterRequest::EndPack { pack }).await;
        }
        self.forget_lease();
    }
}
