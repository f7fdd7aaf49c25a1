//! A sequence of disk operations, each started when the one before it succeeded: the order is the crash safety.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::disk::{DiskError, DiskPath, DiskRequest, DiskResult};

/// What a step may come to besides success.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Allowed {
    #[default]
    Nothing,
    /// Its file may be missing.
    Missing,
    Failure,
}

/// The steps still to do.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::chunkserver) struct Script {
    steps: VecDeque<(DiskRequest, Allowed)>,
    /// What the running step is about.
    running: Option<DiskPath>,
    /// What the running step may come to.
    allowed: Allowed,
}

impl Script {
    /// Adds a step that must succeed.
    pub(in crate::chunkserver) fn step(&mut self, request: DiskRequest) {
        self.steps.push_back((request, Allowed::Nothing));
    }

    /// Adds a step whose file may be missing.
    pub(in crate::chunkserver) fn attempt(&mut self, request: DiskRequest) {
        self.steps.push_back((request, Allowed::Missing));
    }

    /// Adds a step on which nothing rests.
    pub(in crate::chunkserver) fn hope(&mut self, request: DiskRequest) {
        self.steps.push_back((request, Allowed::Failure));
    }

    /// Gives the file `to` these bytes, all or none, by way of the file `new`. Both are at the top of `volume`.
    pub(in crate::chunkserver) fn replace(&mut self, volume: u16, (new, to): (&str, &str), bytes: Vec<u8>) {
        let (new, data) = (DiskPath::new(volume, new), alloc::vec![bytes.into()]);
        self.step(DiskRequest::Write { path: new.clone(), offset: 0, data, create: true });
        self.step(DiskRequest::Sync(new.clone()));
        self.step(DiskRequest::Rename { from: new, to: DiskPath::new(volume, to) });
        self.step(DiskRequest::SyncDir(DiskPath::new(volume, "")));
    }

    /// Adds all steps of another script.
    pub(in crate::chunkserver) fn append(&mut self, mut other: Script) {
        self.steps.append(&mut other.steps);
    }

    /// The next step, or `None` at the end.
    pub(in crate::chunkserver) fn next(&mut self) -> Option<DiskRequest> {
        let (request, allowed) = self.steps.pop_front()?;
        self.allowed = allowed;
        self.running = request.path().cloned();
        Some(request)
    }

    /// Whether a file is still to take its name.
    pub(in crate::chunkserver) fn will_rename(&self) -> bool {
        self.steps.iter().any(|(request, _)| matches!(request, DiskRequest::Rename { .. }))
    }

    /// Whether the running step is about this file.
    pub(in crate::chunkserver) fn is_about(&self, path: &DiskPath) -> bool {
        self.running.as_ref() == Some(path)
    }

    /// Judges the running step's result.
    pub(in crate::chunkserver) fn check(&self, result: &DiskResult) -> Result<(), DiskError> {
        match (result, self.allowed) {
            (Ok(_), _) | (Err(_), Allowed::Failure) | (Err(DiskError::NotFound), Allowed::Missing) => Ok(()),
            (Err(error), _) => Err(error.clone()),
        }
    }
}
