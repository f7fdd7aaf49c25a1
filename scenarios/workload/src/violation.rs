//! Collects the invariant violations that checkers find.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use serde::{Deserialize, Serialize};

use crate::invariant::{Invariant, invariant_of_checker};
use crate::printable::printable;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The name of the checker that found it.
    pub checker: String,
    /// A description of the violation.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = printable(&self.text);
        match invariant_of_checker(&self.checker) {
            Some(Invariant { number, statement, .. }) => {
                write!(f, "invariant {number}, {}: {statement}\n  {text}", self.checker)
            }
            // For example, a state machine's own assertion.
            None => write!(f, "{}: {text}", self.checker),
        }
    }
}

/// Maximum number of violations recorded per run.
const MAX_VIOLATIONS: usize = 20;

/// The shared list to which checkers add violations.
#[derive(Clone, Debug, Default)]
pub struct Violations(Arc<Mutex<Collected>>);

#[derive(Default)]
struct Collected {
    violations: Vec<Violation>,
    waker: Option<Waker>,
    listener: Option<Listener>,
    /// The checkers whose violations count, or `None` for all.
    enabled_checkers: Option<Vec<&'static str>>,
}

type Listener = Box<dyn FnMut(&Violation) + Send>;

impl fmt::Debug for Collected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Found").field(&self.violations).finish()
    }
}

impl Violations {
    pub fn add(&self, checker: &str, text: impl Into<String>) {
        let mut collected = self.lock();
        if collected.enabled_checkers.as_ref().is_some_and(|enabled| !enabled.contains(&checker)) {
            return;
        }
        if collected.violations.len() < MAX_VIOLATIONS {
            let violation = Violation { checker: checker.to_owned(), text: text.into() };
            if let Some(listener) = &mut collected.listener {
                listener(&violation);
            }
            collected.violations.push(violation);
        }
        if let Some(waker) = collected.waker.take() {
            waker.wake();
        }
    }

    /// Records a violation if `checked` is an error.
    pub fn add_err(&self, checker: &str, checked: Result<(), String>) {
        if let Err(text) = checked {
            self.add(checker, text);
        }
    }

    /// Returns whether any violation has been recorded.
    pub fn any(&self) -> bool {
        !self.lock().violations.is_empty()
    }

    /// Ignores all other checkers from now on.
    pub fn restrict_to_checkers(&self, checkers: Vec<&'static str>) {
        self.lock().enabled_checkers = Some(checkers);
    }

    /// Calls `listener` for each new violation. It must not call back into this list.
    pub fn listen(&self, listener: impl FnMut(&Violation) + Send + 'static) {
        self.lock().listener = Some(Box::new(listener));
    }

    /// Takes all violations and removes the listener.
    pub fn take(&self) -> Vec<Violation> {
        let mut collected = self.lock();
        collected.listener = None;
        std::mem::take(&mut collected.violations)
    }

    /// Runs `work`, and returns `None` as soon as a violation is recorded, because later events add no
    /// information.
    pub async fn none_during<F: Future>(&self, work: F) -> Option<F::Output> {
        let mut work = pin!(work);
        poll_fn(|context| {
            if let Poll::Ready(output) = work.as_mut().poll(context) {
                return Poll::Ready(Some(output));
            }
            let mut collected = self.lock();
            if collected.violations.is_empty() {
                collected.waker = Some(context.waker().clone());
                Poll::Pending
            } else {
                Poll::Ready(None)
            }
        })
        .await
    }

    fn lock(&self) -> MutexGuard<'_, Collected> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
