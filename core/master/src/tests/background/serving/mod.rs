//! Tests of how the master serves clients, chunkservers and operators: responses, timeouts and reports.

mod access;
mod grants;
mod history;
mod namespace;
mod pending;
mod read_plans;
mod recalls;
mod requests;
mod sessions;
mod snapshot_data;
mod snapshot_jobs;
mod space;
mod status;

use super::*;
use cairn_core_types::levels;
use cairn_core_types::machine::Level;

/// A master that serves without chunkservers.
fn without_servers(config: MasterConfig) -> Rig {
    Rig::started(MemoryDisk::new(), config)
}

/// Advances the clock at once, and runs the timers that are due.
fn skip(rig: &mut Rig, ms: u64) {
    rig.now = rig.now + Span::from_ms(ms);
    rig.settle();
}

fn wall(rig: &Rig) -> UnixMs {
    rig.master.cx.wall.at(rig.now)
}

/// The level of each log message that contains `text`.
fn logged(rig: &Rig, text: &str) -> Vec<Level> {
    rig.notes.iter().filter(|(_, note)| note.contains(text)).map(|(level, _)| *level).collect()
}

/// The number of log records that `action` causes.
fn records(rig: &mut Rig, action: impl FnOnce(&mut Rig)) -> u64 {
    let before = rig.master.applied_index();
    action(rig);
    rig.master.applied_index() - before
}

fn table_size(rig: &Rig, name: &str) -> usize {
    rig.master.table_sizes().into_iter().find(|table| table.0 == name).expect("a table").1
}

fn is_busy(answer: Option<RequestResult>) -> bool {
    matches!(answer, Some(Err(MasterError::Busy(_))))
}

fn rename(from: &str, to: &str) -> MasterRequest {
    MasterRequest::Rename { from: from.into(), to: to.into(), replace: false }
}

fn copy(from: &str, to: &str) -> MasterRequest {
    MasterRequest::Concat { sources: Vec::from([from.into()]), to: to.into(), replace: false, mode: 0o644 }
}

fn snapshot(path: &str, name: &str) -> MasterRequest {
    MasterRequest::CreateSnapshot { path: path.into(), name: name.into() }
}

fn schedule_hourly(rig: &mut Rig, path: &str) {
    let schedule = Schedule { hourly: 1, ..Schedule::default() };
    rig.call(MasterRequest::KeepSnapshots { path: path.into(), schedule }).unwrap();
}

fn new_pack(rig: &mut Rig) -> FileId {
    match rig.call(MasterRequest::BeginPack { options: StorageOptions::default() }) {
        Ok(MasterReply::Pack(pack)) => pack.file,
        other => panic!("a pack, not {other:?}"),
    }
}

fn damage(f: &mut Fixture, server: u64, chunk: ChunkId) {
    f.rig.report_state(server, f.sealed(chunk), ReplicaState::Damaged);
}

fn set_full(f: &mut Fixture, servers: &[u64], is_full: bool) {
    let condition = Some(if is_full { VolumeCondition::Full } else { VolumeCondition::Good });
    for server in servers {
        f.change_volume(*server, |disk| (disk.writable, disk.condition) = (!is_full, condition));
    }
}
