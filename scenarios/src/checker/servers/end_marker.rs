//! Checks that an idle operation log or journal ends with an end marker, so that corruption in its last batch
//! cannot be mistaken for a torn write (invariant 33).

use cairn_core::time::Span;

use crate::cluster::reread::ending;
use crate::cluster::{Cluster, Exemption, FileLocation, MASTER, is_journal, log_segments};
use crate::violation::Violations;

const NAME: &str = "marked-log";

/// A log that was not written for this long is idle, allowing for clock drift.
const IDLE: Span = Span::from_ms(3_000);

/// Maximum number of waits for an idle log. Trash may expire meanwhile and cause writes.
const MAX_ATTEMPTS: usize = 2;

/// A log's node, volume, path and contents.
type Log = (String, u16, String, Vec<u8>);

/// Checks the end of the master's last segment and of each volume's journal.
pub async fn check(cluster: &Cluster, violations: &Violations) {
    for _ in 0..MAX_ATTEMPTS {
        let unmarked = unmarked(cluster);
        if unmarked.is_empty() {
            return;
        }
        cluster.world.sleep(IDLE).await;
        let current = latest_logs(cluster);
        if let Some((node, volume, path, _)) = unmarked.iter().find(|log| current.contains(log)) {
            let seconds = IDLE.as_ms() / 1000;
            return violations.add(
                NAME,
                format!("{node} {volume}:{path} was idle for {seconds} s, but has no end marker"),
            );
        }
    }
}

fn latest_logs(cluster: &Cluster) -> Vec<Log> {
    let world = &cluster.world;
    let mut paths: Vec<FileLocation> = Vec::new();
    paths.extend(log_segments(world, MASTER).pop().map(|(path, _)| (MASTER.to_owned(), 0, path)));
    for server in cluster.server_names() {
        for volume in 0..cluster.volumes(&server) {
            let files = world.files(&server, volume).into_iter();
            let journal = files.map(|(path, _)| path).filter(|path| is_journal(path)).max();
            paths.extend(journal.map(|path| (server.clone(), volume, path)));
        }
    }
    let read = |(node, volume, path): FileLocation| {
        let bytes = world.read_file(&node, volume, &path)?;
        Some((node, volume, path, bytes))
    };
    paths.into_iter().filter_map(read).collect()
}

/// Returns the logs that lack an end marker. Logs that are not fully durable are skipped, because a scan
/// cannot be expected to vet unsynced data.
fn unmarked(cluster: &Cluster) -> Vec<Log> {
    let is_durable = |(node, volume, path, bytes): &Log| {
        cluster.world.with_durable(node, *volume, path, |durable| durable.starts_with(bytes)) == Some(true)
    };
    let injected = cluster.world.damage_injected();
    // The marker itself may have been corrupted.
    let is_undamaged = |(node, volume, path, _): &Log| {
        !cluster.exempts(
            Exemption::DamagedLog,
            injected
                .iter()
                .any(|damage| damage.node == *node && damage.volume == *volume && damage.path == *path),
        )
    };
    let mut logs = latest_logs(cluster);
    logs.retain(|log| !is_marked(&log.3) && is_durable(log) && is_undamaged(log));
    logs
}

fn is_marked(log: &[u8]) -> bool {
    // An empty log has nothing that could be corrupted.
    ending(log).is_some_and(|end| end.is_marked)
}
