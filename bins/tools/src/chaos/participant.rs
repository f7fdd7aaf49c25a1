//! The participants of a chaos run, and a lookup of the process that owns a connection.

use std::fmt;
use std::net::SocketAddr;

/// A daemon, or all users together, which run in the `cairn chaos` process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Participant {
    Users,
    /// Master number `.0 + 1`.
    Master(usize),
    /// Chunkserver number `.0 + 1`.
    Server(usize),
}

impl fmt::Display for Participant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Participant::Users => f.write_str("users"),
            Participant::Master(0) => f.write_str("master"),
            Participant::Master(index) => write!(f, "master{}", index + 1),
            Participant::Server(index) => write!(f, "cs{}", index + 1),
        }
    }
}

/// Finds which of `processes` owns the socket from `local` to `remote`. It uses the kernel's tables, because
/// on loopback the addresses do not identify a participant.
pub(super) fn owner(
    local: SocketAddr,
    remote: SocketAddr,
    processes: &[(Participant, u32)],
) -> Option<Participant> {
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let socket = format!("socket:[{}]", inode(&table, local, remote)?);
    let holds = |pid: u32| {
        std::fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten()
            .flatten()
            .any(|fd| std::fs::read_link(fd.path()).is_ok_and(|link| link.as_os_str() == socket.as_str()))
    };
    processes.iter().find(|(_, pid)| holds(*pid)).map(|(participant, _)| *participant)
}

/// Finds the inode of a socket in the text of `/proc/net/tcp` (see proc(5) for the columns).
fn inode(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let local = hex(local)?;
    let remote = hex(remote)?;
    table.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        (fields.next()? == local && fields.next()? == remote).then_some(())?;
        fields.nth(6)?.parse().ok()
    })
}

/// Formats an address as the kernel does: the IP address in native byte order, then the port.
fn hex(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_finds_the_process_of_a_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let local = client.local_addr().unwrap();
        let remote = client.peer_addr().unwrap();
        let processes = [(Participant::Master(0), u32::MAX), (Participant::Users, std::process::id())];
        assert_eq!(owner(local, remote, &processes), Some(Participant::Users));
        assert_eq!(owner(local, local, &processes), None);
        assert_eq!(owner(local, remote, &processes[..1]), None);
    }
}
