//! Looks up the principals of a secure cluster, for programs that act on their behalf.

use cairn_core_types::message::{Identity, MasterReply, MasterRequest, MemberStatus};

use super::{Cluster, Result};

/// The number of principals per page.
const PAGE: u32 = 1000;

impl Cluster {
    /// Returns the principal with this name, or `None` if there is none or it was revoked. Root can look up
    /// any user; other users only themselves.
    ///
    /// [`MemberStatus::since`] distinguishes a principal from a revoked one with the same name. Anything
    /// issued to the revoked one is invalid.
    pub async fn member(&self, name: &str) -> Result<Option<MemberStatus>> {
        // A user other than root only sees their own entry, so this takes one short response. For root,
        // search all pages.
        let as_principal = self.with_identity(Identity { user: name.to_owned(), groups: Vec::new() });
        let mut after = None;
        loop {
            let request = MasterRequest::ListMembers { after, limit: PAGE };
            let MasterReply::Members { members, more, .. } = as_principal.master(request).await? else {
                unreachable!("unexpected response to ListMembers")
            };
            after = if more { members.last().map(|last| last.name.clone()) } else { None };
            let found = members.into_iter().find(|member| member.name == name);
            if found.is_some() || after.is_none() {
                return Ok(found);
            }
        }
    }

    /// Returns whether the cluster is secure and serves only authenticated principals. An insecure cluster
    /// trusts any user name.
    pub async fn is_closed(&self) -> Result<bool> {
        Ok(self.status().await?.access.is_some_and(|access| access.closed))
    }
}
