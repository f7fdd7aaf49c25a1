//! Exit codes, and the mapping from errors to them. See `docs/reference/exit-codes.md`.

use std::fmt;
use std::process::ExitCode;

use cairn_core::error::{ClientError, MasterError, Reason};
use rustix::process::Signal;
use signal_hook::low_level::emulate_default_handler;

use crate::text::escaped_lines;

/// The exit code of a failed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// General failure, or a check found a problem.
    Failed = 1,
    /// Invalid usage, configuration, directory, port, path or name.
    Usage = 2,
    /// Refused in the current state: already exists, not empty, permission denied, or quota exceeded.
    Refused = 3,
    /// The cluster is unreachable, or cannot write safely now. The outcome of a change may be unknown.
    Unavailable = 4,
    /// Stored data is unreadable.
    Data = 5,
    /// Ended by SIGHUP (128 plus the signal number, as in a shell).
    HungUp = 129,
    /// Ended by SIGINT.
    Interrupted = 130,
    /// Ended by SIGTERM.
    Terminated = 143,
}

impl Exit {
    /// Builds an error with this exit code. `message` should say what failed and what to do.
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

    /// Exits immediately. After a signal, the process dies of that signal, so that a calling shell aborts its
    /// script too.
    pub fn now(self) -> ! {
        if let Some(signal) = self.signal()
            // PID 1 of a container ignores signals for which it has no handler.
            && std::process::id() != 1
        {
            cairn_node::console::flush_before_exit();
            // This fails only for an unknown signal. The exit code below then conveys it.
            let _ = emulate_default_handler(signal.as_raw());
        }
        std::process::exit(self as i32)
    }
}

/// The output pipe of a command that only prints was closed. The command ends silently.
#[derive(Clone, Copy, Debug)]
pub struct OutputClosed;

impl fmt::Display for OutputClosed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("standard output was closed by its reader")
    }
}

impl std::error::Error for OutputClosed {}

/// An error with its exit code.
#[derive(Debug)]
struct Failure {
    exit: Exit,
    message: String,
}

/// Builds a usage error (exit code 2).
pub fn usage(message: impl fmt::Display) -> anyhow::Error {
    Exit::Usage.because(message)
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

/// The target already exists, and an option would allow replacing it.
#[derive(Debug)]
pub struct Exists {
    /// The existing path.
    pub path: String,
    /// Tells the user how to replace it.
    pub hint: &'static str,
}

impl fmt::Display for Exists {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: already exists ({})", self.path, self.hint)
    }
}

impl std::error::Error for Exists {}

/// The exit code of a client error.
pub fn exit_of_client_error(error: &ClientError) -> Exit {
    match error {
        _ if matches!(
            error.reason(),
            Some(
                Reason::QuotaExceeded
                    | Reason::CursorExpired
                    | Reason::StandbyDiverged
                    | Reason::MirrorFenced
                    | Reason::StandbyIncomplete
            )
        ) =>
        {
            Exit::Refused
        }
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
            // `ChunkNotOpen`, `Protocol`, and errors from newer masters.
            _ => Exit::Failed,
        },
        ClientError::LengthDiffers { .. } => Exit::Refused,
        ClientError::Unreadable { .. } | ClientError::NoReplica(_) => Exit::Data,
        ClientError::Timeout(_) | ClientError::WriteRefused(_) => Exit::Unavailable,
        // For example, a handle that is closed.
        _ => Exit::Failed,
    }
}

/// Converts a client error, adding a hint about `-f` if the target exists and `force` is not set.
pub fn with_force_hint(force: bool, error: ClientError) -> anyhow::Error {
    match error {
        ClientError::Master(MasterError::AlreadyExists(path)) if !force => {
            Exists { path, hint: "use -f to replace a file" }.into()
        }
        other => other.into(),
    }
}

/// Prints a program's error, if any, to stderr, and returns its exit code.
pub fn finish(program: &str, result: anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    if error.is::<OutputClosed>() {
        return ExitCode::SUCCESS;
    }
    // If stderr is unwritable, the exit code still reports the failure.
    cairn_node::console::print_error(format!("{program}: {}\n", escaped_lines(&format!("{error:#}"))));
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
            return exit_of_client_error(client);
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
