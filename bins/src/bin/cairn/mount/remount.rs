//! `-o remount`: changes the options that the kernel enforces. The others belong to the mount's process,
//! which cannot change them.

use std::fs::File;
use std::path::Path;

use anyhow::Result;
use cairn_common::exit::{Exit, usage};
use cairn_common::mount::table::{self, Entry};
use cairn_common::output::Output;
use cairn_mount::OPTIONS_ATTRIBUTE;
use rustix::io::Errno;
use rustix::mount::MountFlags;
use serde_json::json;

use super::{locate_mount_point, loss, options};
use crate::args::MountArgs;

pub(super) const REMOUNT: &str = "remount";
/// Each flag that can change, with the options that set and clear it.
const CHANGEABLE: [(MountFlags, &str, &str); 4] = [
    (MountFlags::RDONLY, "ro", "rw"),
    (MountFlags::NOSUID, "nosuid", "suid"),
    (MountFlags::NODEV, "nodev", "dev"),
    (MountFlags::NOEXEC, "noexec", "exec"),
];
/// The other flags that a remount clears unless they are repeated.
const KEPT: [(MountFlags, &str); 2] =
    [(MountFlags::SYNCHRONOUS, "sync"), (MountFlags::NOSYMFOLLOW, "nosymfollow")];

pub(crate) fn is_requested(args: &MountArgs) -> bool {
    args.options.iter().any(|option| option == REMOUNT)
}

pub(crate) fn remount(out: Output, args: &MountArgs) -> Result<()> {
    if args.path != "/" || args.foreground || args.log.is_some() {
        return Err(usage("-o remount cannot change --path, --foreground or --log; unmount and mount again"));
    }
    let (namespace, mount_point) = locate_mount_point(args)?;
    namespace.enter(|| change(&mount_point, &options::with_flags(args)))??;
    out.print_json(&json!({ "at": mount_point.display().to_string() }))
}

fn change(mount_point: &Path, requested: &[String]) -> Result<()> {
    let at = mount_point.display();
    let entry = table::at(mount_point)?.ok_or_else(|| usage(format!("{at} has no cluster mounted")))?;
    let flags = new_flags(&entry, &process_options(mount_point), requested).map_err(usage)?;
    let is_becoming_read_only = flags.contains(MountFlags::RDONLY) && !entry.read_only;
    let store = |state: &str| {
        let stored = if is_becoming_read_only {
            File::open(mount_point).and_then(|root| root.sync_all())
        } else {
            Ok(())
        };
        stored.map_err(|error| {
            Exit::Failed.because(format!("{at} is {state}, and not all changes are stored: {error}"))
        })
    };
    store("still writable")?;
    rustix::mount::mount_remount(mount_point, flags, "").map_err(|error| match error {
        Errno::BUSY => Exit::Refused
            .because(format!("{at} has files open for writing; stop their programs (`fuser -vm {at}`)")),
        Errno::PERM => Exit::Refused.because(format!("{at}: only root can remount")),
        error => Exit::Failed.because(format!("{at}: {error}")),
    })?;
    // Programs may have written in between.
    store("read-only")
}

/// Returns the options with which the mount's process was started. One of an earlier release reports none.
fn process_options(mount_point: &Path) -> Vec<String> {
    let text = loss::read_attribute(mount_point, OPTIONS_ATTRIBUTE).ok().flatten();
    text.unwrap_or_default().split(',').map(str::to_owned).collect()
}

/// Applies the requested options to the current flags. mount(8) repeats those of the fstab or the mount
/// table, so an option that is in effect is no change.
fn new_flags(entry: &Entry, process_options: &[String], requested: &[String]) -> Result<MountFlags, String> {
    let is_listed = |name: &str| entry.options.iter().any(|option| option == name);
    let all = CHANGEABLE.into_iter().map(|(flag, set, _)| (flag, set)).chain(KEPT);
    let mut flags: MountFlags = all.filter(|(_, name)| is_listed(name)).map(|(flag, _)| flag).collect();
    for option in requested {
        if let Some((flag, set, _)) =
            CHANGEABLE.into_iter().find(|(_, set, clear)| option == set || option == clear)
        {
            flags.set(flag, option == set);
            continue;
        }
        let has_no_effect = options::is_ignored(option) && !(option == "async" && is_listed("sync"));
        if !(option == REMOUNT || has_no_effect || is_listed(option) || process_options.contains(option)) {
            return Err(format!(
                "-o {option}: a remount can change only ro, rw, suid, dev, exec and their opposites; unmount and mount again"
            ));
        }
    }
    // The kernel opens its files without asking the mount, so a program could change the cached pages.
    if !flags.contains(MountFlags::RDONLY)
        && process_options.iter().any(|option| option == options::IMMUTABLE)
    {
        return Err("an immutable mount cannot become writable; remount it with -o ro".to_owned());
    }
    Ok(flags)
}
