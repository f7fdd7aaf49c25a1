//! Where a client's settings are looked for.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use nix::unistd::{Uid, User};

const NAME: &str = "cairn/client.yaml";
/// What `cairn join` writes.
pub(super) const IDENTITY: &str = "cairn/identity";

/// What decides on the places: the environment, as it was given.
#[derive(Debug, Default)]
pub(super) struct Surroundings {
    /// `CAIRN_CONFIG`.
    pub(super) named: Option<OsString>,
    /// `XDG_CONFIG_HOME`.
    pub(super) config_home: Option<OsString>,
    /// The user's home: `HOME`, else what the system knows.
    pub(super) home: Option<PathBuf>,
}

/// The home of the user of this process: `HOME`, else what the system knows.
fn home() -> Option<PathBuf> {
    // Linked statically, the C library would load modules that need another copy of it.
    const CAN_ASK: bool = !cfg!(all(target_env = "gnu", target_feature = "crt-static"));
    let named = std::env::var_os("HOME").filter(|home| !home.is_empty()).map(PathBuf::from);
    let known = || User::from_uid(Uid::effective()).ok().flatten().map(|user| user.dir);
    named.or_else(|| if CAN_ASK { known() } else { None })
}

/// Cairn's directory among the caches of this account.
pub(super) fn cache() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let mut places = named.into_iter().chain(home().map(|home| home.join(".cache")));
    places.find(|place| place.is_absolute()).map(|place| place.join("cairn"))
}

impl Surroundings {
    /// Of this process.
    pub(super) fn current() -> Surroundings {
        Surroundings {
            named: std::env::var_os("CAIRN_CONFIG"),
            config_home: std::env::var_os("XDG_CONFIG_HOME"),
            home: home(),
        }
    }

    /// The file to read, if there is one. A named one is taken whether or not it is there.
    pub(super) fn file(&self) -> Option<PathBuf> {
        if let Some(named) = self.named.as_ref().filter(|named| !named.is_empty()) {
            return Some(named.into());
        }
        self.find(NAME)
    }

    /// The directories of this account's settings, the preferred one first.
    pub(super) fn homes(&self) -> impl Iterator<Item = PathBuf> {
        // The XDG specification has relative paths ignored. A relative home would have settings read from wherever the user
        // stands.
        let absolute = |path: &Path| path.is_absolute().then(|| path.to_owned());
        let configured = self.config_home.as_ref().and_then(|path| absolute(Path::new(path)));
        let usual = self.home.as_deref().and_then(absolute).map(|home| home.join(".config"));
        configured.into_iter().chain(usual)
    }

    /// The nearest file of that name.
    pub(super) fn find(&self, name: &str) -> Option<PathBuf> {
        // What is in a directory that this user may not enter is not theirs: `exists` says no.
        let places = self.homes().chain([PathBuf::from("/etc")]);
        places.map(|place| place.join(name)).find(|file| file.exists())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_file_is_taken() {
        let all = tempfile::tempdir().unwrap();
        let place = |name: &str| {
            let place = all.path().join(name);
            std::fs::create_dir_all(place.join("cairn")).unwrap();
            std::fs::write(place.join(NAME), "").unwrap();
            place
        };
        let (configured, home) = (place("configured"), all.path().join("home"));
        let usual = place("home/.config");
        let found = |named: &str, config_home: &Path, home: &Path| {
            let (named, config_home) = (Some(named.into()), Some(config_home.into()));
            Surroundings { named, config_home, home: Some(home.to_owned()) }.file()
        };
        assert_eq!(found("named.yaml", &configured, &home), Some("named.yaml".into()));
        assert_eq!(found("", &configured, &home), Some(configured.join(NAME)));
        // Neither set to nothing, nor without a file in it, does it hide the usual place.
        assert_eq!(found("", Path::new(""), &home), Some(usual.join(NAME)));
        assert_eq!(found("", all.path(), &home), Some(usual.join(NAME)));
    }

    #[test]
    fn relative_places_are_ignored() {
        // What a relative path would find: the tests run in the directory of this crate.
        let here = Path::new("src");
        let surroundings =
            Surroundings { named: None, config_home: Some(here.into()), home: Some("".into()) };
        let system = Path::new("/etc").join(NAME);
        assert_eq!(surroundings.file(), system.exists().then_some(system));
    }
}
