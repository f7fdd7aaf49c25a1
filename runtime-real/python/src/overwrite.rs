//! Writes whole files by the rules of Python's `open`: a symbolic link is followed, and an existing file must
//! be writable and keeps its attributes.

use cairn_client::{
    ClientError, Cluster, CreationMode, FileStatus, FileWriter, MasterError, MasterRequest, Result, Xattr,
};

use crate::unclosed::warn;

/// The feature level from which the master applies these rules.
const OVERWRITE_LEVEL: u32 = 8;
const WRITE_PERMISSION: u16 = 0o2;

/// The file whose attributes the client has to copy, because the masters are too old to do so.
struct Replaced(Option<(Cluster, FileStatus, Option<Vec<Xattr>>)>);

impl Replaced {
    async fn pass_on(self, new: FileStatus) -> Result<()> {
        let Some((cluster, mut old, xattrs)) = self.0 else { return Ok(()) };
        let are_xattrs_kept = xattrs.is_some();
        for Xattr { name, value } in xattrs.into_iter().flatten() {
            cluster.set_xattr(new.node, name, Some(value)).await?;
        }
        old.mode &= 0o1777;
        old.modified = new.modified;
        old.modified_ns = new.modified_ns;
        if !(cluster.copy_attributes(&old, &new).await? && are_xattrs_kept) {
            warn(&format!(
                "{:?} lost its owner, group or extended attributes; upgrade the masters",
                old.path
            ));
        }
        Ok(())
    }
}

/// Runs `create` with the path and the mode that overwrite `path`. `permissions` are for a file that does not
/// exist yet.
async fn overwrite<T, F: Future<Output = Result<T>>>(
    cluster: &Cluster,
    path: String,
    permissions: u16,
    create: impl Fn(String, u16) -> F,
) -> Result<(T, Replaced)> {
    if cluster.feature_level().await? >= OVERWRITE_LEVEL {
        let mode = CreationMode::overwrite(permissions);
        let mut created = create(path.clone(), mode).await;
        if let Err(ClientError::Master(MasterError::InvalidArgument(_))) = created {
            let real = cluster.trusted_path(&path).await?;
            if real != path {
                created = create(real, mode).await;
            }
        }
        return Ok((created?, Replaced(None)));
    }
    let path = cluster.trusted_path(path).await?;
    let old = match cluster.stat(&path).await {
        Err(ClientError::Master(MasterError::NotFound(_))) => {
            return Ok((create(path, CreationMode::encode(permissions, 0o022)).await?, Replaced(None)));
        }
        old => old?,
    };
    check_permission(cluster, &old)?;
    let xattrs = readable_xattrs(cluster, &old).await?;
    // The group's bits must wait for the right group and ACL. Setting an extended attribute needs write
    // permission.
    let mode = old.permissions().mode_without_acl() & 0o707 | 0o200;
    Ok((create(path, mode).await?, Replaced(Some((cluster.clone(), old, xattrs)))))
}

/// Returns `None` without read permission.
async fn readable_xattrs(cluster: &Cluster, file: &FileStatus) -> Result<Option<Vec<Xattr>>> {
    // Masters without file ids have no extended attributes.
    if file.node.0 == 0 || file.directory {
        return Ok(Some(Vec::new()));
    }
    match cluster.xattrs(file.node).await {
        Err(ClientError::Master(MasterError::PermissionDenied { .. })) => Ok(None),
        xattrs => xattrs.map(Some),
    }
}

fn check_permission(cluster: &Cluster, file: &FileStatus) -> Result<()> {
    let identity = cluster.identity();
    if file.permissions().allows(&identity.user, &identity.groups, WRITE_PERMISSION) {
        return Ok(());
    }
    Err(MasterError::PermissionDenied { path: file.path.clone(), needs: "write permission".into() }.into())
}

/// Fails unless a file exists and this user may write to it.
pub(crate) async fn check_writable(cluster: &Cluster, path: &str) -> Result<()> {
    let checked = check_permission(cluster, &cluster.stat(path).await?);
    if checked.is_ok() || cluster.feature_level().await? < OVERWRITE_LEVEL {
        return checked;
    }
    // In a secure cluster, the master may know of groups that the client does not.
    let mode = CreationMode::overwrite(0);
    cluster.master(MasterRequest::CheckCreate { path: path.into(), replace: true, mode }).await.map(drop)
}

pub(crate) async fn copy(cluster: &Cluster, source: &FileStatus, to: String) -> Result<()> {
    // The status of the source already tells its class.
    let copier = cluster.without_copy_waits();
    let concat = |to, mode| copier.concat([source.path.clone()], to, true, mode);
    let (new, replaced) =
        overwrite(cluster, to, source.permissions().mode_without_acl() & 0o777, concat).await?;
    replaced.pass_on(new.clone()).await?;
    cluster.wait_if_left_scratch(source, &new).await
}

/// A file that appears when it is closed.
pub(crate) struct NewFile {
    pub(crate) writer: FileWriter,
    replaced: Replaced,
}

impl NewFile {
    /// A file that does not exist yet is open to no more users than a local file of the mode `permissions`.
    pub(crate) async fn create(
        cluster: &Cluster,
        path: String,
        replace: bool,
        permissions: u32,
    ) -> Result<NewFile> {
        let permissions = (permissions & 0o777) as u16;
        let create = |path: String, mode| cluster.create(path).replace(replace).mode(mode).into_future();
        let (writer, replaced) = if replace {
            overwrite(cluster, path, permissions, create).await?
        } else {
            (create(path, CreationMode::encode(permissions, 0o022)).await?, Replaced(None))
        };
        Ok(NewFile { writer, replaced })
    }

    pub(crate) async fn close(self) -> Result<()> {
        self.replaced.pass_on(self.writer.close().await?).await
    }
}
