//! A principal's identity: its private key and its certificate.

use std::path::Path;
use std::sync::Arc;

use cairn_core_types::access::Proof;
use cairn_core_types::id::ServerId;
use rcgen::{KeyPair, PublicKeyData as _};
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};

use crate::file::{self, FileError, base64_text};
use crate::{AuthorityError, Invitation, name, tls};

/// The remedy for an unreadable identity file.
const REMEDY: &str = "ask for a new invitation, remove this file, and join again";

/// A private key. It never leaves the account or directory for which it was generated.
pub struct Key(KeyPair);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

impl Key {
    /// Generates a P-256 key.
    pub fn generate() -> Result<Key, AuthorityError> {
        Ok(Key(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?))
    }

    /// Serializes the key, for a caller that must store it before it joins.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.serialize_der()
    }

    /// Parses the output of [`Key::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Key> {
        KeyPair::try_from(bytes).ok().map(Key)
    }

    /// Returns the public key, which the authority certifies.
    pub fn public(&self) -> Vec<u8> {
        self.0.der_bytes().to_vec()
    }
}

/// The contents of a principal's identity file.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster's master addresses at the time of joining.
    pub masters: Vec<String>,
    #[serde(with = "base64_text")]
    pub(crate) certificate: Vec<u8>,
    #[serde(with = "base64_text")]
    pub(crate) authority: Vec<u8>,
    #[serde(with = "base64_text")]
    pub(crate) key: Vec<u8>,
    /// SHA-256 of the invitation's secret. A principal that is given a different invitation must join again.
    #[serde(with = "base64_text")]
    pub(crate) invitation: Vec<u8>,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Identity({:?})", self.proof())
    }
}

impl Identity {
    /// Assembles an identity from the result of joining.
    pub fn new(masters: Vec<String>, key: &Key, certificate: Vec<u8>, authority: Vec<u8>) -> Identity {
        Identity { masters, certificate, authority, key: key.0.serialize_der(), invitation: Vec::new() }
    }

    /// Records the invitation with which this identity was created.
    pub fn made_with(self, invitation: &Invitation) -> Identity {
        Identity { invitation: crate::digest(&invitation.secret).to_vec(), ..self }
    }

    /// Returns whether this identity was created with `invitation`.
    pub fn is_made_with(&self, invitation: &Invitation) -> bool {
        self.invitation == crate::digest(&invitation.secret)
    }

    /// Reads an identity file. Returns `None` if it does not exist.
    pub fn load(path: &Path) -> Result<Option<Identity>, FileError> {
        file::read(path, REMEDY)
    }

    /// Writes the identity to a file that only its owner can read.
    pub fn save(&self, path: &Path) -> Result<(), FileError> {
        file::write(path, self)
    }

    /// Returns the contents of an identity file.
    pub fn to_bytes(&self) -> Vec<u8> {
        file::encode(self).unwrap_or_default().into_bytes()
    }

    /// Parses the contents of an identity file.
    pub fn from_bytes(bytes: &[u8]) -> Option<Identity> {
        file::decode(bytes).ok()
    }

    /// Returns the principal that the certificate names.
    pub fn proof(&self) -> Option<Proof> {
        tls::proof_of(&self.certificate)
    }

    /// Returns the SHA-256 of the authority's certificate, which is the same for all identities of a cluster.
    pub fn authority_digest(&self) -> [u8; 32] {
        crate::digest(&self.authority)
    }
}

/// An identity prepared for TLS, with which a principal authenticates itself and verifies its peers.
#[derive(Clone, Debug)]
pub struct Credentials {
    identity: Arc<Identity>,
    proof: Arc<Proof>,
    tls_config: Arc<ClientConfig>,
}

impl Credentials {
    /// Prepares an identity for use. Fails if its certificate or key is invalid.
    pub fn new(identity: Identity) -> Result<Credentials, String> {
        let proof = identity.proof().ok_or("its certificate names no principal")?;
        let tls_config = tls::client_config(&identity).map_err(|error| error.to_string())?;
        Ok(Credentials {
            identity: Arc::new(identity),
            proof: Arc::new(proof),
            tls_config: Arc::new(tls_config),
        })
    }

    /// Returns the principal that these credentials authenticate.
    pub fn proof(&self) -> &Proof {
        &self.proof
    }

    /// Returns the underlying identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Performs a mutual TLS handshake, verifying that the peer is a master.
    pub async fn to_master(&self, stream: tokio::net::TcpStream) -> std::io::Result<crate::Stream> {
        tls::connect(self.tls_config.clone(), name::MASTER.to_owned(), stream).await
    }

    /// Performs a mutual TLS handshake, verifying that the peer is the chunkserver `server`.
    pub async fn to_server(
        &self,
        server: ServerId,
        stream: tokio::net::TcpStream,
    ) -> std::io::Result<crate::Stream> {
        tls::connect(self.tls_config.clone(), name::of_server(server), stream).await
    }
}
