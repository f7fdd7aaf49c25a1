//! Draws the calls on versioned buckets.

use cairn_core::message::StreamOpening;

use super::Generator;
use super::weights::one_of;
use crate::file_system::call::{BUCKET_PREFIX, STAGED};
use crate::file_system::{Attempt, BucketAction, Call, KeyAction, KeyChange, Precondition, Protection, Term};

impl Generator<'_> {
    /// Returns what must precede the first bucket, because that then rejects it: a name outside the bucket for
    /// one of its files, and a writer.
    pub(super) fn before_versioning(&mut self) -> Vec<Attempt> {
        let file = || "/d0/d1/f0".to_owned();
        let link = self.chance(1, 4).then(|| Call::Link { file: file(), to: "/d1/f0".into() });
        let stream = self.chance(1, 4).then(|| Call::Stream {
            path: file(),
            opening: StreamOpening::Append,
            pieces: [self.content(400), self.content(400)],
            flushes: true,
            is_fenced: false,
        });
        // The first attempt's user owns the first files.
        let user = if self.chance(self.root_percent, 100) { "root".into() } else { self.user() };
        let attempt = |call| Attempt { defers_comparison: true, variant: 1, ..Attempt::by(&user, call) };
        let enable = Call::Versioning { directory: "/d0/d1".into(), action: BucketAction::Enable };
        let meanwhile = vec![Attempt::by("root", enable)];
        let stream = stream.map(|stream| Attempt { meanwhile, ..attempt(stream) });
        link.map(attempt).into_iter().chain(stream).collect()
    }

    /// Most keys are a few files. The others meet a directory, lack theirs, or are reserved.
    pub(super) fn key(&mut self) -> String {
        let directory = one_of(self.rng, &["", "", "", "/d1", "/d1", "/d2"]);
        match self.rng.below(40) {
            0 => one_of(self.rng, &["/.cairn-versions", "/d1/.cairn-version-null"]).into(),
            1..3 => one_of(self.rng, &["/d1", "/d2"]).into(),
            _ => format!("{directory}/{}", self.file_name()),
        }
    }

    pub(super) fn path_of_key(&mut self) -> String {
        format!("{BUCKET_PREFIX}{}", self.key())
    }

    /// The lengths lie on both sides of the limits for compliance, and of the steps of wall clocks.
    fn term(&mut self) -> Term {
        Term { is_compliance: self.chance(1, 2), days: one_of(self.rng, &[0, 0, 1, 1, 1, 10, 10, 365, 500]) }
    }

    pub(super) fn versioning(&mut self) -> Call {
        use BucketAction::*;
        let action = one_of(self.rng, &[Enable, Enable, Suspend, Suspend, TurnOff]);
        Call::Versioning { directory: self.directory(), action }
    }

    pub(super) fn object_lock(&mut self) -> Call {
        let action = match self.rng.below(5) {
            0 => BucketAction::LimitCompliance { days: one_of(self.rng, &[5, 600]) },
            1..3 => BucketAction::Lock(None),
            _ => BucketAction::Lock(Some(self.term())),
        };
        Call::Versioning { directory: BUCKET_PREFIX.into(), action }
    }

    /// Stores a small object as a gateway does, or the file of a large one.
    pub(super) fn store_object(&mut self, path: String) -> Call {
        let metadata = (path != STAGED).then(|| format!("etag {}", self.rng.below(100)));
        let max_length = if metadata.is_some() { 2_000 } else { 12_000 };
        let replace = path == STAGED || self.chance(7, 8);
        Call::Store { path, content: self.content(max_length), replace, overwrite: false, metadata }
    }

    pub(super) fn publish_version(&mut self) -> Call {
        use Precondition::*;
        let lock = (self.has_object_lock && self.chance(2, 3)).then(|| Protection {
            term: self.chance(2, 3).then(|| self.term()),
            has_legal_hold: self.chance(1, 4),
        });
        Call::Publish {
            from: if self.chance(7, 8) { STAGED.into() } else { self.file() },
            to: self.path_of_key(),
            precondition: one_of(self.rng, &[Anything, Anything, Anything, Nothing, CurrentContent]),
            metadata: format!("etag {}", self.rng.below(100)),
            as_new: true,
            lock,
        }
    }

    pub(super) fn marker(&mut self) -> KeyAction {
        use Precondition::*;
        KeyAction::Delete(one_of(self.rng, &[Anything, Anything, Anything, CurrentContent, OtherContent]))
    }

    pub(super) fn removal(&mut self) -> KeyAction {
        use KeyAction::*;
        one_of(self.rng, &[Remove, Remove, Remove, RemoveIfNoncurrent, RemoveIfLoneMarker])
    }

    pub(super) fn lock_change(&mut self) -> KeyAction {
        if self.chance(1, 3) {
            KeyAction::LegalHold(self.chance(1, 2))
        } else {
            KeyAction::Retain(self.chance(5, 6).then(|| self.term()))
        }
    }

    /// Most changes of a request have the same kind of action.
    pub(super) fn change_versions(&mut self, action: fn(&mut Self) -> KeyAction) -> Call {
        let changes = (0..one_of(self.rng, &[1, 1, 1, 2, 4])).map(|index| {
            let others = [action, action, Self::marker, Self::removal];
            let action = if index == 0 { action } else { one_of(self.rng, &others) };
            KeyChange {
                key: self.key(),
                version: self.rng.below(1_000),
                action: action(self),
                bypasses_governance: self.chance(1, 3),
            }
        });
        Call::ChangeVersions { bucket: BUCKET_PREFIX.into(), changes: changes.collect() }
    }
}
