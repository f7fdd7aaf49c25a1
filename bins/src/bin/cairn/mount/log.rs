//! The log of a mount's process.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_mount::LogFile;

/// How long the mount waits for its log file. After that, it starts without one, and uses the file when its
/// disk responds.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends warnings to standard error.
pub(super) fn init() -> Result<()> {
    runtime_real::log::init_rate_limited("warn,fuser=error").map_err(usage)
}

fn redirect_to(file: &File) -> rustix::io::Result<()> {
    rustix::stdio::dup2_stderr(file)?;
    rustix::stdio::dup2_stdout(file)
}

/// The log file of a background mount.
pub(super) struct BackgroundLog {
    file: Option<LogFile>,
    /// Delivers the file, if opening it has taken too long.
    opening: Receiver<io::Result<LogFile>>,
}

impl BackgroundLog {
    /// Opens the chosen file, or else the default log if that is possible.
    pub(super) fn open(
        chosen: Option<&Path>,
        rescue_dir: Option<&Path>,
        mount_point: &Path,
    ) -> Result<BackgroundLog> {
        let path = chosen.map(std::path::absolute).transpose()?;
        let rescue_dir = rescue_dir.map(Path::to_owned);
        let mount_point = mount_point.to_owned();
        let (sender, opening) = channel();
        std::thread::Builder::new().name("open-log".into()).spawn(move || {
            sender.send(match path {
                Some(path) => LogFile::chosen(&path, &mount_point),
                None => LogFile::default_of(rescue_dir.as_deref(), &mount_point),
            })
        })?;
        let file = match (opening.recv_timeout(OPEN_TIMEOUT), chosen) {
            (Ok(Err(error)), Some(path)) => return Err(usage(format!("{}: {error}", path.display()))),
            (opened, _) => opened.ok().and_then(io::Result::ok),
        };
        Ok(BackgroundLog { file, opening })
    }

    /// Makes it the standard output and standard error of this process.
    pub(super) fn replace_standard_streams(self) -> Result<()> {
        match &self.file {
            Some(log) => redirect_to(log.file())?,
            None => redirect_to(&File::options().write(true).open("/dev/null")?)?,
        }
        let log = Mutex::new(self);
        cairn_node::console::before_each_write(move || {
            log.lock().unwrap_or_else(PoisonError::into_inner).prepare()
        });
        Ok(())
    }

    /// Directs the standard streams to the file for the next message.
    fn prepare(&mut self) {
        if self.file.is_none() {
            self.file = self.opening.recv().ok().and_then(io::Result::ok);
        }
        if let Some(log) = &mut self.file {
            log.rotate();
            // If this fails, the previous file is the best place for the message.
            let _ = redirect_to(log.file());
        }
    }
}
