//! A secure cluster in this process, on real sockets: what unauthenticated peers can access, and what an
//! eavesdropper can see.

use std::sync::{Arc, Mutex};

use cairn_core::access::{Role, Token};
use cairn_core::error::ChunkError;
use cairn_core::message::{ExtentPlan, MasterReply, MasterRequest, Message, ReadMessage};
use cairn_core::payload::Payload;
use cairn_core::wire::frame;
use cairn_node::connection::{Budget, serve};
use cairn_node::membership::Membership;
use cairn_trust::{Authority, Credentials, Invitation, RootInvitation, Stream, random_secret};
use runtime_real::audit::AUDIT;
use runtime_real::client::{Cluster, membership};
use runtime_real::config::{ChunkserverOptions, DataPlane, MasterOptions};
use runtime_real::daemon::{CA_FILE, ChunkserverDaemon, Handle, MasterDaemon, ROOT_INVITATION};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_util::io::InspectReader;

use crate::rig::{self, LIMIT, await_ready, eventually};

const SECRET: &[u8] = b"what nobody else may read ";

/// A proxy in front of a chunkserver that records the bytes sent to it.
struct RecordingProxy {
    address: String,
    seen: Arc<Mutex<Vec<u8>>>,
}

impl RecordingProxy {
    async fn spawn_for(to: Arc<Mutex<String>>) -> RecordingProxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let seen: Arc<Mutex<Vec<u8>>> = Arc::default();
        let recorded = seen.clone();
        tokio::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                let to = to.lock().unwrap().clone();
                let seen = recorded.clone();
                tokio::spawn(async move {
                    let mut server = TcpStream::connect(to).await.unwrap();
                    let mut client =
                        InspectReader::new(client, |read| seen.lock().unwrap().extend_from_slice(read));
                    // Either side may reset the connection.
                    let _ = copy_bidirectional(&mut client, &mut server).await;
                });
            }
        });
        RecordingProxy { address, seen }
    }
}

/// A secure cluster with one master and one chunkserver, which is behind a recording proxy.
struct SecureCluster {
    master: Handle,
    _server: Handle,
    proxy: RecordingProxy,
    root: Credentials,
    /// SHA-256 of the authority's certificate.
    authority: [u8; 32],
    directory: TempDir,
}

impl SecureCluster {
    async fn start(data_plane: DataPlane) -> SecureCluster {
        let directory = TempDir::new().unwrap();
        let mut options = MasterOptions { closed: true, data_plane, ..rig::master_options(directory.path()) };
        let authority = Authority::create().unwrap();
        let secret = random_secret();
        authority.save(&options.data.join(CA_FILE)).unwrap();
        RootInvitation::new(&secret, u64::MAX).save(&options.data.join(ROOT_INVITATION)).unwrap();
        options.tuning.heartbeat_ms = 200;
        options.tuning.startup_grace_ms = 500;
        options.tuning.replication = 1;
        let master = MasterDaemon::start(options).await.unwrap();
        let masters = vec![master.address().to_string()];
        let invitation = Invitation { masters: masters.clone(), authority: authority.digest(), secret };
        let root = membership::join(&invitation, None).await.unwrap().identity(&invitation);
        let root = Credentials::new(root).unwrap();

        let issuer = (masters.clone(), authority.digest());
        let as_root = client(&masters, Membership::Member(root.clone()));
        let server_invitation =
            membership::invite(&as_root, issuer, Role::Server, Default::default(), LIMIT).await.unwrap();
        let target = Arc::new(Mutex::new(String::new()));
        let proxy = RecordingProxy::spawn_for(target.clone()).await;
        let options = ChunkserverOptions {
            advertise: proxy.address.clone(),
            invitation: Some(server_invitation.to_string()),
            ..rig::server_options(&directory.path().join("server"), master.address())
        };
        let server = ChunkserverDaemon::start(options).await.unwrap();
        *target.lock().unwrap() = server.address().to_string();
        await_ready(&server).await;
        SecureCluster { master, _server: server, proxy, root, authority: authority.digest(), directory }
    }

    fn client(&self) -> Cluster {
        client(&[self.master.address().to_string()], Membership::Member(self.root.clone()))
    }

    /// Stores a file and returns the location of its first extent.
    async fn store(&self, path: &str) -> ExtentPlan {
        let client = self.client();
        rig::store(client.create(path), &SECRET.repeat(1_000)).await;
        let mut text = Vec::new();
        client.open(path).await.unwrap().read_to_end(&mut text).await.unwrap();
        assert!(text == SECRET.repeat(1_000));
        let locate = MasterRequest::Locate { path: path.into(), offset: 0, length: 1 };
        let located = client.master(locate).await.unwrap();
        let MasterReply::Located(plan) = located else { panic!("{located:?}") };
        plan.extents[0].clone()
    }
}

fn client(masters: &[String], membership: Membership) -> Cluster {
    Cluster::builder().masters(masters).known_as(membership).connect()
}

/// Builds a request for the first bytes of a chunk.
fn request(extent: &ExtentPlan, token: Option<Token>) -> Message {
    let chunk = extent.chunk.chunk;
    let version = extent.chunk.version;
    ReadMessage::Request { read: 1, chunk, version, offset: 0, length: 26, token }.into()
}

/// Sends a read request on this connection and returns the chunkserver's response.
async fn read(stream: Stream, extent: &ExtentPlan, token: Option<Token>) -> Result<Payload, ChunkError> {
    let (queue, receiver) = mpsc::unbounded_channel();
    queue.send(request(extent, token)).unwrap();
    let (sender, mut responses) = mpsc::unbounded_channel();
    let deliver = Box::new(move |message| sender.send(message).unwrap());
    let served = tokio::spawn(serve(stream, receiver, Budget::unlimited(), deliver));
    let response = tokio::time::timeout(LIMIT, responses.recv()).await.expect("a response in time");
    served.abort();
    match response {
        Some(Message::Read(ReadMessage::Reply { result, .. })) => result,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn captured_token_is_useless_to_an_unauthenticated_peer() {
    let cluster = SecureCluster::start(DataPlane::Tls).await;
    let extent = cluster.store("/file").await;
    let replica = &extent.replicas[0];
    let dial = || async { TcpStream::connect(&*replica.address.0).await.unwrap() };
    let dial_tls = || async { cluster.root.to_server(replica.server, dial().await).await.unwrap() };

    assert_eq!(&read(dial_tls().await, &extent, replica.token).await.unwrap().bytes[..], SECRET);
    let message = read(Stream::Plain(dial().await), &extent, replica.token).await.unwrap_err().to_string();
    assert!(message.contains("must not travel in the clear"), "{message}");
    let message = read(dial_tls().await, &extent, None).await.unwrap_err().to_string();
    assert!(message.contains("no token"), "{message}");
    // Use the token of another chunk.
    let other = cluster.store("/other").await;
    let message = read(dial_tls().await, &extent, other.replicas[0].token).await.unwrap_err().to_string();
    assert!(message.contains("a token for something else"), "{message}");

    let trail = cluster.directory.path().join("master").join(AUDIT);
    let is_audited = async || std::fs::read_to_string(&trail).unwrap().contains("in the clear").then_some(());
    eventually("the refusal is in the audit trail", is_audited).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_is_encrypted_unless_the_data_plane_is_plain() {
    for (data_plane, is_seen) in [(DataPlane::Tls, false), (DataPlane::Plain, true)] {
        let cluster = SecureCluster::start(data_plane).await;
        cluster.store("/file").await;
        let seen = cluster.proxy.seen.lock().unwrap().clone();
        assert!(seen.len() > SECRET.len() * 1_000, "the data bypassed the proxy");
        assert_eq!(seen.windows(SECRET.len()).any(|part| part == SECRET), is_seen, "{data_plane:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn chunkserver_rejects_an_unauthenticated_peer_and_disconnects() {
    let cluster = SecureCluster::start(DataPlane::Plain).await;
    let extent = cluster.store("/file").await;
    let (head, _) = frame::encode(&request(&extent, None)).unwrap();
    let mut stream = TcpStream::connect(&*extent.replicas[0].address.0).await.unwrap();
    stream.write_all(&head).await.unwrap();
    let mut received = Vec::new();
    tokio::time::timeout(LIMIT, stream.read_to_end(&mut received))
        .await
        .expect("the chunkserver closes the connection")
        .unwrap();
    assert!(received.windows(8).any(|part| part == b"no token"), "{}", String::from_utf8_lossy(&received));
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_are_limited_per_address() {
    let cluster = SecureCluster::start(DataPlane::Tls).await;
    let dial = || async { TcpStream::connect(cluster.master.address()).await.unwrap() };
    let mut silent = Vec::new();
    for _ in 0..64 {
        silent.push(dial().await);
    }
    // The next connection from this address is rejected immediately.
    let rejected = tokio::time::timeout(LIMIT, async { dial().await.read(&mut [0]).await });
    assert!(matches!(rejected.await.expect("an immediate rejection"), Ok(0) | Err(_)));
    drop(silent);
    tokio::time::timeout(LIMIT, cluster.client().stat("/")).await.unwrap().unwrap();
}

/// A gateway makes this lookup for each of its users.
#[tokio::test(flavor = "multi_thread")]
async fn principal_lookup_returns_groups_and_join_time() {
    let cluster = SecureCluster::start(DataPlane::Plain).await;
    let client = cluster.client();
    assert!(client.is_closed().await.unwrap());
    assert_eq!(client.member("root").await.unwrap().unwrap().name, "root");
    let join_as_ann = async |groups: &[&str]| {
        assert_eq!(client.member("ann").await.unwrap(), None);
        let issuer = (vec![cluster.master.address().to_string()], cluster.authority);
        let principal = ("ann".to_owned(), groups.iter().map(|group| (*group).to_owned()).collect());
        let invitation = membership::invite(&client, issuer, Role::User, principal, LIMIT).await.unwrap();
        assert_eq!(client.member("ann").await.unwrap(), None, "invited, but not yet joined");
        membership::join(&invitation, None).await.unwrap();
        client.member("ann").await.unwrap().expect("a member")
    };
    let first = join_as_ann(&["staff"]).await;
    assert_eq!(first.groups, ["staff"]);
    client.master(MasterRequest::Revoke { name: "ann".into() }).await.unwrap();
    assert_ne!(join_as_ann(&[]).await.since, first.since);
}
