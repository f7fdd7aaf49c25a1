//! `cairn mount --acknowledge-loss`: lets a mount continue after it has lost changes.

use std::path::Path;

use anyhow::{Context, Result};
use cairn_common::exit::{Exit, usage};
use cairn_common::mount::{place, table};
use cairn_common::output::Output;
use cairn_mount::LOSS_ATTRIBUTE;
use rustix::io::Errno;
use serde_json::json;

/// The largest extended attribute that Linux passes on.
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;

/// Returns what the mount at `at` lost and where it saved the data, if there is an unacknowledged loss.
pub(super) fn describe(at: &Path) -> Result<Option<String>, Errno> {
    let mut text = vec![0; MAX_ATTRIBUTE_BYTES];
    match rustix::fs::getxattr(at, LOSS_ATTRIBUTE, &mut text[..]) {
        Ok(length) => Ok(Some(String::from_utf8_lossy(&text[..length]).into_owned())),
        Err(Errno::NODATA) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn acknowledge(out: Output, at: &Path) -> Result<()> {
    let at = place(at)?;
    if table::at(&at)?.is_none() {
        return Err(usage(format!("{} has no cluster mounted", at.display())));
    }
    let loss = describe(&at).map_err(|error| match error {
        Errno::PERM | Errno::ACCESS => Exit::Refused
            .because(format!("{}: only root or the mounting user can acknowledge a loss", at.display())),
        error => Exit::Failed.because(format!("{}: {error}", at.display())),
    })?;
    let text = match &loss {
        Some(loss) => {
            rustix::fs::removexattr(&at, LOSS_ATTRIBUTE).with_context(|| at.display().to_string())?;
            format!(
                "{loss}\n{} accepts changes again. Programs must reopen the files that they were writing.",
                at.display()
            )
        }
        None => format!("{} has no loss to acknowledge.", at.display()),
    };
    out.result(&text, &json!({ "at": at.display().to_string(), "loss": loss }))
}
