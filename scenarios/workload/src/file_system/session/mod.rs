//! Makes the attempts of a workload one after the other, and checks each against the model.
//!
//! A change with an unknown outcome may still take effect later. The session then abandons its directory,
//! which it compares with the possible states at the end, and continues in a new one.

mod changes;
mod compaction;
mod compare;
mod feeds;
mod leases;
mod library;
mod locations;
mod mirrors;
mod native;
mod observe;
mod overlap;
mod queries;
mod reports;
mod streams;
mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::client::{Caller, ClientRequest, ClientResult};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::message::{Identity, MasterRequest};

use self::compare::Learned;
pub use self::leases::{Released, begin_lease, hold_files};
use self::observe::Depth;
use super::environment::{Environment, Failure, Pending, Skip};
use super::model::{NodeId, State};
use super::{Attempt, Call, EmptyNode, Interface};
use crate::content::Content;
use crate::operation::{Outcome, Storage};
use crate::perform::{has_latest_level, master};

/// One of this many comparisons reads all data and a snapshot.
const DEEP_COMPARISON_EVERY: u8 = 5;

/// Why an attempt ends before all its checks are done.
#[derive(Debug)]
enum Stop {
    Violation(String),
    /// A request has failed, and the model is still right.
    Failed(ClientError),
    /// The directory is in one of its possible states, and may still move to a later one.
    Abandon(ClientError),
    /// The model cannot say what the directory contains.
    Discard(Skip),
}

type Checked<T = ()> = Result<T, Stop>;

fn violation<T>(subject: &str, text: impl std::fmt::Display) -> Checked<T> {
    Err(Stop::Violation(format!("{subject:?}: {text}")))
}

/// Classifies the result of a read that the model allows.
fn expect<T>(subject: &str, result: Result<T, ClientError>) -> Checked<T> {
    result.or_else(|error| match (Failure::of_read(error.clone()), &error) {
        (Failure::NoEffect(_), ClientError::Stale(_)) | (Failure::Refused(_) | Failure::Violation(_), _) => {
            violation(subject, format!("a valid read has failed: {error}"))
        }
        _ => Err(Stop::Failed(error)),
    })
}

/// The library of one host, which acts for one user.
#[derive(Clone)]
struct Library {
    environment: Arc<dyn Environment>,
    host: u8,
    /// `None` is the client's own, which is root.
    identity: Option<Identity>,
}

impl Caller for Library {
    fn call(&self, request: ClientRequest) -> impl Future<Output = ClientResult> {
        let request = match self.identity.clone() {
            Some(identity) => ClientRequest::As { identity, request: Box::new(request) },
            None => request,
        };
        self.environment.call(self.host, request)
    }
}

/// A directory of the cluster, with its model.
struct Workspace {
    environment: Arc<dyn Environment>,
    top: String,
    storage: Storage,
    has_latest_level: bool,
    state: State,
    /// If not empty, the state is one of these, and the next comparison must decide which.
    possible: Vec<State>,
    learned: Learned,
    /// The pack that stands for each user's lease.
    leases: BTreeMap<String, FileId>,
    released: Vec<Released>,
    consumers: BTreeMap<NodeId, feeds::Consumer>,
    cycles: mirrors::Cycles,
    /// Whether a reader has a file open, so that its deletion must retain it for long.
    has_open_file: bool,
    attempts: u32,
}

pub struct Session {
    environment: Arc<dyn Environment>,
    /// The prefix of the directories' paths.
    home: String,
    storage: Storage,
    has_latest_level: bool,
    directories: u32,
    current: Option<Workspace>,
    abandoned: Vec<Workspace>,
}

impl Session {
    pub fn new(environment: Arc<dyn Environment>, home: String, storage: Storage) -> Session {
        let abandoned = Vec::new();
        Session {
            environment,
            home,
            storage,
            has_latest_level: false,
            directories: 0,
            current: None,
            abandoned,
        }
    }

    /// Makes an attempt. A violation is returned as [`Outcome::Broken`].
    pub fn perform<'a>(&'a mut self, attempt: &'a Attempt) -> Pending<'a, Outcome> {
        Box::pin(async move {
            let mut result = self.try_perform(attempt).await;
            if let Some(workspace) = &mut self.current
                && let Some(skip) = workspace.excuse(&result).await
            {
                result = Err(Stop::Discard(skip));
            }
            match result {
                Ok(outcome) => outcome,
                Err(Stop::Violation(text)) => Outcome::Broken(text),
                Err(Stop::Failed(error)) => Outcome::Failed(error),
                Err(Stop::Abandon(error)) => {
                    self.environment.count(Skip::UnknownOutcome);
                    self.abandoned.extend(self.current.take().map(Workspace::without_leases));
                    Outcome::Unknown(error)
                }
                Err(Stop::Discard(skip)) => {
                    self.discard(skip);
                    Outcome::Unknown(ClientError::Closed)
                }
            }
        })
    }

    async fn try_perform(&mut self, attempt: &Attempt) -> Checked<Outcome> {
        let root = Library { environment: self.environment.clone(), host: 0, identity: None };
        if !self.has_latest_level {
            self.has_latest_level = has_latest_level(&root).await.map_err(Stop::Failed)?;
        }
        let is_new = self.current.is_none();
        if is_new {
            let top = format!("{}-{}", self.home, self.directories);
            // This request is harmless if it takes effect late.
            let mkdir = MasterRequest::Mkdir { path: top.clone(), parents: true, mode: 0o777 };
            master(&root, mkdir).await.map_err(Stop::Failed)?;
            self.directories += 1;
            self.current = Some(Workspace::new(self.environment.clone(), top, self.storage));
        }
        let workspace = self.current.as_mut().expect("it was just created");
        workspace.has_latest_level = self.has_latest_level;
        if is_new {
            workspace.populate(&attempt.user, attempt.variant).await?;
        }
        workspace.attempt(attempt).await
    }

    /// Returns the directory to which the paths of the last attempt were relative, if it is still in use.
    pub fn directory(&self) -> Option<&str> {
        self.current.as_ref().map(|workspace| workspace.top.as_str())
    }

    /// Ends the workload, and lets the leases expire. The write-back mounts must have sent or lost their
    /// queues.
    pub fn finish(&mut self) {
        self.abandoned.extend(self.current.take().map(Workspace::without_leases));
        if self.environment.take_queue_loss() {
            self.discard(Skip::LostQueue);
        }
    }

    fn discard(&mut self, reason: Skip) {
        self.environment.count(reason);
        self.current = None;
        if reason == Skip::LostQueue {
            // The queue may be older than the current directory.
            self.abandoned.clear();
        }
    }

    /// Compares all directories with their possible states, after [`Session::finish`] and the end of the
    /// faults.
    pub fn settle(&mut self) -> Pending<'_, Result<(), String>> {
        Box::pin(async move {
            for workspace in &mut self.abandoned {
                match workspace.compare(Depth::AllSnapshots).await {
                    Ok(()) => {}
                    Err(Stop::Violation(text)) => return Err(format!("in {}, {text}", workspace.top)),
                    Err(stop) => return Err(format!("cannot read {}: {stop:?}", workspace.top)),
                }
            }
            Ok(())
        })
    }

    /// Records that the caller is about to promote all standbys and to delete all snapshots.
    pub fn forget_snapshots(&mut self) {
        for workspace in &mut self.abandoned {
            for state in workspace.possible.iter_mut().chain([&mut workspace.state]) {
                state.snapshots.clear();
                state.standbys.clear();
            }
            workspace.learned.forget_ids();
        }
    }

    /// Returns the files that the master must free, because they were released after their last name was
    /// gone.
    pub fn released(&self) -> impl Iterator<Item = Released> {
        self.abandoned.iter().flat_map(|workspace| workspace.released.iter().copied())
    }
}

impl Workspace {
    fn new(environment: Arc<dyn Environment>, top: String, storage: Storage) -> Workspace {
        Workspace {
            environment,
            top,
            storage,
            has_latest_level: false,
            state: State::default(),
            possible: Vec::new(),
            learned: Learned::default(),
            leases: BTreeMap::new(),
            released: Vec::new(),
            consumers: BTreeMap::new(),
            cycles: mirrors::Cycles::default(),
            has_open_file: false,
            attempts: 0,
        }
    }

    fn absolute(&self, path: &str) -> String {
        format!("{}{path}", self.top)
    }

    fn root(&self) -> Library {
        Library { environment: self.environment.clone(), host: 0, identity: None }
    }

    fn library(&self, attempt: &Attempt) -> Library {
        Library {
            environment: self.environment.clone(),
            host: attempt.host,
            identity: Some(attempt.identity()),
        }
    }

    /// Fills a new directory with two files and cheap copies of them. Everyone may change most nodes.
    async fn populate(&mut self, owner: &str, salt: u8) -> Checked {
        let number = crc32fast::hash(&[self.top.as_bytes(), &[salt]].concat());
        let directories =
            ["/d0", "/d1", "/d0/d1"].map(|path| Call::Make { path: path.into(), what: EmptyNode::Directory });
        let originals = [("/f0", number), ("/f1", !number)].map(|(path, number)| {
            let content = Content { number, length: 500 + number % 3_000 };
            Call::Store { path: path.into(), content, replace: false, overwrite: false, metadata: None }
        });
        let copies = [
            ("/f1", "/d0/f0"),
            ("/f0", "/d0/f1"),
            ("/f0", "/d0/d1/f0"),
            ("/f1", "/d0/d1/f1"),
            ("/f1", "/d1/f1"),
        ];
        let copies = copies.map(|(from, to)| Call::Concat {
            sources: vec![from.into()],
            past: false,
            to: to.into(),
            replace: false,
            overwrite: false,
        });
        for (index, call) in directories.into_iter().chain(originals).chain(copies).enumerate() {
            let withheld = if index > 1 && number >> (2 * index) & 3 == 0 { 0o022 } else { 0 };
            let mode = Some(!withheld & if matches!(call, Call::Make { .. }) { 0o777 } else { 0o666 });
            let attempt =
                Attempt { mode, is_literal: true, defers_comparison: true, ..Attempt::by(owner, call) };
            self.attempt(&attempt).await?;
        }
        Ok(())
    }

    /// Finds out in which of its possible states the directory is, and the ids of new versions.
    async fn resolve(&mut self) -> Checked {
        if !self.possible.is_empty() {
            self.compare(Depth::AllSnapshots).await?;
            self.possible.clear();
        } else if !self.state.provisional_versions().is_empty() {
            self.compare(Depth::Names(Vec::new())).await?;
        }
        Ok(())
    }

    /// Adapts an attempt to the current state. Returns `None` if the model cannot check it.
    async fn prepare(&mut self, attempt: &Attempt) -> Checked<Option<Attempt>> {
        self.renew_leases().await?;
        self.resolve().await?;
        if matches!(attempt.call, Call::Restore { .. } | Call::Purge { .. }) {
            self.compare_trash().await?;
        }
        self.state.wall_time = self.environment.wall_time();
        let mut attempt = self.state.adapt(attempt);
        if !self.has_latest_level {
            // Permissions and times followed other rules.
            let Attempt { call, mode, meanwhile, .. } = attempt;
            attempt = Attempt { mode: mode.map(|mode| mode & 0o777), meanwhile, ..Attempt::by("root", call) };
        }
        if !self.state.can_predict(&attempt) || !self.has_latest_level && !attempt.call.works_at_any_level() {
            self.environment.count(Skip::Unpredictable);
            return Ok(None);
        }
        if attempt.is_optional && (self.state.is_pointless(&attempt) || self.is_hopeless_cycle(&attempt.call))
        {
            return Ok(None);
        }
        if attempt.is_native() && self.native_call(&attempt).is_none() {
            self.environment.count(Skip::Inexpressible);
            attempt.interface = Interface::Library;
        }
        if attempt.interface == Interface::S3 {
            // As for an object without a canned ACL.
            attempt.mode = Some(0o666);
            attempt.umask = 0o022;
        }
        Ok(Some(attempt))
    }

    /// Makes an attempt, and compares the tree afterwards.
    fn attempt<'a>(&'a mut self, attempt: &'a Attempt) -> Pending<'a, Checked<Outcome>> {
        Box::pin(async move {
            let Some(attempt) = self.prepare(attempt).await? else { return Ok(Outcome::Done) };
            self.environment.note(&format_args!("{}: {}", self.top, attempt.brief()));
            self.attempts += 1;
            let result = async {
                let outcome = self.execute(&attempt).await?;
                self.compare_after(&attempt, &outcome).await?;
                Ok(outcome)
            };
            result.await.map_err(|stop| match stop {
                Stop::Violation(text) => Stop::Violation(format!("{text}\n  at {}", attempt.brief())),
                stop => stop,
            })
        })
    }

    async fn execute(&mut self, attempt: &Attempt) -> Checked<Outcome> {
        match &attempt.call {
            Call::Clean { keep } => Box::pin(compaction::compact(self.root(), *keep)).await,
            Call::Look => {}
            Call::Query { path, what } => return Box::pin(self.query(attempt, path, *what)).await,
            Call::Usage { directory } => return Box::pin(self.check_usage(attempt, directory)).await,
            Call::ReadHeld { file, release } => self.read_held(attempt, file, *release).await?,
            Call::EndLease { .. } => self.end_lease(&attempt.user).await?,
            Call::Mirror { source, target, settings } => {
                return Box::pin(self.mirror(attempt, (source, target), settings)).await;
            }
            Call::ChangeVersions { bucket, changes } => {
                return Box::pin(self.change_versions(attempt, bucket, changes)).await;
            }
            Call::Publish { lock: Some(_), .. } => return Box::pin(self.publish_locked(attempt)).await,
            Call::Open { file, .. } => return Box::pin(self.read_across(attempt, file)).await,
            Call::Stream { .. } => return Box::pin(self.stream(attempt)).await,
            Call::Store { metadata: None, .. } if !attempt.meanwhile.is_empty() && !attempt.is_native() => {
                return Box::pin(self.upload_across(attempt)).await;
            }
            _ => {
                return match self.rival(attempt) {
                    Some(rival) => Box::pin(self.race(attempt, &rival)).await,
                    None => Box::pin(self.change(attempt)).await,
                };
            }
        }
        Ok(Outcome::Done)
    }

    async fn compare_after(&mut self, attempt: &Attempt, outcome: &Outcome) -> Checked {
        let depth = match &attempt.call {
            _ if !self.possible.is_empty() => Depth::AllSnapshots,
            Call::Look => Depth::AllSnapshots,
            Call::Query { .. } | Call::Usage { .. } | Call::Lock { .. } => return Ok(()),
            Call::DropSnapshot { .. } | Call::RenameSnapshot { .. } | Call::DeleteWithSnapshots { .. }
                if *outcome == Outcome::Done =>
            {
                Depth::OneSnapshot(self.attempts)
            }
            Call::RestoreSnapshot { .. }
            | Call::Mirror { .. }
            | Call::Promote { .. }
            | Call::Clean { .. }
                if *outcome == Outcome::Done =>
            {
                Depth::Data
            }
            _ if attempt.defers_comparison => return Ok(()),
            _ if attempt.variant.is_multiple_of(DEEP_COMPARISON_EVERY) => Depth::OneSnapshot(self.attempts),
            call => Depth::Names(call.paths()),
        };
        let is_deep = !matches!(depth, Depth::Names(_));
        self.compare(depth).await?;
        self.possible.clear();
        for bucket in Vec::from_iter(self.state.buckets().filter(|_| is_deep).cloned()) {
            Box::pin(self.list_versions(&bucket, observe::PAGE, &[])).await?;
        }
        self.follow_feeds().await
    }

    /// Returns why the result of an attempt proves nothing, if something outside the model has changed the
    /// directory.
    async fn excuse(&mut self, result: &Checked<Outcome>) -> Option<Skip> {
        if self.environment.take_queue_loss() {
            return Some(Skip::LostQueue);
        }
        (matches!(result, Err(Stop::Violation(_))) && self.has_expired_lease().await)
            .then_some(Skip::ExpiredLease)
    }
}

/// Returns the outcome of a call that was rejected before any request, because root has not found its path.
fn missing(path: &str) -> Failure {
    Failure::Refused(MasterError::NotFound(path.into()))
}
