//! A kernel-level test network. Each participant has its own network namespace, connected by a veth pair to a
//! central namespace, the switch, in which the proxies run. No packets are forwarded: a participant reaches
//! another only through that participant's proxy.
//!
//! ```text
//!   home of A                      switch                       home of B
//!   198.18.a.2 ─── to-A 198.18.a.1      198.18.b.1 to-B ─── 198.18.b.2
//!                        stand-ins 198.19.0.a, 198.19.0.b
//! ```
//!
//! B's proxy listens on B's stand-in address. On behalf of A, it connects from A's stand-in to B's home
//! address. The packets from A to B are therefore exactly those from A's home to B's stand-in, and those from
//! A's stand-in to B's home. A partition is a routing rule that silently drops them where they *arrive*; a
//! rule on the sending side would return an error to the sender.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use super::participant::Participant;
use super::programs::{check_output, run, tool};
use super::sockets::Sockets;

/// The name of the central namespace.
const SWITCH: &str = "switch";
/// The name of the veth device in a participant's namespace.
const WIRE: &str = "wire";
/// Drop rules must precede the rule for local delivery.
const PRIORITY_DROP: u32 = 50;
const PRIORITY_LOCAL: u32 = 100;
/// Drops packets that are not addressed to the switch, even if IP forwarding is enabled on this machine.
const PRIORITY_FOREIGN: u32 = 101;
/// The subnet of all home addresses.
const HOME_SUBNET: &str = "198.18.0.0/16";

/// The network. Once their names are unmounted, its namespaces disappear with their last processes.
#[derive(Debug)]
pub(super) struct Switch {
    /// The directory in which the namespaces are bind-mounted.
    namespaces_dir: PathBuf,
    participants: Vec<Participant>,
    sockets: Sockets,
}

/// Returns the address of a participant's process.
pub(super) fn host_address(participant: Participant) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, number(participant), 2)
}

/// Returns the address that represents a participant in the switch.
pub(super) fn proxy_address(participant: Participant) -> Ipv4Addr {
    Ipv4Addr::new(198, 19, 0, number(participant))
}

/// Returns the address of the switch's end of a participant's veth pair.
fn gateway(participant: Participant) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, number(participant), 1)
}

fn number(participant: Participant) -> u8 {
    match participant {
        Participant::Users => 1,
        // There are few enough masters and chunkservers for these ranges not to overlap.
        Participant::Master(index) => 2 + index as u8,
        Participant::Server(index) => 100 + index as u8,
    }
}

/// Returns the MAC address of one end of a participant's veth pair.
fn mac_address(participant: Participant, end: u8) -> String {
    format!("02:00:00:00:{:02x}:{end:02x}", number(participant))
}

impl Switch {
    /// Builds the network for `participants`. The users stay in this process's namespace, which must be
    /// private to this run. `namespaces_dir` is an empty directory on a file system that can be unmounted
    /// together with its submounts.
    pub(super) async fn build(namespaces_dir: &Path, participants: Vec<Participant>) -> Result<Switch> {
        let daemons = participants
            .iter()
            .filter(|participant| **participant != Participant::Users)
            .map(Participant::to_string);
        for name in daemons.chain([SWITCH.into()]) {
            File::create(namespaces_dir.join(&name))?;
            let mut namespace = command("unshare", namespaces_dir);
            namespace.arg(format!("--net=./{name}")).args(["ip", "link", "set", "lo", "up"]);
            run(namespace).await?;
        }
        let mut commands: Vec<String> = participants
            .iter()
            .flat_map(|participant| switch_end_commands(*participant))
            .chain(rules())
            .collect();
        commands.push(format!("rule add pref {PRIORITY_FOREIGN} from {HOME_SUBNET} blackhole"));
        batch(namespaces_dir, [(Some(SWITCH.into()), commands)].into()).await?;
        batch(
            namespaces_dir,
            participants
                .iter()
                .map(|participant| (namespace_of(*participant), host_end_commands(*participant)))
                .collect(),
        )
        .await?;
        let sockets = Sockets::within(&namespaces_dir.join(SWITCH))?;
        Ok(Switch { namespaces_dir: namespaces_dir.to_owned(), participants, sockets })
    }

    /// Returns the factory for sockets in the switch's namespace, which the proxies use.
    pub(super) fn sockets(&self) -> &Sockets {
        &self.sockets
    }

    /// Returns a command prefix that runs a program in the namespace of `participant`. It execs, so the pid
    /// is the program's.
    pub(super) fn launcher(&self, participant: Participant) -> Result<Vec<String>> {
        let path = self.namespaces_dir.join(participant.to_string());
        let path = path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))?;
        Ok(vec!["nsenter".into(), format!("--net={path}"), "--".into()])
    }

    /// Returns the participant whose home address this is.
    pub(super) fn participant_at(&self, address: IpAddr) -> Option<Participant> {
        self.participants
            .iter()
            .copied()
            .find(|participant| IpAddr::V4(host_address(*participant)) == address)
    }

    /// Starts dropping the packets of the (from, to) pairs in `begin`, and stops dropping those in `end`.
    pub(super) async fn drop_packets(
        &self,
        begin: &[(Participant, Participant)],
        end: &[(Participant, Participant)],
    ) -> Result<()> {
        let mut lines = Batches::new();
        for (verb, pairs) in [("add", begin), ("delete", end)] {
            for (from, to) in pairs {
                let mut rule = |namespace, source, target| {
                    let line =
                        format!("rule {verb} pref {PRIORITY_DROP} from {source} to {target} blackhole");
                    lines.entry(namespace).or_default().push(line);
                };
                rule(Some(SWITCH.into()), host_address(*from), proxy_address(*to));
                rule(namespace_of(*to), proxy_address(*from), host_address(*to));
            }
        }
        batch(&self.namespaces_dir, lines).await
    }
}

/// Returns the name of a participant's namespace, or `None` for the users, which share this process's.
fn namespace_of(participant: Participant) -> Option<String> {
    (participant != Participant::Users).then(|| participant.to_string())
}

/// Returns the `ip` commands for the switch's end of a participant's link. Neighbour entries are static,
/// because drop rules would also drop ARP requests and so affect other participants.
fn switch_end_commands(participant: Participant) -> Vec<String> {
    let switch_mac = mac_address(participant, 1);
    let host_mac = mac_address(participant, 2);
    let namespace =
        namespace_of(participant).map_or_else(|| std::process::id().to_string(), |name| format!("./{name}"));
    vec![
        format!(
            "link add name to-{participant} address {switch_mac} type veth peer name {WIRE} address {host_mac} netns {namespace}"
        ),
        format!("address add {}/30 dev to-{participant}", gateway(participant)),
        format!("address add {}/32 dev lo", proxy_address(participant)),
        format!("link set dev to-{participant} up"),
        format!(
            "neighbour add {} lladdr {host_mac} dev to-{participant} nud permanent",
            host_address(participant)
        ),
    ]
}

/// Returns the `ip` commands for the participant's end of its link.
fn host_end_commands(participant: Participant) -> Vec<String> {
    let mut lines = vec![
        "link set dev lo up".into(),
        format!("address add {}/30 dev {WIRE}", host_address(participant)),
        format!("link set dev {WIRE} up"),
        format!(
            "neighbour add {} lladdr {} dev {WIRE} nud permanent",
            gateway(participant),
            mac_address(participant, 1)
        ),
        format!("route add default via {}", gateway(participant)),
    ];
    lines.extend(rules());
    lines
}

/// Moves the kernel's rule for local delivery down, so that drop rules can precede it.
fn rules() -> [String; 2] {
    [format!("rule add pref {PRIORITY_LOCAL} lookup local"), "rule delete pref 0 lookup local".into()]
}

/// `ip` commands by namespace; `None` is this process's namespace.
type Batches = BTreeMap<Option<String>, Vec<String>>;

/// Runs the batches concurrently.
async fn batch(namespaces_dir: &Path, batches: Batches) -> Result<()> {
    let mut running: Vec<Child> = Vec::new();
    for (namespace, lines) in batches {
        let mut ip = match namespace {
            Some(name) => {
                let mut enter = command("nsenter", namespaces_dir);
                enter.arg(format!("--net=./{name}")).arg("ip");
                enter
            }
            None => command("ip", namespaces_dir),
        };
        ip.args(["-batch", "-"]).stdin(Stdio::piped());
        let mut child = ip.spawn().context("starting ip")?;
        if let Some(mut stdin) = child.stdin.take() {
            // If `ip` exited early, its error is reported below.
            let _ = stdin.write_all(format!("{}\n", lines.join("\n")).as_bytes()).await;
        }
        running.push(child);
    }
    for child in running {
        check_output("ip", &child.wait_with_output().await?)?;
    }
    Ok(())
}

/// Returns a command that runs in `namespaces_dir`. Namespaces are given as relative paths, because the full
/// path may contain spaces.
fn command(name: &str, namespaces_dir: &Path) -> Command {
    let mut command = Command::from(tool(name));
    command.current_dir(namespaces_dir).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpSocket, TcpStream};

    use super::*;
    use crate::chaos::namespaces::tests::in_namespaces;
    use crate::chaos::network::tests::echo;
    use crate::chaos::run_dir::RunDir;

    /// Longer than TCP's first retransmissions take.
    const SILENCE: Duration = Duration::from_millis(700);
    const MASTER: Participant = Participant::Master(0);
    const USERS: Participant = Participant::Users;

    async fn receives(stream: &mut TcpStream, byte: u8) -> bool {
        tokio::time::timeout(SILENCE, stream.read_u8()).await.is_ok_and(|received| received.unwrap() == byte)
    }

    async fn echoes(stream: &mut TcpStream) -> bool {
        stream.write_u8(1).await.unwrap();
        receives(stream, 1).await
    }

    /// Returns whether a connection attempt gets no response at all.
    async fn is_silent(dial: impl Future<Output = std::io::Result<TcpStream>>) -> bool {
        tokio::time::timeout(SILENCE, dial).await.is_err()
    }

    /// The users' sockets are in this test's own namespace, and the master's sockets in the master's.
    #[tokio::test(flavor = "multi_thread")]
    async fn partition_drops_packets_silently_until_it_heals() {
        if !in_namespaces("chaos::switch::tests::partition_drops_packets_silently_until_it_heals") {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut run_dir = RunDir::new(Some(&dir.path().join("a name with blanks")), true).unwrap();
        let namespaces_dir = run_dir.mount_namespaces_dir().unwrap();
        let participants = vec![USERS, MASTER, Participant::Server(0)];
        let switch = Switch::build(&namespaces_dir, participants).await.unwrap();
        let master_sockets = Sockets::within(&namespaces_dir.join("master")).unwrap();
        let listen = async |socket: std::io::Result<TcpSocket>| {
            let listener = socket.unwrap().listen(8).unwrap();
            let address = listener.local_addr().unwrap();
            tokio::spawn(echo(listener));
            address
        };
        // Set up both legs of a proxied connection from the users to the master.
        let master_address = listen(master_sockets.bound(host_address(MASTER)).await).await;
        let proxy = listen(switch.sockets().bound(proxy_address(MASTER)).await).await;
        let dial = async || switch.sockets().bound(proxy_address(USERS)).await?.connect(master_address).await;
        let mut client_leg = TcpStream::connect(proxy).await.unwrap();
        let mut server_leg = dial().await.unwrap();
        assert_eq!(client_leg.local_addr().unwrap().ip(), host_address(USERS));
        assert_eq!(switch.participant_at(client_leg.local_addr().unwrap().ip()), Some(USERS));
        assert!(echoes(&mut client_leg).await && echoes(&mut server_leg).await);

        assert!(is_silent(TcpStream::connect(master_address)).await, "the proxy can be bypassed");

        // A partition in either direction stalls both legs, for existing and new connections.
        for cut in [(USERS, MASTER), (MASTER, USERS)] {
            switch.drop_packets(&[cut], &[]).await.unwrap();
            assert!(!echoes(&mut client_leg).await && !echoes(&mut server_leg).await, "{cut:?}");
            assert!(is_silent(TcpStream::connect(proxy)).await && is_silent(dial()).await, "{cut:?}");
            switch.drop_packets(&[], &[cut]).await.unwrap();
            assert_eq!((client_leg.read_u8().await.unwrap(), server_leg.read_u8().await.unwrap()), (1, 1));
        }

        // A one-way partition lets the other direction through, and does not affect third participants.
        let third = switch.sockets().bound(proxy_address(Participant::Server(0))).await.unwrap();
        let mut third = third.connect(master_address).await.unwrap();
        let listener = master_sockets.bound(host_address(MASTER)).await.unwrap().listen(8).unwrap();
        let address = listener.local_addr().unwrap();
        let far = switch.sockets().bound(proxy_address(USERS)).await.unwrap().connect(address);
        let (far, near) = tokio::join!(far, listener.accept());
        let mut far = far.unwrap();
        let mut near = near.unwrap().0;
        switch.drop_packets(&[(USERS, MASTER)], &[]).await.unwrap();
        near.write_u8(5).await.unwrap();
        assert!(receives(&mut far, 5).await);
        far.write_u8(6).await.unwrap();
        assert!(!receives(&mut near, 6).await);
        assert!(echoes(&mut third).await);
        switch.drop_packets(&[], &[(USERS, MASTER)]).await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), 6);

        // Deleting a rule that does not exist reports the error from `ip`.
        let refused = switch.drop_packets(&[], &[(USERS, MASTER)]).await.unwrap_err().to_string();
        assert!(refused.starts_with("ip: RTNETLINK answers: No such file"), "{refused}");
    }
}
