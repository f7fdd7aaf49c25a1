use proptest::prelude::*;

use super::*;
use cairn_core::disk::DiskPath;
use cairn_core::rng::Rng;

use crate::disk::ExecContext;

proptest! {
    #[test]
    fn directory_lists_exactly_its_children(
        paths in proptest::collection::btree_set("[ab.0-]{1,2}(/[ab.0-]{1,2}){0,3}", 0..120),
    ) {
        let mut volume = Volume::new(DiskFaults::default(), None);
        for path in &paths {
            volume.put_durable_file(path, path.as_bytes());
        }
        let mut names = paths.clone();
        for path in &paths {
            names.extend(path.match_indices('/').map(|(at, _)| path[..at].to_owned()));
        }
        let directories = names.iter().filter(|name| volume.is_dir(name)).map(|name| &**name);
        for directory in directories.chain([""]) {
            let listed: Vec<String> = volume
                .children(directory)
                .into_iter()
                .map(|entry| format!("{directory}/{}", entry.name).trim_start_matches('/').to_owned())
                .collect();
            let wanted: Vec<String> =
                names.iter().filter(|name| parent(name) == directory).cloned().collect();
            prop_assert_eq!(listed, wanted);
            for name in &names {
                let op = NameOp::Make { name: Arc::from(name.as_str()), node: Node::Directory };
                let touches = NameChange::new(1, op).touches(directory, names::filter_bit(directory));
                prop_assert_eq!(touches, parent(name) == directory, "{} in {}", name, directory);
            }
        }
    }
}

fn path(name: &str) -> DiskPath {
    DiskPath::new(0, name)
}

/// Returns a request to write at the start of a file.
pub(super) fn write(name: &str, bytes: &'static [u8]) -> DiskRequest {
    DiskRequest::Write { path: path(name), offset: 0, data: vec![bytes.into()], create: true }
}

/// Executes a request immediately.
pub(super) fn perform(volume: &mut Volume, rng: &mut Rng, request: DiskRequest) -> DiskResult {
    let mut counts = FaultCounts::default();
    let mut context = ExecContext::new(rng, &mut counts);
    let sync_horizon = volume.sync_horizon();
    volume.execute(request, sync_horizon, &mut context)
}

/// An external removal also works on a file whose name is not yet durable.
#[test]
fn externally_removed_file_stays_removed_after_sync_and_power_cut() {
    for seed in 0..20 {
        let mut volume = Volume::new(DiskFaults::default(), None);
        let mut rng = Rng::new(seed);
        let sync_names = |volume: &mut Volume, rng: &mut Rng| {
            perform(volume, rng, DiskRequest::SyncDir(path(""))).unwrap();
        };
        volume.put_durable_file("named", b"old");
        perform(&mut volume, &mut rng, write("staged", b"new")).unwrap();
        perform(&mut volume, &mut rng, DiskRequest::Sync(path("staged"))).unwrap();
        if seed % 2 == 0 {
            sync_names(&mut volume, &mut rng);
        }
        let rename = DiskRequest::Rename { from: path("staged"), to: path("named") };
        perform(&mut volume, &mut rng, rename).unwrap();
        assert!(volume.remove_externally("named"));
        if seed % 4 < 2 {
            sync_names(&mut volume, &mut rng);
        }
        volume.cut_power(&mut rng, &mut FaultCounts::default());
        assert_eq!(volume.list_all().len(), 0, "seed {seed}");
    }
}

/// A file is renamed twice. Syncing the intermediate directory late must not restore the name there.
#[test]
fn syncing_intermediate_directory_does_not_restore_renamed_file() {
    let rename = |from, to| DiskRequest::Rename { from: path(from), to: path(to) };
    for first in ["to", "between"] {
        let mut volume = Volume::new(DiskFaults::default(), None);
        let mut rng = Rng::new(1);
        volume.put_durable_file("from/file", b"bytes");
        for directory in ["between", "to"] {
            perform(&mut volume, &mut rng, DiskRequest::MakeDir(path(directory))).unwrap();
        }
        perform(&mut volume, &mut rng, DiskRequest::SyncDir(path(""))).unwrap();
        perform(&mut volume, &mut rng, rename("from/file", "between/file")).unwrap();
        perform(&mut volume, &mut rng, rename("between/file", "to/file")).unwrap();
        for directory in [first, "between", "to", "from"] {
            perform(&mut volume, &mut rng, DiskRequest::SyncDir(path(directory))).unwrap();
        }
        volume.cut_power(&mut rng, &mut FaultCounts::default());
        let left: Vec<String> = volume.list_all().into_iter().map(|(name, _)| name).collect();
        assert_eq!(left, ["to/file"], "{first} is synced first");
    }
}

/// Files replace each other and move between directories, also in circles. Directories are synced in any
/// order.
#[test]
fn power_cut_changes_no_name_once_every_directory_is_synced() {
    const DIRECTORIES: [&str; 4] = ["a", "b", "c", "d"];
    for seed in 0..5000 {
        let mut volume = Volume::new(DiskFaults::default(), None);
        let mut rng = Rng::new(seed);
        for directory in DIRECTORIES {
            volume.put_durable_file(&format!("{directory}/f"), b"old");
        }
        for length in 4..16 {
            let [from, to] = [(); 2].map(|()| DIRECTORIES[rng.below(4) as usize]);
            let file = format!("{from}/f");
            let request = match rng.below(12) {
                0 => DiskRequest::SyncDir(path(from)),
                1 => DiskRequest::Remove(path(&file)),
                // The length identifies the file.
                2 | 3 => write(&file, &[0; 16][..length]),
                _ => DiskRequest::Rename { from: path(&file), to: path(&format!("{to}/f")) },
            };
            // The file may not exist.
            let _ = perform(&mut volume, &mut rng, request);
            let _ = perform(&mut volume, &mut rng, DiskRequest::Sync(path(&file)));
        }
        let mut directories = DIRECTORIES;
        rng.shuffle(&mut directories);
        for directory in directories {
            perform(&mut volume, &mut rng, DiskRequest::SyncDir(path(directory))).unwrap();
        }
        let before = volume.list_all();
        volume.cut_power(&mut rng, &mut FaultCounts::default());
        assert_eq!(volume.list_all(), before, "seed {seed}");
    }
}

/// A change that completes later stays unsynced until the next sync.
#[test]
fn a_sync_of_a_directory_covers_what_was_completed_when_it_was_issued() {
    let mut rng = Rng::new(1);
    let mut volume = Volume::new(DiskFaults::default(), None);
    let mut counts = FaultCounts::default();
    let mut context = ExecContext::new(&mut rng, &mut counts);
    let sync = |volume: &mut Volume, sync_horizon, context: &mut ExecContext<'_>| {
        volume.execute(DiskRequest::SyncDir(path("")), sync_horizon, context).unwrap();
    };
    let is_durable = |volume: &Volume| ["early", "late"].map(|name| volume.durable(name).is_some());
    volume.execute(write("early", b"1"), 0, &mut context).unwrap();
    let sync_horizon = volume.sync_horizon();
    volume.execute(write("late", b"2"), 0, &mut context).unwrap();
    sync(&mut volume, sync_horizon, &mut context);
    assert_eq!(is_durable(&volume), [true, false]);
    let sync_horizon = volume.sync_horizon();
    sync(&mut volume, sync_horizon, &mut context);
    assert_eq!(is_durable(&volume), [true, true]);
}

#[test]
fn inode_is_freed_when_no_name_refers_to_it() {
    let mut volume = Volume::new(DiskFaults::default(), None);
    let mut rng = Rng::new(1);
    perform(&mut volume, &mut rng, write("stays", b"here")).unwrap();
    for round in 0..1000 {
        perform(&mut volume, &mut rng, write("passes", b"by")).unwrap();
        let request = if round % 2 == 0 {
            DiskRequest::Remove(path("passes"))
        } else {
            DiskRequest::Rename { from: path("passes"), to: path("stays") }
        };
        perform(&mut volume, &mut rng, request).unwrap();
        perform(&mut volume, &mut rng, DiskRequest::SyncDir(path(""))).unwrap();
    }
    assert!(volume.files.count() < 100, "{} files are kept for one name", volume.files.count());
    assert_eq!(volume.with_cached("stays", |bytes| bytes.to_vec()), Some(b"by".to_vec()));
}

/// Read results share buffers with the file, but must not change with it.
#[test]
fn read_result_is_unaffected_by_later_writes() {
    static OLD: [u8; 8192] = [1; 8192];
    let mut volume = Volume::new(DiskFaults::default(), None);
    let mut rng = Rng::new(1);
    perform(&mut volume, &mut rng, write("file", &OLD)).unwrap();
    for synced in [false, true] {
        if synced {
            perform(&mut volume, &mut rng, DiskRequest::Sync(path("file"))).unwrap();
        }
        let read = DiskRequest::Read { path: path("file"), offset: 1, length: 8192 };
        let Ok(DiskOk::Data(data)) = perform(&mut volume, &mut rng, read) else { panic!("the read failed") };
        perform(&mut volume, &mut rng, write("file", b"new")).unwrap();
        assert_eq!(data.bytes, OLD[1..]);
        perform(&mut volume, &mut rng, write("file", &OLD)).unwrap();
    }
}
