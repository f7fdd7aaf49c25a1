//! TLS 1.3 with certificates that identify a principal of the cluster, not a host.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_core_types::access::Proof;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
    version::TLS13,
};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::stream::{CONTROL_BUFFER_BYTES, DATA_BUFFER_BYTES};
use crate::{Credentials, Identity, Stream, digest, name};

/// The first byte of a TLS handshake. Neither HTTP/2 nor a data frame begins with it.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// Returns the `ring` provider explicitly, independent of the process-wide default.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange; the provider that has it needs another C library"
)]
pub fn provider() -> Arc<CryptoProvider> {
    // All data is encrypted, so speed matters: AES-128 is a third faster than AES-256, and equally
    // unbreakable in practice.
    let cipher_suites = vec![TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256];
    Arc::new(CryptoProvider { cipher_suites, ..rustls::crypto::ring::default_provider() })
}

/// A fixed clock for certificate validation. Principals are revoked instead of expiring, but certificates
/// still have a validity period that begins in 1975, and a machine without a clock battery boots in 1970. The
/// fixed time lies within every certificate's period.
#[derive(Debug)]
struct FixedTime;

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(1 << 30)))
    }
}

fn roots(authority: &[u8]) -> Result<Arc<RootCertStore>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from(authority.to_vec()))?;
    Ok(Arc::new(roots))
}

fn chain(identity: &Identity) -> (Vec<CertificateDer<'static>>, PrivatePkcs8KeyDer<'static>) {
    let certificates = [&identity.certificate, &identity.authority];
    let chain = certificates.map(|certificate| CertificateDer::from(certificate.clone())).to_vec();
    (chain, PrivatePkcs8KeyDer::from(identity.key.clone()))
}

/// Builds the TLS client configuration of a principal.
pub(crate) fn client_config(identity: &Identity) -> Result<ClientConfig, rustls::Error> {
    let (chain, key) = chain(identity);
    ClientConfig::builder_with_details(provider(), Arc::new(FixedTime))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots(&identity.authority)?)
        .with_client_auth_cert(chain, key.into())
}

/// Returns the principal that a certificate names, without verifying its signature.
pub(crate) fn proof_of(certificate: &[u8]) -> Option<Proof> {
    let certificate = CertificateDer::from(certificate);
    let certificate = webpki::EndEntityCert::try_from(&certificate).ok()?;
    certificate.valid_uri_names().find_map(name::parse)
}

pub(crate) async fn connect(
    config: Arc<ClientConfig>,
    name: String,
    stream: TcpStream,
) -> io::Result<Stream> {
    let buffer_bytes = if name == name::MASTER { CONTROL_BUFFER_BYTES } else { DATA_BUFFER_BYTES };
    let name = ServerName::try_from(name).map_err(io::Error::other)?;
    let stream = BufReader::with_capacity(buffer_bytes, stream);
    let connected =
        TlsConnector::from(config).connect(name, stream).await.map_err(|error| with_remedy(&error))?;
    Ok(Stream::Private(Box::new(TlsStream::Client(connected))))
}

/// Adds a likely cause and a remedy to a handshake error.
fn with_remedy(error: &io::Error) -> io::Error {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let remedy = match tls {
        // All authorities have the same name, so a foreign one shows up as a bad signature.
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => {
            "it belongs to another cluster, or its certificate authority was replaced; \
            ask for an invitation and join again"
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => {
            "a different node answers at this address"
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)) => {
            "it is not the master that invited you; the invitation was not sent to it"
        }
        Some(rustls::Error::InvalidMessage(_)) => "it does not speak TLS; has it joined the secure cluster?",
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it closed the connection during the TLS handshake; has it joined the secure cluster?"
        }
        _ => return io::Error::new(error.kind(), format!("TLS handshake failed: {error}")),
    };
    io::Error::new(error.kind(), format!("{remedy} ({error})"))
}

/// Verifies a master using only the digest of its certificate authority.
#[derive(Debug)]
struct Pinned([u8; 32]);

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let unknown_authority =
            rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure);
        let authority = intermediates
            .iter()
            .find(|certificate| digest(certificate) == self.0)
            .ok_or(unknown_authority)?;
        let verifier = WebPkiServerVerifier::builder_with_provider(roots(authority)?, provider())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        verifier.verify_server_cert(end_entity, &[], server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("only TLS 1.3 is supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &provider().signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Connects with TLS, without a client certificate, to a master whose authority has this digest.
pub async fn dial_to_join(authority: [u8; 32], stream: TcpStream) -> io::Result<Stream> {
    let config = ClientConfig::builder_with_details(provider(), Arc::new(FixedTime))
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Pinned(authority)))
        .with_no_client_auth();
    connect(Arc::new(config), name::MASTER.to_owned(), stream).await
}

/// How the peer of an accepted connection authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Visitor {
    /// Plaintext, unauthenticated.
    Plain,
    /// TLS without a client certificate.
    Anonymous,
    /// TLS with a principal's certificate.
    Member(Arc<Proof>),
}

/// Accepts plaintext or TLS connections on one port, and identifies the peer.
#[derive(Clone)]
pub struct Authenticator {
    acceptor: TlsAcceptor,
    buffer_bytes: usize,
}

impl std::fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Authenticator")
    }
}

impl Authenticator {
    /// Creates an acceptor that presents `credentials`. With `allows_anonymous`, it also accepts TLS peers
    /// without a certificate.
    pub fn new(credentials: &Credentials, allows_anonymous: bool) -> Result<Authenticator, String> {
        Authenticator::configured(credentials.identity(), allows_anonymous).map_err(|error| error.to_string())
    }

    fn configured(identity: &Identity, allows_anonymous: bool) -> Result<Authenticator, rustls::Error> {
        let verifier = WebPkiClientVerifier::builder_with_provider(roots(&identity.authority)?, provider());
        let verifier = if allows_anonymous { verifier.allow_unauthenticated() } else { verifier };
        let verifier = verifier.build().map_err(|error| rustls::Error::General(error.to_string()))?;
        let (chain, key) = chain(identity);
        let config = ServerConfig::builder_with_details(provider(), Arc::new(FixedTime))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key.into())?;
        // Only the control port accepts peers without a certificate.
        let buffer_bytes = if allows_anonymous { CONTROL_BUFFER_BYTES } else { DATA_BUFFER_BYTES };
        Ok(Authenticator { acceptor: Arc::new(config).into(), buffer_bytes })
    }

    /// Waits for the first byte, and performs the TLS handshake if that byte begins one. The caller must
    /// apply a timeout.
    pub async fn admit(&self, stream: TcpStream) -> io::Result<(Stream, Visitor)> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first[0] != TLS_HANDSHAKE_BYTE {
            return Ok((Stream::Plain(stream), Visitor::Plain));
        }
        let accepted = self.acceptor.accept(BufReader::with_capacity(self.buffer_bytes, stream)).await?;
        let visitor = match accepted.get_ref().1.peer_certificates().and_then(<[_]>::first) {
            None => Visitor::Anonymous,
            Some(certificate) => {
                let proof = proof_of(certificate).ok_or(io::ErrorKind::InvalidData)?;
                Visitor::Member(Arc::new(proof))
            }
        };
        Ok((Stream::Private(Box::new(TlsStream::Server(accepted))), visitor))
    }
}

#[cfg(test)]
mod tests {
    use cairn_core_types::access::Role;
    use cairn_core_types::id::ServerId;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::{Authority, Key};

    fn member(authority: &Authority, role: Role, name: &str) -> Credentials {
        let key = Key::generate().unwrap();
        let proof = Proof { role, name: name.into(), joined: 7 };
        let certificate = authority.certify(&key.public(), &proof).unwrap();
        let identity = Identity::new(Vec::new(), &key, certificate, authority.certificate().to_vec());
        Credentials::new(identity).unwrap()
    }

    /// Connects to `authenticator` using `dial`. Returns the peer that the server identified and the byte
    /// that the client received.
    async fn handshake<F: Future<Output = io::Result<Stream>>>(
        authenticator: Authenticator,
        dial: impl FnOnce(TcpStream) -> F,
    ) -> (io::Result<Visitor>, io::Result<u8>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let (mut stream, visitor) = authenticator.admit(listener.accept().await.unwrap().0).await?;
            stream.write_all(b"!").await?;
            stream.flush().await?;
            Ok(visitor)
        };
        let client = async { dial(TcpStream::connect(address).await.unwrap()).await?.read_u8().await };
        tokio::join!(server, client)
    }

    #[tokio::test]
    async fn principals_authenticate_mutually_and_foreign_peers_are_rejected() {
        let authority = Authority::create().unwrap();
        let other = Authority::create().unwrap();
        let master = member(&authority, Role::Master, "master");
        let server = member(&authority, Role::Server, "server-5");
        let ann = member(&authority, Role::User, "änn\n/");
        let outsider = member(&other, Role::User, "ann");
        let control = Authenticator::new(&master, true).unwrap();
        let data = Authenticator::new(&server, false).unwrap();

        let results = handshake(control.clone(), |tcp| ann.to_master(tcp)).await;
        assert_eq!(
            (results.0.unwrap(), results.1.unwrap()),
            (Visitor::Member(Arc::new(ann.proof().clone())), b'!')
        );
        assert_eq!(handshake(data.clone(), |tcp| ann.to_server(ServerId(5), tcp)).await.1.unwrap(), b'!');
        let results = handshake(control.clone(), |tcp| dial_to_join(authority.digest(), tcp)).await;
        assert_eq!((results.0.unwrap(), results.1.unwrap()), (Visitor::Anonymous, b'!'));

        // The wrong peer at an address is detected before any data is sent.
        let error_text = |results: (io::Result<Visitor>, io::Result<u8>)| results.1.unwrap_err().to_string();
        let wrong_server = handshake(data.clone(), |tcp| ann.to_server(ServerId(6), tcp)).await;
        assert!(error_text(wrong_server).contains("a different node answers"));
        let no_master = handshake(data.clone(), |tcp| ann.to_master(tcp)).await;
        assert!(error_text(no_master).contains("a different node answers"));
        let false_master = handshake(control.clone(), |tcp| dial_to_join(other.digest(), tcp)).await;
        assert!(error_text(false_master).contains("not the master that invited you"));
        assert!(
            error_text(handshake(control.clone(), |tcp| outsider.to_master(tcp)).await)
                .contains("another cluster")
        );

        // The server rejects a certificate from another authority, and a missing one where it is required.
        let forged = member(&other, Role::User, "ann").identity().clone();
        let forged = Identity { authority: authority.certificate().to_vec(), ..forged };
        let forged = Credentials::new(forged).unwrap();
        assert!(handshake(control, |tcp| forged.to_master(tcp)).await.0.is_err());
        assert!(handshake(data, |tcp| dial_to_join(authority.digest(), tcp)).await.0.is_err());
    }

    #[test]
    fn key_files_round_trip_and_reject_open_modes_and_corruption() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("identity");
        assert!(Identity::load(&path).unwrap().is_none());
        let authority = Authority::create().unwrap();
        let ann = member(&authority, Role::User, "ann").identity().clone();
        ann.save(&path).unwrap();
        assert_eq!(Identity::load(&path).unwrap().unwrap(), ann);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        assert!(Identity::load(&path).unwrap_err().to_string().contains("chmod 600"));
        std::fs::remove_file(&path).unwrap();
        authority.save(&path).unwrap();
        assert_eq!(Authority::load(&path).unwrap().unwrap(), authority);
        let contents = std::fs::read(&path).unwrap();
        std::fs::write(&path, &contents[..contents.len() / 2]).unwrap();
        assert!(Authority::load(&path).unwrap_err().to_string().contains("backup"));
    }

    #[test]
    fn certificate_validation_uses_a_fixed_time() {
        let config =
            client_config(member(&Authority::create().unwrap(), Role::User, "ann").identity()).unwrap();
        assert_eq!(config.time_provider.current_time(), FixedTime.current_time());
    }

    #[test]
    fn certify_rejects_malformed_public_keys() {
        let authority = Authority::create().unwrap();
        let proof = Proof { role: Role::User, name: "ann".into(), joined: 1 };
        for key in [&[][..], &[4; 64], &[5; 65]] {
            assert!(authority.certify(key, &proof).is_err());
        }
    }
}
