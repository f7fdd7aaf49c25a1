//! As whom the cluster is asked, and for how long programs wait for it.

use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::{
    ClientError, Cluster, ClusterStatus, FileStatus, MasterError, MasterReply, MasterRequest, Reason,
};
use fuser::Errno;
use fuser::asynchronous::{RequestContext, Result};

use super::Kernel;
use super::words::errno;
use crate::process;

/// Who asks how the mounted directory is, or how full the cluster, hears within this time: `df` asks all mounts, and must not hang.
pub(super) const SOON: Duration = Duration::from_secs(3);

/// What the cluster says.
pub(super) type Answer<T> = std::result::Result<T, ClientError>;

/// Work for a task. It is boxed, since each type of future would have a type of task compiled for it.
type Work<T> = Pin<Box<dyn Future<Output = Answer<T>> + Send>>;

/// Whom a mount serves.
pub(super) enum Serves {
    /// Every user of this machine, each as who they are.
    Everybody,
    /// The account that has mounted it, which had these groups then.
    Account(Vec<String>),
    /// Whom settings or a certificate name.
    Named,
}

/// Waits until the thread that asks is about to die. No other signal ends a call: on a disk none does, so few programs try again.
async fn death(context: &RequestContext) {
    let _ = context.interruptible(std::future::pending::<()>()).await;
    while !process::is_dying(context.pid()) {
        tokio::time::sleep(WATCH).await;
    }
}

impl Kernel {
    /// The cluster, asked as whoever asks the kernel.
    pub(super) async fn cluster(&self, context: &RequestContext) -> Cluster {
        let cluster = &self.masters.cluster;
        let (ids, besides) = match (&self.serves, context.uid().zip(context.gid())) {
            (Serves::Everybody, Some(ids)) => (ids, &[][..]),
            (Serves::Account(groups), Some(ids @ (1.., _))) => (ids, &groups[..]),
            _ => return cluster.clone(),
        };
        let mut identity = self.owners.identity(ids, context.pid(), besides).await;
        if !besides.is_empty() {
            identity.user = cluster.identity().user;
        }
        cluster.with_identity(identity)
    }

    /// Waits for work that the cluster has a part in, unless nobody answers there, or whoever asks dies.
    async fn wait_for(
        &self,
        context: &RequestContext,
        work: Pin<&mut (dyn Future<Output = ()> + Send + '_)>,
    ) -> Result<()> {
        let patience = if self.is_away.load(Ordering::Relaxed) { SOON } else { Duration::MAX };
        let mut answered = pin!(async {
            tokio::select! {
                biased;
                () = work => Ok(()),
                () = death(context) => Err(Errno::EINTR),
            }
        });
        match tokio::time::timeout(patience, &mut answered).await {
            Ok(answered) => answered,
            // They may be back, and this one thing takes long.
            Err(_) => match tokio::time::timeout(SOON, self.masters.cluster.ping()).await {
                Ok(Ok(())) => answered.await,
                _ => Err(Errno::EIO),
            },
        }
    }

    /// What the cluster answers, or that nobody does.
    pub(super) async fn answer<T: Send>(
        &self,
        context: &RequestContext,
        work: impl Future<Output = Answer<T>> + Send,
    ) -> Result<Answer<T>> {
        let mut answer = Err(ClientError::Closed);
        self.wait_for(context, pin!(async { answer = work.await })).await?;
        let is_away = matches!(
            answer,
            Err(ClientError::Timeout(_)
                | ClientError::Master(MasterError::Unavailable(_) | MasterError::Busy(_)))
        );
        self.is_away.store(is_away, Ordering::Relaxed);
        Ok(answer)
    }

    /// Asks the master as whoever asks the kernel.
    pub(super) async fn ask(
        &self,
        context: &RequestContext,
        request: MasterRequest,
    ) -> Result<Answer<MasterReply>> {
        self.answer(context, self.cluster(context).await.master(request)).await
    }

    /// The same where the answer is how a file is.
    pub(super) async fn status(
        &self,
        context: &RequestContext,
        request: MasterRequest,
    ) -> Result<Answer<FileStatus>> {
        self.answer(context, self.cluster(context).await.file_status(request)).await
    }

    /// Does something to its end, even if whoever asked for it dies.
    pub(super) async fn to_its_end<T: Send + 'static>(
        &self,
        context: &RequestContext,
        work: Work<T>,
    ) -> Result<Answer<T>> {
        let task = tokio::spawn(work);
        self.answer(context, async { task.await.unwrap_or(Err(ClientError::Closed)) }).await
    }

    /// The same with an open file.
    pub(super) async fn on_file<T: Send + 'static>(
        &self,
        context: &RequestContext,
        work: Work<T>,
    ) -> Result<T> {
        match self.to_its_end(context, work).await? {
            Ok(done) => Ok(done),
            Err(error) if self.is_full(&error).await => Err(Errno::ENOSPC),
            Err(error) => Err(errno(&error)),
        }
    }

    /// Whether something failed since the cluster has no space.
    async fn is_full(&self, error: &ClientError) -> bool {
        if error.reason() != Some(Reason::NotEnoughServers) {
            return false;
        }
        let Ok(Ok(status)) = tokio::time::timeout(SOON, self.masters.cluster.status()).await else {
            return false;
        };
        let live = status.servers.iter().filter(|server| server.live && !server.draining).count();
        live > 0 && live >= usize::from(status.quorum)
    }

    /// How the cluster is.
    pub(super) async fn figures(&self, context: &RequestContext) -> Result<ClusterStatus> {
        self.answer(context, self.masters.cluster.status()).await?.map_err(|error| errno(&error))
    }
}
