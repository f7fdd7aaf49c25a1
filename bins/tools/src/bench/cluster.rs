//! The temporary cluster of a benchmark.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_core::message::Identity;
use runtime_real::client::Cluster;
use serde_json::json;

use crate::daemon::Daemon;
use crate::poll::poll;
use crate::process_stats::peak_memory;
use crate::secure::{self, ClusterAccess, SecureBootstrap};

/// Number of chunkservers in the temporary cluster.
pub(super) const SERVERS: u16 = 3;

pub(super) async fn start(dir: &Path, secure: bool) -> Result<(Vec<Daemon>, ClusterAccess)> {
    std::fs::create_dir_all(dir)?;
    let config = dir.join("chunkserver.yaml");
    // The temporary directory may be on a small file system, so lower the space reserve.
    std::fs::write(&config, json!({ "tuning": { "reserve_bytes": 64 * 1024 * 1024 } }).to_string())?;
    let bootstrap = if secure { Some(SecureBootstrap::new(&[dir.join("master")])?) } else { None };
    let mut master = Daemon::master(dir, "master", None)?;
    if secure {
        master = master.with_flag("--closed");
    }
    master.launch().await?;
    let masters = vec![master.reserved_address()];
    let (access, invitation) = match bootstrap {
        None => (ClusterAccess::insecure(masters), None),
        Some(bootstrap) => {
            let access = secure::with_identity(masters.clone(), bootstrap.join_as_root(masters).await?)?;
            let invitation = secure::invite_servers(&access).await?;
            (access, Some(invitation))
        }
    };
    let mut daemons = vec![master];
    for index in 1..=SERVERS {
        let mut server = Daemon::chunkserver(dir, index, daemons[0].address(), Some(&config))?;
        if let Some(invitation) = &invitation {
            server = server.with_option("--join", invitation);
        }
        server.launch().await?;
        daemons.push(server);
    }
    Ok((daemons, access))
}

pub(super) async fn connect(access: &ClusterAccess) -> Result<Cluster> {
    let identity = Identity { user: "bench".into(), groups: vec!["bench".into()] };
    let cluster = access.client().identity(identity).connect();
    let registered = poll(Duration::from_secs(60), async || {
        let live = cluster.status().await?.servers.iter().filter(|server| server.live).count();
        Ok((live >= usize::from(SERVERS)).then_some(()))
    });
    registered.await?.context("the chunkservers did not register within 60 s")?;
    Ok(cluster)
}

/// Stops the cluster, and returns the peak memory of each process.
pub(super) fn stop_cluster(mut daemons: Vec<Daemon>) -> Result<Vec<(String, u64)>> {
    let mut memory: Vec<(String, u64)> =
        vec![("client".into(), peak_memory(std::process::id()).unwrap_or(0))];
    for daemon in &mut daemons {
        // The results are invalid if a daemon died during the run.
        anyhow::ensure!(
            daemon.is_running(),
            "{} exited unexpectedly: {}",
            daemon.name(),
            daemon.last_log_line()
        );
        memory.push((daemon.name().to_owned(), daemon.pid().and_then(peak_memory).unwrap_or(0)));
        daemon.kill();
    }
    Ok(memory)
}
