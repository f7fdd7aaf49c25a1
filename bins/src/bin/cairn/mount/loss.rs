//! `cairn mount --acknowledge-loss`: lets a mount continue after it has lost changes.

use std::path::Path;

use anyhow::{Context, Result};
use cairn_common::exit::{Exit, usage};
use cairn_common::mount::{resolve_mount_point, table};
use cairn_common::output::Output;
use cairn_mount::LOSS_ATTRIBUTE;
use rustix::io::Errno;
use serde_json::json;

/// The largest extended attribute that Linux passes on.
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;

/// Returns what the mount at `mount_point` lost and where it saved the data, if there is an unacknowledged
/// loss.
pub(super) fn describe(mount_point: &Path) -> Result<Option<String>, Errno> {
    read_attribute(mount_point, LOSS_ATTRIBUTE)
}

pub(super) fn read_attribute(mount_point: &Path, name: &str) -> Result<Option<String>, Errno> {
    let mut text = vec![0; MAX_ATTRIBUTE_BYTES];
    match rustix::fs::getxattr(mount_point, name, &mut text[..]) {
        Ok(length) => Ok(Some(String::from_utf8_lossy(&text[..length]).into_owned())),
        Err(Errno::NODATA) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn acknowledge(out: Output, mount_point: &Path) -> Result<()> {
    let mount_point = resolve_mount_point(mount_point)?;
    if table::at(&mount_point)?.is_none() {
        return Err(usage(format!("{} has no cluster mounted", mount_point.display())));
    }
    let loss = describe(&mount_point).map_err(|error| match error {
        Errno::PERM | Errno::ACCESS => Exit::Refused.because(format!(
            "{}: only root or the mounting user can acknowledge a loss",
            mount_point.display()
        )),
        error => Exit::Failed.because(format!("{}: {error}", mount_point.display())),
    })?;
    let text = match &loss {
        Some(loss) => {
            rustix::fs::removexattr(&mount_point, LOSS_ATTRIBUTE)
                .with_context(|| mount_point.display().to_string())?;
            format!(
                "{loss}\n{} accepts changes again. Programs must reopen the files that they were writing.",
                mount_point.display()
            )
        }
        None => format!("{} has no loss to acknowledge.", mount_point.display()),
    };
    out.print_result(&text, &json!({ "at": mount_point.display().to_string(), "loss": loss }))
}
