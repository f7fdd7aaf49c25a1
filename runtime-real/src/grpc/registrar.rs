//! The parts of joining that need I/O or keys: signing certificates, and reading root's invitation from the
//! master's directory.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_core::access::Role;
use cairn_core::error::MasterError;
use cairn_core::message::{MasterReply, MasterRequest, Message};
use cairn_core::time::UnixMs;
use cairn_trust::{Authority, RootInvitation};

/// Passes root's invitation to the state machine: the hash of its secret, and its expiry time.
type InviteRoot = Arc<dyn Fn([u8; 32], UnixMs) + Send + Sync>;

/// Signs certificates for the principals that the state machine admits.
#[derive(Clone)]
pub(crate) struct Registrar {
    authority: Arc<Authority>,
    invitation: PathBuf,
    invite_root: InviteRoot,
}

impl Registrar {
    /// `invitation` is the path of root's invitation file, which need not exist.
    pub(crate) fn new(
        authority: Arc<Authority>,
        invitation: PathBuf,
        invite_root: impl Fn([u8; 32], UnixMs) + Send + Sync + 'static,
    ) -> Registrar {
        Registrar { authority, invitation, invite_root: Arc::new(invite_root) }
    }

    /// Returns the public key if `message` is a join request. First reloads root's invitation into the state
    /// machine, because `cairn-master secure` may have written a new one since startup.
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
            // Debug level only, because unauthenticated peers can trigger this at will.
            Ok(Err(error)) => tracing::debug!("root's invitation can't be used: {error}"),
            _ => {}
        }
        Some(public_key.clone())
    }

    /// Adds the certificate to a successful join reply. A joining master also receives the certificate
    /// authority's private key.
    pub(super) fn certify(
        &self,
        public_key: &[u8],
        response: Result<MasterReply, MasterError>,
    ) -> Result<MasterReply, MasterError> {
        let MasterReply::Joined { proof, groups, .. } = response? else {
            return Err(MasterError::Protocol("unexpected reply to Join".into()));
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
