//! A sequence of disk operations, each started only after the previous one has succeeded. Callers rely on
//! this order for crash safety.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use cairn_core_types::disk::{DiskError, DiskPath, DiskRequest, DiskResult};

/// The errors that a step tolerates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Tolerated {
    #[default]
    Nothing,
    /// Its file may be missing.
    Missing,
    Failure,
}

/// The remaining steps of a sequence.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Script {
    steps: VecDeque<(DiskRequest, Tolerated)>,
    /// The path of the running step.
    running: Option<DiskPath>,
    /// The errors that the running step tolerates.
    tolerated: Tolerated,
}

impl Script {
    /// Adds a step that must succeed.
    pub(crate) fn step(&mut self, request: DiskRequest) {
        self.steps.push_back((request, Tolerated::Nothing));
    }

    /// Adds a step whose file may be missing.
    pub(crate) fn step_if_present(&mut self, request: DiskRequest) {
        self.steps.push_back((request, Tolerated::Missing));
    }

    /// Adds a step whose errors are ignored.
    pub(crate) fn best_effort(&mut self, request: DiskRequest) {
        self.steps.push_back((request, Tolerated::Failure));
    }

    /// Adds the steps that atomically replace the file `to` with `bytes`, using the file `temporary`.
    /// Both are in the root of `volume`.
    pub(crate) fn replace(&mut self, volume: u16, temporary: &str, to: &str, bytes: Vec<u8>) {
        let new = DiskPath::new(volume, temporary);
        let data = alloc::vec![bytes.into()];
        self.step(DiskRequest::Write { path: new.clone(), offset: 0, data, create: true });
        self.step(DiskRequest::Sync(new.clone()));
        self.step(DiskRequest::Rename { from: new, to: DiskPath::new(volume, to) });
        self.step(DiskRequest::SyncDir(DiskPath::new(volume, "")));
    }

    /// Adds all steps of another script.
    pub(crate) fn append(&mut self, mut other: Script) {
        self.steps.append(&mut other.steps);
    }

    /// Takes the next step, or returns `None` at the end.
    pub(crate) fn next(&mut self) -> Option<DiskRequest> {
        let (request, tolerated) = self.steps.pop_front()?;
        self.tolerated = tolerated;
        self.running = request.path().cloned();
        Some(request)
    }

    /// Returns whether a rename is among the remaining steps.
    pub(crate) fn will_rename(&self) -> bool {
        self.steps.iter().any(|(request, _)| matches!(request, DiskRequest::Rename { .. }))
    }

    /// Returns whether the running step operates on `path`.
    pub(crate) fn is_running_on(&self, path: &DiskPath) -> bool {
        self.running.as_ref() == Some(path)
    }

    /// Checks the result of the running step, ignoring the errors that it tolerates.
    pub(crate) fn check(&self, result: &DiskResult) -> Result<(), DiskError> {
        match (result, self.tolerated) {
            (Ok(_), _) | (Err(_), Tolerated::Failure) | (Err(DiskError::NotFound), Tolerated::Missing) => {
                Ok(())
            }
            (Err(error), _) => Err(error.clone()),
        }
    }
}
