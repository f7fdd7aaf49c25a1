//! Locks between hosts: mapped pages, files that serve as shared memory, and the order of waiters.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};

use nix::libc::{self, F_RDLCK, F_UNLCK, F_WRLCK};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use super::*;

const LENGTH: usize = 8_192;

/// A writable shared mapping of a whole file.
struct Mapping(*mut libc::c_void);

impl Mapping {
    fn new(file: &File) -> Mapping {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses an unused address.
        Mapping(unsafe { mmap(std::ptr::null_mut(), LENGTH, access, MapFlags::SHARED, file, 0) }.unwrap())
    }

    fn byte(&self, offset: usize) -> &AtomicU8 {
        assert!(offset < LENGTH);
        // SAFETY: the byte is mapped for as long as it is borrowed, and only accessed atomically.
        unsafe { AtomicU8::from_ptr(self.0.cast::<u8>().add(offset)) }
    }

    fn get(&self, offset: usize) -> u8 {
        self.byte(offset).load(Ordering::SeqCst)
    }

    fn set(&self, offset: usize, value: u8) {
        self.byte(offset).store(value, Ordering::SeqCst);
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: nothing borrows from the mapping any more.
        unsafe { munmap(self.0, LENGTH) }.unwrap();
    }
}

fn open(mount: &Mount, name: &str) -> File {
    File::options().read(true).write(true).open(mount.path(name)).unwrap()
}

fn create(mount: &Mount, name: &str) -> File {
    fs::write(mount.path(name), [0; LENGTH]).unwrap();
    open(mount, name)
}

/// Calls `fcntl` for a range, in which a length of 0 reaches to the end. Returns the resulting kind.
fn fcntl(
    file: &File,
    command: libc::c_int,
    kind: libc::c_int,
    range: (i64, i64),
) -> rustix::io::Result<libc::c_int> {
    let mut lock = libc::flock { l_type: kind as _, l_whence: 0, l_start: range.0, l_len: range.1, l_pid: 0 };
    // SAFETY: the descriptor is open, and the lock outlives the call.
    match unsafe { libc::fcntl(file.as_raw_fd(), command, &mut lock) } {
        0 => Ok(lock.l_type.into()),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap()),
    }
}

fn try_lock(file: &File, kind: libc::c_int, range: (i64, i64)) -> rustix::io::Result<()> {
    fcntl(file, libc::F_OFD_SETLK, kind, range).map(drop)
}

fn lock(file: &File, kind: libc::c_int, range: (i64, i64)) {
    fcntl(file, libc::F_OFD_SETLKW, kind, range).unwrap();
}

fn whole_file_lock(file: &File, kind: libc::c_int) {
    let operation = match kind {
        F_RDLCK => FlockOperation::LockShared,
        F_WRLCK => FlockOperation::LockExclusive,
        _ => FlockOperation::Unlock,
    };
    flock(file, operation).unwrap();
}

#[test]
fn lock_shows_what_another_host_wrote_through_a_mapping_before_its_unlock_or_downgrade() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    let files = [create(&local, "table"), open(&remote, "table")];
    let mappings = files.each_ref().map(Mapping::new);
    let families: [fn(&File, libc::c_int); 3] = [
        whole_file_lock,
        |file, kind| lock(file, kind, (0, 1)),
        |file, kind| _ = fcntl(file, libc::F_SETLKW, kind, (0, 0)).unwrap(),
    ];
    let mut value = 0;
    for set in families {
        for (before, after) in [(F_WRLCK, F_UNLCK), (F_WRLCK, F_RDLCK), (F_RDLCK, F_UNLCK)] {
            let writer = usize::from(value % 2);
            let reader = 1 - writer;
            assert_eq!(mappings[reader].get(5_000), value);
            value += 1;
            set(&files[writer], before);
            mappings[writer].set(5_000, value);
            set(&files[writer], after);
            set(&files[reader], F_RDLCK);
            assert_eq!(mappings[reader].get(5_000), value);
            files.iter().for_each(|file| set(file, F_UNLCK));
        }
    }
    fcntl(&files[0], libc::F_SETLKW, F_WRLCK, (0, 0)).unwrap();
    mappings[0].set(0, 1);
    drop(files[0].try_clone().unwrap());
    lock(&files[1], F_WRLCK, (0, 0));
    assert_eq!(mappings[1].get(0), 1, "a close has released the lock");
}

#[test]
fn hosts_change_different_records_of_one_mapped_page_at_once() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    let files = [create(&local, "table"), open(&remote, "table")];
    let mappings = files.each_ref().map(Mapping::new);
    for round in 1..=3 {
        for host in 0..2 {
            lock(&files[host], F_WRLCK, (8 * host as i64, 8));
            mappings[host].set(8 * host, mappings[host].get(8 * host) + 1);
        }
        files.iter().for_each(|file| lock(file, F_UNLCK, (0, 0)));
        assert_eq!(fs::read(local.path("table")).unwrap()[..9], [round, 0, 0, 0, 0, 0, 0, 0, round]);
    }
}

/// Opens a lock file as LMDB does.
fn open_like_lmdb(mount: &Mount, name: &str) -> rustix::io::Result<(Mapping, File)> {
    let file = open(mount, name);
    if try_lock(&file, F_WRLCK, (0, 1)).is_err() {
        fcntl(&file, libc::F_OFD_SETLKW, F_RDLCK, (0, 1))?;
    }
    let mapping = Mapping::new(&file);
    try_lock(&file, F_RDLCK, (0, 1))?;
    Ok((mapping, file))
}

/// Opens the index of a write-ahead log as SQLite does, and begins a read.
fn open_like_sqlite(mount: &Mount, name: &str) -> rustix::io::Result<(Mapping, File)> {
    let file = open(mount, name);
    if fcntl(&file, libc::F_OFD_GETLK, F_WRLCK, (128, 1))? == F_UNLCK {
        try_lock(&file, F_WRLCK, (128, 1))?;
    }
    try_lock(&file, F_RDLCK, (128, 1))?;
    let mapping = Mapping::new(&file);
    try_lock(&file, F_RDLCK, (123, 1))?;
    Ok((mapping, file))
}

#[test]
fn shared_memory_stays_on_one_mount_whatever_its_name() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    for (name, join) in [("lmdb", open_like_lmdb as fn(&Mount, &str) -> _), ("sqlite", open_like_sqlite)] {
        drop(create(&local, "new"));
        let first = join(&local, "new").unwrap();
        fs::rename(local.path("new"), local.path(name)).unwrap();
        let link = format!("{name}-link");
        fs::hard_link(local.path(name), local.path(&link)).unwrap();
        assert_eq!(join(&remote, name).err(), Some(Errno::NOLCK));
        let second = join(&local, &link).unwrap();
        drop(first);
        assert_eq!(join(&remote, &link).err(), Some(Errno::NOLCK));
        drop(second);
        // A process that another test is spawning may still have a copy of a descriptor.
        eventually("the other mount may use the file", || join(&remote, name).ok());
    }
}

#[test]
fn unlock_stores_nothing_of_a_file_that_is_confined_to_its_mount() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    drop(create(&local, "index"));
    let (mapping, file) = open_like_sqlite(&local, "index").unwrap();
    // A process that another test spawns closes its copy of the descriptor, which stores the page.
    assert!((1..=100).any(|value| {
        try_lock(&file, F_WRLCK, (120, 1)).unwrap();
        mapping.set(0, value);
        try_lock(&file, F_UNLCK, (120, 1)).unwrap();
        fs::read(remote.path("index")).unwrap()[0] != value
    }));
}

#[test]
fn last_process_may_leave_while_another_one_joins_on_the_same_mount() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    for name in ["lock.mdb", "queue-lock"] {
        drop(create(&local, name));
        let (_mapping, first) = open_like_lmdb(&local, name).unwrap();
        let second = open(&local, name);
        assert_eq!(try_lock(&second, F_WRLCK, (0, 1)), Err(Errno::AGAIN));
        lock(&first, F_UNLCK, (0, 0));
        lock(&second, F_RDLCK, (0, 1));
        assert_eq!(open_like_lmdb(&remote, name).err(), Some(Errno::NOLCK));
    }
}

#[test]
fn mapped_database_that_locks_every_access_is_shared_between_mounts() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    drop(create(&local, "table"));
    // TDB with `CLEAR_IF_FIRST` has a liveness byte too.
    let open_like_tdb = |mount| {
        let file = open(mount, "table");
        lock(&file, F_WRLCK, (0, 1));
        let is_first = try_lock(&file, F_WRLCK, (4, 1)).is_ok();
        let mapping = Mapping::new(&file);
        if is_first {
            lock(&file, F_UNLCK, (4, 1));
        }
        lock(&file, F_RDLCK, (4, 1));
        lock(&file, F_UNLCK, (0, 1));
        (mapping, file)
    };
    for (count, (mapping, file)) in [&local, &remote].map(open_like_tdb).iter().cycle().take(4).enumerate() {
        lock(file, F_WRLCK, (168, 1));
        assert_eq!(mapping.byte(500).fetch_add(1, Ordering::SeqCst), count as u8);
        lock(file, F_UNLCK, (168, 1));
    }
}

#[test]
fn waiters_on_two_hosts_get_the_lock_in_the_order_of_their_calls() {
    let Some((dev, local, remote)) = mounted_twice() else { return };
    let holder = create(&local, "lock");
    let waiters = [&remote, &local, &remote, &local].map(|mount| open(mount, "lock"));
    // This begins the session of the second mount.
    lock(&waiters[0], F_WRLCK, (0, 0));
    whole_file_lock(&holder, F_WRLCK);
    let order = Mutex::new(Vec::new());
    let take_turn = |index, file: &File| {
        whole_file_lock(file, F_WRLCK);
        order.lock().unwrap().push(index);
        whole_file_lock(file, F_UNLCK);
    };
    std::thread::scope(|scope| {
        for (index, file) in waiters.iter().enumerate() {
            scope.spawn(move || take_turn(index, file));
            until("the call is queued", || lock_waiters(&dev) == index + 1);
        }
        whole_file_lock(&holder, F_UNLCK);
        take_turn(4, &holder);
    });
    assert_eq!(*order.lock().unwrap(), [0, 1, 2, 3, 4]);
}

#[test]
fn killed_waiter_leaves_the_queue() {
    let Some((dev, local, remote)) = mounted_twice() else { return };
    let holder = create(&local, "lock");
    whole_file_lock(&holder, F_WRLCK);
    let mut waiter = command("/usr/bin/flock", dev.home());
    let waiter = KillOnDrop(waiter.arg(remote.path("lock")).arg("/bin/true").spawn().unwrap());
    until("the call is queued", || lock_waiters(&dev) == 1);
    drop(waiter);
    whole_file_lock(&holder, F_UNLCK);
    flock(&holder, FlockOperation::NonBlockingLockExclusive).unwrap();
    assert_eq!(lock_waiters(&dev), 0);
}

fn lock_waiters(dev: &Dev) -> usize {
    let metrics = http_get(dev.banner["master_http"].as_str().unwrap(), "/metrics");
    let line = metrics.lines().find(|line| line.starts_with("cairn_master_lock_waiters")).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn mapping_reaches_the_end_that_open_has_found_despite_a_buffered_write() {
    let Some(dev) = dev_if_mountable() else { return };
    let [here, there] = ["here", "there"].map(|name| Mount::new(&dev, name, &["-o", "actimeo=3600"]));
    fs::write(here.path("file"), b"").unwrap();
    let file = open(&here, "file");
    open(&there, "file").write_all_at(b"z", LENGTH as u64 - 1).unwrap();
    file.write_all_at(b"a", 0).unwrap();
    let mapping = Mapping::new(&open(&here, "file"));
    // A system call gets `EFAULT` where the test itself would get `SIGBUS`.
    let mut copy = File::create(dev.create_local_dir("local").join("copy")).unwrap();
    // SAFETY: nothing changes the mapped bytes meanwhile.
    let mapped = unsafe { std::slice::from_raw_parts(mapping.0.cast::<u8>(), LENGTH) };
    copy.write_all(mapped).unwrap();
    assert_eq!([mapping.get(0), mapping.get(LENGTH - 1)], *b"az");
}

#[test]
fn seek_finds_no_hole_where_it_has_just_found_data_in_a_dirty_page() {
    use rustix::fs::{SeekFrom, seek};
    let Some(dev) = dev_if_mountable() else { return };
    let mount = Mount::new(&dev, "here", &[]);
    File::create(mount.path("file")).unwrap().write_all_at(&[1; LENGTH], 100).unwrap();
    let file = open(&mount, "file");
    rustix::fs::fcntl_lock(&file, rustix::fs::FlockOperation::LockExclusive).unwrap();
    let mapping = Mapping::new(&file);
    mapping.set(1_500, 2);
    let data = seek(&file, SeekFrom::Data(0)).unwrap();
    assert!(seek(&file, SeekFrom::Hole(data)).unwrap() > 1_500);
}
