//! The certificate authority: one key, present on every master, that signs the certificates of all
//! principals.

use std::path::Path;

use cairn_core_types::access::Proof;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData, SanType, SignatureAlgorithm,
};
use serde::{Deserialize, Serialize};

use crate::file::{self, FileError, base64_text};
use crate::identity::{Credentials, Identity, Key};
use crate::{digest, name};

/// The remedy for an unreadable authority file.
const REMEDY: &str = "copy the file from another master or a backup; failing that, run \
            `cairn-master secure --new-authority`, after which all users and servers must join again";
/// Length of an uncompressed P-256 point, the only kind of public key that is certified.
const POINT_BYTES: usize = 65;

/// Signs certificates. It is identified by the digest of its own certificate.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Authority {
    #[serde(with = "base64_text")]
    certificate: Vec<u8>,
    #[serde(with = "base64_text")]
    key: Vec<u8>,
}

/// Why the authority could not be loaded or could not sign.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The authority's file is unusable.
    #[error(transparent)]
    File(#[from] FileError),
    /// The key to certify is not a valid public key.
    #[error("the key to certify is not a P-256 public key")]
    Key,
    /// An error from `rcgen`.
    #[error("can't sign: {0}")]
    Signature(#[from] rcgen::Error),
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Authority")
    }
}

/// Returns the CA parameters. They are the same for every authority; only the key differs.
fn parameters() -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = common_name("Cairn authority");
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    parameters
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

/// The public key to certify.
struct Point<'a>(&'a [u8]);

impl PublicKeyData for Point<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl Authority {
    /// Generates a new authority.
    pub fn create() -> Result<Authority, AuthorityError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = parameters().self_signed(&key)?;
        Ok(Authority { certificate: certificate.der().to_vec(), key: key.serialize_der() })
    }

    /// Reads an authority's file. Returns `None` if it does not exist.
    pub fn load(path: &Path) -> Result<Option<Authority>, AuthorityError> {
        Ok(file::read(path, REMEDY)?)
    }

    /// Writes the authority to a file that only its owner can read.
    pub fn save(&self, path: &Path) -> Result<(), AuthorityError> {
        Ok(file::write(path, self)?)
    }

    /// Serializes the authority for transfer to another master.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Parses the output of [`Authority::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Authority> {
        serde_json::from_slice(bytes).ok()
    }

    /// Returns the root certificate, with which principals verify each other.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Returns the digest that identifies this authority in invitations.
    pub fn digest(&self) -> [u8; 32] {
        digest(&self.certificate)
    }

    /// Issues a certificate that binds `public_key` to the principal `proof`.
    pub fn certify(&self, public_key: &[u8], proof: &Proof) -> Result<Vec<u8>, AuthorityError> {
        if public_key.len() != POINT_BYTES || public_key[0] != 4 {
            return Err(AuthorityError::Key);
        }
        let mut parameters = CertificateParams::new(name::dialled(proof).into_iter().collect::<Vec<_>>())?;
        parameters.distinguished_name = common_name("Cairn member");
        parameters.subject_alt_names.push(SanType::URI(name::uri(proof).try_into()?));
        let key = KeyPair::try_from(self.key.as_slice())?;
        let issuer = Issuer::new(self::parameters(), key);
        Ok(parameters.signed_by(&Point(public_key), &issuer)?.der().to_vec())
    }

    /// Issues credentials for a master. Each start uses a new key, since every master can sign.
    pub fn master(&self, proof: &Proof) -> Result<Credentials, AuthorityError> {
        let key = Key::generate()?;
        let certificate = self.certify(&key.public(), proof)?;
        let identity = Identity::new(Vec::new(), &key, certificate, self.certificate.clone());
        Credentials::new(identity).map_err(|_| AuthorityError::Key)
    }
}
