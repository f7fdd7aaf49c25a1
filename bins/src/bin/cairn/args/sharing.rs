//! Arguments of the commands for sharing a cluster: `quota`, `getfacl`, `setfacl`.

use std::path::PathBuf;

use bytesize::ByteSize;
use cairn_core::access::acl::text::{Entry, SyntaxError, parse_entries, parse_removals};
use cairn_core::message::QuotaLimits;
use clap::{ArgGroup, Args, Subcommand};

use super::names::Units;
use super::path_completion::remote_completer;
use super::values::{Paths, remote_path};

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Limit a directory tree (root only). Limits that are not given keep their value.
    #[command(group = ArgGroup::new("limit").required(true).multiple(true))]
    Set {
        #[command(flatten)]
        paths: Paths,
        /// Maximum sum of file lengths, such as `500GiB`. Replicas are not counted.
        #[arg(long, group = "limit", value_name = "SIZE", value_parser = byte_limit, allow_negative_numbers = true)]
        bytes: Option<u64>,
        /// Maximum number of files and directories.
        #[arg(long, group = "limit", value_name = "N", value_parser = count_limit, allow_negative_numbers = true)]
        inodes: Option<u64>,
        /// Maximum number of snapshots of the directory and its subdirectories.
        #[arg(long, group = "limit", value_name = "N", value_parser = count_limit, allow_negative_numbers = true)]
        snapshots: Option<u64>,
    },
    /// Remove all limits of a directory, or only the named ones (root only).
    Clear {
        #[command(flatten)]
        paths: Paths,
        /// Remove the limit on bytes.
        #[arg(long)]
        bytes: bool,
        /// Remove the limit on files and directories.
        #[arg(long)]
        inodes: bool,
        /// Remove the limit on snapshots.
        #[arg(long)]
        snapshots: bool,
    },
    /// List quotas and their usage.
    #[command(disable_help_flag = true)]
    List {
        /// List only the quotas that apply at this path, innermost first.
        #[arg(value_parser = remote_path(), add = remote_completer())]
        path: Option<String>,
        #[command(flatten)]
        units: Units,
    },
}

fn byte_limit(text: &str) -> Result<u64, String> {
    // `ByteSize` parses floating point, which would round a plain number above 2^53.
    let size = text.parse().ok().or_else(|| Some(text.parse::<ByteSize>().ok()?.0));
    match size {
        Some(size) if text.starts_with(|first: char| first.is_ascii_digit()) => in_range(size),
        _ => Err("use a size such as 4096, 500GiB or 2TB; `cairn quota clear` removes a limit".into()),
    }
}

fn count_limit(text: &str) -> Result<u64, String> {
    in_range(text.parse().map_err(|_| "use a whole number from 0; `cairn quota clear` removes a limit")?)
}

fn in_range(limit: u64) -> Result<u64, String> {
    match limit {
        ..=QuotaLimits::MAX => Ok(limit),
        _ => Err(format!("the highest limit is {}", QuotaLimits::MAX)),
    }
}

#[derive(Debug, Args)]
pub(crate) struct GetfaclArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Include everything below directories, except symbolic links.
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
    /// Print only the access ACL.
    #[arg(short, long)]
    pub(crate) access: bool,
    /// Print only the default ACL.
    #[arg(short, long)]
    pub(crate) default: bool,
    /// Omit the comments with the path, owner and group.
    #[arg(short = 'c', long)]
    pub(crate) omit_header: bool,
    /// Skip entries that have only permission bits.
    #[arg(short, long)]
    pub(crate) skip_base: bool,
    /// Ignored, for compatibility with `getfacl`: paths always keep their leading slash.
    #[arg(short = 'p', long, hide = true)]
    pub(crate) absolute_names: bool,
}

/// The ACL entries of one option.
#[derive(Clone, Debug)]
pub(crate) struct Entries(pub(crate) Vec<Entry>);

impl Entries {
    pub(crate) fn of(parsed: Result<Vec<Entry>, SyntaxError>) -> Result<Entries, String> {
        match parsed {
            Ok(entries) if entries.is_empty() => Err("give at least one ACL entry".into()),
            parsed => parsed.map(Entries).map_err(|error| error.to_string()),
        }
    }
}

fn entries(text: &str) -> Result<Entries, String> {
    Entries::of(parse_entries(text))
}

fn removals(text: &str) -> Result<Entries, String> {
    Entries::of(parse_removals(text))
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("edit").required(true).multiple(true))]
#[command(
    after_help = "Entries are separated by commas: u:USER:PERMS, g:GROUP:PERMS, m::PERMS (the mask), o::PERMS.\n\
            Without a name, u and g mean the owner and the owning group. d: in front selects the default ACL.\n\
            PERMS has r, w, x, and X for execute only on directories and executable files.\n\
            The options apply in this order: -b, -k, --set, -x, -m."
)]
pub(crate) struct SetfaclArgs {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Add or change entries, such as `g:staff:rwX`.
    #[arg(short, long, group = "edit", value_name = "ENTRIES", value_parser = entries)]
    pub(crate) modify: Vec<Entries>,
    /// Remove entries, such as `g:staff`.
    #[arg(short = 'x', long, group = "edit", value_name = "ENTRIES", value_parser = removals)]
    pub(crate) remove: Vec<Entries>,
    /// Replace the ACL. It needs entries for the owner, the owning group and others.
    #[arg(long, group = "edit", value_name = "ENTRIES", value_parser = entries)]
    pub(crate) set: Option<Entries>,
    /// Like `--set`, with the output of `getfacl` in a local file; `-` is standard input.
    #[arg(long, group = "edit", value_name = "FILE", conflicts_with = "set")]
    pub(crate) set_file: Option<PathBuf>,
    /// Remove the named entries, the mask and the default ACL.
    #[arg(short = 'b', long, group = "edit")]
    pub(crate) remove_all: bool,
    /// Remove the default ACL.
    #[arg(short = 'k', long, group = "edit")]
    pub(crate) remove_default: bool,
    /// Apply all entries to the default ACL.
    #[arg(short, long)]
    pub(crate) default: bool,
    /// Do not recalculate the mask.
    #[arg(short, long)]
    pub(crate) no_mask: bool,
    /// Recalculate the mask even if an entry sets it.
    #[arg(long, conflicts_with = "no_mask")]
    pub(crate) mask: bool,
    /// Change everything below directories too, except symbolic links.
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_exact_and_in_range() {
        assert_eq!(["0", "1.5KiB", "2TB"].map(byte_limit), [0, 1536, 2_000_000_000_000].map(Ok));
        assert_eq!(byte_limit("4611686018427387903"), Ok(QuotaLimits::MAX - 1));
        for text in ["", "-1", "ten", "1x", "inf", "NaN", "4611686018427387905", "99999999999PiB"] {
            assert!(byte_limit(text).is_err() && count_limit(text).is_err(), "{text}");
        }
        assert!(count_limit("1.5").is_err());
    }
}
