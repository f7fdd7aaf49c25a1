//! Requests to the cluster on behalf of FUSE calls, and the identity that they use.

use std::pin::{Pin, pin};
use std::time::Duration;

use cairn_client::{ClientError, Cluster, ClusterStatus, FileStatus, MasterReply, MasterRequest};
use cairn_core_mount::calls::{self, Runtime};
use cairn_core_mount::write_path::{FileCall, Reply, Target};
use cairn_core_types::access::Privilege;
use fuser::Owner;
use fuser::asynchronous::{RequestContext, Result};

use super::FileSystem;
use super::errno::{errno, errno_of};
use crate::owners::NOBODY;
use crate::process::{self, Credentials};

pub(super) const FAST_FAIL_TIMEOUT: Duration = Duration::from_nanos(calls::FAST_FAIL_TIMEOUT.0);

pub(super) type ClientResult<T> = std::result::Result<T, ClientError>;

/// A future to spawn. It is boxed so that the task code is not compiled once per future type.
type Work<T> = Pin<Box<dyn Future<Output = ClientResult<T>> + Send>>;

pub(super) enum ServedUsers {
    /// Every local user, each under their own identity.
    AllUsers,
    /// The user who mounted it, with the groups that they had at the time.
    Account(Vec<String>),
    /// The identity given by the settings or a certificate.
    Named,
}

tokio::task_local! {
    /// The identity for the rest of a call, if it is not simply that of the calling process.
    static ACTING_AS: Cluster;
}

/// Makes all requests of `work` under the identity of `cluster`.
pub(super) fn acting_as<T>(cluster: Cluster, work: impl Future<Output = T>) -> impl Future<Output = T> {
    ACTING_AS.scope(cluster, work)
}

/// Returns the credentials of the calling process, unless neither the request nor `/proc` has them.
pub(super) fn caller_of(context: &RequestContext) -> Option<Credentials> {
    Credentials::of(context.uid().zip(context.gid()), context.pid())
}

impl FileSystem {
    /// Returns a cluster handle with the identity of the calling process.
    pub(super) async fn cluster(&self, context: &RequestContext) -> Cluster {
        match ACTING_AS.try_with(Cluster::clone) {
            Ok(cluster) => cluster,
            Err(_) => self.cluster_of(context.uid().zip(context.gid()), context.pid()).await,
        }
    }

    /// Runs a call that needs the caller's identity several times, and reads that from `/proc` only once.
    pub(super) async fn as_caller<T>(&self, context: &RequestContext, work: impl Future<Output = T>) -> T {
        acting_as(self.cluster(context).await, work).await
    }

    /// Returns the handle for a call that creates a file. Through an ID-mapped mount, its owner is not the
    /// caller.
    pub(super) async fn creator(&self, context: &RequestContext, owner: Owner) -> Cluster {
        self.cluster_of(Some((owner.uid, owner.gid)), context.pid()).await
    }

    /// Like `cluster`, given the caller's uid and gid, and its thread.
    pub(super) async fn cluster_of(&self, ids: Option<(u32, u32)>, thread: u32) -> Cluster {
        let cluster = &self.masters.cluster;
        let account_groups = match (&self.served_users, ids) {
            (ServedUsers::AllUsers, _) => &[][..],
            (ServedUsers::Account(groups), Some((1.., _))) => &groups[..],
            _ => return cluster.clone(),
        };
        let Some(caller) = Credentials::of(ids, thread) else { return cluster.clone() };
        let mapped_nobody = || {
            if !self.kernel_features().maps_ids {
                return Some(Vec::new());
            }
            let mut mapped = process::nobody_in_mapped_mounts(thread);
            // That list lacks detached mounts, such as the layers of a container's overlay.
            mapped.push(process::mapped_owner(thread, (NOBODY, NOBODY))?);
            Some(mapped)
        };
        let is_privileged =
            caller.uid != 0 && self.trusts_kernel() && !self.owners.may_be_mistaken(&caller, mapped_nobody);
        let mut identity = self.owners.identity(caller, account_groups).await;
        if is_privileged {
            identity = Privilege::Access.grant(identity);
        }
        if !account_groups.is_empty() {
            identity.user = cluster.identity().user;
        }
        cluster.with_identity(identity)
    }

    /// Waits for a request's result, and records whether the cluster was unreachable.
    pub(super) async fn await_result<T: Send>(
        &self,
        context: &RequestContext,
        work: impl Future<Output = ClientResult<T>> + Send,
    ) -> Result<ClientResult<T>> {
        let mut result = Err(ClientError::Closed);
        self.wait_for(context, pin!(async { result = work.await })).await?;
        self.waiting.record(result.as_ref().err());
        Ok(result)
    }

    /// Sends a request to the master under the caller's identity.
    pub(super) async fn master_request(
        &self,
        context: &RequestContext,
        request: MasterRequest,
    ) -> Result<ClientResult<MasterReply>> {
        self.await_result(context, self.cluster(context).await.master(request)).await
    }

    /// Like `master_request`, for a request that returns a file's status.
    pub(super) async fn status(
        &self,
        context: &RequestContext,
        request: MasterRequest,
    ) -> Result<ClientResult<FileStatus>> {
        self.await_result(context, self.cluster(context).await.file_status(request)).await
    }

    /// Runs work to completion, even if the calling thread is killed.
    pub(super) async fn run_to_completion<T: Send + 'static>(
        &self,
        context: &RequestContext,
        work: Work<T>,
    ) -> Result<ClientResult<T>> {
        let task = tokio::spawn(work);
        self.await_result(context, async { task.await.unwrap_or(Err(ClientError::Closed)) }).await
    }

    /// Runs work on an open file to completion, and converts its error to an errno.
    pub(super) async fn on_file<T: Send + 'static>(
        &self,
        context: &RequestContext,
        work: Work<T>,
    ) -> Result<T> {
        self.with_errno(self.run_to_completion(context, work).await?).await
    }

    /// Makes a call to the write path, which is cancelled if the program stops waiting.
    pub(super) async fn file_call(
        &self,
        context: &RequestContext,
        target: Target,
        call: FileCall,
    ) -> Result<Reply> {
        self.with_errno(self.await_result(context, self.writes.call(target, call)).await?).await
    }

    pub(super) async fn with_errno<T>(&self, result: ClientResult<T>) -> Result<T> {
        match result {
            Ok(value) => Ok(value),
            Err(error) => Err(errno_of(self.explain_data_error(error).await)),
        }
    }

    /// Returns the cluster's status.
    pub(super) async fn cluster_status(&self, context: &RequestContext) -> Result<ClusterStatus> {
        self.await_result(context, self.masters.cluster.status()).await?.map_err(|error| errno(&error))
    }
}
