//! Helpers that run daemons inside the test process, on real disks and sockets.
#![allow(dead_code, reason = "each test binary uses only some helpers")]

pub(crate) mod watchdog;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use runtime_real::client::{CreateFile, FileStatus};
use runtime_real::config::{ChunkserverOptions, MasterOptions};
use runtime_real::daemon::{ChunkserverDaemon, Handle, MasterDaemon};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(crate) const LIMIT: Duration = Duration::from_secs(60);
const ANY_PORT: &str = "127.0.0.1:0";

/// Creates the directory `master` in `home` and returns options for a master that uses it.
pub(crate) fn master_options(home: &Path) -> MasterOptions {
    watchdog::start();
    let data = home.join("master");
    let listen = ANY_PORT.into();
    let http_listen = ANY_PORT.into();
    std::fs::create_dir(&data).unwrap();
    let mut options = MasterOptions { data, listen, http_listen, ..MasterOptions::default() };
    options.tuning.min_free_bytes = 0;
    options
}

/// Creates `volume` and returns options for a chunkserver of the master at this address.
pub(crate) fn server_options(volume: &Path, master: impl ToString) -> ChunkserverOptions {
    std::fs::create_dir_all(volume).unwrap();
    let data = vec![volume.to_owned()];
    let masters = vec![master.to_string()];
    let listen = ANY_PORT.into();
    let http_listen = ANY_PORT.into();
    let mut options = ChunkserverOptions { data, masters, listen, http_listen, ..Default::default() };
    options.tuning.reserve_bytes = 0;
    options
}

/// Starts a master with these options, and one chunkserver whose volume is next to the master's directory.
pub(crate) async fn start_pair(options: MasterOptions) -> [Handle; 2] {
    let volume = options.data.with_file_name("volume");
    let master = MasterDaemon::start(options).await.unwrap();
    let server = ChunkserverDaemon::start(server_options(&volume, master.address())).await.unwrap();
    [master, server]
}

pub(crate) async fn await_ready(daemon: &Handle) {
    assert!(tokio::time::timeout(LIMIT, daemon.ready()).await.expect("ready in time"));
}

pub(crate) async fn store(file: CreateFile, bytes: &[u8]) -> FileStatus {
    let mut file = file.await.unwrap();
    file.write_all(bytes).await.unwrap();
    file.close().await.unwrap()
}

/// Polls `probe` until it returns a value.
pub(crate) async fn eventually<T>(description: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            match probe().await {
                Some(value) => break value,
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    tokio::time::timeout(LIMIT, polling).await.expect(description)
}

/// Sends one plain HTTP request and returns the response, including its head.
pub(crate) async fn fetch(address: SocketAddr, path: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: cairn\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}
