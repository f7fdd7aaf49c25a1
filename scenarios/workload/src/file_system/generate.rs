//! Draws the attempts of a seed. It does not track which names exist: the model adapts each attempt when it
//! is made.

mod arguments;
mod versions;
mod weights;

use cairn_core::message::StreamOpening;
use cairn_core::rng::Rng;

pub use self::weights::{Kind, Topic};
use self::weights::{Weights, one_of};
use super::attempt::{GROUPS, USERS};
use super::call::{BUCKET_PREFIX, HELD_PREFIX, STAGED};
use super::{Attempt, Call, Interface, MirrorSettings, Precondition, Query};
use crate::generate::Step;
use crate::operation::Operation;

/// A switchover, and a failover with its failback. Independent calls would rarely complete either. Each ends
/// with a cycle, which may start the next.
const PROCEDURES: [&[Kind]; 2] = [
    &[Kind::Demote, Kind::Mirror, Kind::Promote, Kind::Mirror],
    &[Kind::Promote, Kind::Demote, Kind::Mirror],
];

/// What a run wants of the workload.
#[derive(Clone, Debug)]
pub struct Settings {
    pub attempts: u64,
    /// The longest pause before an attempt.
    pub pause_ms: u64,
    /// These topics are frequent. Mirrors, versions and object lock are otherwise absent. Each of the
    /// others is absent, rare or frequent, as the seed decides.
    pub emphasized: Vec<Topic>,
    pub excluded: Vec<Topic>,
    /// Each actor draws one of these.
    pub interfaces: Vec<Interface>,
}

/// Draws the steps of the plan's user with this index. Content numbers are unique across users.
pub fn steps(rng: &mut Rng, settings: &Settings, user: usize) -> Vec<Step> {
    let shares_rights = settings.emphasized.contains(&Topic::Rights);
    let mut generator = Generator {
        weights: Weights::draw(rng, settings),
        root_percent: if shares_rights { 15 } else { one_of(rng, &[100, 50, 15]) },
        names: rng.between(2, 4) as usize,
        max_burst: one_of(rng, &[1, 4, 10]),
        repeat_percent: one_of(rng, &[0, 30, 50]),
        last_directory: "/d0".into(),
        last_file: "/d0/f0".into(),
        favors_source: settings.emphasized.contains(&Topic::Mirrors),
        has_object_lock: settings.emphasized.contains(&Topic::ObjectLock),
        interfaces: &settings.interfaces,
        actor: Attempt::by("root", Call::Look),
        burst: 0,
        procedure: &[],
        last_content_number: (user as u32 + 1) << 20,
        rng,
    };
    let has_versions = settings.emphasized.contains(&Topic::Versions);
    let first = if has_versions { generator.before_versioning() } else { Vec::new() };
    let first =
        first.into_iter().map(|attempt| Step { pause_ms: 0, operation: Operation::Attempt(attempt.into()) });
    let step = |_| {
        let operation = Operation::Attempt(generator.attempt(0).into());
        Step {
            pause_ms: if generator.burst > 0 { 0 } else { generator.rng.below(settings.pause_ms + 1) },
            operation,
        }
    };
    first.chain((0..settings.attempts).map(step)).collect()
}

struct Generator<'a> {
    rng: &'a mut Rng,
    weights: Weights,
    root_percent: u64,
    /// The number of file names in use.
    names: usize,
    /// An actor makes up to this many calls in a row.
    max_burst: u64,
    /// How often a call uses the same directory or file as the one before, so that calls build on each other.
    repeat_percent: u64,
    last_directory: String,
    last_file: String,
    /// Most calls act in the directory that most mirrors copy.
    favors_source: bool,
    has_object_lock: bool,
    interfaces: &'a [Interface],
    /// The user, host and interface of the current actor, and the number of its remaining calls.
    actor: Attempt,
    burst: u64,
    /// The remaining steps of an operator's procedure.
    procedure: &'static [Kind],
    last_content_number: u32,
}

impl Generator<'_> {
    fn chance(&mut self, n: u64, of: u64) -> bool {
        self.rng.chance(n, of)
    }

    fn user(&mut self) -> String {
        one_of(self.rng, &USERS[1..]).0.into()
    }

    fn next_actor(&mut self) {
        if self.burst == 0 {
            self.burst = self.rng.between(1, self.max_burst);
            self.actor.user = if self.chance(self.root_percent, 100) { "root".into() } else { self.user() };
            self.actor.host = self.rng.below(2) as u8;
            self.actor.interface = one_of(self.rng, self.interfaces);
        }
        self.burst -= 1;
    }

    /// `depth` counts the unfinished calls that this one overlaps with.
    fn attempt(&mut self, depth: u8) -> Attempt {
        self.next_actor();
        let kind = match self.procedure.split_first() {
            Some((next, rest)) if self.chance(2, 3) => {
                self.procedure = rest;
                *next
            }
            _ => self.weights.pick(self.rng, self.actor.interface),
        };
        if self.procedure.is_empty() && kind == Kind::Mirror && self.chance(1, 6) {
            self.procedure = one_of(self.rng, &PROCEDURES);
        }
        if self.procedure.is_empty() && kind == Kind::Stage {
            self.procedure = &[Kind::PublishVersion];
        }
        self.attempt_of(kind, depth)
    }

    fn attempt_of(&mut self, kind: Kind, depth: u8) -> Attempt {
        let mut attempt = Attempt { call: self.call(kind), ..self.actor.clone() };
        // The owner is not known yet.
        if kind.root_percent() > 0 && self.chance(kind.root_percent(), 100) {
            attempt.user = "root".into();
        }
        attempt.variant = self.rng.below(256) as u8;
        attempt.is_literal = self.chance(1, 12);
        attempt.mode = Some(self.mode());
        attempt.umask = one_of(self.rng, &[0, 0, 0o002, 0o022, 0o077]);
        attempt.is_optional = !attempt.is_literal && self.chance(5, 6);
        // A comparison costs as much as ten calls, and a later one finds most differences too.
        attempt.defers_comparison =
            self.chance(if attempt.interface == Interface::WriteBackMount { 19 } else { 17 }, 20);
        if depth == 0 {
            self.add_overlap(&mut attempt);
        }
        attempt
    }

    fn add_overlap(&mut self, attempt: &mut Attempt) {
        let first = match &mut attempt.call {
            Call::Open { file, .. } if file.starts_with(BUCKET_PREFIX) => self.store_object(file.clone()),
            Call::Open { file, .. } => self.call_on(file.clone()),
            Call::Query { what: Query::Versions, .. } if self.chance(2, 3) => {
                let kind = one_of(self.rng, &[Kind::StoreVersion, Kind::AddMarker, Kind::RemoveVersion]);
                self.call(kind)
            }
            Call::Store { path, metadata: None, .. } if self.chance(1, 5) => self.call_on(path.clone()),
            Call::Stream { path, .. } if self.chance(1, 2) => self.call_on(path.clone()),
            Call::Mirror { settings, source, target } if self.chance(1, 3) => {
                settings.pause_after = Some(self.rng.between(8, 80) as u16);
                settings.is_killed = self.chance(1, 2);
                match self.rng.below(4) {
                    0 => Call::Promote { directory: target.clone(), force: self.chance(1, 2) },
                    1 => self.call_on(format!("{source}/f0")),
                    _ => Call::Mirror {
                        source: source.clone(),
                        target: target.clone(),
                        // The first mirror may continue in the open cycle of the one that has fenced it.
                        settings: MirrorSettings {
                            pause_after: self.chance(1, 2).then(|| self.rng.between(10, 50) as u16),
                            is_killed: true,
                            ..self.mirror_settings()
                        },
                    },
                }
            }
            Call::Make { path, .. }
            | Call::Move { to: path, .. }
            | Call::Rename { from: path, .. }
            | Call::Delete { path, .. }
                if attempt.interface == Interface::Library && self.chance(1, 4) =>
            {
                let rival = self.call_on(path.clone());
                return attempt
                    .meanwhile
                    .push(Attempt { host: 1 - attempt.host, ..Attempt::by(&self.user(), rival) });
            }
            _ => return,
        };
        attempt.meanwhile.push(Attempt { variant: attempt.variant, ..Attempt::by("root", first) });
        for _ in 0..self.rng.below(3) {
            let other = self.attempt(1);
            let index = self.rng.below(attempt.meanwhile.len() as u64 + 1) as usize;
            attempt.meanwhile.insert(index, other);
        }
    }

    /// Returns a call that interferes with another one on `path`.
    fn call_on(&mut self, path: String) -> Call {
        let directory = super::model::parent(&path).to_owned();
        match self.rng.below(12) {
            0..2 => Call::Edit { file: path, steps: self.edit_steps() },
            2..4 => Call::Unlink { path, kept: self.chance(1, 2), mistaken: false },
            4 => self.store(path),
            5 => self.rename(path),
            6 => Call::Clean { keep: false },
            7 => Call::Delete { path, recursive: true },
            8 => Call::Make { path, what: self.empty_node() },
            9 if !directory.is_empty() => Call::Mode { path: directory, mode: self.mode() },
            9 | 10 => Call::Rename { from: directory, to: self.target(), replace: false },
            _ => self.quota(directory),
        }
    }

    fn call(&mut self, kind: Kind) -> Call {
        let held = format!("{HELD_PREFIX}{}", self.rng.below(100));
        match kind {
            Kind::Edit => Call::Edit { file: self.file(), steps: self.edit_steps() },
            Kind::Append => {
                Call::Append { file: self.file(), content: self.content(1_500), mistaken: self.chance(1, 4) }
            }
            Kind::Store => {
                let path = self.target();
                self.store(path)
            }
            Kind::Concat => Call::Concat {
                sources: (0..self.rng.between(1, 3)).map(|_| self.file()).collect(),
                past: self.chance(1, 2),
                to: self.target(),
                replace: self.chance(2, 3),
                overwrite: self.chance(1, 3),
            },
            Kind::ConcatInto => self.concat_into(),
            Kind::Stream => {
                let opening =
                    one_of(self.rng, &[StreamOpening::Create, StreamOpening::Replace, StreamOpening::Append]);
                let path = if opening == StreamOpening::Append { self.file() } else { self.target() };
                let longest = one_of(self.rng, &[400, 400, 12_000]);
                let pieces = [self.content(longest), self.content(longest)];
                Call::Stream {
                    path,
                    opening,
                    pieces,
                    flushes: self.chance(1, 3),
                    is_fenced: self.chance(1, 4),
                }
            }
            Kind::Open => Call::Open { file: self.file(), then: Vec::new() },
            Kind::Clean => Call::Clean { keep: self.chance(1, 3) },
            Kind::Make => Call::Make { path: self.target(), what: self.empty_node() },
            Kind::MakeAll => {
                Call::MakeAll { path: format!("{}/d{}/d1", self.directory(), self.rng.below(3)) }
            }
            Kind::Link => Call::Link { file: self.file(), to: self.target() },
            Kind::Unlink => {
                Call::Unlink { path: self.any_path(), kept: self.chance(1, 2), mistaken: self.chance(1, 12) }
            }
            Kind::Rename => {
                let to = self.target();
                self.rename(to)
            }
            Kind::Exchange => Call::Exchange { first: self.any_path(), second: self.any_path() },
            Kind::Publish => self.publish(),
            Kind::Delete => Call::Delete { path: self.any_path(), recursive: self.chance(2, 3) },
            Kind::DeleteFiles => {
                let conditions =
                    [Precondition::Anything, Precondition::CurrentContent, Precondition::OtherContent];
                let files = (0..self.rng.between(1, 3)).map(|_| (self.file(), one_of(self.rng, &conditions)));
                Call::DeleteFiles { files: files.collect() }
            }
            Kind::Restore => {
                Call::Restore { path: self.any_path(), to: self.chance(1, 3).then(|| self.target()) }
            }
            Kind::Purge => Call::Purge { path: self.any_path() },
            Kind::Mode => Call::Mode { path: self.any_path(), mode: self.mode() },
            Kind::Chown => {
                let owner = self.chance(2, 3).then(|| self.user());
                let group = (owner.is_none() || self.chance(1, 2)).then(|| one_of(self.rng, &GROUPS).into());
                Call::Chown { path: self.any_path(), owner, group }
            }
            Kind::AccessAcl => {
                Call::SetAccessAcl { path: self.any_path(), acl: self.acl(), mistaken: self.chance(1, 8) }
            }
            Kind::DefaultAcl => {
                Call::SetDefaultAcl { path: self.subdirectory(), acl: self.chance(2, 3).then(|| self.acl()) }
            }
            Kind::Touch => self.touch(),
            Kind::Xattr => self.xattr(),
            Kind::Snapshot => Call::Snapshot { directory: self.directory(), name: self.snapshot() },
            Kind::DropSnapshot => Call::DropSnapshot { directory: self.directory(), name: self.snapshot() },
            Kind::RenameSnapshot => Call::RenameSnapshot {
                directory: self.directory(),
                name: self.snapshot(),
                to: self.snapshot(),
            },
            Kind::RestoreSnapshot => {
                let keep_as = format!("before{}", self.rng.below(5));
                Call::RestoreSnapshot { directory: self.directory(), name: self.snapshot(), keep_as }
            }
            Kind::DeleteWithSnapshots => {
                Call::DeleteWithSnapshots { path: self.subdirectory(), recursive: self.chance(2, 3) }
            }
            Kind::Quota => {
                let directory = self.directory();
                self.quota(directory)
            }
            Kind::Usage => Call::Usage { directory: self.directory() },
            Kind::Class => Call::Class {
                path: self.any_path(),
                class: self.chance(4, 5).then(|| self.rng.below(256) as u8),
            },
            Kind::Feed => Call::Feed {
                directory: self.directory(),
                bytes: self.chance(5, 6).then(|| one_of(self.rng, &[400, 1 << 20, 1 << 20])),
                group: self.chance(1, 2).then(|| one_of(self.rng, &GROUPS).into()),
            },
            Kind::Mirror => {
                let [source, target] = one_of(
                    self.rng,
                    &[
                        ["/d0", "/m0"],
                        ["/d0", "/m0"],
                        ["/d0", "/d1/m0"],
                        ["/m0", "/m1"],
                        ["/d1", "/m0"],
                        ["/d1", "/d0"],
                    ],
                );
                Call::Mirror {
                    source: source.into(),
                    target: target.into(),
                    settings: self.mirror_settings(),
                }
            }
            Kind::Promote => Call::Promote { directory: self.subdirectory(), force: self.chance(1, 3) },
            Kind::Demote => Call::Demote { directory: self.subdirectory() },
            Kind::Hold => Call::Hold { file: self.file(), is_read_only: self.chance(1, 3) },
            Kind::MakeUnnamed => Call::MakeUnnamed { directory: self.directory() },
            Kind::UseHeld => match self.rng.below(10) {
                0..2 => Call::Unlink { path: held, kept: self.chance(3, 4), mistaken: false },
                2 => self.rename(held),
                3 => Call::Mode { path: held, mode: 0 },
                8.. => Call::Delete { path: held, recursive: true },
                4..6 => Call::Edit { file: held, steps: self.edit_steps() },
                _ => Call::Link { file: held, to: self.target() },
            },
            Kind::ReadHeld => Call::ReadHeld { file: held, release: self.chance(1, 3) },
            Kind::EndLease => Call::EndLease { politely: false },
            Kind::Lock => self.lock(),
            Kind::Look => Call::Look,
            Kind::Versioning => self.versioning(),
            Kind::ObjectLock => self.object_lock(),
            Kind::StoreVersion => {
                let path = self.path_of_key();
                self.store_object(path)
            }
            Kind::Stage => self.store_object(STAGED.into()),
            Kind::PublishVersion => self.publish_version(),
            Kind::OpenVersion => Call::Open { file: self.path_of_key(), then: Vec::new() },
            Kind::AddMarker => self.change_versions(Self::marker),
            Kind::RemoveVersion => self.change_versions(Self::removal),
            Kind::LockVersion => self.change_versions(Self::lock_change),
            Kind::Query(what @ (Query::Versions | Query::Version)) => {
                Call::Query { path: BUCKET_PREFIX.into(), what }
            }
            Kind::Query(what @ Query::HistoryUsage) => Call::Query { path: self.directory(), what },
            Kind::Query(what @ (Query::List | Query::SmallFiles | Query::Locations)) => {
                Call::Query { path: self.directory_or_past(), what }
            }
            Kind::Query(what) => Call::Query { path: self.any_path_or_past(), what },
        }
    }

    fn mirror_settings(&mut self) -> MirrorSettings {
        MirrorSettings {
            keep: self.rng.between(1, 3) as u8,
            rewind: self.chance(1, 3),
            resync: self.chance(1, 8),
            restart: self.chance(1, 6),
            allow_empty: self.chance(1, 2),
            spares_history: self.chance(1, 6),
            batch_entries: self.rng.between(1, 4) as u8,
            exclude: self.chance(1, 8).then(|| one_of(self.rng, &["f1", "f1", "d1", "*"]).into()),
            pause_after: None,
            is_killed: false,
        }
    }
}
