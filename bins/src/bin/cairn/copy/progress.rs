//! The progress bar of a copy. It shows the name of a single file, or a count for many files.

use std::cell::{Cell, OnceCell};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use cairn_common::output::Output;
use indicatif::ProgressBar;
use runtime_real::client::Cluster;

use crate::paths::join;

/// The total work, counted while the copy is already running.
#[derive(Debug, Default)]
struct Totals {
    files: AtomicU64,
    bytes: AtomicU64,
    is_complete: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Progress {
    out: Output,
    /// Set once there are many files.
    tree_bar: OnceCell<ProgressBar>,
    files_done: Cell<u64>,
    totals: Arc<Totals>,
}

/// The progress of one file. Dropping it counts the file as done.
#[derive(Debug)]
pub(crate) struct FileProgress<'a> {
    bar: ProgressBar,
    tree: Option<&'a Progress>,
}

impl Progress {
    pub(crate) fn new(out: Output) -> Progress {
        Progress { out, tree_bar: OnceCell::new(), files_done: Cell::new(0), totals: Arc::default() }
    }

    /// Switches to one bar for all files. Returns whether the bar is visible.
    pub(crate) fn begin_tree(&self) -> bool {
        !self.tree_bar.get_or_init(|| self.out.progress("", Some(0))).is_hidden()
    }

    /// Like `begin_tree`, and counts a local tree in the background.
    pub(crate) fn begin_local(&self, top: PathBuf) {
        if self.begin_tree() {
            let totals = self.totals.clone();
            // Skip unreadable entries; the copy itself reports them.
            drop(tokio::task::spawn_blocking(move || {
                let mut pending = vec![top];
                while let Some(directory) = pending.pop() {
                    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
                        match entry.metadata() {
                            Ok(metadata) if metadata.is_dir() => pending.push(entry.path()),
                            Ok(metadata) if metadata.is_file() => totals.add(metadata.len()),
                            _ => {}
                        }
                    }
                }
                totals.is_complete.store(true, Relaxed);
            }));
        }
    }

    /// Like `begin_tree`, and counts a cluster tree in the background.
    pub(crate) fn begin_remote(&self, cluster: &Cluster, top: String) {
        if self.begin_tree() {
            let totals = self.totals.clone();
            let cluster = cluster.clone();
            drop(tokio::spawn(async move {
                let mut pending = vec![top];
                while let Some(directory) = pending.pop() {
                    let mut listing = cluster.list(&directory);
                    while let Ok(Some(entries)) = listing.next_page().await {
                        for entry in entries {
                            if entry.directory {
                                pending.push(join(&directory, &entry.path))
                            } else {
                                totals.add(entry.length)
                            }
                        }
                    }
                }
                totals.is_complete.store(true, Relaxed);
            }));
        }
    }

    /// Adds a file that no background count covers.
    pub(crate) fn add_expected(&self, bytes: u64) {
        self.totals.add(bytes);
        self.redraw();
    }

    /// Starts tracking a file.
    pub(crate) fn file(&self, name: &str, length: Option<u64>) -> FileProgress<'_> {
        match self.tree_bar.get() {
            Some(bar) => FileProgress { bar: bar.clone(), tree: Some(self) },
            None => FileProgress { bar: self.out.progress(name, length), tree: None },
        }
    }

    fn redraw(&self) {
        let Some(bar) = self.tree_bar.get().filter(|bar| !bar.is_hidden()) else { return };
        let files = self.totals.files.load(Relaxed).max(self.files_done.get());
        let suffix = if self.totals.is_complete.load(Relaxed) { "" } else { "+" };
        bar.set_length(self.totals.bytes.load(Relaxed).max(bar.position()));
        bar.set_message(format!("{} of {files}{suffix} files", self.files_done.get()));
    }
}

impl Totals {
    fn add(&self, bytes: u64) {
        self.files.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }
}

impl FileProgress<'_> {
    pub(crate) fn inc(&self, bytes: u64) {
        self.bar.inc(bytes);
        if let Some(tree) = self.tree {
            tree.redraw();
        }
    }
}

impl Drop for FileProgress<'_> {
    fn drop(&mut self) {
        if let Some(tree) = self.tree {
            tree.files_done.set(tree.files_done.get() + 1);
            tree.redraw();
        }
    }
}
