//! Creates the client for a command: selects the masters, the identity and the timeouts.
//!
//! A command usually exits before its client has discovered all masters. Each successful command therefore
//! caches their addresses, as a fallback for when the configured masters are gone.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_node::membership::Membership;
use runtime_real::client::{Cluster, MasterReply, MasterRequest, membership};
use runtime_real::config::ClientOptions;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::args::{Command, Global};

/// Default timeout of `status`. An operator wants to learn quickly that there is no leader, and an election
/// takes under two seconds.
const STATUS_TIMEOUT_MS: u64 = 5_000;
/// How long the configured masters have to respond before the cached ones are tried.
const CONFIGURED_HEAD_START: Duration = Duration::from_millis(200);
/// How long to wait for the cached masters.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of clusters in the cache.
const MAX_CACHED_CLUSTERS: usize = 32;

pub(crate) struct Connection {
    pub(crate) cluster: Cluster,
    pub(crate) options: ClientOptions,
}

/// The cache entry for one cluster.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct CachedMasters {
    #[serde(rename = "named")]
    configured: Vec<String>,
    #[serde(rename = "told")]
    reported: Vec<String>,
}

/// Connects with settings from the command line and environment, then the configuration file, then the
/// defaults.
pub(crate) async fn connect(global: &Global, command: &Command) -> Result<Connection> {
    let mut options = membership::options(global.identity.as_deref().map(Path::new)).map_err(usage)?;
    options.name_masters(&global.master);
    if let Some(user) = &global.user {
        options.user.clone_from(user);
    }
    if !global.groups.is_empty() {
        options.groups.clone_from(&global.groups);
    }
    let tuning = &mut options.tuning;
    if let Some(seconds) = global.timeout {
        tuning.operation_deadline_ms = seconds.saturating_mul(1000);
    } else if matches!(command, Command::Status(args) if !args.wait) {
        tuning.operation_deadline_ms = tuning.operation_deadline_ms.min(STATUS_TIMEOUT_MS);
    }
    tuning.stale_ms = match (command.only_reads(), global.stale) {
        (true, stale_ms) => stale_ms.unwrap_or(tuning.stale_ms),
        (false, None | Some(0)) => 0,
        (false, Some(_)) => {
            let text = "--stale is for commands that only read: ls, stat, find, du, cat, head, get, checksum, \
            sha256sum, getfacl, quota list";
            return Err(usage(text));
        }
    };
    options.validate().map_err(usage)?;
    // Report an unusable identity at once, not after trying every master for a minute.
    let membership_state = membership::of(&options);
    if let Membership::Unusable(reason) = &membership_state {
        return Err(usage(reason));
    }
    let client = |masters: &[String]| {
        Cluster::builder()
            .options(options.clone())
            .masters(masters)
            .known_as(membership_state.clone())
            .connect()
    };
    let mut cluster = client(&options.masters);
    if let Some(CachedMasters { configured, reported }) =
        read_cache().into_iter().find(|entry| entry.configured == options.masters)
    {
        let query_cached_masters = async {
            sleep(CONFIGURED_HEAD_START).await;
            // Another cluster may have taken over one of these addresses. It would report different masters.
            let current = fetch_masters(&client(&reported)).await?;
            let overlap = current.iter().filter(|master| reported.contains(master)).count();
            (overlap * 2 > reported.len()).then_some(current)
        };
        let limit = DISCOVERY_TIMEOUT.min(Duration::from_millis(options.tuning.operation_deadline_ms));
        let discovered = tokio::select! {
            _ = fetch_masters(&cluster) => None,
            discovered = timeout(limit, query_cached_masters) => discovered.ok().flatten(),
        };
        if let Some(discovered) = discovered {
            // Put the configured masters, which did not respond, last.
            let (unresponsive, responsive): (Vec<_>, Vec<_>) =
                discovered.into_iter().partition(|master| configured.contains(master));
            cluster = client(&[responsive, unresponsive].concat());
        }
    }
    // The master knows only the groups of principals, but root may act as any user.
    if membership_state.credentials().is_some_and(|credentials| credentials.proof().name == "root")
        && !["", "root"].contains(&options.user.as_str())
        && cluster.identity().groups.is_empty()
        && let Ok(Ok(None)) = timeout(DISCOVERY_TIMEOUT, cluster.member(&options.user)).await
    {
        cluster = cluster.with_identity(runtime_real::account::named(&options.user));
    }
    Ok(Connection { cluster, options })
}

async fn fetch_masters(cluster: &Cluster) -> Option<Vec<String>> {
    match cluster.master(MasterRequest::Masters).await {
        Ok(MasterReply::Masters { masters }) => Some(masters.iter().map(ToString::to_string).collect()),
        _ => None,
    }
}

/// Caches the masters' addresses if they include any that are not configured. Failures are ignored, because
/// the command itself succeeded.
pub(crate) async fn remember_masters(cluster: &Cluster, configured: &[String]) {
    let Ok(Some(reported)) = timeout(CONFIGURED_HEAD_START * 5, fetch_masters(cluster)).await else { return };
    let mut cache = read_cache();
    let previous =
        cache.iter().position(|entry| entry.configured == configured).map(|index| cache.remove(index));
    let has_others = reported.len() > 1 && reported.iter().any(|master| !configured.contains(master));
    let current = has_others.then(|| CachedMasters { configured: configured.to_vec(), reported });
    if current != previous {
        let cache: Vec<CachedMasters> = current.into_iter().chain(cache).take(MAX_CACHED_CLUSTERS).collect();
        let _ = write_cache(&cache);
    }
}

fn cache_file() -> Option<PathBuf> {
    ClientOptions::cache_home().map(|home| home.join("masters.json"))
}

fn read_cache() -> Vec<CachedMasters> {
    let bytes = cache_file().and_then(|file| std::fs::read(file).ok());
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Replaces the cache file atomically, because commands run concurrently.
fn write_cache(cache: &[CachedMasters]) -> Result<()> {
    let Some((file, home)) = cache_file().zip(ClientOptions::cache_home()) else { return Ok(()) };
    std::fs::create_dir_all(&home)?;
    let temporary = tempfile::NamedTempFile::new_in(home)?;
    serde_json::to_writer(temporary.as_file(), cache)?;
    temporary.persist(file)?;
    Ok(())
}
