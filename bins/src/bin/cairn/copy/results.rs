//! Error handling for commands with several operands: one failure does not stop the rest, and the command
//! fails at its end.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::io::ErrorKind;

use anyhow::Result;
use cairn_common::exit::{Exists, Exit, OutputClosed, exit_of};
use cairn_common::output::Output;
use cairn_common::text::escaped;

use crate::names::{base_name, contents_of};

/// Counts the entries of a command and their failures.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    all: Cell<u64>,
    failed: Cell<u64>,
    exit: Cell<Option<Exit>>,
    /// Entries that failed because the target exists.
    existing: Cell<u64>,
}

/// Maximum number of "already exists" errors to print. Beyond that, the rest of the tree probably exists too.
const MAX_EXISTS_ERRORS: u64 = 3;

impl Tally {
    /// Counts one more entry.
    pub(crate) fn add(&self) {
        self.all.set(self.all.get() + 1);
    }

    /// Reports the failure of one entry. Returns an error if the remaining entries would fail too.
    pub(crate) fn count(&self, out: Output, done: Result<()>) -> Result<()> {
        let Err(error) = done else { return Ok(()) };
        let exit = exit_of(&error);
        if error.is::<OutputClosed>() && self.failed.get() > 0 {
            // A closed output normally ends the command silently, but an earlier failure must still set the
            // exit code.
            return Err(self.exit.get().unwrap_or(Exit::Failed).because(error));
        }
        if exit == Exit::Unavailable
            || exit.signal().is_some()
            || error.is::<OutputClosed>()
            || is_full(&error)
        {
            return Err(error);
        }
        let alike = self.failed.get() == 0 || self.exit.get() == Some(exit);
        self.exit.set(if alike { Some(exit) } else { None });
        self.failed.set(self.failed.get() + 1);
        if error.is::<Exists>() {
            self.existing.set(self.existing.get() + 1);
        }
        if !error.is::<Exists>() || self.existing.get() <= MAX_EXISTS_ERRORS {
            out.complain(&format!("{error:#}"));
        }
        Ok(())
    }

    /// Fails if any entry failed. `done` is a participle such as "stored". The exit code is `code`, or else
    /// the one shared by all failures.
    pub(crate) fn end(&self, done: &str, code: Option<Exit>) -> Result<()> {
        match self.failed.get() {
            0 => Ok(()),
            failed => {
                let mut text = format!("{failed} of {} entries were not {done}; see above", self.all.get());
                if self.existing.get() > MAX_EXISTS_ERRORS {
                    let there = self.existing.get();
                    text.push_str(&format!(
                        ". {there} of them already exist: -f replaces them, `cairn sync` copies only what changed"
                    ));
                }
                Err(code.or(self.exit.get()).unwrap_or(Exit::Failed).because(text))
            }
        }
    }
}

/// Returns whether a local disk is full, over quota or read-only.
fn is_full(error: &anyhow::Error) -> bool {
    let full = |error: &std::io::Error| {
        matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::ReadOnlyFilesystem
        )
    };
    error.chain().filter_map(|cause| cause.downcast_ref()).any(full)
}

/// Runs `work` for each of `items`. With a single item, its error is returned directly.
pub(crate) async fn each<T>(
    out: Output,
    items: &[T],
    done: &str,
    mut work: impl AsyncFnMut(&T) -> Result<()>,
) -> Result<()> {
    if let [only] = items {
        return work(only).await;
    }
    let tally = Tally::default();
    for item in items {
        tally.add();
        tally.count(out, work(item).await)?;
    }
    tally.end(done, None)
}

/// Records which source claimed each target, so that `-f` never replaces a file that the same command
/// created.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    first: RefCell<HashMap<String, String>>,
    /// Whether source trees may be merged into each other. If so, each file in them claims its target too.
    mixed: bool,
}

impl Claims {
    /// Creates the claims for a command with these sources.
    pub(crate) fn of(sources: &[String]) -> Claims {
        let mut names = HashSet::new();
        let mut is_alone = |source: &String| {
            let name = base_name(source).unwrap_or(".");
            contents_of(source).is_none() && !matches!(name, "." | "..") && names.insert(name.to_owned())
        };
        let mixed = sources.len() > 1 && !sources.iter().all(&mut is_alone);
        Claims { mixed, ..Claims::default() }
    }

    /// Like [`claim`](Claims::claim), for a file found in a tree.
    pub(crate) fn claim_found(&self, out: Output, source: &str, target: &str) -> Result<bool> {
        if self.mixed { self.claim(out, source, target, false) } else { Ok(true) }
    }

    /// Claims `target` for `source`. Returns false for a duplicate source, and fails if another file has
    /// claimed it. Directories are merged.
    pub(crate) fn claim(&self, out: Output, source: &str, target: &str, directory: bool) -> Result<bool> {
        let mut claims = self.first.borrow_mut();
        let shown = escaped(source);
        match claims.get(target) {
            Some(first) if first == source => {
                out.note(&format!("{shown}: named twice, copied once"))?;
                Ok(false)
            }
            Some(first) if !directory => {
                let text = format!(
                    "{shown}: not copied to {target}, where this command has already put {}",
                    escaped(first)
                );
                Err(Exit::Refused.because(text))
            }
            _ => {
                claims.insert(target.to_owned(), source.to_owned());
                Ok(true)
            }
        }
    }
}
