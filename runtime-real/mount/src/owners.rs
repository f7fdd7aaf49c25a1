//! Maps between the cluster's user and group names and the kernel's numeric ids.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_client::{FileStatus, Identity, account};

use crate::locked;
use crate::process::Credentials;

/// How long a lookup result is cached.
const CACHE_TTL: Duration = Duration::from_secs(60);
/// The maximum number of entries per cache.
const MAX_CACHE_ENTRIES: usize = 10_000;
/// The maximum number of groups that the masters accept.
const MAX_GROUPS: usize = 64;
/// The id shown for an owner or group that has no local account.
pub(crate) const NOBODY: u32 = 65_534;

/// Caches account lookups, which may need a directory server.
#[derive(Debug, Default)]
pub(crate) struct Owners {
    users: LookupCache<String, Option<u32>>,
    groups: LookupCache<String, Option<u32>>,
    group_names: LookupCache<u32, String>,
    /// The names of the users and groups that were assigned to files.
    assigned: [LookupCache<u32, Option<String>>; 2],
    identities: LookupCache<(u32, u32), Identity>,
    /// Groups that every caller gets.
    extra_groups: Vec<String>,
    /// Whether an owner, and whether a group, has been shown as [`NOBODY`] for lack of an account.
    has_shown_unknown: [AtomicBool; 2],
}

#[derive(Debug)]
struct LookupCache<K, V>(Mutex<HashMap<K, (Instant, V)>>);

impl<K, V> Default for LookupCache<K, V> {
    fn default() -> Self {
        LookupCache(Mutex::default())
    }
}

impl<K, V> LookupCache<K, V>
where
    K: Clone + Eq + Hash + Send + 'static,
    V: Clone + Send + 'static,
{
    /// Returns the cached value for `key`, or looks it up with `lookup`, which may block.
    async fn get(&self, key: &K, lookup: fn(&K) -> V, fallback: V) -> V {
        let cached = locked(&self.0)
            .get(key)
            .filter(|(at, _)| at.elapsed() < CACHE_TTL)
            .map(|cached| cached.1.clone());
        if let Some(cached) = cached {
            return cached;
        }
        let owned_key = key.clone();
        let value = tokio::task::spawn_blocking(move || lookup(&owned_key)).await.unwrap_or(fallback);
        let mut entries = locked(&self.0);
        if entries.len() >= MAX_CACHE_ENTRIES {
            entries.clear();
        }
        entries.insert(key.clone(), (Instant::now(), value.clone()));
        value
    }
}

impl LookupCache<u32, Option<String>> {
    /// Returns an id's name, or else its number. A missing account is not cached: it may be created at any
    /// moment, and a file would keep the number.
    async fn name(&self, id: u32, lookup: fn(&u32) -> Option<String>) -> String {
        self.get(&id, lookup, None).await.unwrap_or_else(|| {
            locked(&self.0).remove(&id);
            id.to_string()
        })
    }
}

/// Returns the id for a name: that of its account, or the name itself if it is numeric.
fn number(account: Option<u32>, name: &str) -> Option<u32> {
    account.or_else(|| name.parse().ok())
}

impl Owners {
    pub(crate) fn new(extra_groups: Vec<String>) -> Owners {
        Owners { extra_groups, ..Owners::default() }
    }

    /// Returns the uid and gid of a file's owner and group.
    pub(crate) async fn of(&self, status: &FileStatus) -> (u32, u32) {
        let or_nobody = |id: Option<u32>, has_shown_unknown: &AtomicBool| {
            id.unwrap_or_else(|| {
                has_shown_unknown.store(true, Ordering::SeqCst);
                NOBODY
            })
        };
        (
            or_nobody(self.user_id(&status.owner).await, &self.has_shown_unknown[0]),
            or_nobody(self.group_id(&status.group).await, &self.has_shown_unknown[1]),
        )
    }

    /// Records that the kernel has owners and groups from an earlier process.
    pub(crate) fn assume_unknown_were_shown(&self) {
        self.has_shown_unknown.iter().for_each(|has_shown| has_shown.store(true, Ordering::SeqCst));
    }

    /// Returns whether the kernel may take this caller for an owner, or a member of a group, that has no
    /// local account. `mapped_nobody` returns the uids and gids to which the caller's mounts map [`NOBODY`],
    /// or `None` if they could be any.
    pub(crate) fn may_be_mistaken(
        &self,
        caller: &Credentials,
        mapped_nobody: impl FnOnce() -> Option<Vec<(u32, u32)>>,
    ) -> bool {
        let [user, group] =
            self.has_shown_unknown.each_ref().map(|has_shown| has_shown.load(Ordering::SeqCst));
        let has_ids = |(uid, gid): (u32, u32)| {
            user && caller.uid == uid || group && (caller.is_in_group(gid) || caller.groups.is_none())
        };
        let has_mapped_ids = || mapped_nobody().is_none_or(|mapped| mapped.into_iter().any(has_ids));
        (user || group) && (has_ids((NOBODY, NOBODY)) || has_mapped_ids())
    }

    pub(crate) async fn user_id(&self, name: &String) -> Option<u32> {
        self.users.get(name, |name| number(account::user_id(name), name), None).await
    }

    pub(crate) async fn group_id(&self, name: &String) -> Option<u32> {
        self.groups.get(name, |name| number(account::group_id(name), name), None).await
    }

    /// Returns the identity of a local thread, with the thread's own groups: a container's groups are in no
    /// account, and an account's groups may have changed since login. `account_groups` lists groups to
    /// include in any case.
    pub(crate) async fn identity(&self, caller: Credentials, account_groups: &[String]) -> Identity {
        let Credentials { uid, gid, groups: process_groups } = caller;
        let fallback = Identity { user: "nobody".into(), groups: Vec::new() };
        let mut identity =
            self.identities.get(&(uid, gid), |ids| account::identity(ids.0, ids.1), fallback).await;
        if let Some(process_groups) = process_groups {
            identity.groups.truncate(1);
            for id in std::iter::once(gid).chain(process_groups) {
                let name = |id: &u32| account::group_name(*id).unwrap_or_else(|| id.to_string());
                let name = self.group_names.get(&id, name, id.to_string()).await;
                // A file has the numeric id as its group if it was assigned before the group had a name, or
                // on a host where it has none.
                let number =
                    Some(id.to_string()).filter(|number| locked(&self.groups.0).contains_key(number));
                identity.groups.extend(std::iter::once(name).chain(number));
            }
        }
        identity.groups.extend_from_slice(account_groups);
        identity.groups.extend_from_slice(&self.extra_groups);
        let mut unique = HashSet::new();
        identity.groups.retain(|name| unique.insert(name.clone()));
        if identity.groups.len() > MAX_GROUPS {
            // Prefer the groups that were seen on files.
            let seen = locked(&self.groups.0);
            identity.groups[1..]
                .sort_by_key(|name| (!self.extra_groups.contains(name), !seen.contains_key(name)));
            identity.groups.truncate(MAX_GROUPS);
        }
        identity
    }

    /// Returns the name of a user that is being assigned to a file.
    pub(crate) async fn assigned_user_name(&self, id: u32) -> String {
        self.assigned[0].name(id, |id| account::user_name(*id)).await
    }

    /// Returns the name of a group that is being assigned to a file.
    pub(crate) async fn assigned_group_name(&self, id: u32) -> String {
        let name = self.assigned[1].name(id, |id| account::group_name(*id)).await;
        locked(&self.groups.0).insert(name.clone(), (Instant::now(), Some(id)));
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numeric_names_map_to_themselves_and_unknown_names_to_nothing() {
        assert_eq!(number(Some(7), "ann"), Some(7));
        assert_eq!(number(None, "1234"), Some(1234));
        assert_eq!(number(None, "ann"), None);
    }

    #[tokio::test]
    async fn repeated_lookups_are_served_from_the_cache() {
        static LOOKUPS: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
        let cache = LookupCache::default();
        let lookup = |key: &u32| {
            LOOKUPS.fetch_add(1, Ordering::Relaxed);
            key * 2
        };
        for _ in 0..3 {
            assert_eq!(cache.get(&4, lookup, 0).await, 8);
        }
        assert_eq!(LOOKUPS.load(Ordering::Relaxed), 1);
    }
}
