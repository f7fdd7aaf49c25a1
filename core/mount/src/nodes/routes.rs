//! The cached names by which the kernel may have reached an inode.
//!
//! The kernel resolves a path from its cache and tells the mount only the inode. For close-to-open
//! consistency the mount checks, in one request, that the whole chain of cached names still leads there. If
//! not, the kernel has to resolve the path again.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Nodes;
use super::dentries::{Dentry, DentryKey};
use cairn_core_types::time::{Span, Time};

/// The time between the kernel's use of a cached name and the arrival of the request that results from it.
const WALK_TIME: Span = Span::from_ms(1_000);
/// The most routes that are tried for one missing name. Each costs a request.
const MAX_FORMER_ROUTES: u8 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KernelDentry {
    StillCached,
    Dropped,
}

/// A name that another client has removed, but through which a path walk may still arrive.
#[derive(Clone, Debug)]
pub(super) struct FormerName {
    pub(super) key: DentryKey,
    pub(super) until: Time,
}

/// A chain of cached names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// Where it starts: the mounted directory, or an inode without a valid cached name.
    pub start: u64,
    /// From the start down, each name with the inode that it refers to.
    pub names: Vec<(Arc<str>, u64)>,
    /// The kernel may have come by other names, so a successful check of these proves nothing.
    pub is_ambiguous: bool,
}

impl Route {
    /// Appends the names to a path that refers to the start.
    pub fn below(&self, mut path: String) -> String {
        for (name, _) in &self.names {
            path.push('/');
            path.push_str(name);
        }
        path
    }
}

impl Nodes {
    /// Sets how long the kernel uses a name without asking again.
    pub fn set_entry_timeout(&mut self, timeout: Span) {
        self.entry_timeout = timeout;
    }

    /// Advances the clock by which cached names expire.
    pub fn set_time(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    /// Returns the names by which the kernel last reached an inode.
    pub fn route(&self, number: u64) -> Route {
        let valid_dentry = |number| self.dentries.of(number).next().filter(|(_, dentry)| !dentry.is_broken);
        let mut route = self.route_by(number, |inode| Some(valid_dentry(inode)?.0));
        let other_link = self.dentries.of(number).nth(1);
        route.is_ambiguous |= other_link.is_some_and(|(_, dentry)| self.now < self.expiry(dentry));
        // A doubt would cause a retry that cannot succeed. No other client changes an overlay's upper layer.
        route.is_ambiguous &= !self.nodes.get(&number).is_some_and(|node| node.is_unnamed_in_overlay);
        route
    }

    /// Records that an overlay has created this file for a program's `O_TMPFILE`.
    pub fn on_unnamed_in_overlay(&mut self, number: u64) {
        self.nodes.entry(number).and_modify(|node| node.is_unnamed_in_overlay = true);
    }

    /// Returns the routes to an inode that the kernel may still be using, if another client has changed one
    /// of their names. At each directory that has both a former and a current name, the kernel may have used
    /// either.
    pub fn former_routes(&self, number: u64) -> Vec<Route> {
        let mut routes = Vec::new();
        // Each bit chooses the name at one such directory.
        for mut choices in 0..MAX_FORMER_ROUTES {
            let route = self.route_by(number, |inode| {
                match (self.former_name(inode), self.dentries.of(inode).next().map(|(key, _)| key)) {
                    (Some(former), Some(current)) if former != current => {
                        let key = if choices & 1 == 0 { former } else { current };
                        choices >>= 1;
                        Some(key)
                    }
                    (former, current) => former.or(current),
                }
            });
            if !route.is_ambiguous {
                break;
            }
            if !routes.contains(&route) {
                routes.push(route);
            }
        }
        routes
    }

    fn route_by<'a>(&self, number: u64, mut name_of: impl FnMut(u64) -> Option<&'a DentryKey>) -> Route {
        let mut start = number;
        let mut names = Vec::new();
        let mut is_ambiguous = false;
        // Outdated names can form a cycle.
        let mut visited = BTreeSet::new();
        while visited.insert(start) {
            is_ambiguous |= self.former_name(start).is_some();
            let Some((parent, name)) = name_of(start) else { break };
            names.push((name.clone(), start));
            start = *parent;
        }
        names.reverse();
        Route { start, names, is_ambiguous }
    }

    /// Records that a cached name no longer refers to `number` in the cluster. Later routes start below it.
    pub fn broken(&mut self, number: u64, directory: u64, name: &str) {
        let key: DentryKey = (directory, name.into());
        if let Some(dentry) = self.dentries.get(&key).filter(|dentry| dentry.number == number) {
            self.dentries.mark_broken(&key);
            self.record_former_name(key, dentry, KernelDentry::StillCached);
        }
    }

    /// Notes that another client has removed a name. With `KernelDentry::StillCached`, the kernel keeps using
    /// it until it expires.
    pub(super) fn record_former_name(&mut self, key: DentryKey, dentry: Dentry, dentry_state: KernelDentry) {
        let expiry = self.expiry(dentry);
        let until =
            if dentry_state == KernelDentry::StillCached { expiry } else { expiry.min(self.now + WALK_TIME) };
        if self.now < until
            && let Some(node) = self.nodes.get_mut(&dentry.number)
        {
            let outlasts = |former: &FormerName| former.key != key && former.until > until;
            if !node.former.as_deref().is_some_and(outlasts) {
                node.former = Some(Box::new(FormerName { key, until }));
            }
        }
    }

    fn former_name(&self, number: u64) -> Option<&DentryKey> {
        let former = self.nodes.get(&number)?.former.as_deref()?;
        (self.now < former.until).then_some(&former.key)
    }

    fn expiry(&self, dentry: Dentry) -> Time {
        dentry.found_at + self.entry_timeout + WALK_TIME
    }

    /// Returns a value that grows whenever the kernel learns a name.
    pub fn version(&self) -> u64 {
        self.dentries.insertions()
    }

    /// Returns whether an entry of a listing that was requested at `version` disagrees with what the kernel
    /// may have learned since. The kernel would then move a directory back to its old name, or detach the
    /// file that has the name now.
    pub fn contradicts(&self, number: u64, entry: (u64, &str), version: u64) -> bool {
        let (directory, name) = entry;
        match self.dentries.get(&(directory, name.into())) {
            Some(dentry) if dentry.number == number => false,
            Some(dentry) if dentry.order > version => true,
            _ => {
                self.nodes.get(&number).is_some_and(|node| node.known.directory)
                    && self.dentries.of(number).next().is_none_or(|(_, dentry)| dentry.order > version)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ROOT, SeenAttributes};
    use super::*;
    use cairn_core_types::message::FileStatus;

    fn known(directory: bool, names: u32) -> SeenAttributes {
        SeenAttributes::of(&FileStatus { directory, names, ..FileStatus::default() }, (0, 0))
    }

    /// `/run/latest/model`, with the inode numbers 2, 3 and 4.
    fn cached_tree() -> Nodes {
        let mut nodes = Nodes::new("/", known(true, 1));
        nodes.found(2, ROOT, "run", known(true, 1));
        nodes.found(3, 2, "latest", known(true, 1));
        nodes.found(4, 3, "model", known(false, 1));
        nodes
    }

    fn summary(route: Route) -> (u64, String, bool) {
        (route.start, route.below(String::new()), route.is_ambiguous)
    }

    fn advance_ms(nodes: &mut Nodes, ms: u64) {
        nodes.set_time(nodes.now + Span::from_ms(ms));
    }

    fn former_paths(nodes: &Nodes, number: u64) -> Vec<String> {
        nodes.former_routes(number).iter().map(|route| route.below(String::new())).collect()
    }

    #[test]
    fn replaced_directory_is_sought_under_both_names_of_its_renamed_parent() {
        let mut nodes = cached_tree();
        nodes.broken(2, ROOT, "run");
        nodes.found(2, ROOT, "aside", known(true, 1));
        nodes.broken(3, 2, "latest");
        assert_eq!(former_paths(&nodes, 3), ["/run/latest", "/aside/latest"]);
    }

    #[test]
    fn route_starts_below_a_broken_name_and_is_ambiguous_until_that_expires() {
        let mut nodes = cached_tree();
        assert_eq!(summary(nodes.route(4)), (ROOT, "/run/latest/model".into(), false));
        assert_eq!(nodes.former_routes(3), []);
        nodes.broken(3, 2, "latest");
        assert_eq!(summary(nodes.route(4)), (3, "/model".into(), true));
        assert_eq!(former_paths(&nodes, 3), ["/run/latest"]);
        advance_ms(&mut nodes, 2_000);
        assert_eq!((summary(nodes.route(4)), nodes.former_routes(3).len()), ((3, "/model".into(), false), 0));
        nodes.found(3, 2, "previous", known(true, 1));
        assert_eq!(summary(nodes.route(4)), (ROOT, "/run/previous/model".into(), false));
    }

    #[test]
    fn walk_in_flight_is_doubted_after_another_thread_has_seen_the_rename() {
        let mut nodes = cached_tree();
        nodes.set_entry_timeout(Span::from_ms(60_000));
        nodes.found(5, 2, "latest", known(true, 1));
        nodes.found(3, 2, "previous", known(true, 1));
        assert_eq!(summary(nodes.route(4)), (ROOT, "/run/previous/model".into(), true));
        assert!(!nodes.route(5).is_ambiguous);
        advance_ms(&mut nodes, 1_000);
        assert!(!nodes.route(4).is_ambiguous);
    }

    #[test]
    fn other_cached_names_of_a_file_make_its_route_ambiguous() {
        for links in [1, 2] {
            let mut nodes = cached_tree();
            nodes.found(4, 2, "other", known(false, links));
            advance_ms(&mut nodes, 1_500);
            assert!(nodes.route(4).is_ambiguous, "{links}");
            advance_ms(&mut nodes, 500);
            assert_eq!(summary(nodes.route(4)), (ROOT, "/run/other".into(), false));
        }
    }

    #[test]
    fn own_renames_and_exchanges_leave_no_doubt() {
        let mut nodes = cached_tree();
        nodes.found(5, 2, "next", known(true, 1));
        nodes.exchanged((2, "next"), (2, "latest"));
        nodes.moved((2, "next"), (ROOT, "old"));
        assert_eq!(summary(nodes.route(4)), (ROOT, "/old/model".into(), false));
        assert_eq!(summary(nodes.route(5)), (ROOT, "/run/latest".into(), false));
    }

    #[test]
    fn listing_is_contradicted_only_by_later_knowledge() {
        let mut nodes = cached_tree();
        let version = nodes.version();
        assert!(!nodes.contradicts(3, (2, "renamed-before"), version));
        assert!(!nodes.contradicts(9, (3, "model"), version));
        nodes.moved((2, "latest"), (2, "new"));
        nodes.found(8, 3, "model", known(false, 1));
        assert!(nodes.contradicts(3, (2, "latest"), version) && nodes.contradicts(4, (3, "model"), version));
        assert!(!nodes.contradicts(3, (2, "new"), version));
    }
}
