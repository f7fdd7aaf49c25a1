//! HTTPS: requests, policies, and the renewal of a certificate.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::DEFAULT_CIPHER_SUITES;
use rustls::pki_types::CertificateDer;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion};
use serde_json::json;

use super::policies::{set_policy, statement};
use super::*;

type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// A self-signed certificate with its key.
pub(super) struct Pair(rcgen::CertifiedKey<rcgen::KeyPair>);

impl Pair {
    pub(super) fn new() -> Pair {
        Pair(rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap())
    }

    fn write_certificate(&self, cluster: &Daemons) -> String {
        cluster.write_local("tls.crt", pem("CERTIFICATE", self.0.cert.der()).as_bytes())
    }

    fn write_key(&self, cluster: &Daemons) -> String {
        cluster.write_local("tls.key", pem("PRIVATE KEY", &self.0.signing_key.serialize_der()).as_bytes())
    }

    /// Returns the configuration of a client that trusts only this certificate.
    pub(super) fn trust(&self, version: &'static SupportedProtocolVersion) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::clone(self.0.cert.der())).unwrap();
        let mut provider = CryptoProvider::clone(&cairn_trust::provider());
        provider.cipher_suites = DEFAULT_CIPHER_SUITES.to_vec();
        let config =
            ClientConfig::builder_with_provider(Arc::new(provider)).with_protocol_versions(&[version]);
        Arc::new(config.unwrap().with_root_certificates(roots).with_no_client_auth())
    }

    fn connect(&self, gateway: &Daemon, version: &'static SupportedProtocolVersion) -> io::Result<TlsStream> {
        handshake(self.trust(version), TcpStream::connect(gateway.address())?)
    }

    pub(super) fn start_gateway(&self, cluster: &Daemons) -> Daemon {
        let certificate = self.write_certificate(cluster);
        let key = self.write_key(cluster);
        cluster.gateway_with("https", &["--tls-cert", &certificate, "--tls-key", &key])
    }
}

pub(super) fn handshake(config: Arc<ClientConfig>, mut socket: TcpStream) -> io::Result<TlsStream> {
    let mut connection = ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
    connection.complete_io(&mut socket)?;
    Ok(StreamOwned::new(connection, socket))
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}

fn call(mut stream: TlsStream, request_line: &str, body: &[u8]) -> Reply {
    write!(stream, "{request_line}Content-Length: {}\r\nConnection: close\r\n\r\n", body.len()).unwrap();
    stream.write_all(body).unwrap();
    Reply::read(stream)
}

#[test]
fn policy_that_requires_tls_admits_only_https() {
    let (cluster, plain_gateway, key) = start();
    let plain = new_bucket(&plain_gateway, "team", &key);
    let mut deny = statement("Deny", "*", "s3:*Object", "/*");
    deny["Condition"] = json!({ "Bool": { "aws:SecureTransport": "false" } });
    set_policy(&plain, &[deny]);
    let pair = Pair::new();
    let gateway = pair.start_gateway(&cluster);
    let client = Client::new(&gateway, "team", Some(&key));
    let object: Vec<u8> = (0..MIB + 7).map(|offset| (offset % 251) as u8).collect();

    let put = client.request_line("PUT", "/team/a", &[]);
    assert_eq!(call(pair.connect(&gateway, &TLS13).unwrap(), &put, &object).code(), "200");
    let get = client.request_line("GET", "/team/a", &[]);
    assert!(call(pair.connect(&gateway, &TLS12).unwrap(), &get, b"").body == object);
    assert_eq!(plain.code("GET", "/team/a"), "403 AccessDenied");
    assert_contains(&client.call("GET", "/team/a", &[], b"").text(), "use an https:// endpoint");
}

#[test]
fn renewal_takes_effect_once_both_files_match_and_keeps_open_connections() {
    let cluster = Daemons::start(2);
    let old = Pair::new();
    let new = Pair::new();
    let gateway = old.start_gateway(&cluster);
    let reload_failed = || http_get(gateway.http_address(), "/metrics").contains("tls_reload_failed 1\n");
    let _client_without_handshake = TcpStream::connect(gateway.address()).unwrap();

    new.write_certificate(&cluster);
    until("the mismatch is reported", || reload_failed() && gateway.log().contains("does not belong to"));
    let open_connection = old.connect(&gateway, &TLS13).unwrap();

    new.write_key(&cluster);
    until("the new pair is served", || !reload_failed() && new.connect(&gateway, &TLS13).is_ok());
    assert!(old.connect(&gateway, &TLS13).is_err());
    assert_eq!(call(open_connection, "GET / HTTP/1.1\r\nHost: localhost\r\n", b"").status, 403);
}

#[test]
fn gateway_does_not_start_with_a_mismatched_pair_or_half_of_one() {
    let cluster = Daemons::start(1);
    let certificate = Pair::new().write_certificate(&cluster);
    let key = Pair::new().write_key(&cluster);
    for (flags, message) in [
        (&["--tls-cert", &certificate, "--tls-key", &key][..], "does not belong to the first certificate"),
        (&["--tls-cert", &certificate], "--tls-key"),
    ] {
        let addresses = ["--master", cluster.master(), "--listen", "127.0.0.1:0", "--http-listen", ""];
        let finished = cluster.run(GATEWAY, &[&addresses, flags].concat());
        assert_eq!(finished.code, 2, "{}", finished.err);
        assert_contains(&finished.err, message);
    }
}

#[test]
fn systemd_restarts_a_gateway_whose_certificate_is_outside_its_validity_period() {
    let unit = include_str!("../../../../packaging/cairn-gateway.service");
    let final_codes = unit.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus=")).unwrap();
    let cluster = Daemons::start(1);
    for (year, message) in [(2000, "has expired"), (2999, "is not valid yet")] {
        let mut parameters = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        parameters.not_before = rcgen::date_time_ymd(year, 1, 1);
        parameters.not_after = rcgen::date_time_ymd(year + 1, 1, 1);
        let signing_key = rcgen::KeyPair::generate().unwrap();
        let pair =
            Pair(rcgen::CertifiedKey { cert: parameters.self_signed(&signing_key).unwrap(), signing_key });
        let certificate = pair.write_certificate(&cluster);
        let key = pair.write_key(&cluster);
        let addresses = ["--master", cluster.master(), "--listen", "127.0.0.1:0", "--http-listen", ""];
        let finished = cluster
            .run(GATEWAY, &[&addresses[..], &["--tls-cert", &certificate, "--tls-key", &key]].concat());
        assert_contains(&finished.err, message);
        assert!(finished.code != 0 && final_codes.split(' ').all(|code| code != finished.code.to_string()));
    }
}
