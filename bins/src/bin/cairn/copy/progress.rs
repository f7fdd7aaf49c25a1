//! How far a command is: one bar, for one file under its name, for many with their number.

use std::cell::{Cell, OnceCell};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use cairn_common::output::Output;
use indicatif::ProgressBar;
use runtime_real::client::Cluster;

use crate::names::join;

/// What there is to do in all, counted while it is begun.
#[derive(Debug, Default)]
struct Totals {
    files: AtomicU64,
    bytes: AtomicU64,
    counted: AtomicBool,
}

/// The bar of a command.
#[derive(Debug)]
pub(crate) struct Progress {
    out: Output,
    /// Set once there are many files.
    whole: OnceCell<ProgressBar>,
    done: Cell<u64>,
    totals: Arc<Totals>,
}

/// One file's share. Dropped, it is over.
#[derive(Debug)]
pub(crate) struct Part<'a> {
    bar: ProgressBar,
    of: Option<&'a Progress>,
}

impl Progress {
    pub(crate) fn new(out: Output) -> Progress {
        Progress { out, whole: OnceCell::new(), done: Cell::new(0), totals: Arc::default() }
    }

    /// From now on there is one bar for all. Whether anybody sees it.
    pub(crate) fn begin_tree(&self) -> bool {
        !self.whole.get_or_init(|| self.out.progress("", Some(0))).is_hidden()
    }

    /// The same, with a local tree that is counted beside the work.
    pub(crate) fn begin_local(&self, top: PathBuf) {
        if self.begin_tree() {
            let totals = self.totals.clone();
            // What can't be looked at is not counted; the work itself tells of it.
            drop(tokio::task::spawn_blocking(move || {
                let mut due = vec![top];
                while let Some(directory) = due.pop() {
                    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
                        match entry.metadata() {
                            Ok(found) if found.is_dir() => due.push(entry.path()),
                            Ok(found) if found.is_file() => totals.add(found.len()),
                            _ => {}
                        }
                    }
                }
                totals.counted.store(true, Relaxed);
            }));
        }
    }

    /// The same with a tree in the cluster.
    pub(crate) fn begin_stored(&self, cluster: &Cluster, top: String) {
        if self.begin_tree() {
            let (totals, cluster) = (self.totals.clone(), cluster.clone());
            drop(tokio::spawn(async move {
                let mut due = vec![top];
                while let Some(directory) = due.pop() {
                    let mut listing = cluster.list(&directory);
                    while let Ok(Some(entries)) = listing.next_page().await {
                        for entry in entries {
                            match entry.directory {
                                true => due.push(join(&directory, &entry.path)),
                                false => totals.add(entry.length),
                            }
                        }
                    }
                }
                totals.counted.store(true, Relaxed);
            }));
        }
    }

    /// One more file is to be done, of which nobody else tells.
    pub(crate) fn expect(&self, bytes: u64) {
        self.totals.add(bytes);
        self.show();
    }

    /// Begins a file.
    pub(crate) fn file(&self, name: &str, length: Option<u64>) -> Part<'_> {
        match self.whole.get() {
            Some(bar) => Part { bar: bar.clone(), of: Some(self) },
            None => Part { bar: self.out.progress(name, length), of: None },
        }
    }

    fn show(&self) {
        let Some(bar) = self.whole.get().filter(|bar| !bar.is_hidden()) else { return };
        let files = self.totals.files.load(Relaxed).max(self.done.get());
        let more = if self.totals.counted.load(Relaxed) { "" } else { "+" };
        bar.set_length(self.totals.bytes.load(Relaxed).max(bar.position()));
        bar.set_message(format!("{} of {files}{more} files", self.done.get()));
    }
}

impl Totals {
    fn add(&self, bytes: u64) {
        self.files.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }
}

impl Part<'_> {
    pub(crate) fn inc(&self, bytes: u64) {
        self.bar.inc(bytes);
        if let Some(whole) = self.of {
            whole.show();
        }
    }
}

impl Drop for Part<'_> {
    fn drop(&mut self) {
        if let Some(whole) = self.of {
            whole.done.set(whole.done.get() + 1);
            whole.show();
        }
    }
}
