//! What joining needs beside the machine: the authority's signature, and root's invitation, which lies in the master's directory.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_core::access::Role;
use cairn_core::error::MasterError;
use cairn_core::message::{MasterReply, MasterRequest, Message};
use cairn_core::time::UnixMs;
use cairn_trust::{Authority, RootInvitation};

/// Tells the machine of root's invitation: the hash of its secret, and until when it is good.
type InviteRoot = Arc<dyn Fn([u8; 32], UnixMs) + Send + Sync>;

/// Signs for those whom the machine lets join.
#[derive(Clone)]
pub(crate) struct Registrar {
    authority: Arc<Authority>,
    invitation: PathBuf,
    invite_root: InviteRoot,
}

impl Registrar {
    /// With root's invitation, if there is one, in the file `invitation`.
    pub(crate) fn new(
        authority: Arc<Authority>,
        invitation: PathBuf,
        invite_root: impl Fn([u8; 32], UnixMs) + Send + Sync + 'static,
    ) -> Registrar {
        Registrar { authority, invitation, invite_root: Arc::new(invite_root) }
    }

    /// The key of whoever asks to join. Before the machine decides it is told of root's invitation: `cairn-master secure` may have written
    /// a new one since the start.
    pub(super) async fn receive(&self, message: &Message) -> Option<Vec<u8>> {
        let Message::MasterRequest { body: MasterRequest::Join { public_key, .. }, .. } = message else {
            return None;
        };
        let file = self.invitation.clone();
        let found = tokio::task::spawn_blocking(move || RootInvitation::load(&file)).await;
        match found {
            Ok(Ok(Some(invitation))) => {
                if let Some(hash) = invitation.hash() {
                    (self.invite_root)(hash, UnixMs(invitation.until));
                }
            }
            // Strangers can have it read as often as they like.
            Ok(Err(error)) => tracing::debug!("root's invitation can't be used: {error}"),
            _ => {}
        }
        Some(public_key.clone())
    }

    /// Adds to a positive answer what proves it. Other masters get the authority itself.
    pub(super) fn certify(
        &self,
        public_key: &[u8],
        answer: Result<MasterReply, MasterError>,
    ) -> Result<MasterReply, MasterError> {
        let MasterReply::Joined { proof, groups, .. } = answer? else {
            return Err(MasterError::Protocol("no answer to Join".into()));
        };
        let certificate = self
            .authority
            .certify(public_key, &proof)
            .map_err(|error| MasterError::InvalidArgument(error.to_string()))?;
        let authority = match proof.role {
            Role::Master => self.authority.to_bytes(),
            Role::User | Role::Server => self.authority.certificate().to_vec(),
        };
        Ok(MasterReply::Joined { proof, groups, certificate, authority })
    }
}
