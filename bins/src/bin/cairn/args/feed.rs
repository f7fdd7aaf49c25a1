//! Arguments of `cairn feed` and `cairn watch`.

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use runtime_real::client::{FeedCursor, FeedStart};

use super::path_completion::remote_completer;
use super::values::remote_path;

#[derive(Debug, Subcommand)]
pub(crate) enum FeedCommand {
    /// Record the changes below a directory, or replace the settings of its feed. Requires root.
    Enable {
        /// Directory in Cairn.
        #[arg(value_name = "DIR", value_parser = remote_path(), add = remote_completer())]
        path: String,
        /// Keep the newest events up to this size. All feeds together are limited to 1 GiB.
        #[arg(long, value_name = "SIZE", default_value = "64MiB")]
        bytes: ByteSize,
        /// Let this group read the feed. Its members see every name below the directory.
        #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        group: Option<String>,
    },
    /// Stop recording changes, and drop the recorded events. Requires root.
    Disable {
        /// Directory in Cairn.
        #[arg(value_name = "DIR", value_parser = remote_path(), add = remote_completer())]
        path: String,
    },
    /// List the feeds that you may read.
    List,
}

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Directory with a feed.
    #[arg(value_name = "DIR", value_parser = remote_path(), add = remote_completer())]
    pub(crate) path: String,
    /// Where to begin: after a cursor that was printed earlier, at the oldest event, or now.
    #[arg(long, value_name = "CURSOR|oldest|now", default_value = "now", value_parser = start)]
    pub(crate) from: FeedStart,
}

fn start(text: &str) -> Result<FeedStart, String> {
    match text {
        "oldest" => Ok(FeedStart::Oldest),
        "now" => Ok(FeedStart::Now),
        _ => text.parse::<FeedCursor>().map(FeedStart::Cursor).map_err(|error| error.to_string()),
    }
}
