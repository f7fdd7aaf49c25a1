//! Reads from `/proc` what a FUSE request does not say about the calling thread: its groups and pending
//! signals.

/// Signals whose default action does not terminate the process.
const HARMLESS: [i32; 8] = [
    libc::SIGCHLD,
    libc::SIGCONT,
    libc::SIGURG,
    libc::SIGWINCH,
    libc::SIGSTOP,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
];

/// Returns `None` if the thread is not visible from this process.
fn status(thread: u32) -> Option<String> {
    // A program's name need not be valid UTF-8.
    Some(String::from_utf8_lossy(&std::fs::read(format!("/proc/{thread}/status")).ok()?).into_owned())
}

fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

/// Returns a thread's supplementary groups.
pub(crate) fn groups(thread: u32) -> Option<Vec<u32>> {
    field(&status(thread)?, "Groups")?.split_whitespace().map(|group| group.parse().ok()).collect()
}

/// Returns whether a thread has a fatal signal pending.
pub(crate) fn is_dying(thread: u32) -> bool {
    status(thread).is_some_and(|status| has_deadly_signal(&status))
}

fn has_deadly_signal(status: &str) -> bool {
    let set = |name| field(status, name).and_then(|bits| u128::from_str_radix(bits, 16).ok()).unwrap_or(0);
    let harmless = HARMLESS.iter().fold(0, |all, signal| all | 1 << (signal - 1));
    (set("SigPnd") | set("ShdPnd")) & !(set("SigBlk") | set("SigIgn") | set("SigCgt") | harmless) != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unhandled_terminating_signals_are_fatal() {
        let is_deadly = |pending: i32, handled: i32| {
            let (pending, handled) = (1_u64 << (pending - 1), 1_u64 << (handled - 1));
            has_deadly_signal(&format!("SigPnd:\t0\nShdPnd:\t{pending:016x}\nSigCgt:\t{handled:016x}\n"))
        };
        assert!(is_deadly(libc::SIGKILL, libc::SIGALRM) && is_deadly(libc::SIGQUIT, libc::SIGALRM));
        assert!(!is_deadly(libc::SIGALRM, libc::SIGALRM) && !is_deadly(libc::SIGTSTP, libc::SIGALRM));
        assert!(!is_dying(std::process::id()) && !is_dying(0));
    }
}
