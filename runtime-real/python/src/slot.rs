//! Holds an open file for the threads of the process that opened it, one at a time.

use std::mem::ManuallyDrop;
use std::sync::atomic::{AtomicU64, Ordering};

use pyo3::exceptions::{PyOSError, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use tokio::sync::{Mutex, MutexGuard};

use crate::convert::{Failure, Path};
use crate::process::{Process, inherited};

pub(crate) enum State<T> {
    Open(T),
    /// A call failed or was interrupted, so it is unknown how much of it took effect. Later calls fail with
    /// this errno.
    Failed(i32),
    Closed,
}

pub(crate) struct Slot<T> {
    pub(crate) process: &'static Process,
    pub(crate) path: Path,
    state: ManuallyDrop<Mutex<State<T>>>,
    /// The thread that has the lock, or 0.
    owner: AtomicU64,
}

pub(crate) struct Locked<'a, T> {
    slot: &'a Slot<T>,
    pub(crate) state: MutexGuard<'a, State<T>>,
}

impl<T> Drop for Locked<'_, T> {
    fn drop(&mut self) {
        self.slot.owner.store(0, Ordering::Relaxed);
    }
}

impl<T> Drop for Slot<T> {
    fn drop(&mut self) {
        // In a child process, dropping a writer would abort the parent's upload or wait for a lock for ever.
        if self.process.is_current() {
            let _runtime = self.process.runtime.enter();
            // SAFETY: the field is not used afterwards.
            unsafe { ManuallyDrop::drop(&mut self.state) };
        }
    }
}

impl<T: Send> Slot<T> {
    pub(crate) fn new(process: &'static Process, path: Path, file: T) -> Slot<T> {
        Slot {
            process,
            path,
            state: ManuallyDrop::new(Mutex::new(State::Open(file))),
            owner: AtomicU64::new(0),
        }
    }

    pub(crate) fn lock(&self, py: Python<'_>) -> PyResult<Locked<'_, T>> {
        if !self.process.is_current() {
            return Err(inherited());
        }
        // SAFETY: the function has no preconditions.
        let thread = unsafe { libc::pthread_self() };
        if self.owner.load(Ordering::Relaxed) == thread {
            return Err(PyRuntimeError::new_err(
                "a signal handler used a file that its thread was already using",
            ));
        }
        let state = self.process.wait(py, self.state.lock())?;
        self.owner.store(thread, Ordering::Relaxed);
        Ok(Locked { slot: self, state })
    }

    /// Waits for `work`, and converts its error.
    pub(crate) fn wait<R: Send, E: Into<Failure> + Send>(
        &self,
        py: Python<'_>,
        work: impl Future<Output = Result<R, E>> + Send,
    ) -> PyResult<R> {
        self.process.wait(py, work)?.map_err(|error| error.into().raised(py, &self.path))
    }

    /// Runs `change` on the file. After an error or an interruption the file is dropped, and later calls
    /// fail.
    pub(crate) fn change<R>(
        &self,
        py: Python<'_>,
        change: impl FnOnce(&mut T) -> PyResult<R>,
    ) -> PyResult<R> {
        let mut locked = self.lock(py)?;
        let result = change(locked.file()?);
        if let Err(error) = &result
            && self.process.is_current()
        {
            let errno = error.value(py).getattr("errno").and_then(|errno| errno.extract());
            *locked.state = State::Failed(errno.unwrap_or(libc::EIO));
        }
        result
    }

    /// Takes the file out in order to close it. Returns `None` if it is closed already.
    pub(crate) fn take(&self, py: Python<'_>) -> PyResult<Option<T>> {
        match std::mem::replace(&mut *self.lock(py)?.state, State::Closed) {
            State::Open(file) => Ok(Some(file)),
            State::Failed(errno) => Err(self.failed(errno)),
            State::Closed => Ok(None),
        }
    }

    /// Like `take`, without Python. Returns `None` if the file is in use or has failed.
    pub(crate) fn try_take(&self) -> Option<Option<T>> {
        if !self.process.is_current() {
            return Some(None);
        }
        match std::mem::replace(&mut *self.state.try_lock().ok()?, State::Closed) {
            State::Open(file) => Some(Some(file)),
            State::Failed(_) => None,
            State::Closed => Some(None),
        }
    }

    /// Drops the file without waiting for the cluster.
    pub(crate) fn discard(&self, py: Python<'_>) -> PyResult<()> {
        if self.process.is_current() {
            *self.lock(py)?.state = State::Closed;
        }
        Ok(())
    }

    fn failed(&self, errno: i32) -> PyErr {
        PyOSError::new_err((
            errno,
            "an earlier call on this file failed or was interrupted; open it again",
            self.path.os(),
        ))
    }
}

impl<T: Send> Locked<'_, T> {
    pub(crate) fn file(&mut self) -> PyResult<&mut T> {
        match &mut *self.state {
            State::Open(file) => Ok(file),
            State::Failed(errno) => Err(self.slot.failed(*errno)),
            State::Closed => Err(PyValueError::new_err("I/O operation on closed file")),
        }
    }
}
