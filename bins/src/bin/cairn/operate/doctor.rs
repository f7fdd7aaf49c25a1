//! `cairn doctor`: checks whether this machine is fit to run its daemons, and suggests fixes.

mod encryption;

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Result;
use cairn_common::exit::{Exit, usage};
use cairn_common::output::{Output, size};
use runtime_real::config::{ChunkserverOptions, MasterOptions};
use runtime_real::daemon::MasterDaemon;
use runtime_real::encryption::EncryptionSettings;
use rustix::fs::{StatVfsMountFlags, statfs, statvfs};
use rustix::io::Errno;
use serde_json::json;

use crate::args::DoctorArgs;

/// The daemons' configuration files in a packaged installation.
const MASTER_CONFIG: &str = "/etc/cairn/master.yaml";
const CHUNKSERVER_CONFIG: &str = "/etc/cairn/chunkserver.yaml";
/// A disk that takes longer to sync a small write slows down every change. Spinning disks take about 10 ms.
const SLOW_SYNC: Duration = Duration::from_millis(30);
const SYNC_SAMPLES: usize = 9;
/// With a lower file descriptor limit, daemons may have to reject clients.
const MIN_OPEN_FILES: u64 = 8_192;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Files dated further in the future indicate that the clock is wrong.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(300);
/// File systems that lose, or may lose, their files on a restart, or that are not local.
const UNFIT_FILE_SYSTEMS: [(i64, &str); 5] = [
    (0x0102_1994, "tmpfs, which is in memory"),
    (0x8584_58f6, "ramfs, which is in memory"),
    (0x794c_7630, "overlayfs, which is deleted with its container"),
    (0x6969, "NFS, which may lose synced data"),
    (0xff53_4d42, "CIFS, which may lose synced data"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Good,
    Advice,
    Problem,
}

struct Doctor {
    out: Output,
    problems: usize,
    has_encrypted_disk: bool,
}

impl Doctor {
    fn report(&mut self, subject: &str, state: State, finding: impl Display, remedy: &str) -> Result<()> {
        let (label, name) = match state {
            State::Good => ("ok     ", "good"),
            State::Advice => ("advice ", "advice"),
            State::Problem => ("PROBLEM", "problem"),
        };
        self.problems += usize::from(state == State::Problem);
        let advice = if remedy.is_empty() { String::new() } else { format!("\n         {remedy}") };
        let value = json!({
            "about": subject, "state": name, "finding": finding.to_string(),
            "remedy": Some(remedy).filter(|remedy| !remedy.is_empty()),
        });
        self.out.print_result(&format!("{label}  {subject}: {finding}{advice}"), &value)
    }

    fn good(&mut self, subject: &str, finding: impl Display) -> Result<()> {
        self.report(subject, State::Good, finding, "")
    }

    fn problem(&mut self, subject: &str, finding: impl Display, remedy: &str) -> Result<()> {
        self.report(subject, State::Problem, finding, remedy)
    }

    fn advise(&mut self, subject: &str, finding: impl Display, remedy: &str) -> Result<()> {
        self.report(subject, State::Advice, finding, remedy)
    }

    /// Checks a data directory in which `reserve` bytes must stay free. Returns the ID of the process that
    /// has locked it.
    fn check_directory(&mut self, subject: &str, path: &Path, reserve: u64) -> Result<Option<u32>> {
        let path_text = path.display();
        let metadata = match std::fs::metadata(path) {
            Ok(metadata) if metadata.is_dir() => metadata,
            Ok(_) => {
                self.problem(
                    subject,
                    format!("{path_text} is not a directory"),
                    "set an empty directory in the configuration",
                )?;
                return Ok(None);
            }
            Err(error) => {
                let remedy = "mount its disk, or create the directory and make the daemon's user its owner";
                self.problem(subject, format!("{path_text}: {error}"), remedy)?;
                return Ok(None);
            }
        };
        let space = statvfs(path)?;
        let file_system_type = statfs(path)?.f_type as i64;
        if space.f_flag.contains(StatVfsMountFlags::RDONLY) {
            self.problem(
                subject,
                format!("{path_text} is mounted read-only"),
                "check `dmesg` for disk errors",
            )?;
        }
        if let Some((_, description)) =
            UNFIT_FILE_SYSTEMS.iter().find(|(magic, _)| *magic == file_system_type)
        {
            self.problem(
                subject,
                format!("{path_text} is on {description}"),
                "use a directory on a local disk",
            )?;
        }
        let free = space.f_bavail.saturating_mul(space.f_frsize);
        if free < reserve.saturating_mul(2) {
            self.problem(
                subject,
                format!("{path_text} has {} free, of which {} is reserved", size(free), size(reserve)),
                "free some space, or use a larger disk",
            )?
        } else {
            self.good(subject, format!("{path_text} has {} free", size(free)))?
        }
        if space.f_files > 0 && space.f_ffree < 100_000 {
            let finding = format!("{path_text} has only {} free inodes", space.f_ffree);
            self.advise(subject, finding, "each chunk needs two; recreate the file system with more inodes")?;
        }
        self.check_file_times(subject, path)?;
        match sync_time(path) {
            Ok(median) if median > SLOW_SYNC => {
                let finding = format!("{path_text} takes {} ms to sync a small write", median.as_millis());
                self.advise(
                    subject,
                    finding,
                    "every change waits for a sync; use an SSD, or a disk with a power-protected cache",
                )?;
            }
            Ok(median) => {
                self.good(
                    subject,
                    format!("{path_text} syncs a small write in {:.1} ms", median.as_secs_f64() * 1e3),
                )?;
            }
            // The check of its encryption has reported a locked directory.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NOKEY) => {}
            Err(error) => {
                let remedy = "run this as the daemon's user (`sudo -u cairn cairn doctor`), or make that user the owner";
                self.problem(subject, format!("{path_text} can't be written: {error}"), remedy)?;
            }
        }
        Ok(lock_holder(&metadata))
    }

    /// Checks for files dated in the future. A clock that was set back makes new files look older than old
    /// ones.
    fn check_file_times(&mut self, subject: &str, path: &Path) -> Result<()> {
        let files = std::fs::read_dir(path).into_iter().flatten().flatten();
        let newest = files.filter_map(|file| file.metadata().ok()?.modified().ok()).max();
        let ahead = newest.and_then(|time| time.duration_since(SystemTime::now()).ok());
        match ahead.filter(|ahead| *ahead > MAX_CLOCK_SKEW) {
            Some(ahead) => {
                let finding =
                    format!("{} has files dated {} s in the future", path.display(), ahead.as_secs());
                self.problem(
                    subject,
                    finding,
                    "this machine's clock is wrong: synchronize it with chrony or systemd-timesyncd",
                )
            }
            None => Ok(()),
        }
    }

    /// Checks a listen address. `is_daemon_running` means that the daemon is running, so its port is expected
    /// to be in use.
    fn check_listen_address(
        &mut self,
        subject: &str,
        key: &str,
        address: &str,
        is_daemon_running: bool,
    ) -> Result<()> {
        let Some(socket_address) = resolve(address) else { return Ok(()) };
        match TcpListener::bind(socket_address) {
            Err(_) if is_daemon_running => {
                self.good(subject, format!("{key} {address} is in use by the daemon"))?
            }
            Err(error) => {
                let remedy = format!(
                    "choose another port, or find the process that uses it with `ss -ltnp sport = :{}`",
                    socket_address.port()
                );
                self.problem(subject, format!("{key} {address}: {error}"), &remedy)?;
            }
            Ok(_) => self.good(subject, format!("{key} {address} is free"))?,
        }
        if socket_address.ip().is_loopback() && key == "listen" {
            let remedy = format!(
                "for a multi-machine cluster, enable authentication (`cairn-master secure`, `cairn-chunkserver join`), \
            and set listen: 0.0.0.0:{0} and advertise: HOST:{0}; an insecure cluster also needs \
            insecure_any_interface: true, and gives full access to the whole network",
                socket_address.port()
            );
            self.advise(subject, format!("{address} is reachable only from this machine"), &remedy)?;
        }
        Ok(())
    }

    fn check_master_reachable(&mut self, subject: &str, address: &str) -> Result<()> {
        let connected = match resolve(address) {
            Some(socket_address) => TcpStream::connect_timeout(&socket_address, CONNECT_TIMEOUT)
                .map_err(|error| error.to_string()),
            None => Err("the host name does not resolve".to_owned()),
        };
        match connected {
            Ok(_) => self.good(subject, format!("the master at {address} can be reached")),
            Err(error) => {
                let remedy = "start the master, correct `masters`, or open its port in the firewall";
                self.problem(subject, format!("the master at {address} is unreachable: {error}"), remedy)
            }
        }
    }

    /// Checks the file descriptor limit of the running daemon, or else of this process.
    fn check_file_limit(&mut self, subject: &str, daemon_pid: Option<u32>) -> Result<()> {
        let proc_entry = daemon_pid.map_or("self".to_owned(), |daemon_pid| daemon_pid.to_string());
        let Ok(limits) = std::fs::read_to_string(format!("/proc/{proc_entry}/limits")) else { return Ok(()) };
        let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
        // The line has the soft limit and then the hard one. Daemons raise their soft limit to the hard one.
        let hard_limit =
            line.and_then(|line| line.split_whitespace().nth(1)).and_then(|limit| limit.parse().ok());
        match hard_limit.filter(|hard_limit: &u64| *hard_limit < MIN_OPEN_FILES) {
            Some(hard_limit) => self.advise(
                subject,
                format!("the limit on open files and connections is only {hard_limit}"),
                "raise LimitNOFILE in its systemd unit, or `ulimit -n`",
            ),
            None => self.good(subject, "the limit on open files is sufficient"),
        }
    }

    fn check_clock(&mut self) -> Result<()> {
        let result =
            Command::new("timedatectl").args(["show", "--property=NTPSynchronized", "--value"]).output();
        let synchronized = result.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
        let remedy = "synchronize it with chrony or systemd-timesyncd, because file times come from it";
        match synchronized.as_deref() {
            Ok("yes") => self.good("clock", "synchronized"),
            Ok("no") => self.advise("clock", "not synchronized", remedy),
            _ => self.advise("clock", "cannot tell whether it is synchronized", remedy),
        }
    }
}

fn resolve(address: &str) -> Option<SocketAddr> {
    address.trim().to_socket_addrs().ok()?.next()
}

/// Returns the ID of the process that holds a `flock` on the directory, as a running daemon does.
fn lock_holder(directory: &std::fs::Metadata) -> Option<u32> {
    let locks = std::fs::read_to_string("/proc/locks").ok()?;
    let inode = format!(":{}", directory.ino());
    // `1: FLOCK  ADVISORY  WRITE 1234 fe:00:5678 0 EOF`
    let lock = locks.lines().find(|lock| {
        let mut words = lock.split_whitespace();
        words.nth(1) == Some("FLOCK") && words.nth(3).is_some_and(|file| file.ends_with(&inode))
    })?;
    lock.split_whitespace().nth(4)?.parse().ok()
}

/// Returns the median time to sync a small write.
fn sync_time(directory: &Path) -> std::io::Result<Duration> {
    let mut file: File = tempfile::tempfile_in(directory)?;
    let mut times = Vec::with_capacity(SYNC_SAMPLES);
    for _ in 0..SYNC_SAMPLES {
        file.write_all(&[7; 4096])?;
        let started = Instant::now();
        file.sync_data()?;
        times.push(started.elapsed());
    }
    times.sort_unstable();
    Ok(times[SYNC_SAMPLES / 2])
}

/// Returns the configuration file that was named, or else the packaged one if it exists.
fn config_file(given: Option<PathBuf>, packaged: &str) -> Option<PathBuf> {
    given.or_else(|| Some(PathBuf::from(packaged)).filter(|file| file.exists()))
}

pub(crate) async fn doctor(out: Output, args: DoctorArgs) -> Result<()> {
    let mut doctor = Doctor { out, problems: 0, has_encrypted_disk: false };
    let master = config_file(args.master_settings, MASTER_CONFIG);
    let chunkserver = config_file(args.chunkserver_settings, CHUNKSERVER_CONFIG);
    if master.is_none() && chunkserver.is_none() {
        let text = format!(
            "no configuration found at {MASTER_CONFIG} or {CHUNKSERVER_CONFIG}; specify it with --master-settings or \
            --chunkserver-settings"
        );
        return Err(usage(text));
    }
    if let Some(file) = master {
        examine_master(&mut doctor, &file).await?;
    }
    if let Some(file) = chunkserver {
        examine_chunkserver(&mut doctor, &file).await?;
    }
    doctor.check_memory_copies()?;
    doctor.check_clock()?;
    match doctor.problems {
        0 => Ok(()),
        1 => Err(Exit::Failed.because("1 problem")),
        count => Err(Exit::Failed.because(format!("{count} problems"))),
    }
}

async fn examine_master(doctor: &mut Doctor, file: &Path) -> Result<()> {
    let subject = "master";
    let options = match MasterOptions::load(file) {
        Ok(options) => options,
        Err(error) => return doctor.problem(subject, error, "correct the configuration"),
    };
    match MasterDaemon::check(&options).await {
        Ok(()) => doctor.good(subject, format!("the configuration in {} is valid", file.display()))?,
        Err(error) => doctor.problem(subject, error, "correct the configuration")?,
    }
    if let Ok(settings) = EncryptionSettings::of_master(&options) {
        let paths = std::slice::from_ref(&options.data);
        doctor.check_encryption(subject, &settings, paths, options.require_encryption).await?;
    }
    let daemon_pid =
        doctor.check_directory(subject, &options.data, options.tuning.log_segment_bytes.saturating_mul(2))?;
    doctor.check_listen_address(subject, "listen", &options.listen, daemon_pid.is_some())?;
    doctor.check_listen_address(subject, "http_listen", &options.http_listen, daemon_pid.is_some())?;
    let own_address = options.own_address();
    if !options.masters.is_empty() && !options.masters.iter().any(|master| master == own_address) {
        let remedy = "list it exactly as in `advertise`, so that all nodes have the same list";
        doctor.advise(subject, format!("`masters` does not include this master, {own_address}"), remedy)?;
    }
    for master in options.other_masters(own_address) {
        doctor.check_master_reachable(subject, master)?;
    }
    doctor.check_file_limit(subject, daemon_pid)
}

async fn examine_chunkserver(doctor: &mut Doctor, file: &Path) -> Result<()> {
    let subject = "chunkserver";
    let options = match ChunkserverOptions::load(file) {
        Ok(options) => options,
        Err(error) => return doctor.problem(subject, error, "correct the configuration"),
    };
    match bins::check_chunkserver(&options).await {
        Ok(()) => doctor.good(subject, format!("the configuration in {} is valid", file.display()))?,
        Err(error) => doctor.problem(subject, error, "correct the configuration")?,
    }
    if let Ok(settings) = EncryptionSettings::of_chunkserver(&options) {
        doctor.check_encryption(subject, &settings, &options.data, false).await?;
    }
    // Devices of the chunkserver's directories.
    let mut daemon_pid = None;
    let mut disks = Vec::<(u64, PathBuf)>::new();
    for path in &options.data {
        daemon_pid = doctor.check_directory(subject, path, options.tuning.reserve_bytes)?.or(daemon_pid);
        let Ok(metadata) = std::fs::metadata(path) else { continue };
        if let Some((_, other)) = disks.iter().find(|(device, _)| *device == metadata.dev()) {
            let finding = format!("{} and {} are on the same disk", path.display(), other.display());
            doctor.advise(
                subject,
                finding,
                "use one directory per disk, because these would fail together",
            )?;
        }
        disks.push((metadata.dev(), path.clone()));
    }
    doctor.check_listen_address(subject, "listen", &options.listen, daemon_pid.is_some())?;
    doctor.check_listen_address(subject, "http_listen", &options.http_listen, daemon_pid.is_some())?;
    for master in &options.masters {
        doctor.check_master_reachable(subject, master)?;
    }
    doctor.check_file_limit(subject, daemon_pid)
}
