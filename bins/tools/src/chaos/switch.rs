//! A kernel-level test network. Each party has its own network namespace, connected by a veth pair to a
//! central namespace, the switch, in which the proxies run. No packets are forwarded: a party reaches another
//! only through that party's proxy.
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

use super::namespaces::{run, tool, verdict};
use super::participant::Participant;
use super::sockets::Sockets;

/// The name of the central namespace.
const SWITCH: &str = "switch";
/// The name of the veth device in a party's namespace.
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
    names: PathBuf,
    parties: Vec<Participant>,
    sockets: Sockets,
}

/// Returns the address of a party's process.
pub(super) fn home(party: Participant) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, number(party), 2)
}

/// Returns the address that represents a party in the switch.
pub(super) fn stand_in(party: Participant) -> Ipv4Addr {
    Ipv4Addr::new(198, 19, 0, number(party))
}

/// Returns the address of the switch's end of a party's veth pair.
fn gateway(party: Participant) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, number(party), 1)
}

fn number(party: Participant) -> u8 {
    match party {
        Participant::Users => 1,
        // There are few enough masters and chunkservers for these ranges not to overlap.
        Participant::Master(index) => 2 + index as u8,
        Participant::Server(index) => 100 + index as u8,
    }
}

/// Returns the MAC address of one end of a party's veth pair.
fn hardware(party: Participant, end: u8) -> String {
    format!("02:00:00:00:{:02x}:{end:02x}", number(party))
}

impl Switch {
    /// Builds the network for `parties`. The users stay in this process's namespace, which must be private to
    /// this run. `names` is an empty directory on a file system that can be unmounted together with its
    /// submounts.
    pub(super) async fn build(names: &Path, parties: Vec<Participant>) -> Result<Switch> {
        let daemons =
            parties.iter().filter(|party| **party != Participant::Users).map(Participant::to_string);
        for name in daemons.chain([SWITCH.into()]) {
            File::create(names.join(&name))?;
            let mut namespace = command("unshare", names);
            namespace.arg(format!("--net=./{name}")).args(["ip", "link", "set", "lo", "up"]);
            run(namespace).await?;
        }
        let mut middle: Vec<String> =
            parties.iter().flat_map(|party| middle(*party)).chain(rules()).collect();
        middle.push(format!("rule add pref {PRIORITY_FOREIGN} from {HOME_SUBNET} blackhole"));
        batch(names, [(Some(SWITCH.into()), middle)].into()).await?;
        batch(names, parties.iter().map(|party| (namespace_of(*party), end(*party))).collect()).await?;
        let sockets = Sockets::within(&names.join(SWITCH))?;
        Ok(Switch { names: names.to_owned(), parties, sockets })
    }

    /// Returns the factory for sockets in the switch's namespace, which the proxies use.
    pub(super) fn sockets(&self) -> &Sockets {
        &self.sockets
    }

    /// Returns a command prefix that runs a program in the namespace of `party`. It execs, so the pid is the
    /// program's.
    pub(super) fn entrance(&self, party: Participant) -> Result<Vec<String>> {
        let path = self.names.join(party.to_string());
        let path = path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))?;
        Ok(vec!["nsenter".into(), format!("--net={path}"), "--".into()])
    }

    /// Returns the party whose home address this is.
    pub(super) fn party_at(&self, address: IpAddr) -> Option<Participant> {
        self.parties.iter().copied().find(|party| IpAddr::V4(home(*party)) == address)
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
                let mut rule = |at, source, target| {
                    let line =
                        format!("rule {verb} pref {PRIORITY_DROP} from {source} to {target} blackhole");
                    lines.entry(at).or_default().push(line);
                };
                rule(Some(SWITCH.into()), home(*from), stand_in(*to));
                rule(namespace_of(*to), stand_in(*from), home(*to));
            }
        }
        batch(&self.names, lines).await
    }
}

/// Returns the name of a party's namespace, or `None` for the users, which share this process's.
fn namespace_of(party: Participant) -> Option<String> {
    (party != Participant::Users).then(|| party.to_string())
}

/// Returns the `ip` commands for the switch's end of a party's link. Neighbour entries are static, because
/// drop rules would also drop ARP requests and so affect other parties.
fn middle(party: Participant) -> Vec<String> {
    let (near, far) = (hardware(party, 1), hardware(party, 2));
    let namespace =
        namespace_of(party).map_or_else(|| std::process::id().to_string(), |name| format!("./{name}"));
    vec![
        format!(
            "link add name to-{party} address {near} type veth peer name {WIRE} address {far} netns {namespace}"
        ),
        format!("address add {}/30 dev to-{party}", gateway(party)),
        format!("address add {}/32 dev lo", stand_in(party)),
        format!("link set dev to-{party} up"),
        format!("neighbour add {} lladdr {far} dev to-{party} nud permanent", home(party)),
    ]
}

/// Returns the `ip` commands for the party's end of its link.
fn end(party: Participant) -> Vec<String> {
    let mut lines = vec![
        "link set dev lo up".into(),
        format!("address add {}/30 dev {WIRE}", home(party)),
        format!("link set dev {WIRE} up"),
        format!("neighbour add {} lladdr {} dev {WIRE} nud permanent", gateway(party), hardware(party, 1)),
        format!("route add default via {}", gateway(party)),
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
async fn batch(names: &Path, batches: Batches) -> Result<()> {
    let mut running: Vec<Child> = Vec::new();
    for (at, lines) in batches {
        let mut ip = match at {
            Some(name) => {
                let mut enter = command("nsenter", names);
                enter.arg(format!("--net=./{name}")).arg("ip");
                enter
            }
            None => command("ip", names),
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
        verdict("ip", &child.wait_with_output().await?)?;
    }
    Ok(())
}

/// Returns a command that runs in `names`. Namespaces are given as relative paths, because the full path may
/// contain spaces.
fn command(name: &str, names: &Path) -> Command {
    let mut command = Command::from(tool(name));
    command.current_dir(names).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpSocket, TcpStream};

    use super::*;
    use crate::chaos::arena::RunDir;
    use crate::chaos::namespaces::tests::in_namespaces;
    use crate::chaos::network::tests::echo;

    /// Longer than TCP's first retransmissions take.
    const SILENCE: Duration = Duration::from_millis(700);
    const MASTER: Participant = Participant::Master(0);
    const USERS: Participant = Participant::Users;

    async fn hears(stream: &mut TcpStream, byte: u8) -> bool {
        tokio::time::timeout(SILENCE, stream.read_u8()).await.is_ok_and(|heard| heard.unwrap() == byte)
    }

    async fn talks(stream: &mut TcpStream) -> bool {
        stream.write_u8(1).await.unwrap();
        hears(stream, 1).await
    }

    /// Returns whether a connection attempt gets no response at all.
    async fn is_silent(dial: impl Future<Output = std::io::Result<TcpStream>>) -> bool {
        tokio::time::timeout(SILENCE, dial).await.is_err()
    }

    /// The users' sockets are in this test's own namespace, and the master's sockets in the master's.
    #[tokio::test(flavor = "multi_thread")]
    async fn packets_of_a_cut_get_lost_without_a_word_and_are_sent_again_when_it_heals() {
        if !in_namespaces(
            "chaos::switch::tests::packets_of_a_cut_get_lost_without_a_word_and_are_sent_again_when_it_heals",
        ) {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut arena = RunDir::new(Some(&dir.path().join("a name with blanks")), true).unwrap();
        let names = arena.mount_names().unwrap();
        let parties = vec![USERS, MASTER, Participant::Server(0)];
        let switch = Switch::build(&names, parties).await.unwrap();
        let masters = Sockets::within(&names.join("master")).unwrap();
        let listen = async |socket: std::io::Result<TcpSocket>| {
            let listener = socket.unwrap().listen(8).unwrap();
            let address = listener.local_addr().unwrap();
            tokio::spawn(echo(listener));
            address
        };
        // Set up both legs of a proxied connection from the users to the master.
        let behind = listen(masters.bound(home(MASTER)).await).await;
        let proxy = listen(switch.sockets().bound(stand_in(MASTER)).await).await;
        let dial = async || switch.sockets().bound(stand_in(USERS)).await?.connect(behind).await;
        let mut leg = TcpStream::connect(proxy).await.unwrap();
        let mut other_leg = dial().await.unwrap();
        assert_eq!(leg.local_addr().unwrap().ip(), home(USERS));
        assert_eq!(switch.party_at(leg.local_addr().unwrap().ip()), Some(USERS));
        assert!(talks(&mut leg).await && talks(&mut other_leg).await);

        assert!(is_silent(TcpStream::connect(behind)).await, "the proxy can be bypassed");

        // A partition in either direction stalls both legs, for existing and new connections.
        for cut in [(USERS, MASTER), (MASTER, USERS)] {
            switch.drop_packets(&[cut], &[]).await.unwrap();
            assert!(!talks(&mut leg).await && !talks(&mut other_leg).await, "{cut:?}");
            assert!(is_silent(TcpStream::connect(proxy)).await && is_silent(dial()).await, "{cut:?}");
            switch.drop_packets(&[], &[cut]).await.unwrap();
            assert_eq!((leg.read_u8().await.unwrap(), other_leg.read_u8().await.unwrap()), (1, 1));
        }

        // A one-way partition lets the other direction through, and does not affect third parties.
        let third = switch.sockets().bound(stand_in(Participant::Server(0))).await.unwrap();
        let mut third = third.connect(behind).await.unwrap();
        let listener = masters.bound(home(MASTER)).await.unwrap().listen(8).unwrap();
        let address = listener.local_addr().unwrap();
        let far = switch.sockets().bound(stand_in(USERS)).await.unwrap().connect(address);
        let (far, near) = tokio::join!(far, listener.accept());
        let (mut far, mut near) = (far.unwrap(), near.unwrap().0);
        switch.drop_packets(&[(USERS, MASTER)], &[]).await.unwrap();
        near.write_u8(5).await.unwrap();
        assert!(hears(&mut far, 5).await);
        far.write_u8(6).await.unwrap();
        assert!(!hears(&mut near, 6).await);
        assert!(talks(&mut third).await);
        switch.drop_packets(&[], &[(USERS, MASTER)]).await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), 6);

        // Deleting a rule that does not exist reports the error from `ip`.
        let refused = switch.drop_packets(&[], &[(USERS, MASTER)]).await.unwrap_err().to_string();
        assert!(refused.starts_with("ip: RTNETLINK answers: No such file"), "{refused}");
    }
}
