//! Typed calls to one cluster of a mirror.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::inventory::MirrorSnapshot;
use super::{Endpoint, MirrorError, Result, Side};
use crate::{Caller, ClientRequest, ClientResponse, extents};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{ClusterId, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{
    ExtentPlan, FileStatus, Identity, MasterReply, MasterRequest, StandbyAction, StandbyStatus, Usage, Xattr,
};
use cairn_core_types::page::EntryPage;

pub(super) struct Site<'a, C> {
    side: Side,
    caller: &'a C,
    pub(super) path: &'a str,
    level: u32,
    /// Carries the fencing token, once the standby is claimed.
    pub(super) identity: Option<Identity>,
}

impl<C> Site<'_, C> {
    pub(super) fn repairs_standbys(&self) -> bool {
        self.level >= levels::STANDBY_REPAIR
    }

    /// Masters without versioning would reject its attributes only for their names.
    pub(super) fn check_can_store(&self, xattr: &str) -> Result<()> {
        if self.level >= levels::VERSIONING || !xattr.starts_with(Xattr::CAIRN) {
            return Ok(());
        }
        let text = "it cannot store a versioned bucket yet: upgrade all of its masters";
        Err(MirrorError::Request { side: self.side, error: MasterError::InvalidArgument(text.into()).into() })
    }

    pub(super) fn in_snapshot(&self, name: &str, path: &str) -> String {
        format!("{}/.snapshot/{name}{path}", self.path.trim_end_matches('/'))
    }

    pub(super) fn unexpected(&self, response: &dyn core::fmt::Debug) -> MirrorError {
        let error = MasterError::Protocol(format!("unexpected response while mirroring: {response:?}"));
        MirrorError::Request { side: self.side, error: error.into() }
    }
}

impl<'a, C: Caller> Site<'a, C> {
    pub(super) async fn connect(side: Side, &Endpoint { caller, path }: &Endpoint<'a, C>) -> Result<Self> {
        let site = Site { side, caller, path, level: 0, identity: None };
        match site.master(MasterRequest::FeatureLevel).await {
            Ok(MasterReply::FeatureLevel { level }) if level >= levels::MIRRORING => {
                Ok(Site { level, ..site })
            }
            Ok(_)
            | Err(MirrorError::Request { error: ClientError::Master(MasterError::Protocol(_)), .. }) => {
                Err(MirrorError::OldMasters(side))
            }
            Err(error) => Err(error),
        }
    }

    pub(super) async fn call(&self, request: ClientRequest) -> Result<ClientResponse> {
        let request = match self.identity.clone() {
            Some(identity) => ClientRequest::As { identity, request: Box::new(request) },
            None => request,
        };
        self.caller.call(request).await.map_err(|error| MirrorError::Request { side: self.side, error })
    }

    pub(super) async fn master(&self, request: MasterRequest) -> Result<MasterReply> {
        match self.call(ClientRequest::Master(request)).await? {
            ClientResponse::Master(reply) => Ok(reply),
            other => Err(self.unexpected(&other)),
        }
    }

    pub(super) async fn extents(&self, content: FileId, offset: u64) -> Result<Vec<ExtentPlan>> {
        match extents::list(self.caller, content, offset).await {
            Ok(plan) if plan.extents.is_empty() => Err(self.unexpected(&plan)),
            Ok(plan) => Ok(plan.extents),
            Err(error) => Err(MirrorError::Request { side: self.side, error }),
        }
    }

    pub(super) async fn status(&self, request: MasterRequest) -> Result<FileStatus> {
        match self.master(request).await? {
            MasterReply::Status(status) => Ok(status),
            other => Err(self.unexpected(&other)),
        }
    }

    /// Returns the status at `path`, if it exists. A vanished snapshot also yields `None`, but then no cycle
    /// can be committed, because the commit needs that snapshot's totals.
    pub(super) async fn find(&self, path: String) -> Result<Option<FileStatus>> {
        match self.status(MasterRequest::Stat { path }).await {
            Err(error) if error.is_missing() => Ok(None),
            found => found.map(Some),
        }
    }

    pub(super) async fn list(
        &self,
        path: String,
        after: Option<String>,
        limit: u32,
    ) -> Result<EntryPage<FileStatus>> {
        match self.master(MasterRequest::List { path, after, limit }).await? {
            MasterReply::Entries { entries, more } => Ok(EntryPage { entries, more }),
            other => Err(self.unexpected(&other)),
        }
    }

    pub(super) async fn xattrs(&self, file: FileId) -> Result<Vec<Xattr>> {
        match self.master(MasterRequest::Xattrs { file }).await? {
            MasterReply::Xattrs { attributes } => Ok(attributes),
            other => Err(self.unexpected(&other)),
        }
    }

    pub(super) async fn usage(&self, path: String) -> Result<Usage> {
        match self.master(MasterRequest::Usage { path }).await? {
            MasterReply::Usage(usage) => Ok(usage),
            other => Err(self.unexpected(&other)),
        }
    }

    pub(super) async fn hard_links(&self, file: FileId) -> Result<Vec<String>> {
        let mut all = Vec::new();
        let mut after = None;
        loop {
            match self.master(MasterRequest::ListHardLinks { file, after }).await? {
                MasterReply::HardLinks { paths, next } => {
                    all.extend(paths);
                    after = next;
                }
                other => return Err(self.unexpected(&other)),
            }
            if after.is_none() {
                return Ok(all);
            }
        }
    }

    /// Returns the first `limit` or more names at or below `path` whose files have lost data. Masters of
    /// release 0.3.0 report none.
    pub(super) async fn lost_files(&self, path: &str, limit: usize) -> Result<Vec<String>> {
        let mut all = Vec::new();
        let mut remaining = self.repairs_standbys().then_some(None);
        while let Some(after) = remaining.filter(|_| all.len() < limit) {
            match self.master(MasterRequest::ListLostFiles { path: path.into(), after }).await? {
                MasterReply::LostFiles { paths, next } => {
                    all.extend(paths);
                    remaining = next.map(Some);
                }
                other => return Err(self.unexpected(&other)),
            }
        }
        Ok(all)
    }

    pub(super) async fn has_lost(&self, path: String) -> Result<bool> {
        Ok(!self.lost_files(&path, 1).await?.is_empty())
    }

    pub(super) async fn standbys(&self) -> Result<(ClusterId, Vec<StandbyStatus>)> {
        match self.master(MasterRequest::ListStandbys).await? {
            MasterReply::Standbys { cluster, standbys } => Ok((cluster, standbys)),
            other => Err(self.unexpected(&other)),
        }
    }

    pub(super) async fn standby(&self, action: StandbyAction) -> Result<StandbyStatus> {
        match self.master(MasterRequest::Standby { path: self.path.into(), action }).await? {
            MasterReply::Standbys { mut standbys, .. } if standbys.len() == 1 => Ok(standbys.remove(0)),
            other => Err(self.unexpected(&other)),
        }
    }

    /// Returns the snapshots of all mirrors of the directory, oldest first.
    pub(super) async fn mirror_snapshots(&self) -> Result<Vec<MirrorSnapshot>> {
        match self.master(MasterRequest::ListSnapshots { path: Some(self.path.into()) }).await? {
            MasterReply::Snapshots { snapshots, .. } => {
                let mut all = Vec::from_iter(
                    snapshots.into_iter().filter_map(|snapshot| MirrorSnapshot::parse(snapshot.name)),
                );
                all.sort();
                Ok(all)
            }
            other => Err(self.unexpected(&other)),
        }
    }

    /// Ignores errors, because the next cycle deletes what is left.
    pub(super) async fn delete_snapshots(&self, snapshots: Vec<&MirrorSnapshot>) {
        for MirrorSnapshot { name, .. } in snapshots {
            if let Err(MirrorError::Request { error: ClientError::Timeout(_), .. }) = self
                .master(MasterRequest::DeleteSnapshot { path: self.path.into(), name: name.clone() })
                .await
            {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use cairn_core_types::message::Versioning;

    #[test]
    fn target_without_versioning_is_told_to_upgrade() {
        let target = |level| Site { side: Side::Target, caller: &(), path: "/b", level, identity: None };
        let error = target(levels::MIRRORING).check_can_store(Versioning::XATTR).unwrap_err();
        assert!(error.to_string().contains("upgrade all of its masters"), "{error}");
        assert_eq!(target(levels::MIRRORING).check_can_store("user.a"), Ok(()));
        assert_eq!(target(levels::VERSIONING).check_can_store(Versioning::XATTR), Ok(()));
    }
}
