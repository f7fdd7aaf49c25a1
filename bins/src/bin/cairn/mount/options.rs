//! The options of `cairn mount -o`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_common::mount::resolve_mount_point;
use cairn_mount::{CacheTimeouts, CommitMode, MountNamespace, MountOptions};

use crate::args::MountArgs;

pub(super) const IMMUTABLE: &str = "immutable";
const FLAGS: [&str; 16] = [
    "allow_other",
    "dev",
    "idmap",
    IMMUTABLE,
    "loans",
    "nodeleg",
    "nodev",
    "noexec",
    "noidmap",
    "noloans",
    "nosuid",
    "ro",
    "suid",
    "sync",
    "trash",
    "writeback",
];
const RESCUE: &str = "rescue=";
const ATTR_TIMEOUT: &str = "attr_timeout=";
const ENTRY_TIMEOUT: &str = "entry_timeout=";
/// Sets both timeouts, as for NFS.
const BOTH_TIMEOUTS: &str = "actimeo=";
const MAX_CACHE_SECONDS: f64 = 86_400.0;

/// Options of mount(8) that are accepted and ignored: they control when to mount, restate a default, or do
/// not apply to this file system.
const IGNORED_OPTIONS: [&str; 19] = [
    "rw",
    "defaults",
    "auto",
    "noauto",
    "user",
    "users",
    "nouser",
    "owner",
    "group",
    "nofail",
    "_netdev",
    "exec",
    "async",
    "atime",
    "noatime",
    "relatime",
    "norelatime",
    "diratime",
    "nodiratime",
];

pub(super) fn is_ignored(option: &str) -> bool {
    let is_comment = option.starts_with("x-") || option.starts_with("comment=");
    option.is_empty() || is_comment || IGNORED_OPTIONS.contains(&option)
}

/// Returns the options after `-o`, and those that the flags stand for.
pub(super) fn with_flags(args: &MountArgs) -> Vec<String> {
    let flags = [args.allow_other.then_some("allow_other"), args.read_only.then_some("ro")];
    args.options.iter().cloned().chain(flags.into_iter().flatten().map(String::from)).collect()
}

/// Whether an option of mount(8) is known.
pub(super) fn is_known(option: &str) -> bool {
    let has_value =
        [RESCUE, ATTR_TIMEOUT, ENTRY_TIMEOUT, BOTH_TIMEOUTS].iter().any(|name| option.starts_with(name));
    FLAGS.contains(&option) || has_value || is_ignored(option)
}

pub(super) fn parse(
    args: &MountArgs,
    masters: &[String],
    namespace: &MountNamespace,
    mount_point: &Path,
) -> Result<MountOptions> {
    if let Some(other) = args.options.iter().find(|option| !is_known(option)) {
        return Err(usage(format!("-o {other}: unknown mount option")));
    }
    let has = |wanted: &str| args.options.iter().any(|option| option == wanted);
    if has(IMMUTABLE) {
        check_immutable(&args.options).map_err(usage)?;
    }
    let mode = commit_mode(has).map_err(usage)?;
    let rescue_dir = args.options.iter().rev().find_map(|option| option.strip_prefix(RESCUE));
    Ok(MountOptions {
        path: args.path.clone(),
        source: cairn_mount::source(masters, &args.path),
        everybody: args.allow_other || has("allow_other"),
        no_programs: has("noexec"),
        allows_set_id: is_enabled(&args.options, "suid"),
        allows_devices: is_enabled(&args.options, "dev"),
        allows_id_mapping: (has("idmap") || has("noidmap")).then(|| is_enabled(&args.options, "idmap")),
        read_only: args.read_only || has("ro"),
        is_immutable: has(IMMUTABLE),
        uses_trash: has("trash"),
        mode,
        rescue_dir: rescue_dir
            .map(|directory| rescue_directory(Path::new(directory), mount_point))
            .transpose()?,
        timeouts: cache_timeouts(&args.options).map_err(usage)?,
        namespace: namespace.clone(),
        ..MountOptions::default()
    })
}

/// Rejects the options that an immutable mount cannot honour.
fn check_immutable(options: &[String]) -> Result<(), String> {
    for option in options {
        let reason = match option.as_str() {
            "rw" | "writeback" | "loans" | "sync" | "trash" => "is read-only",
            _ if [ATTR_TIMEOUT, ENTRY_TIMEOUT, BOTH_TIMEOUTS].iter().any(|name| option.starts_with(name)) => {
                "caches without a timeout"
            }
            _ => continue,
        };
        return Err(format!("-o {option} contradicts -o {IMMUTABLE}, which {reason}; give only one of them"));
    }
    Ok(())
}

/// Returns whether `name` is given, and `no` plus that name does not follow it.
fn is_enabled(options: &[String], name: &str) -> bool {
    let last = options.iter().rfind(|option| option.strip_prefix("no").unwrap_or(option) == name);
    last.is_some_and(|option| option == name)
}

/// A later option overrides an earlier one.
fn cache_timeouts(options: &[String]) -> Result<CacheTimeouts, String> {
    let mut timeouts = CacheTimeouts::default();
    for option in options {
        let value = |name| option.strip_prefix(name).or(option.strip_prefix(BOTH_TIMEOUTS));
        for (name, timeout) in
            [(ATTR_TIMEOUT, &mut timeouts.attributes), (ENTRY_TIMEOUT, &mut timeouts.entries)]
        {
            let Some(value) = value(name) else { continue };
            let seconds = value.parse().ok().filter(|seconds| (0.0..=MAX_CACHE_SECONDS).contains(seconds));
            *timeout = seconds.map(Duration::from_secs_f64).ok_or_else(|| {
                format!("-o {option}: give a number of seconds from 0 to {MAX_CACHE_SECONDS}, such as 0.5")
            })?;
        }
    }
    Ok(timeouts)
}

fn commit_mode(has: impl Fn(&str) -> bool) -> Result<CommitMode, String> {
    match ["sync", "nodeleg", "noloans"].into_iter().find(|option| has(option)) {
        Some(other) if has("writeback") => {
            Err(format!("-o writeback contradicts -o {other}; give only one of them"))
        }
        Some("sync") => Ok(CommitMode::Sync),
        // `loans` is the released spelling, which the options above override.
        None if has("writeback") || has("loans") => Ok(CommitMode::WriteBack),
        _ => Ok(CommitMode::OnClose),
    }
}

/// Checks the directory now: when it is needed, it is too late to report a typing error.
fn rescue_directory(directory: &Path, mount_point: &Path) -> Result<PathBuf> {
    let rejected = |reason: &str| usage(format!("-o {RESCUE}{}: {reason}", directory.display()));
    let directory = resolve_mount_point(directory).ok().filter(|directory| directory.is_dir());
    match directory.ok_or_else(|| rejected("no such directory; create it first"))? {
        directory if directory.starts_with(mount_point) => {
            Err(rejected("it is inside the mount; choose a local disk"))
        }
        directory if rustix::fs::access(&directory, rustix::fs::Access::WRITE_OK).is_err() => {
            Err(rejected("it is not writable"))
        }
        directory => Ok(directory),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_timeouts_are_bounded_numbers_of_seconds() {
        let millis = |options: &str| {
            let timeouts = cache_timeouts(&options.split(',').map(String::from).collect::<Vec<_>>()).ok()?;
            Some((timeouts.attributes.as_millis(), timeouts.entries.as_millis()))
        };
        assert_eq!(millis("ro"), Some((1_000, 1_000)));
        assert_eq!(millis("attr_timeout=0.25"), Some((250, 1_000)));
        assert_eq!(millis("actimeo=30,entry_timeout=0"), Some((30_000, 0)));
        for value in ["", "-1", "NaN", "inf", "1s", "86401"] {
            assert_eq!(millis(&format!("entry_timeout={value}")), None, "{value}");
        }
    }

    #[test]
    fn write_back_is_opt_in_and_contradictions_are_rejected() {
        let mode =
            |options: &str| commit_mode(|wanted| options.split(',').any(|option| option == wanted)).ok();
        for (options, expected) in [
            ("", Some(CommitMode::OnClose)),
            ("noloans", Some(CommitMode::OnClose)),
            ("loans,noloans", Some(CommitMode::OnClose)),
            ("noloans,sync", Some(CommitMode::Sync)),
            ("writeback", Some(CommitMode::WriteBack)),
            ("loans", Some(CommitMode::WriteBack)),
            ("writeback,sync", None),
            ("nodeleg,writeback", None),
        ] {
            assert_eq!(mode(options), expected, "-o {options}");
        }
    }
}
