//! The two hooks for unclosed files that Python code cannot provide. `cairnfs/_unclosed.py` decides what
//! happens.

use std::io::Write;
use std::sync::{Arc, Mutex, Once, PoisonError};

use pyo3::prelude::*;

use crate::slot::Slot;
use crate::writers::Sink;

/// Calls a function when it is freed, and tells it whether an exception is propagating.
///
/// `__del__` cannot see that exception. In a reference cycle, it can also run before the finalizer of a
/// wrapper that still has data to write. This object is unknown to the garbage collector, so it is freed
/// after all finalizers.
#[pyclass(frozen, module = "cairnfs._native")]
pub(crate) struct Finalizer(Py<PyAny>);

#[pymethods]
impl Finalizer {
    #[new]
    fn new(function: Py<PyAny>) -> Finalizer {
        Finalizer(function)
    }
}

impl Drop for Finalizer {
    fn drop(&mut self) {
        Python::try_attach(|py| {
            let propagating = PyErr::take(py);
            if let Err(error) = self.0.call1(py, (propagating.is_some(),)) {
                error.write_unraisable(py, None);
            }
            if let Some(exception) = propagating {
                exception.restore(py);
            }
        });
    }
}

static OPEN_AT_EXIT: Mutex<Vec<Arc<Slot<Sink>>>> = Mutex::new(Vec::new());

/// Stores a file if it is still open when the interpreter has shut down. Python never frees what a daemon
/// thread can reach.
pub(crate) fn store_after_shutdown(file: Arc<Slot<Sink>>) {
    static REGISTER: Once = Once::new();
    // SAFETY: the function calls nothing of Python, and stays valid because Python never unloads an extension
    // module.
    REGISTER.call_once(|| _ = unsafe { pyo3::ffi::Py_AtExit(Some(store_remaining)) });
    OPEN_AT_EXIT.lock().unwrap_or_else(PoisonError::into_inner).push(file);
}

extern "C" fn store_remaining() {
    for file in OPEN_AT_EXIT.lock().unwrap_or_else(PoisonError::into_inner).drain(..) {
        let problem = match file.try_take() {
            Some(None) => continue,
            Some(Some(sink)) => match file.process.runtime.block_on(sink.close()) {
                Ok(()) => "may lack data that a wrapper had buffered".into(),
                Err(error) => format!("could not be stored: {error}"),
            },
            None => "could not be stored: a write failed or was still running".into(),
        };
        warn(&format!("{:?} was not closed, and {problem}", file.path.os()));
    }
}

/// Warns where Python cannot be called.
pub(crate) fn warn(text: &str) {
    let _ = writeln!(std::io::stderr(), "cairnfs: warning: {}", cairn_client::name::printable(text));
}
