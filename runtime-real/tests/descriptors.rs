//! Daemons that run out of file descriptors. This test has its own process, because the limit is
//! process-wide.

mod rig;

use std::fs::File;
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use runtime_real::client::Cluster;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the CPU time of this process. `stat` is `/proc/self/stat`, opened before the descriptors ran out.
fn cpu_time(stat: &File) -> Duration {
    let mut text = [0; 1024];
    let length = stat.read_at(&mut text, 0).unwrap();
    let text = String::from_utf8_lossy(&text[..length]);
    // Fields 14 and 15 are the user and system time in hundredths of a second. Count from the end of the
    // program name, which is in parentheses.
    let fields: Vec<&str> = text.rsplit_once(')').unwrap().1.split_whitespace().collect();
    let ticks: u64 = fields[11..13].iter().map(|field| field.parse::<u64>().unwrap()).sum();
    Duration::from_millis(ticks * 10)
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_connections_are_served_once_descriptors_are_available() {
    let home = tempfile::tempdir().unwrap();
    let [master, chunkserver] = rig::start_pair(rig::master_options(home.path())).await;
    assert!(master.ready().await && chunkserver.ready().await);
    let cluster = Cluster::connect([master.address().to_string()]);
    // Ensure that the volume has finished the writes that it makes when it joins a cluster.
    rig::store(cluster.create("/a").replication(1).quorum(1), b"a").await;

    // Create the client sockets first. The kernel later completes their connections before the daemons accept
    // them.
    let stat = File::open("/proc/self/stat").unwrap();
    let limit = getrlimit(Resource::Nofile);
    let ports = [
        master.http_address().unwrap(),
        chunkserver.http_address().unwrap(),
        chunkserver.address(),
        master.address(),
    ];
    let sockets: Vec<_> = ports.iter().map(|_| tokio::net::TcpSocket::new_v4().unwrap()).collect();
    // Occupy every descriptor number below the limit, so that closing higher ones frees none.
    let _low_descriptors: Vec<TcpListener> =
        (0..32).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    setrlimit(Resource::Nofile, Rlimit { current: Some(16), ..limit }).unwrap();
    let mut waiting = Vec::new();
    for (socket, port) in sockets.into_iter().zip(ports) {
        waiting.push(timeout(TIMEOUT, socket.connect(port)).await.unwrap().unwrap());
    }
    for stream in &mut waiting[..2] {
        stream.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
    }
    let before = cpu_time(&stat);
    let outage = Duration::from_secs(1);
    let mut byte = [0; 1];
    assert!(
        timeout(outage, waiting[0].read(&mut byte)).await.is_err(),
        "the connection was accepted without a descriptor"
    );
    let cpu_time = cpu_time(&stat) - before;
    assert!(cpu_time < outage / 2, "{cpu_time:?} of CPU time in {outage:?}: a task is busy-looping");

    setrlimit(Resource::Nofile, limit).unwrap();
    for stream in &mut waiting[..2] {
        let mut response = String::new();
        timeout(TIMEOUT, stream.read_to_string(&mut response)).await.expect("the request is served").unwrap();
        assert!(response.ends_with("ok\n"), "{response}");
    }
    for port in &ports[..2] {
        assert!(rig::fetch(*port, "/health").await.ends_with("ok\n"));
    }
    let cluster = Cluster::connect([master.address().to_string()]);
    timeout(TIMEOUT, cluster.mkdir("/b", false, 0o755)).await.expect("gRPC is served").unwrap();
    assert!(chunkserver.shutdown().await && master.shutdown().await);
}
