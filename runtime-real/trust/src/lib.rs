//! Authentication for secure clusters: the certificate authority, identities, invitations and TLS.
//!
//! The masters are the certificate authority. A joining principal generates its own key, and the authority
//! certifies it under the principal's name. Certificates contain no host name and do not expire, so a wrong
//! clock, a renamed machine or a missed renewal cannot cause an outage. Revocations are recorded in the
//! master's log.

mod authority;
mod file;
mod identity;
mod invitation;
mod name;
mod root;
mod stream;
mod tls;

pub use authority::{Authority, AuthorityError};
pub use file::FileError;
pub use identity::{Credentials, Identity, Key};
pub use invitation::{Invitation, NotAnInvitation};
pub use root::RootInvitation;
pub use stream::Stream;
pub use tls::{Authenticator, Visitor, dial_to_join, provider};

use sha2::{Digest, Sha256};

/// Returns a secret from the system's secure random generator.
pub fn random_secret() -> [u8; 32] {
    let mut bytes = [0; 32];
    let provider = tls::provider();
    // Without randomness no key can be generated, so there is no way to continue.
    provider.secure_random.fill(&mut bytes).expect("the system's random generator works");
    bytes
}

/// Returns the SHA-256 of `bytes`.
pub fn digest(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}
