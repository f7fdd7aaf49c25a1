//! Several things to do in one command: what is wrong with one does not stop the others, and the end says so.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::io::ErrorKind;

use anyhow::Result;
use cairn_common::exit::{Exists, Exit, NobodyReads, exit_of};
use cairn_common::output::Output;
use cairn_common::text::escaped;

use crate::names::{base_name, contents_of};

/// Counts things to do, and those that were not done.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    all: Cell<u64>,
    failed: Cell<u64>,
    exit: Cell<Option<Exit>>,
    /// Those that were there already.
    existing: Cell<u64>,
}

/// Files that are there already are named one by one up to so many: the rest of a tree is then likely there, too.
const NAMED: u64 = 3;

impl Tally {
    /// One more to do.
    pub(crate) fn add(&self) {
        self.all.set(self.all.get() + 1);
    }

    /// Tells what was wrong with one. What would stop the others too is returned.
    pub(crate) fn count(&self, out: Output, done: Result<()>) -> Result<()> {
        let Err(error) = done else { return Ok(()) };
        let exit = exit_of(&error);
        if error.is::<NobodyReads>() && self.failed.get() > 0 {
            // The end is not as quiet as it would be otherwise: something was wrong before.
            return Err(self.exit.get().unwrap_or(Exit::Failed).because(error));
        }
        if exit == Exit::Unavailable
            || exit.signal().is_some()
            || error.is::<NobodyReads>()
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
        if !error.is::<Exists>() || self.existing.get() <= NAMED {
            out.complain(&format!("{error:#}"));
        }
        Ok(())
    }

    /// Fails if anything was not `done`, such as "stored"; with `code`, else with the code that all failures had in common.
    pub(crate) fn end(&self, done: &str, code: Option<Exit>) -> Result<()> {
        match self.failed.get() {
            0 => Ok(()),
            failed => {
                let mut text = format!("{failed} of {} entries were not {done}; see above", self.all.get());
                if self.existing.get() > NAMED {
                    let there = self.existing.get();
                    text.push_str(&format!(
                        ". {there} of them are there already: -f replaces them, `cairn sync` copies only what changed"
                    ));
                }
                Err(code.or(self.exit.get()).unwrap_or(Exit::Failed).because(text))
            }
        }
    }
}

/// Whether a local disk has no room, for this or for anything.
fn is_full(error: &anyhow::Error) -> bool {
    let full = |error: &std::io::Error| {
        matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::ReadOnlyFilesystem
        )
    };
    error.chain().filter_map(|cause| cause.downcast_ref()).any(full)
}

/// Does `work` for each of `items`. The failure of an only one is the command's own.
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

/// Which source of a command took which target: `-f` replaces what was there before, not what the same command put there.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    first: RefCell<HashMap<String, String>>,
    /// Whether trees may come into each other. Then each file in them takes its target, too.
    mixed: bool,
}

impl Claims {
    /// For a command with these sources.
    pub(crate) fn of(sources: &[String]) -> Claims {
        let mut names = HashSet::new();
        let mut is_alone = |source: &String| {
            let name = base_name(source).unwrap_or(".");
            contents_of(source).is_none() && !matches!(name, "." | "..") && names.insert(name.to_owned())
        };
        let mixed = sources.len() > 1 && !sources.iter().all(&mut is_alone);
        Claims { mixed, ..Claims::default() }
    }

    /// The same as [`claim`](Claims::claim) for a file that was found in a tree.
    pub(crate) fn claim_found(&self, out: Output, source: &str, target: &str) -> Result<bool> {
        if self.mixed { self.claim(out, source, target, false) } else { Ok(true) }
    }

    /// Whether `source` is to be copied to `target`; it is not when it was named twice. Directories are merged.
    pub(crate) fn claim(&self, out: Output, source: &str, target: &str, directory: bool) -> Result<bool> {
        let mut claims = self.first.borrow_mut();
        let shown = escaped(source);
        match claims.get(target) {
            Some(first) if first == source => {
                out.note(&format!("{shown}: named twice, copied once"))?;
                Ok(false)
            }
            Some(first) if !directory => {
                let text =
                    format!("{shown}: not copied to {target}, where this command has put {}", escaped(first));
                Err(Exit::Refused.because(text))
            }
            _ => {
                claims.insert(target.to_owned(), source.to_owned());
                Ok(true)
            }
        }
    }
}
