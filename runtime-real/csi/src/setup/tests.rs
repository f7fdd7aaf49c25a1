//! The bootstrap with real masters, against an API server that keeps its objects in memory.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cairn_client::Cluster;
use cairn_client::membership::Membership;
use cairn_trust::{Authority, Credentials, Identity};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use proptest::prelude::*;
use runtime_real::config::{ChunkserverOptions, MasterOptions};
use runtime_real::daemon::{CA_FILE, ChunkserverDaemon, Handle, MasterDaemon};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::api::{Api, Kind, Object};
use super::cluster::{INVITATION_TTL, now, reconcile};
use super::records::{self, Records};
use super::start;

const TIMEOUT: Duration = Duration::from_secs(240);
const ANY_PORT: &str = "127.0.0.1:0";

#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Value>,
    writes: u64,
    /// Makes every write fail, alternately before and after it takes effect. To the loop, that is a crash
    /// there.
    is_flaky: bool,
}

type Shared = Arc<Mutex<Store>>;

async fn respond(
    State(store): State<Shared>,
    method: Method,
    uri: Uri,
    head: HeaderMap,
    body: Bytes,
) -> (StatusCode, String) {
    assert_eq!(head["authorization"], "Bearer token");
    assert!(uri.path().starts_with("/api/v1/namespaces/storage/") || uri == "/api/v1/nodes/n1", "{uri}");
    let mut store = store.lock().unwrap();
    if method == Method::GET {
        let found = store.objects.get(uri.path().rsplit('/').next().unwrap());
        return found
            .map_or((StatusCode::NOT_FOUND, String::new()), |found| (StatusCode::OK, found.to_string()));
    }
    let mut object: Value = serde_json::from_slice(&body).unwrap();
    let name = object["metadata"]["name"].as_str().unwrap().to_owned();
    let version = store.objects.get(&name).map(|old| &old["metadata"]["resourceVersion"]);
    if version != object["metadata"].get("resourceVersion") || version.is_some() != (method == Method::PUT) {
        return (StatusCode::CONFLICT, String::new());
    }
    store.writes += 1;
    object["metadata"]["resourceVersion"] = store.writes.to_string().into();
    if !store.is_flaky || store.writes.is_multiple_of(2) {
        store.objects.insert(name, object.clone());
    }
    (if store.is_flaky { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK }, object.to_string())
}

/// Returns a certificate that is its own authority, with its PEM text.
fn self_signed() -> (rcgen::CertifiedKey<rcgen::KeyPair>, String) {
    let mut parameters = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let signing_key = rcgen::KeyPair::generate().unwrap();
    let cert = parameters.self_signed(&signing_key).unwrap();
    let text = BASE64_STANDARD.encode(cert.der());
    let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    (rcgen::CertifiedKey { cert, signing_key }, pem)
}

struct Rig {
    store: Shared,
    records: Records,
    masters: Vec<Handle>,
    addresses: Vec<String>,
    home: TempDir,
}

impl Rig {
    async fn new() -> Rig {
        let home = TempDir::new().unwrap();
        let store = Shared::default();
        let (signed, pem) = self_signed();
        for (file, text) in [("ca.crt", pem.as_str()), ("token", "token\n"), ("namespace", "storage")] {
            std::fs::write(home.path().join(file), text).unwrap();
        }
        let key = signed.signing_key.serialize_der().try_into().unwrap();
        let config = rustls::ServerConfig::builder_with_provider(cairn_trust::provider());
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = config.with_single_cert(vec![signed.cert.der().clone()], key).unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind(ANY_PORT).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let routes =
            TowerToHyperService::new(axum::Router::new().fallback(respond).with_state(store.clone()));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = acceptor.accept(stream).await else { continue };
                let server = hyper::server::conn::http1::Builder::new();
                tokio::spawn(server.serve_connection(TokioIo::new(stream), routes.clone()));
            }
        });
        let api = Api { host: "127.0.0.1".into(), port, account: home.path().to_owned() };
        Rig {
            store,
            records: Records::new(api, "c".into()),
            masters: Vec::new(),
            addresses: Vec::new(),
            home,
        }
    }

    fn disk(&self, name: &str) -> PathBuf {
        let disk = self.home.path().join(name);
        std::fs::create_dir_all(&disk).unwrap();
        disk
    }

    fn object(&self, name: &str) -> Option<Value> {
        self.store.lock().unwrap().objects.get(name).map(|object| object["data"].clone())
    }

    fn delete(&self, name: &str) {
        self.store.lock().unwrap().objects.remove(name).unwrap();
    }

    /// Starts this many masters as the chart does, and runs the loop until it has nothing left to do.
    async fn form(&mut self, masters: usize) {
        // The masters' ports are not known yet, so the first passes wait for a port on which nothing
        // responds.
        let silent = TcpListener::bind(ANY_PORT).await.unwrap();
        let silent_masters = [silent.local_addr().unwrap().to_string()];
        let passes = async {
            loop {
                reconcile(&self.records, &silent_masters, now()).await.unwrap_err();
            }
        };
        let _ = tokio::select! { connected = silent.accept() => connected, () = passes => unreachable!() };
        for number in 0..masters {
            let data = self.disk(&format!("master-{number}"));
            let new_cluster = until(async || start::master(&self.records, &data, number == 0).await).await;
            assert_eq!(new_cluster, number == 0);
            let listen = ANY_PORT.into();
            let http_listen = String::new();
            let options = MasterOptions { data, listen, http_listen, closed: true, ..Default::default() };
            let master = MasterDaemon::start(MasterOptions { new_cluster, join: !new_cluster, ..options });
            self.masters.push(master.await.unwrap());
            self.addresses.push(self.masters[number].address().to_string());
        }
        self.settle(now()).await;
    }

    async fn settle(&self, now: Duration) {
        until(async || reconcile(&self.records, &self.addresses, now).await).await;
    }

    async fn root(&self) -> Cluster {
        let secret = until(async || self.records.root().await).await;
        let credentials = Credentials::new(Identity::from_bytes(&secret.data[records::IDENTITY]).unwrap());
        Cluster::builder()
            .masters(&self.addresses)
            .known_as(Membership::Member(credentials.unwrap()))
            .connect()
    }

    async fn chunkserver(&self) -> Handle {
        let data = self.disk("chunkserver");
        until(async || start::chunkserver(&self.records, &data).await).await;
        let listen = ANY_PORT.into();
        let http_listen = String::new();
        let masters = self.addresses.clone();
        let options =
            ChunkserverOptions { data: vec![data], listen, http_listen, masters, ..Default::default() };
        let server = ChunkserverDaemon::start(options).await.unwrap();
        assert!(tokio::time::timeout(TIMEOUT, server.ready()).await.unwrap());
        server
    }
}

async fn until<T>(mut step: impl AsyncFnMut() -> anyhow::Result<T>) -> T {
    let end = tokio::time::Instant::now() + TIMEOUT;
    loop {
        match step().await {
            Ok(value) => return value,
            Err(error) => assert!(tokio::time::Instant::now() < end, "{error:#}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_forms_although_every_write_is_interrupted() {
    let mut rig = Rig::new().await;
    rig.store.lock().unwrap().is_flaky = true;
    rig.form(3).await;
    let _server = rig.chunkserver().await;
    let root = rig.root().await;
    let status = root.status().await.unwrap();
    assert_eq!(status.masters.iter().filter(|master| master.votes).count(), 3);
    assert_eq!(rig.object("c-state").unwrap()["cluster"], status.cluster.to_string());
    assert_eq!(rig.object("c-authority").unwrap().as_object().unwrap().len(), 1, "root's invitation is gone");

    let writes = rig.store.lock().unwrap().writes;
    rig.settle(now()).await;
    assert_eq!(rig.store.lock().unwrap().writes, writes, "a settled cluster is left alone");

    // An operator who shrinks the cluster removes a master first. Adding it again would fail, since it has
    // exited.
    until(async || Ok(root.remove_master(&rig.addresses[2]).await?)).await;
    rig.masters.pop().unwrap().kill().await;
    rig.settle(now()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_secrets_and_disks_never_start_a_second_cluster() {
    let mut rig = Rig::new().await;
    rig.form(1).await;
    let creates_cluster =
        async |disk| until(async || start::master(&rig.records, &rig.disk(disk), true).await).await;
    assert!(!creates_cluster("blank").await);
    rig.delete("c-state");
    assert!(!creates_cluster("blank without the state").await);

    let authority = rig.object("c-authority");
    rig.delete("c-authority");
    assert!(!creates_cluster("master-0").await, "a master with a disk starts without the Secret");
    start::master(&rig.records, &rig.disk("blank without the Secret"), true).await.unwrap_err();
    rig.settle(now()).await;
    assert_eq!(rig.object("c-authority"), authority);

    let mut foreign = rig.records.authority().await.unwrap();
    foreign.set(records::AUTHORITY, Authority::create().unwrap().to_bytes());
    rig.records.api.put(&mut foreign).await.unwrap();
    let local_authority = || Authority::load(&rig.disk("master-0").join(CA_FILE)).unwrap();
    let before = local_authority();
    assert!(!creates_cluster("master-0").await);
    assert_eq!(local_authority(), before);

    rig.delete("c-authority");
    rig.delete("c-root");
    let error = reconcile(&rig.records, &rig.addresses, now()).await.unwrap_err();
    assert!(error.to_string().contains("restore one of them"), "{error:#}");
    assert_eq!(rig.object("c-authority"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invitation_is_renewed_and_root_joins_again() {
    let mut rig = Rig::new().await;
    rig.form(1).await;
    let first = rig.object("c-invitation");
    rig.settle(now() + INVITATION_TTL / 4).await;
    assert_eq!(rig.object("c-invitation"), first);
    rig.settle(now() + INVITATION_TTL * 3 / 4).await;
    assert_ne!(rig.object("c-invitation"), first);
    let _server = rig.chunkserver().await;

    rig.delete("c-root");
    reconcile(&rig.records, &rig.addresses, now()).await.unwrap_err();
    assert!(!start::master(&rig.records, &rig.disk("master-0"), true).await.unwrap());
    rig.settle(now()).await;
    rig.root().await.mkdir("/d", true, 0o755).await.unwrap();

    // This is what the kubelet does for `fsGroup`.
    let disk = rig.disk("chunkserver");
    let key = runtime_real::daemon::IDENTITY;
    std::fs::set_permissions(disk.join(key), std::fs::Permissions::from_mode(0o660)).unwrap();
    rig.delete("c-invitation");
    start::restrict_keys(&disk).unwrap();
    start::chunkserver(&rig.records, &disk).await.unwrap();
}

#[tokio::test]
async fn api_server_with_another_certificate_is_rejected() {
    let rig = Rig::new().await;
    rig.records.state().await.unwrap();
    std::fs::write(rig.home.path().join("ca.crt"), self_signed().1).unwrap();
    let error = format!("{:#}", rig.records.state().await.unwrap_err());
    assert!(error.contains("invalid peer certificate"), "{error}");
}

#[tokio::test]
async fn rack_is_a_label_of_the_node_and_a_missing_one_is_an_error() {
    let rig = Rig::new().await;
    let api = &rig.records.api;
    api.node_label("n1", "zone").await.unwrap_err();
    let node = serde_json::json!({ "metadata": { "labels": { "zone": "west", "row": "" } } });
    rig.store.lock().unwrap().objects.insert("n1".into(), node);
    assert_eq!(api.node_label("n1", "zone").await.unwrap(), "west");
    for key in ["row", "rack"] {
        api.node_label("n1", key).await.unwrap_err();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]
    #[test]
    fn secret_is_decoded_and_truncated_one_is_rejected(bytes: Vec<u8>, cut: prop::sample::Index) {
        let body = format!(r#"{{"metadata":{{}},"data":{{"k":"{}"}}}}"#, BASE64_STANDARD.encode(&bytes));
        let decode = |body: &[u8]| Object::decode(Kind::Secret, "s", body);
        prop_assert_eq!(&decode(body.as_bytes()).unwrap().data["k"], &bytes);
        prop_assert!(decode(&body.as_bytes()[..cut.index(body.len())]).is_err());
        prop_assert!(decode(&bytes).is_err());
    }
}
