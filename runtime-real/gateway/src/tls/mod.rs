//! HTTPS: a certificate from PEM files that is reloaded when they change, and the handshake.

mod pair;
mod pem;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::DEFAULT_CIPHER_SUITES;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use pair::{KeyProblem, Leaf};

/// The files are polled, because Kubernetes and ACME clients renew them by swapping links in other
/// directories.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How much of a plain HTTP request is read before its connection is closed.
const MAX_DRAINED_BYTES: u64 = 1 << 20;
/// The first byte that a TLS client sends.
const HANDSHAKE_RECORD: u8 = 22;
const PLAIN_HTTP_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: application/xml\r\nConnection: close\r\n\r\n\
    <Error><Code>InvalidRequest</Code><Message>this gateway serves HTTPS; use an https:// endpoint</Message></Error>";

/// Why a certificate and its key cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TlsError {
    #[error("cannot read {path:?}: {error}")]
    Unreadable { path: PathBuf, error: io::Error },
    #[error(
        "{0:?} has no complete certificate; it must be in PEM format, with the gateway's certificate first"
    )]
    NoCertificate(PathBuf),
    #[error("{0:?} has no complete private key; it must be in PEM format, without a passphrase")]
    NoKey(PathBuf),
    #[error("the key in {key:?} does not belong to the first certificate in {certificate:?}")]
    WrongKey { certificate: PathBuf, key: PathBuf },
    #[error("the certificate in {0:?} has expired; renew it")]
    Expired(PathBuf),
    #[error("the certificate in {0:?} is not valid yet; check this machine's clock")]
    NotValidYet(PathBuf),
    #[error(
        "certificate {number} in {path:?} is damaged, or is not labelled CERTIFICATE; copy the chain again"
    )]
    DamagedChain { path: PathBuf, number: usize },
    #[error("cannot use the first certificate in {path:?}: {reason}")]
    UnusableCertificate { path: PathBuf, reason: String },
    #[error("cannot use {certificate:?} with {key:?}: {error}")]
    Unsupported { certificate: PathBuf, key: PathBuf, error: rustls::Error },
}

/// The certificate chain and private key with which a gateway serves HTTPS.
#[derive(Debug)]
pub struct TlsCertificate {
    files: PemFiles,
    current: RwLock<Loaded>,
    has_reload_failed: AtomicBool,
}

#[derive(Debug)]
struct PemFiles {
    certificate: PathBuf,
    key: PathBuf,
}

#[derive(Debug)]
struct Loaded {
    /// A certificate determines its key, so the chain alone shows whether the pair has changed.
    chain: Vec<CertificateDer<'static>>,
    config: Arc<ServerConfig>,
}

impl TlsCertificate {
    /// Reads a certificate chain and its private key from PEM files, which may be the same file.
    ///
    /// # Errors
    /// Fails if a file is unreadable or malformed, the key is not the certificate's, or the certificate is
    /// not valid now.
    pub fn load(
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Result<TlsCertificate, TlsError> {
        let files = PemFiles { certificate: certificate.into(), key: key.into() };
        let current = RwLock::new(files.load()?);
        Ok(TlsCertificate { files, current, has_reload_failed: AtomicBool::new(false) })
    }

    /// Returns whether the files hold an unusable pair, so that an older one is being served.
    pub(crate) fn has_reload_failed(&self) -> bool {
        self.has_reload_failed.load(Ordering::Relaxed)
    }

    /// Serves the pair in the files from now on, if it is usable. Returns whether it is a new one.
    fn reload(&self) -> Result<bool, TlsError> {
        let loaded = self.files.load()?;
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        let is_new = current.chain != loaded.chain;
        if is_new {
            // Only then, because a configuration also holds the sessions that clients can resume.
            *current = loaded;
        }
        Ok(is_new)
    }

    /// Reloads the files until this future is dropped, and logs each new outcome once.
    pub(crate) async fn watch(self: Arc<Self>) {
        let mut last_warning = None;
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let certificate = self.clone();
            let Ok(result) = tokio::task::spawn_blocking(move || certificate.reload()).await else { return };
            self.has_reload_failed.store(result.is_err(), Ordering::Relaxed);
            if let Ok(true) = result {
                tracing::info!("S3: loaded a new TLS certificate from {:?}", self.files.certificate);
            }
            let warning = result.err().map(|error| error.to_string());
            if warning != last_warning
                && let Some(warning) = &warning
            {
                tracing::warn!("S3: still serving the previous TLS certificate: {warning}");
            }
            last_warning = warning;
        }
    }

    /// Performs the handshake on a new connection. A client that sends plain HTTP gets an S3 error.
    pub(crate) async fn accept<'a>(
        &self,
        stream: &'a mut TcpStream,
    ) -> io::Result<TlsStream<&'a mut TcpStream>> {
        let config = self.current.read().unwrap_or_else(PoisonError::into_inner).config.clone();
        let handshake = async move {
            let mut first = [HANDSHAKE_RECORD];
            stream.peek(&mut first).await?;
            if first[0] == HANDSHAKE_RECORD {
                return TlsAcceptor::from(config).accept(stream).await;
            }
            stream.write_all(PLAIN_HTTP_RESPONSE).await?;
            stream.shutdown().await?;
            // Closing with an unread request would reset the connection, and could discard the response.
            tokio::io::copy(&mut stream.take(MAX_DRAINED_BYTES), &mut tokio::io::sink()).await?;
            Err(io::Error::other("the client does not use TLS"))
        };
        tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await?
    }
}

impl PemFiles {
    fn load(&self) -> Result<Loaded, TlsError> {
        let chain = pem::read_chain(&self.certificate)?;
        let key = pem::read_key(&self.key)?;
        let unusable = |reason| TlsError::UnusableCertificate { path: self.certificate.clone(), reason };
        let leaf = Leaf::parse(&chain[0]).map_err(unusable)?;
        let now = UnixTime::now().as_secs() as i64;
        if now > leaf.not_after {
            return Err(TlsError::Expired(self.certificate.clone()));
        }
        if now < leaf.not_before {
            return Err(TlsError::NotValidYet(self.certificate.clone()));
        }
        let key = leaf.signing_key(&key).map_err(|problem| match problem {
            KeyProblem::Unsupported(reason) => unusable(reason),
            KeyProblem::Mismatch => {
                TlsError::WrongKey { certificate: self.certificate.clone(), key: self.key.clone() }
            }
        })?;
        // The cluster's own connections use only two suites of TLS 1.3.
        let mut provider = CryptoProvider::clone(&cairn_trust::provider());
        provider.cipher_suites = DEFAULT_CIPHER_SUITES.to_vec();
        let builder =
            ServerConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| TlsError::Unsupported {
            certificate: self.certificate.clone(),
            key: self.key.clone(),
            error,
        })?;
        let resolver = SingleCertAndKey::from(CertifiedKey::new(chain.clone(), key));
        let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(resolver));
        config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        Ok(Loaded { chain, config: Arc::new(config) })
    }
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use tempfile::TempDir;

    use super::*;

    /// Returns a self-signed certificate that is valid between these years, and its key.
    fn pem_pair(from: i32, until: i32) -> [String; 2] {
        let mut parameters = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        parameters.not_before = rcgen::date_time_ymd(from, 1, 1);
        parameters.not_after = rcgen::date_time_ymd(until, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        let pem = |label, der: &[u8]| {
            format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
        };
        [
            pem("CERTIFICATE", parameters.self_signed(&key).unwrap().der()),
            pem("PRIVATE KEY", &key.serialize_der()),
        ]
    }

    fn write(directory: &TempDir, certificate: &str, key: &str) -> [PathBuf; 2] {
        let paths = ["tls.crt", "tls.key"].map(|name| directory.path().join(name));
        std::fs::write(&paths[0], certificate).unwrap();
        std::fs::write(&paths[1], key).unwrap();
        paths
    }

    fn load(certificate: &str, key: &str) -> Result<TlsCertificate, TlsError> {
        let directory = TempDir::new().unwrap();
        let [certificate, key] = write(&directory, certificate, key);
        TlsCertificate::load(certificate, key)
    }

    #[test]
    fn each_kind_of_bad_pair_has_its_own_error() {
        let [certificate, key] = pem_pair(2000, 3000);
        let [expired, expired_key] = pem_pair(2000, 2001);
        let [future, future_key] = pem_pair(2999, 3000);
        assert!(matches!(load(&key, &certificate), Err(TlsError::NoCertificate(_))));
        assert!(matches!(load(&certificate, ""), Err(TlsError::NoKey(_))));
        assert!(matches!(load(&certificate, &expired_key), Err(TlsError::WrongKey { .. })));
        assert!(matches!(load(&expired, &expired_key), Err(TlsError::Expired(_))));
        assert!(matches!(load(&future, &future_key), Err(TlsError::NotValidYet(_))));
        let not_x509 = key.replace("PRIVATE KEY", "CERTIFICATE");
        assert!(matches!(load(&not_x509, &key), Err(TlsError::UnusableCertificate { .. })));
        let directory = TempDir::new().unwrap();
        let result = TlsCertificate::load(directory.path(), directory.path());
        assert!(matches!(result, Err(TlsError::Unreadable { .. })));
    }

    #[test]
    fn one_file_from_a_windows_editor_can_hold_both() {
        let both = pem_pair(2000, 3000).map(|pem| format!("\u{feff}{}", pem.replace('\n', "\r\n"))).concat();
        load(&both, &both).unwrap();
    }

    #[test]
    fn chain_is_served_whole_or_rejected() {
        let [leaf, key] = pem_pair(2000, 3000);
        let [intermediate, _] = pem_pair(2000, 3000);
        let served =
            |chain: &str| load(chain, &key).map(|loaded| loaded.current.into_inner().unwrap().chain.len());
        for separator in ["", " ", "\n\t", "\r", "\nsubject=CN = ca\n"] {
            let chain = format!("{}{separator}{intermediate}", leaf.trim_end());
            assert_eq!(served(&chain).unwrap(), 2, "{separator:?}");
        }
        let commented: String = intermediate.lines().map(|line| format!("# {line}\n")).collect();
        assert_eq!(served(&format!("{leaf}{commented}")).unwrap(), 1);
        let all = [&*leaf, &*intermediate, &*key].map(str::trim_end).concat();
        assert_eq!(load(&all, &all).unwrap().current.into_inner().unwrap().chain.len(), 2);

        let first_bytes = &intermediate.lines().nth(1).unwrap()[..64];
        for (part, damaged) in [
            ("-----BEGIN CERTIFICATE-----\n", ""),
            ("-----END CERTIFICATE-----\n", ""),
            ("-----BEGIN", "----BEGIN"),
            ("CERTIFICATE", "TRUSTED CERTIFICATE"),
            (first_bytes, ""),
        ] {
            let result = served(&format!("{leaf}{}{leaf}", intermediate.replace(part, damaged)));
            assert!(matches!(result, Err(TlsError::DamagedChain { number: 2, .. })), "{part}: {result:?}");
        }
    }

    #[test]
    fn half_written_renewal_keeps_the_previous_pair() {
        let directory = TempDir::new().unwrap();
        let [old, old_key] = pem_pair(2000, 3000);
        let [new, new_key] = pem_pair(2000, 3000);
        let [certificate_path, key_path] = write(&directory, &old, &old_key);
        let certificate = TlsCertificate::load(certificate_path, key_path).unwrap();
        let served = || certificate.current.read().unwrap().chain.clone();
        let old_chain = served();
        assert!(!certificate.reload().unwrap());
        for length in 0..new.trim_end().len() {
            write(&directory, &new[..length], &new_key);
            assert!(certificate.reload().is_err(), "{length} bytes");
        }
        write(&directory, &new, &old_key);
        assert!(certificate.reload().is_err());
        assert_eq!(served(), old_chain);
        write(&directory, &new, &new_key);
        assert!(certificate.reload().unwrap());
        assert_ne!(served(), old_chain);
    }
}
