//! Maps between this machine's numeric user and group IDs and the names that the cluster uses.

use std::cell::RefCell;
use std::collections::HashMap;

use runtime_real::account;

/// The users and groups of this machine, from its password and group files or from the system's name service,
/// such as LDAP.
#[derive(Debug)]
pub(crate) struct Accounts {
    pub(super) users: IdMap,
    pub(super) groups: IdMap,
}

impl Accounts {
    pub(crate) fn read() -> Accounts {
        let read = |file| std::fs::read_to_string(file).unwrap_or_default();
        Accounts {
            users: IdMap::new(read("/etc/passwd"), account::user_name, account::user_id),
            groups: IdMap::new(read("/etc/group"), account::group_name, account::group_id),
        }
    }
}

/// A cached mapping between names and IDs. A tree has many files but few owners, and a directory service is
/// slow.
#[derive(Debug)]
pub(super) struct IdMap {
    file: String,
    /// System lookups, for entries that are not in the file.
    name_of: fn(u32) -> Option<String>,
    id_of: fn(&str) -> Option<u32>,
    names: RefCell<HashMap<u32, String>>,
    ids: RefCell<HashMap<String, Option<u32>>>,
}

impl IdMap {
    fn new(file: String, name_of: fn(u32) -> Option<String>, id_of: fn(&str) -> Option<u32>) -> IdMap {
        IdMap { file, name_of, id_of, names: RefCell::default(), ids: RefCell::default() }
    }

    fn entries(&self) -> impl Iterator<Item = (&str, u32)> {
        self.file.lines().filter_map(|line| {
            let mut fields = line.split(':');
            Some((fields.next()?, fields.nth(1)?.parse().ok()?))
        })
    }

    /// Returns the name for `id`, or the ID as text if it has none.
    pub(super) fn name(&self, id: u32) -> String {
        let look_up = || {
            let from_file = self.entries().find(|entry| entry.1 == id).map(|entry| entry.0.to_owned());
            from_file.or_else(|| (self.name_of)(id)).unwrap_or_else(|| id.to_string())
        };
        self.names.borrow_mut().entry(id).or_insert_with(look_up).clone()
    }

    /// Returns the ID for `name`, which may itself be numeric.
    pub(super) fn id(&self, name: &str) -> Option<u32> {
        let look_up = || {
            let from_file = self.entries().find(|entry| entry.0 == name).map(|entry| entry.1);
            from_file.or_else(|| (self.id_of)(name)).or_else(|| name.parse().ok())
        };
        *self.ids.borrow_mut().entry(name.to_owned()).or_insert_with(look_up)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a mapping in which the name service also knows `eve`, in addition to the file.
    fn id_map(file: &str) -> IdMap {
        let name = |id| (id == 70_000).then(|| "eve".to_owned());
        IdMap::new(file.to_owned(), name, |name| (name == "eve").then_some(70_000))
    }

    #[test]
    fn ids_map_to_names_and_back_with_numeric_fallback() {
        let accounts = Accounts {
            users: id_map("root:x:0:0::/root:/bin/sh\n+::::::\nann:x:1000:100::/home/ann:/bin/sh\n"),
            groups: id_map("root:x:0:\nstaff:x:50:bob,ann\n"),
        };
        assert_eq!((accounts.users.name(1000), accounts.groups.name(50)), ("ann".into(), "staff".into()));
        assert_eq!((accounts.users.name(7), accounts.users.id("7")), ("7".into(), Some(7)));
        assert_eq!((accounts.users.id("ann"), accounts.groups.id("wheel")), (Some(1000), None));
        assert_eq!((accounts.users.name(70_000), accounts.users.id("eve")), ("eve".into(), Some(70_000)));
    }
}
