//! The thread that inspects a data directory whenever inotify reports a change, and once a second.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::log::number_in;
use cairn_core::master::checkpoint;
use cairn_node::environment::End;
use cairn_trust::{Authority, Identity};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::fs::{AtFlags, Dir, unlinkat};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::file::{Change, HeldFile, put_back, temporary_name};
use crate::daemon::{CA_FILE, IDENTITY};
use crate::directory::{DataDir, Kind};
use crate::encryption::fscrypt;

/// inotify misses unmounts and changes by other machines, and may be unavailable.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(1);
/// A repair waits until the directory has been unchanged for this long, so that it does not race with `rm -r`
/// or `cp`.
const SETTLE_TIME: Duration = Duration::from_millis(200);
const MAX_SETTLE_ROUNDS: usize = 25;
/// How long a shutdown waits for an inspection, which does not end on a hung disk.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(4);

type Changes = Vec<(Arc<str>, Change)>;

#[derive(Debug)]
enum Request {
    /// Inspect, and then drop the sender.
    Inspect {
        _done: Option<oneshot::Sender<()>>,
    },
    /// The same, for the last time.
    Finish {
        _done: oneshot::Sender<()>,
    },
    Stop,
}

/// Watches one data directory until it is dropped.
#[derive(Debug)]
pub(crate) struct Watcher {
    requests: Sender<Request>,
    directory: DataDir,
    _events: JoinSet<()>,
}

impl Watcher {
    /// Holds the files of `directory`, before its state machine starts. `on_overwritten` receives the name of
    /// a file whose content can't be restored from here.
    pub(crate) fn start(
        directory: &DataDir,
        on_overwritten: impl Fn(&str) + Send + 'static,
    ) -> io::Result<Arc<Watcher>> {
        let inspector =
            Inspector { directory: directory.without_lock()?, on_overwritten: Box::new(on_overwritten) };
        inspector.hold_existing()?;
        let (requests, receiver) = channel();
        let mut events = JoinSet::new();
        match subscribe(directory) {
            Ok(inotify) => drop(events.spawn(forward_events(inotify, requests.clone()))),
            Err(error) => tracing::warn!(
                "{}: inotify is unavailable ({error}), so a removed file is noticed only within a second; \
                raise fs.inotify.max_user_instances",
                directory.path().display()
            ),
        }
        std::thread::Builder::new().name("watcher".into()).spawn(move || inspector.run(&receiver))?;
        Ok(Arc::new(Watcher { requests, directory: directory.without_lock()?, _events: events }))
    }

    /// Returns why the next start would miss files of this directory, if it would.
    pub(crate) fn fault(&self) -> Option<String> {
        let path = self.directory.path().display();
        let state = self.directory.held().lock();
        state
            .fault
            .as_ref()
            .map(|error| format!("{path} lacks files that can't be put back: {error}; see the log"))
    }

    /// Keeps `watchers` until `machine` has ended. Unless it was stopped as in a crash, they then inspect
    /// once more.
    pub(crate) async fn keep_until(watchers: Vec<Arc<Watcher>>, machine: impl Future<Output = End>) -> End {
        let end = machine.await;
        if end != End::Stopped {
            request_all(&watchers, |done| Request::Finish { _done: done }).await;
        }
        end
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.requests.send(Request::Stop);
    }
}

/// Waits until the watchers that still exist have inspected their directories.
pub(crate) async fn inspect_all(watchers: &[Weak<Watcher>]) {
    let watchers: Vec<_> = watchers.iter().filter_map(Weak::upgrade).collect();
    request_all(&watchers, |done| Request::Inspect { _done: Some(done) }).await;
}

async fn request_all(watchers: &[Arc<Watcher>], request: fn(oneshot::Sender<()>) -> Request) {
    let deadline = tokio::time::Instant::now() + INSPECTION_TIMEOUT;
    let send = |watcher: &Arc<Watcher>| {
        let (sender, done) = oneshot::channel();
        let _ = watcher.requests.send(request(sender));
        done
    };
    for done in watchers.iter().map(send).collect::<Vec<_>>() {
        let _ = tokio::time::timeout_at(deadline, done).await;
    }
}

/// Subscribes to the changes that the daemon's own writes do not cause.
fn subscribe(directory: &DataDir) -> io::Result<pipe::Receiver> {
    let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    let of_entries = WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::CLOSE_WRITE | WatchFlags::ATTRIB;
    inotify::add_watch(&inotify, directory.path(), of_entries | WatchFlags::MOVE_SELF)?;
    // The descriptor reads like a pipe.
    pipe::Receiver::from_owned_fd_unchecked(inotify)
}

async fn forward_events(mut inotify: pipe::Receiver, requests: Sender<Request>) {
    let mut events = [0; 4096];
    while inotify.read(&mut events).await.is_ok_and(|length| length > 0) {
        let _ = requests.send(Request::Inspect { _done: None });
    }
}

/// Returns the file with the daemon's key. Commands replace it while the daemon runs.
fn key_file(kind: Kind) -> &'static str {
    match kind {
        Kind::Master => CA_FILE,
        Kind::Volume => IDENTITY,
    }
}

/// Returns whether a start reads the file `name`, which only the daemon changes.
fn is_owned(kind: Kind, name: &str) -> bool {
    let is_log = |prefix| number_in(name, prefix, ".log").is_some();
    name == kind.identity()
        || match kind {
            Kind::Master => {
                name == "master-vote"
                    || is_log("master-")
                    || checkpoint::index(name).or(checkpoint::received_index(name)).is_some()
            }
            Kind::Volume => {
                matches!(name, "master-position" | "master-addresses")
                    || is_log("journal-")
                    || name.starts_with(crate::page_cache::PREFIX)
            }
        }
}

struct Inspector {
    directory: DataDir,
    on_overwritten: Box<dyn Fn(&str) + Send>,
}

impl Inspector {
    fn hold_existing(&self) -> io::Result<()> {
        self.directory.held().lock().is_watched = true;
        let _ = unlinkat(self.directory.fd(), temporary_name(&self.directory), AtFlags::empty());
        for entry in Dir::read_from(self.directory.fd())?.map_while(Result::ok) {
            let name = entry.file_name().to_string_lossy();
            if is_owned(self.directory.kind(), &name) {
                self.hold(&name);
            }
        }
        self.hold(key_file(self.directory.kind()));
        Ok(())
    }

    /// Holds a file as it is now. If it can't be opened, the state machine reports that.
    fn hold(&self, name: &str) {
        if let Ok(file) = HeldFile::open(&self.directory, name) {
            self.directory.held().insert(name.into(), file);
        }
    }

    fn run(self, requests: &Receiver<Request>) {
        loop {
            let first = match requests.recv_timeout(INSPECTION_INTERVAL) {
                Ok(request) => request,
                Err(RecvTimeoutError::Timeout) => Request::Inspect { _done: None },
                Err(RecvTimeoutError::Disconnected) => Request::Stop,
            };
            let batch: Vec<Request> = std::iter::once(first).chain(requests.try_iter()).collect();
            let is_last = batch.iter().any(|request| matches!(request, Request::Finish { .. }));
            if !is_last && batch.iter().any(|request| matches!(request, Request::Stop)) {
                return;
            }
            self.inspect();
            if is_last {
                return self.rescue();
            }
            if self.awaits_repair() {
                // A failed attempt causes events itself.
                std::thread::sleep(INSPECTION_INTERVAL);
            }
        }
    }

    fn awaits_repair(&self) -> bool {
        let state = self.directory.held().lock();
        state.fault.is_some() || state.files.values().any(|held| held.is_overwritten)
    }

    fn find_changes(&self) -> Changes {
        let key = key_file(self.directory.kind());
        let names: Vec<Arc<str>> = self.directory.held().lock().files.keys().cloned().collect();
        let change_of = |name: Arc<str>| {
            let held = self.directory.held().lock().files.get(&name)?.clone();
            match (held.find_change(&self.directory, &name)?, *name == *key) {
                (Change::Replaced | Change::Overwritten(_), true) if self.has_valid_key() => self.hold(key),
                (Change::WriteProtected, true) => {}
                (change, _) => return Some((name, change)),
            }
            None
        };
        if !names.iter().any(|name| **name == *key) {
            self.hold(key);
        }
        names.into_iter().filter_map(change_of).collect()
    }

    /// Returns whether a start could read the key. A change that leaves no key is not an operator's
    /// replacement.
    fn has_valid_key(&self) -> bool {
        let kind = self.directory.kind();
        let path = self.directory.path().join(key_file(kind));
        match kind {
            Kind::Master => matches!(Authority::load(&path), Ok(Some(_))),
            Kind::Volume => matches!(Identity::load(&path), Ok(Some(_))),
        }
    }

    fn inspect(&self) {
        let fault = match self.directory.check() {
            Err(gone) => Some(gone),
            Ok(()) if self.find_changes().is_empty() => None,
            Ok(()) => return self.pause_and_repair(),
        };
        self.directory.held().lock().fault = fault;
        self.report_overwritten();
    }

    /// Looks again while no operation runs, because the daemon's own may have caused the differences.
    fn pause_and_repair(&self) {
        let _paused = self.directory.held().pause_changes();
        let is_retry = self.directory.held().lock().fault.is_some();
        let mut changes = self.find_changes();
        for _ in 0..MAX_SETTLE_ROUNDS {
            if changes.is_empty() || is_retry {
                break;
            }
            std::thread::sleep(SETTLE_TIME);
            if std::mem::replace(&mut changes, self.find_changes()) == changes {
                break;
            }
        }
        let mut fault = self.directory.check().err();
        for (name, change) in if fault.is_none() { changes } else { Vec::new() } {
            let Err(error) = self.repair(&name, change) else { continue };
            if !is_retry {
                tracing::error!(
                    alarm = true,
                    "{} {}, and can't be put back: {error}. Nothing is written until it can; do not stop this \
                    process, which has the only copy",
                    self.directory.path().join(&*name).display(),
                    describe(change)
                );
            }
            fault = Some(error);
        }
        self.directory.held().lock().fault = fault;
        self.report_overwritten();
    }

    fn repair(&self, name: &Arc<str>, change: Change) -> io::Result<()> {
        let Some(mut held) = self.directory.held().lock().files.get(name).cloned() else { return Ok(()) };
        let has_lost_content = held.has_lost_content();
        held.is_overwritten |= has_lost_content && !held.is_in_memory();
        let remedy = match change {
            Change::WriteProtected => match held.restore_mode() {
                Ok(()) => "its mode was restored".into(),
                Err(error) => format!("the next start may need its mode restored ({error})"),
            },
            Change::Overwritten(_) if held.is_overwritten => "its content is lost".into(),
            _ => {
                held.restore(&self.directory, name, has_lost_content && held.is_in_memory())?;
                "it was put back".to_owned()
            }
        };
        self.directory.held().insert(name.clone(), held);
        tracing::error!(
            alarm = true,
            "{} {}; {remedy}. Keep cleanup jobs out of this directory, and stop the daemon before you change its files",
            self.directory.path().join(&**name).display(),
            describe(change)
        );
        Ok(())
    }

    /// Repeats the report until the state machine has removed the file.
    fn report_overwritten(&self) {
        let state = self.directory.held().lock();
        for (name, _) in state.files.iter().filter(|(_, held)| held.is_overwritten) {
            (self.on_overwritten)(name);
        }
    }

    /// Saves a master's files next to its directory if they would end with this process. A volume has
    /// replicas.
    fn rescue(&self) {
        let is_lost = |(_, change): &(_, Change)| matches!(change, Change::Removed | Change::Replaced);
        if self.directory.kind() != Kind::Master || !self.find_changes().iter().any(is_lost) {
            return;
        }
        let path = self.directory.path().display();
        match self.copy_to_sibling() {
            Ok(sibling) => tracing::error!(
                alarm = true,
                "{path} lacks files of the master, so all of them were saved in {}; move that directory into its place",
                sibling.display()
            ),
            Err(error) => tracing::error!(
                alarm = true,
                "{path} lacks files of the master, and they can't be saved: {error}"
            ),
        }
    }

    fn copy_to_sibling(&self) -> io::Result<PathBuf> {
        let path = std::path::absolute(self.directory.path())?;
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(format!(".rescued-{}", std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()));
        let sibling = path.with_file_name(name);
        DirBuilder::new().mode(0o700).create(&sibling)?;
        let target = DataDir::open(&sibling, Kind::Master)?;
        if let Some(key) = self.directory.key()
            && let Err(error) = fscrypt::set_policy(target.fd(), key)
        {
            tracing::warn!(
                "{} can't be encrypted, and will hold names and secrets: {error}",
                sibling.display()
            );
        }
        let files = self.directory.held().lock().files.clone();
        for (name, held) in files {
            put_back(&target, &name, &held.file)?;
        }
        File::open(sibling.join(".."))?.sync_all()?;
        Ok(sibling)
    }
}

fn describe(change: Change) -> &'static str {
    match change {
        Change::Removed => "was removed",
        Change::Replaced => "was replaced",
        Change::Overwritten(_) => "was overwritten",
        Change::WriteProtected => "was write-protected",
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::disk::{DiskPath, DiskRequest};

    use super::*;

    #[tokio::test]
    async fn nothing_is_written_while_a_file_cannot_be_put_back() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("cairn-volume");
        std::fs::write(&path, "identity").unwrap();
        let directory = DataDir::unlocked(home.path());
        let watcher = Watcher::start(&directory, |_| ()).unwrap();
        let write =
            DiskRequest::Write { path: DiskPath::new(0, "other"), offset: 0, data: Vec::new(), create: true };
        let is_writable = async || {
            let (sender, done) = oneshot::channel();
            watcher.requests.send(Request::Inspect { _done: Some(sender) }).unwrap();
            let _ = done.await;
            directory.held().admit(&write).is_ok()
        };
        assert!(is_writable().await);

        {
            let _paused = directory.held().pause_changes();
            std::fs::remove_file(&path).unwrap();
            std::fs::create_dir(&path).unwrap();
        }
        assert!(!is_writable().await);
        assert!(watcher.fault().unwrap().contains("can't be put back"));

        std::fs::remove_dir(&path).unwrap();
        assert!(is_writable().await);
        assert_eq!(watcher.fault(), None);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "identity");
    }
}
