//! Arguments of `cairn snapshot`.

use clap::Subcommand;

use super::path_completion::remote_completer;
use super::values::{name_text, remote_path};

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Create a snapshot of a directory, readable at `.snapshot/NAME` inside it.
    Create {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Name of the snapshot [default: the current time].
        #[arg(value_parser = name_text())]
        name: Option<String>,
    },
    /// List snapshots, oldest first.
    List {
        /// A directory in Cairn [default: all directories with snapshots].
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: Option<String>,
    },
    /// Delete snapshots permanently.
    Delete {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        #[arg(required = true, value_parser = name_text())]
        names: Vec<String>,
        /// Estimate how much space would be freed, without deleting anything.
        #[arg(short = 'n', long)]
        dry_run: bool,
    },
    /// Atomically roll a directory back to a snapshot. Its current state is saved as another snapshot.
    Restore {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Snapshot to restore.
        #[arg(value_parser = name_text())]
        name: String,
        /// Name for the snapshot of the current state [default: before-restore- and the time].
        #[arg(long, value_name = "NAME", value_parser = name_text())]
        keep_as: Option<String>,
    },
    /// Rename a snapshot. A renamed scheduled snapshot no longer expires.
    Rename {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Current name.
        #[arg(value_parser = name_text())]
        from: String,
        /// New name.
        #[arg(value_parser = name_text())]
        to: String,
    },
    /// Show what was created, modified, moved and deleted since a snapshot.
    Diff {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// The older snapshot.
        #[arg(value_parser = name_text())]
        from: String,
        /// The newer snapshot [default: the current state].
        #[arg(value_parser = name_text())]
        to: Option<String>,
    },
    /// Set a retention schedule that creates and expires snapshots automatically. Without counts, stop
    /// creating them.
    Keep {
        /// A directory in Cairn.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Number of hourly snapshots to keep.
        #[arg(long, value_name = "N", default_value_t = 0)]
        hourly: u8,
        /// Number of daily snapshots to keep.
        #[arg(long, value_name = "N", default_value_t = 0)]
        daily: u8,
        /// Number of weekly snapshots to keep.
        #[arg(long, value_name = "N", default_value_t = 0)]
        weekly: u8,
    },
}
