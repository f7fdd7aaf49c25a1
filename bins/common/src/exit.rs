//! Exit codes: what a script can tell from the end of a command. Documented in `docs/reference/exit-codes.md`.

use std::fmt;
use std::io::Write;
use std::process::ExitCode;

use cairn_core::error::{ClientError, MasterError};
use rustix::process::Signal;
use signal_hook::low_level::emulate_default_handler;

use crate::text::escaped_lines;

/// How a command failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Failed, or a check found something.
    Failed = 1,
    /// Wrong usage, configuration, directory, port, path or name.
    Usage = 2,
    /// Refused as things stand: exists already, not empty, permission.
    Refused = 3,
    /// The cluster can't be reached, or it is not safe to write now. The fate of a change may be unknown.
    Unavailable = 4,
    /// Stored bytes can't be read.
    Data = 5,
    /// Ended by SIGHUP, as a shell counts it.
    HungUp = 129,
    /// Ended by SIGINT, as a shell counts it.
    Interrupted = 130,
    /// Ended by SIGTERM, as a shell counts it.
    Terminated = 143,
}

impl Exit {
    /// An error with this code. `message`: one sentence that says what to do.
    pub fn because(self, message: impl fmt::Display) -> anyhow::Error {
        Failure { exit: self, message: message.to_string() }.into()
    }

    /// The signal that ended the command, if one did.
    pub fn signal(self) -> Option<Signal> {
        match self {
            Exit::HungUp => Some(Signal::HUP),
            Exit::Interrupted => Some(Signal::INT),
            Exit::Terminated => Some(Signal::TERM),
            _ => None,
        }
    }

    /// Ends the process at once. One that a signal ended dies of that signal: a shell that waits for it then knows that its
    /// user wants to end the script, too, and not this command alone.
    pub fn now(self) -> ! {
        if let Some(signal) = self.signal()
            // Signals do nothing to the first process of a container unless it asks for them.
            && std::process::id() != 1
        {
            // Its error says that it does not know the signal; the code says the same then.
            let _ = emulate_default_handler(signal.as_raw());
        }
        std::process::exit(self as i32)
    }
}

/// Nobody reads this program's output any more, and output was all that was asked for.
#[derive(Clone, Copy, Debug)]
pub struct NobodyReads;

impl fmt::Display for NobodyReads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("nobody reads standard output any more")
    }
}

impl std::error::Error for NobodyReads {}

/// An error with its exit code.
#[derive(Debug)]
struct Failure {
    exit: Exit,
    message: String,
}

/// Wrong usage, and what to do.
pub fn usage(message: impl fmt::Display) -> anyhow::Error {
    Exit::Usage.because(message)
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

/// Something is there already, and may be replaced if the user says so.
#[derive(Debug)]
pub struct Exists {
    /// What.
    pub path: String,
    /// How to say so.
    pub hint: &'static str,
}

impl fmt::Display for Exists {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: already exists ({})", self.path, self.hint)
    }
}

impl std::error::Error for Exists {}

/// The exit code of a client error.
pub fn code_of(error: &ClientError) -> Exit {
    match error {
        ClientError::Master(master) if master.is_lost_scratch() => Exit::Data,
        ClientError::Master(master) => match master {
            MasterError::NotFound(_)
            | MasterError::NotADirectory(_)
            | MasterError::IsADirectory(_)
            | MasterError::InvalidPath { .. }
            | MasterError::InvalidArgument(_) => Exit::Usage,
            MasterError::AlreadyExists(_)
            | MasterError::Changed(_)
            | MasterError::NotEmpty(_)
            | MasterError::Taken { .. }
            | MasterError::PermissionDenied { .. }
            | MasterError::NotAdmitted(_) => Exit::Refused,
            MasterError::NotEnoughServers { .. }
            | MasterError::QuorumLost { .. }
            | MasterError::Unavailable(_)
            | MasterError::Busy(_)
            | MasterError::Outdated(_)
            | MasterError::UploadGone(_) => Exit::Unavailable,
            // `ChunkNotOpen`, `Protocol`, and what a later master may say.
            _ => Exit::Failed,
        },
        ClientError::LengthDiffers { .. } => Exit::Refused,
        ClientError::Unreadable { .. } | ClientError::NoReplica(_) => Exit::Data,
        ClientError::Timeout(_) | ClientError::WriteRefused(_) => Exit::Unavailable,
        // Of a handle that is gone.
        _ => Exit::Failed,
    }
}

/// The error of a command that has an `-f` to replace what is there, when that was not given.
pub fn unless_forced(force: bool, error: ClientError) -> anyhow::Error {
    match error {
        ClientError::Master(MasterError::AlreadyExists(path)) if !force => {
            Exists { path, hint: "use -f to replace a file" }.into()
        }
        other => other.into(),
    }
}

/// Says on stderr how a program ended, and turns it into the process's exit code.
pub fn finish(program: &str, result: anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    if error.is::<NobodyReads>() {
        return ExitCode::SUCCESS;
    }
    // Where nobody can be told, the code still says it.
    let _ = writeln!(std::io::stderr(), "{program}: {}", escaped_lines(&format!("{error:#}")));
    let exit = exit_of(&error);
    if exit.signal().is_some() {
        exit.now();
    }
    ExitCode::from(exit as u8)
}

/// The exit code of any error.
pub fn exit_of(error: &anyhow::Error) -> Exit {
    for cause in error.chain() {
        if let Some(failure) = cause.downcast_ref::<Failure>() {
            return failure.exit;
        }
        if cause.is::<Exists>() {
            return Exit::Refused;
        }
        if let Some(client) = cause.downcast_ref::<ClientError>() {
            return code_of(client);
        }
    }
    Exit::Failed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_code_under_context() {
        let error =
            anyhow::Error::from(ClientError::NoReplica(cairn_core::id::ChunkId(7))).context("reading /a");
        assert_eq!(exit_of(&error), Exit::Data);
        let error = usage("no such configuration").context("starting");
        assert_eq!(exit_of(&error), Exit::Usage);
        assert_eq!(exit_of(&anyhow::anyhow!("anything else")), Exit::Failed);
    }
}
