//! Calls that involve more than one name: opening a file by a cached path, and exchanging two names.

use cairn_core::mount::ROOT;

use super::{Call, CallResult, Hosts, Node, Tag, to_call_result};

impl Hosts {
    /// Looks up a name through the whole chain of names by which the host last reached its directory.
    pub(super) async fn follow_route(&mut self, host: usize) -> Result<(), String> {
        let (directory, name) = self.random_entry(host);
        let mut route = self.hosts[host].mount.route(directory.number);
        route.names.push((name.into(), 0));
        let known = |name: &str| self.names.into_iter().find(|known| *known == name);
        let names: Option<Vec<&str>> = route.names.iter().map(|(name, _)| known(name)).collect();
        let Some(names) = names.filter(|_| route.start == ROOT) else { return Ok(()) };
        let lookup = self.hosts[host].mount.follow(&route).await;
        self.record_call(
            host,
            Call::Resolve(names),
            to_call_result(&lookup, |status| CallResult::Found(Tag::of(status))),
        )
    }

    /// Exchanges a name, whose file has no buffered writes, with another one.
    pub(super) async fn exchange(
        &mut self,
        host: usize,
        directory: Node,
        name: &'static str,
        other_directory: Node,
        other_name: &'static str,
    ) -> Result<(), String> {
        let outcome =
            self.hosts[host].mount.exchange(directory.entry(name), other_directory.entry(other_name)).await;
        let call = Call::Exchange((directory.tag, name), (other_directory.tag, other_name));
        self.record_call(host, call, to_call_result(&outcome, |()| CallResult::Done))
    }
}
