//! The log of a mount's process.

use std::fs::{File, OpenOptions};
use std::path::Path;
use std::sync::OnceLock;

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_mount::DefaultLog;

/// Set once the standard streams lead to the default log.
static DEFAULT_LOG: OnceLock<DefaultLog> = OnceLock::new();

/// Sends warnings to standard error.
pub(super) fn init() -> Result<()> {
    let follow_rotation = || {
        // If this fails, the previous file is the best place for the message.
        if let Some(Ok(file)) = DEFAULT_LOG.get().map(DefaultLog::open) {
            let _ = redirect_to(&file);
        }
        std::io::stderr()
    };
    runtime_real::log::init_rate_limited("warn,fuser=error", follow_rotation).map_err(usage)
}

fn redirect_to(file: &File) -> rustix::io::Result<()> {
    rustix::stdio::dup2_stderr(file)?;
    rustix::stdio::dup2_stdout(file)
}

/// The log file of a background mount.
pub(super) struct LogFile {
    file: File,
    default: Option<DefaultLog>,
}

impl LogFile {
    /// Opens the chosen file, or else the default log if that is possible.
    pub(super) fn open(
        chosen: Option<&Path>,
        rescue_dir: Option<&Path>,
        mount_point: &Path,
    ) -> Result<LogFile> {
        if chosen.is_none()
            && let Ok(default) = DefaultLog::locate(rescue_dir, mount_point)
            && let Ok(file) = default.open()
        {
            return Ok(LogFile { file, default: Some(default) });
        }
        let path = chosen.unwrap_or(Path::new("/dev/null"));
        let opened = OpenOptions::new().create(true).append(true).open(path);
        let file = opened.map_err(|error| usage(format!("{}: {error}", path.display())))?;
        Ok(LogFile { file, default: None })
    }

    /// Makes it the standard output and standard error of this process.
    pub(super) fn replace_standard_streams(self) -> Result<()> {
        redirect_to(&self.file)?;
        if let Some(default) = self.default {
            DEFAULT_LOG.get_or_init(|| default);
        }
        Ok(())
    }
}
