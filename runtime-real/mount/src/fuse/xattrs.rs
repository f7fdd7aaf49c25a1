//! Extended attributes. The cluster stores those in the `user` namespace.

use std::ffi::{OsStr, OsString};

use cairn_client::{ClientError, Cluster, MasterError, MasterReply, MasterRequest};
use cairn_core_types::message::Xattr;
use fuser::asynchronous::{RequestContext, Result};
use fuser::{Errno, INodeNo};

use super::FileSystem;
use super::errno::is_in_snapshot;
use super::stale::is_gone;
use crate::files::is_missing;

/// Returns the cluster's name for an attribute, if it can store one with this name.
fn stored_name(name: &OsStr) -> Option<String> {
    name.to_str().filter(|name| name.starts_with("user.")).map(str::to_owned)
}

impl FileSystem {
    async fn xattrs(
        &self,
        context: &RequestContext,
        cluster: Cluster,
        number: INodeNo,
    ) -> Result<Vec<Xattr>> {
        let file = self.file(number);
        match self.await_result(context, cluster.master(MasterRequest::Xattrs { file })).await? {
            Ok(MasterReply::Xattrs { attributes }) => Ok(attributes),
            Ok(other) => unreachable!("unexpected response to Xattrs: {other:?}"),
            Err(error) => Err(self.errno_for(context, &error, &[file])),
        }
    }

    pub(super) async fn get_xattr(
        &self,
        context: &RequestContext,
        number: INodeNo,
        name: &OsStr,
    ) -> Result<Vec<u8>> {
        // The kernel requests attributes of other namespaces before writes.
        let name = stored_name(name).ok_or(Errno::ENODATA)?;
        let all = self.xattrs(context, self.cluster(context).await, number).await?;
        all.into_iter()
            .find(|attribute| attribute.name == name)
            .map(|attribute| attribute.value)
            .ok_or(Errno::ENODATA)
    }

    /// Listing needs no permission on Linux. The master sends names only with their values, so a mount that
    /// cannot act as root omits those of a file that it may not read.
    pub(super) async fn list_xattrs(
        &self,
        context: &RequestContext,
        number: INodeNo,
    ) -> Result<Vec<OsString>> {
        let stored = match self.xattrs(context, self.data_cluster(self.cluster(context).await), number).await
        {
            Err(Errno::EACCES) => Vec::new(),
            stored => stored?,
        };
        let names = stored.into_iter().map(|attribute| OsString::from(attribute.name));
        Ok(names.chain(self.acl_names(number)).collect())
    }

    pub(super) async fn set_xattr(
        &self,
        context: &RequestContext,
        number: INodeNo,
        name: &OsStr,
        value: Option<Vec<u8>>,
        exists: Option<bool>,
    ) -> Result<()> {
        let name = stored_name(name).ok_or(Errno::EOPNOTSUPP)?;
        let file = self.file(number);
        if is_in_snapshot(file) {
            return Err(Errno::EROFS);
        }
        if name == "user." {
            return Err(Errno::EINVAL);
        }
        if value.as_ref().is_some_and(|value| value.len() > Xattr::MAX_VALUE) {
            return Err(Errno::ENOSPC);
        }
        let result =
            self.master_request(context, MasterRequest::SetXattr { file, name, value, exists }).await;
        self.just_opened.forget(number.0);
        match result? {
            Ok(_) => Ok(()),
            Err(error) if is_missing(&error) && !is_gone(&error, file) => Err(Errno::ENODATA),
            Err(ClientError::Master(MasterError::InvalidArgument(_))) => Err(Errno::ENOSPC),
            Err(error) => Err(self.errno_for(context, &error, &[file])),
        }
    }
}
