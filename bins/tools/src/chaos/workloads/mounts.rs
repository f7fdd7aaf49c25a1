//! The mount workload: ordinary programs in two mounts append to one log, replace a document, and read each
//! other's writes while faults are injected.
//!
//! This process serves the mounts and must never access them: if it were killed while waiting for its own
//! FUSE reply, it could never exit.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use cairn_mount::{CommitMode, MountOptions, Mounted};
use runtime_real::client::Cluster;
use rustix::mount::{UnmountFlags, unmount};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use workload::violation::Violations;

use super::team::{Round, Team};
use crate::chaos::cluster::client;

/// The checker name for violations.
const NAME: &str = "mounts";
const HOSTS: usize = 2;
/// Maximum pause between operations.
const PAUSE_MS: u64 = 300;
/// Writes its whole input with a single system call.
const WRITE_COMMAND: &str = "dd bs=1M iflag=fullblock status=none";

/// Returns a log line or a document version. Each is unique, and its leading number determines its length.
fn text(number: u64) -> String {
    format!("{number} {}\n", format!("{number:x}.").repeat((number * 7_919 % 1_500) as usize))
}

fn number_of(line: &str) -> Option<u64> {
    let number = line.split(' ').next()?.parse().ok().filter(|number| *number < u64::from(u32::MAX))?;
    (line == text(number)).then_some(number)
}

/// Strips a partial last line. As on a local disk, a read may end within a concurrent append.
fn without_partial_line(log: &[u8]) -> &[u8] {
    let (complete, partial) =
        log.split_at(log.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
    let number =
        String::from_utf8_lossy(partial).split(' ').next().and_then(|number| number.parse::<u32>().ok());
    if number.is_some_and(|number| text(number.into()).as_bytes().starts_with(partial)) {
        complete
    } else {
        log
    }
}

/// The writes so far, numbered sequentially, and which of them were acknowledged.
#[derive(Clone, Debug, Default)]
struct Acknowledged {
    last: u64,
    lines: BTreeSet<u64>,
    /// The latest acknowledged document version. Those in `unknown` have an unknown outcome and may still
    /// appear later.
    saved: u64,
    unknown: BTreeSet<u64>,
    reads: u64,
}

impl Acknowledged {
    /// Checks a log that was opened after these acknowledgements.
    fn check_log(&self, bytes: &[u8]) -> Result<(), String> {
        let mut found = BTreeSet::new();
        for line in String::from_utf8_lossy(bytes).split_inclusive('\n') {
            let number = number_of(line).ok_or_else(|| {
                let zeros = line.matches('\0').count();
                format!("found a line of {} bytes ({zeros} NUL) that was never written: {line:?}", line.len())
            })?;
            if !found.insert(number) {
                return Err(format!("line {number} is in the log twice"));
            }
        }
        let lost = self.lines.difference(&found).next();
        lost.map_or(Ok(()), |number| Err(format!("line {number} was synced but is not in the log")))
    }

    /// Checks a document that was opened after these acknowledgements.
    fn check_document(&self, bytes: &[u8]) -> Result<(), String> {
        match number_of(&String::from_utf8_lossy(bytes)) {
            None => Err(format!("the document has {} bytes that match no saved version", bytes.len())),
            Some(number) if number >= self.saved || self.unknown.contains(&number) => Ok(()),
            Some(number) => {
                Err(format!("the document is at version {number}, but version {} was saved", self.saved))
            }
        }
    }
}

/// The record of one round's mount workload.
#[derive(Clone)]
pub(in crate::chaos) struct MountHistory {
    dir: String,
    acknowledged: Arc<Mutex<Acknowledged>>,
    violations: Violations,
}

/// A mount point. It is unmounted on drop, before its directory is removed.
pub(super) struct MountPoint(pub(super) PathBuf);

impl Drop for MountPoint {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

/// The running mount workload.
pub(in crate::chaos) struct MountWorkload {
    programs: Team<()>,
    mounts: Vec<(Mounted, MountPoint)>,
    history: MountHistory,
}

impl MountWorkload {
    /// Mounts the round's directory below `parent`, once per host, and starts the programs.
    pub(in crate::chaos) async fn start(round: &Round<'_>, parent: &Path) -> Result<MountWorkload> {
        let Round { access, number, violations, .. } = round;
        let history = MountHistory {
            dir: format!("/mounted{number}"),
            acknowledged: Arc::default(),
            violations: (*violations).clone(),
        };
        client(access).mkdir(&*history.dir, false, 0o755).await?;
        let mut workload = MountWorkload { programs: Team::new(), mounts: Vec::new(), history };
        for host in 0..HOSTS {
            let mount_point = parent.join(format!("mount-{host}"));
            std::fs::create_dir_all(&mount_point)?;
            // Replaced files must be freed by the final leak check, as promptly as all others.
            let mode = if host == 0 { CommitMode::WriteBack } else { CommitMode::OnClose };
            let options = MountOptions {
                path: workload.history.dir.clone(),
                uses_trash: true,
                mode,
                ..Default::default()
            };
            let mounted =
                cairn_mount::mount(client(access), &mount_point, options).await.context("mounting")?;
            workload.mounts.push((mounted, MountPoint(mount_point.clone())));
            for is_writer in [true, false] {
                let mut rng = round.rng(&format!("host {host} of round {number}, {is_writer}"));
                let history = workload.history.clone();
                let mount_point = mount_point.clone();
                workload.programs.spawn_worker(round, |mut worker| async move {
                    while worker.should_continue(rng.below(PAUSE_MS)).await {
                        // One host saves the document, and the other reads it.
                        let is_document = (host == 0) == is_writer && rng.chance(1, 2);
                        if is_writer {
                            history.write(&mount_point, is_document).await
                        } else {
                            history.read(&mount_point, is_document).await
                        }
                    }
                });
            }
        }
        Ok(workload)
    }

    /// Stops the programs and unmounts.
    pub(in crate::chaos) async fn stop(mut self) -> MountHistory {
        self.programs.stop(&self.history.violations).await;
        for (mounted, _mount_point) in self.mounts {
            self.history.report(mounted.unmount().await);
        }
        self.history
    }
}

/// Runs a shell script with the mount point as `$0`, and returns its output if it succeeds.
async fn run(script: &str, mount_point: &Path, input: &str) -> Option<Vec<u8>> {
    let mut shell = Command::new("sh");
    shell
        .args(["-c", script])
        .arg(mount_point)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut shell = shell.kill_on_drop(true).spawn().ok()?;
    shell.stdin.take()?.write_all(input.as_bytes()).await.ok()?;
    let output = shell.wait_with_output().await.ok()?;
    output.status.success().then_some(output.stdout)
}

impl MountHistory {
    fn acknowledged(&self) -> MutexGuard<'_, Acknowledged> {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn report(&self, result: Result<(), String>) {
        result.unwrap_or_else(|text| self.violations.add(NAME, format!("{}: {text}", self.dir)));
    }

    async fn write(&self, mount_point: &Path, is_document: bool) {
        let number = {
            let mut acknowledged = self.acknowledged();
            acknowledged.last += 1;
            acknowledged.last
        };
        let script = if is_document {
            format!(r#"{WRITE_COMMAND} of="$0/{number}" && exec mv -f "$0/{number}" "$0/document""#)
        } else {
            format!(r#"exec {WRITE_COMMAND} of="$0/log" oflag=append,dsync conv=notrunc"#)
        };
        let is_done = run(&script, mount_point, &text(number)).await.is_some();
        let mut acknowledged = self.acknowledged();
        match (is_document, is_done) {
            (true, true) => acknowledged.saved = number,
            (true, false) => {
                acknowledged.unknown.insert(number);
            }
            (false, _) => acknowledged.lines.extend(is_done.then_some(number)),
        }
    }

    async fn read(&self, mount_point: &Path, is_document: bool) {
        let before = self.acknowledged().clone();
        let name = if is_document { "document" } else { "log" };
        let Some(bytes) = run(&format!(r#"exec cat "$0/{name}""#), mount_point, "").await else { return };
        self.report(if is_document {
            before.check_document(&bytes)
        } else {
            before.check_log(without_partial_line(&bytes))
        });
        self.acknowledged().reads += 1;
    }

    /// Checks the final log and document after the cluster has converged, and deletes them. Returns a summary
    /// line.
    pub(in crate::chaos) async fn verify(self, client: &Cluster) -> String {
        let acknowledged = self.acknowledged().clone();
        let read = async |name: &str| {
            client.read(format!("{}/{name}", self.dir)).await.map_err(|error| format!("{name}: {error}"))
        };
        self.report(if acknowledged.lines.is_empty() {
            Err("no line was synced, so nothing was tested".into())
        } else {
            read("log").await.and_then(|bytes| acknowledged.check_log(&bytes))
        });
        if acknowledged.saved > 0 {
            self.report(read("document").await.and_then(|bytes| acknowledged.check_document(&bytes)));
        }
        self.report(client.delete(&*self.dir, true).await.map(drop).map_err(|error| error.to_string()));
        format!(
            "in mounts: {} writes, {} synced lines among them; {} reads",
            acknowledged.last,
            acknowledged.lines.len(),
            acknowledged.reads
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_duplicated_torn_or_stale_data_is_detected() {
        let acknowledged =
            Acknowledged { lines: [1, 2].into(), saved: 5, unknown: [3].into(), ..Acknowledged::default() };
        let [one, two, three] = [1, 2, 3].map(text);
        assert_eq!(acknowledged.check_log([&*two, &three, &one].concat().as_bytes()), Ok(()));
        for wrong in [[&*one, &three, ""], [&one, &two, &one], [&one, &two, &three[..9]], [&one, &two, "\0"]]
        {
            assert!(acknowledged.check_log(wrong.concat().as_bytes()).is_err());
        }
        assert_eq!(
            [3, 4, 5].map(|number| acknowledged.check_document(text(number).as_bytes()).is_ok()),
            [true, false, true]
        );
        assert!(acknowledged.check_document(b"").is_err());
    }
}
