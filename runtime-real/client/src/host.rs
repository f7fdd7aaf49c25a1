//! Works out which chunkservers share the client's host, and tells the state machine.
//!
//! A chunkserver may advertise any name of its host. Each name in the master's replies is therefore resolved
//! once, in the background. Until then, the chunkserver counts as remote.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::mpsc;

use cairn_core_client::{Client, ClientRequest, ClientResult, Host};
use cairn_core_types::id::Address;
use cairn_core_types::machine::{Effect, Input};
use cairn_core_types::message::{MasterReply, Message, SmallFiles};
use cairn_core_types::time::Time;
use cairn_node::environment::Node;
use cairn_node::mailbox::Mailbox;
use cairn_node::step_observer::StepObserver;

/// The most interface addresses that are used. They are sent with every request for a local replica.
const MAX_ADDRESSES: usize = 64;

/// The settings of a [`ClusterBuilder`](super::ClusterBuilder) that concern its host.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostOptions {
    pub(crate) name: Option<String>,
    pub(crate) has_local_writes: bool,
}

impl HostOptions {
    /// Returns the configured host without brackets, or `None` if it is to be detected.
    fn configured(&self) -> Option<String> {
        let name = self.name.clone().or_else(|| std::env::var("CAIRN_HOST").ok())?;
        let name = name.trim().trim_start_matches('[').trim_end_matches(']');
        (!name.is_empty()).then(|| name.to_owned())
    }

    /// Returns what is wrong with the configured host, if anything.
    pub(crate) fn error(&self) -> Option<String> {
        let name = self.configured().filter(|name| name.parse::<IpAddr>().is_err())?;
        cairn_settings::check_address(&format!("{name}:1"), false).err().map(|_| {
            format!(
                "the client's host (CAIRN_HOST) is {name:?}: use a host name or an IP address, without a port"
            )
        })
    }

    /// Gives `client` the names that are known without a lookup, and makes `node` add the others later.
    pub(crate) fn install(&self, client: &mut Client, node: &mut Node<Client>) {
        let configured = self.configured();
        let names = configured.clone().map_or_else(detected_names, |name| vec![name]);
        let host = Host { names, has_local_writes: self.has_local_writes };
        client.set_host(host.clone());
        let (queue, names) = mpsc::channel();
        let addresses = host.names.iter().filter_map(|name| name.parse().ok()).collect();
        let resolver = Resolver { host, addresses, names, mailbox: node.mailbox.clone() };
        let mut watcher = NameWatcher { seen: HashSet::new(), queue, idle: Some(resolver) };
        if let Some(name) = configured.filter(|name| !is_canonical_ip(name)) {
            watcher.resolve(Lookup::Own(name));
        }
        node.add_observer(watcher);
    }
}

/// Returns the host name and the addresses of the network interfaces.
fn detected_names() -> Vec<String> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?;
        // No chunkserver can advertise a link-local address, and every container on the host adds one.
        let v6 = address.as_sockaddr_in6().map(|v6| v6.ip()).filter(|ip| !ip.is_unicast_link_local());
        address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip())).or(v6.map(IpAddr::from))
    });
    // A sandbox may forbid listing the interfaces.
    let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)];
    let others = addresses.filter(|ip| !loopback.contains(ip)).take(MAX_ADDRESSES);
    let host_name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    loopback.into_iter().chain(others).map(|ip| ip.to_string()).chain(host_name).collect()
}

/// Whether `name` is an IP address in the spelling that [`Host::names`] uses, so that it needs no lookup.
fn is_canonical_ip(name: &str) -> bool {
    name.parse::<IpAddr>().is_ok_and(|ip| ip.to_string() == name)
}

enum Lookup {
    /// The configured host, all of whose addresses are local.
    Own(String),
    /// A chunkserver's host, which is local if one of its addresses is.
    Advertised(String),
}

/// Passes each new host name in the master's replies to the resolver.
struct NameWatcher {
    seen: HashSet<String>,
    queue: mpsc::Sender<Lookup>,
    /// The resolver, until the first name starts it.
    idle: Option<Resolver>,
}

impl NameWatcher {
    fn watch<'a>(&mut self, addresses: impl Iterator<Item = &'a Address>) {
        for name in addresses.map(Address::host) {
            if !self.seen.contains(name) {
                self.seen.insert(name.to_owned());
                if !is_canonical_ip(name) {
                    self.resolve(Lookup::Advertised(name.to_owned()));
                }
            }
        }
    }

    fn resolve(&mut self, lookup: Lookup) {
        // A runtime waits for its blocking tasks when it ends, so a slow name server would delay the exit.
        if let Some(resolver) = self.idle.take()
            && let Err(error) =
                std::thread::Builder::new().name("cairn-resolver".into()).spawn(|| resolver.run())
        {
            tracing::warn!("cannot resolve the names of chunkservers, so reads may not be local: {error}");
        }
        let _ = self.queue.send(lookup);
    }
}

impl StepObserver<Client> for NameWatcher {
    fn on_input(&mut self, _: Time, input: &Input<ClientRequest>) {
        let Input::Message { message: Message::MasterReply { result: Ok(reply), .. }, .. } = input else {
            return;
        };
        match reply {
            MasterReply::Located(plan) | MasterReply::SmallFiles(SmallFiles { plan, .. }) => {
                self.watch(
                    plan.extents.iter().flat_map(|extent| &extent.replicas).map(|replica| &replica.address),
                );
            }
            MasterReply::Grant(grant) | MasterReply::Tail { grant, .. } => self.watch(grant.addresses.iter()),
            MasterReply::LocatedEntries(page) => {
                self.watch(page.servers.iter().map(|server| &server.address))
            }
            _ => {}
        }
    }

    fn on_effects(&mut self, _: &[Effect<ClientResult>]) {}
}

/// Runs on its own thread, until the client ends.
struct Resolver {
    host: Host,
    addresses: Vec<IpAddr>,
    names: mpsc::Receiver<Lookup>,
    mailbox: Mailbox<Client>,
}

impl Resolver {
    fn run(mut self) {
        while let Ok(lookup) = self.names.recv() {
            let known = self.host.names.len();
            match lookup {
                Lookup::Own(name) => {
                    self.addresses = addresses_of(&name);
                    self.host.names.extend(self.addresses.iter().map(IpAddr::to_string));
                }
                Lookup::Advertised(name) if self.host.names.contains(&name) => {}
                Lookup::Advertised(name) => {
                    if addresses_of(&name).iter().any(|ip| self.addresses.contains(ip)) {
                        self.host.names.push(name);
                    }
                }
            }
            if self.host.names.len() > known {
                drop(self.mailbox.call(ClientRequest::SetHost(self.host.clone())));
            }
        }
    }
}

fn addresses_of(name: &str) -> Vec<IpAddr> {
    cairn_node::socket::look_up((name, 0)).into_iter().flatten().map(|address| address.ip()).collect()
}
