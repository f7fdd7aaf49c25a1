//! Process credentials, signals that interrupt calls, and the lifetime of locks.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;

use nix::libc;

use super::*;

#[test]
fn only_a_fatal_signal_interrupts_a_call() {
    let Some(cluster) = mountable_daemons() else { return };
    cluster.cairn(&["mkdir", "/one", "/other"]).ok();
    let mount = Mount::new(&cluster, "here", &[]);
    cluster.master_daemon.signal(Signal::STOP);
    let [mut surviving, mut dying] = ["one", "other"].map(|name| {
        let mut shell = command("/bin/sh", cluster.home());
        shell.args(["-c", "trap : USR1; echo ready; test -e \"$0\" && echo there"]).arg(mount.path(name));
        let mut shell = KillOnDrop(shell.stdout(Stdio::piped()).spawn().unwrap());
        let mut output = BufReader::new(shell.0.stdout.take().unwrap());
        output.read_line(&mut String::new()).unwrap();
        (shell, output)
    });
    // Signal repeatedly, as a timer does, for longer than a healthy cluster needs to respond.
    let started = Instant::now();
    until("the timer has run", || {
        for (shell, _) in [&surviving, &dying] {
            send_signal(&shell.0, Signal::USR1);
        }
        started.elapsed() > Duration::from_secs(3)
    });
    send_signal(&dying.0.0, Signal::TERM);
    assert_eq!(code(dying.0.0.wait().unwrap()), 128 + libc::SIGTERM);
    cluster.master_daemon.signal(Signal::CONT);
    assert_eq!(io::read_to_string(&mut surviving.1).unwrap(), "there\n");
}

/// Locks one byte with an open file description (OFD) lock.
fn lock_byte(file: &File, byte: i64) -> rustix::io::Result<()> {
    set_byte_lock(file, byte, libc::F_WRLCK)
}

fn set_byte_lock(file: &File, byte: i64, kind: libc::c_int) -> rustix::io::Result<()> {
    let lock = libc::flock { l_type: kind as _, l_whence: 0, l_start: byte, l_len: 1, l_pid: 0 };
    // SAFETY: the descriptor is open, and the lock outlives the call.
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &lock) } {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap()),
    }
}

#[test]
fn locks_of_an_open_file_end_with_its_last_descriptor() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    let open = |mount: &Mount| appending(mount, "image", OFlags::empty());
    let first = open(&local);
    let same_mount = open(&local);
    let other = open(&remote);
    lock_byte(&first, 100).unwrap();
    lock_byte(&same_mount, 101).unwrap();
    drop((first.try_clone().unwrap(), open(&local)));
    assert_eq!([lock_byte(&same_mount, 100), lock_byte(&other, 100)], [Err(Errno::AGAIN); 2]);
    drop(first);
    // A process that another test is spawning may still have a copy of the descriptor.
    eventually("the lock is released", || lock_byte(&other, 100).ok());
    assert_eq!(lock_byte(&other, 101), Err(Errno::AGAIN));

    // Two holders of a shared lock that both upgrade it do not deadlock.
    for file in [&same_mount, &other] {
        flock(file, FlockOperation::LockShared).unwrap();
    }
    assert_eq!(flock(&same_mount, FlockOperation::NonBlockingLockExclusive), Err(Errno::AGAIN));
    flock(&other, FlockOperation::NonBlockingLockExclusive).unwrap();
}

#[test]
fn supplementary_groups_grant_access_and_writes_clear_setuid() {
    let Some(dev) = dev_if_mountable() else { return };
    chmod(dev.home(), 0o755);
    let mount = Mount::new(&dev, "here", &["--allow-other"]);
    let shared = mount.path("shared");
    let team = 54_400;
    fs::create_dir(&shared).unwrap();
    fs::write(shared.join("program"), b"").unwrap();
    for (path, mode) in [(shared.clone(), 0o2775), (shared.join("program"), 0o4775)] {
        chown(&path, None, Some(team)).unwrap();
        chmod(&path, mode);
    }
    let run = |groups: Vec<u32>, script: &str| {
        let mut shell = command("/bin/sh", dev.home());
        let switch_user = move || {
            // SAFETY: the list outlives the call.
            let results = unsafe {
                [libc::setgroups(groups.len(), groups.as_ptr()), libc::setgid(54_321), libc::setuid(54_321)]
            };
            if results == [0; 3] { Ok(()) } else { Err(io::Error::last_os_error()) }
        };
        // SAFETY: between fork and exec, the closure only makes system calls.
        unsafe { shell.pre_exec(switch_user) };
        shell.args(["-c", &format!("cd \"$0\" && {script}")]).arg(&shared).run_to_end()
    };
    run(vec![team], "echo x > one").ok();
    // More groups than the masters accept.
    run((team - 200..=team).collect(), "mkdir many").ok();
    assert!(run(vec![team - 1], "echo x > none").err.contains("Permission denied"));
    // These changes need only write permission, not ownership, and must clear the setuid and setgid bits.
    let program = shared.join("program");
    let other = Mount::new(&dev, "there", &[]);
    let changes =
        ["touch program && echo x >> program", "echo x 1<> program", ": > program", "fallocate -l 9 program"];
    for change in changes {
        chmod(&program, 0o6775);
        run(vec![team], change).ok();
        assert_eq!(mode(&program), 0o775, "{change}");
    }
    // A change of owner also clears the setuid bit, even if this mount has not yet seen that bit.
    chmod(&other.path("shared/program"), 0o4775);
    chown(&program, Some(1), None).unwrap();
    assert_eq!(mode(&program), 0o775);
    assert!(run(vec![team], "touch -t 200101010000 program").err.contains("not permitted"));
}

#[test]
fn single_user_mount_checks_that_users_permissions() {
    let Some(dev) = dev_if_mountable() else { return };
    dev.put("/roots", b"bytes");
    dev.cairn(&["chmod", "644", "/roots"]).ok();
    let mount = Mount::new(&dev, "here", &["--user", "ann"]);
    let access_to = |name: &str, access| rustix::fs::access(mount.path(name), access);
    assert_eq!(access_to("roots", rustix::fs::Access::READ_OK), Ok(()));
    assert_eq!(access_to("roots", rustix::fs::Access::WRITE_OK), Err(Errno::ACCESS));
    assert_eq!(access_to("no\nname", rustix::fs::Access::EXISTS), Err(Errno::NOENT));

    fs::write(mount.path("own"), b"bytes").unwrap();
    chmod(&mount.path("own"), 0o444);
    let path = std::ffi::CString::new(mount.path("own").to_str().unwrap()).unwrap();
    // SAFETY: the path outlives the call.
    assert_eq!(unsafe { libc::truncate(path.as_ptr(), 0) }, -1);
    assert_eq!(fs::read(mount.path("own")).unwrap(), b"bytes");
}

#[test]
fn shared_memory_of_a_database_is_joined_only_on_the_mount_that_rebuilt_it() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    for (name, byte, remote_result) in
        [("db-shm", 128, Err(Errno::NOLCK)), ("lock.mdb", 0, Err(Errno::NOLCK)), ("other", 128, Ok(()))]
    {
        let first = File::create_new(local.path(name)).unwrap();
        lock_byte(&first, byte).unwrap();
        set_byte_lock(&first, byte, libc::F_RDLCK).unwrap();
        let join = |mount: &Mount| set_byte_lock(&File::open(mount.path(name)).unwrap(), byte, libc::F_RDLCK);
        assert_eq!([join(&local), join(&remote)], [Ok(()), remote_result], "{name}");
    }
}

#[test]
fn set_user_id_bit_that_is_set_after_a_buffered_write_stays() {
    let Some(dev) = dev_if_mountable() else { return };
    let mount = Mount::new(&dev, "here", &["--user", "ann"]);
    let mut file = File::create(mount.path("program")).unwrap();
    file.write_all(b"code").unwrap();
    file.set_permissions(PermissionsExt::from_mode(0o4755)).unwrap();
    file.sync_all().unwrap();
    assert_eq!(dev.json(&["stat", "/program"])["mode"], "4755");
}
