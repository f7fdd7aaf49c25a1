//! The progress bar of a copy. It shows the name of a single file, or a count for many files.

use std::cell::{Cell, OnceCell};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use cairn_common::output::Output;
use indicatif::ProgressBar;
use runtime_real::client::Cluster;

use crate::names::join;

/// The total work, counted while the copy is already running.
#[derive(Debug, Default)]
struct Totals {
    files: AtomicU64,
    bytes: AtomicU64,
    counted: AtomicBool,
}

/// The progress bar of one command.
#[derive(Debug)]
pub(crate) struct Progress {
    out: Output,
    /// Set once there are many files.
    whole: OnceCell<ProgressBar>,
    done: Cell<u64>,
    totals: Arc<Totals>,
}

/// The progress of one file. Dropping it counts the file as done.
#[derive(Debug)]
pub(crate) struct Part<'a> {
    bar: ProgressBar,
    of: Option<&'a Progress>,
}

impl Progress {
    pub(crate) fn new(out: Output) -> Progress {
        Progress { out, whole: OnceCell::new(), done: Cell::new(0), totals: Arc::default() }
    }

    /// Switches to one bar for all files. Returns whether the bar is visible.
    pub(crate) fn begin_tree(&self) -> bool {
        !self.whole.get_or_init(|| self.out.progress("", Some(0))).is_hidden()
    }

    /// Like `begin_tree`, and counts a local tree in the background.
    pub(crate) fn begin_local(&self, top: PathBuf) {
        if self.begin_tree() {
            let totals = self.totals.clone();
            // Skip unreadable entries; the copy itself reports them.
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

    /// Like `begin_tree`, and counts a cluster tree in the background.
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

    /// Adds a file that no background count covers.
    pub(crate) fn expect(&self, bytes: u64) {
        self.totals.add(bytes);
        self.show();
    }

    /// Starts tracking a file.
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
