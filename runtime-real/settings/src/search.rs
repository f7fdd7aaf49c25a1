//! Locates a client's configuration, identity and cache files.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use nix::unistd::{Uid, User};

const CLIENT_FILE: &str = "cairn/client.yaml";
/// The identity file that `cairn join` writes.
pub(super) const IDENTITY: &str = "cairn/identity";

/// The environment that determines the search paths.
#[derive(Debug, Default)]
pub(super) struct SearchEnv {
    /// The value of `CAIRN_CONFIG`.
    pub(super) config_file: Option<OsString>,
    /// The value of `XDG_CONFIG_HOME`.
    pub(super) config_home: Option<OsString>,
    /// The home directory: `HOME`, or else from the user database.
    pub(super) home: Option<PathBuf>,
}

/// Returns the home directory of this process's user: `HOME`, or else from the user database.
fn home() -> Option<PathBuf> {
    // A statically linked glibc would load NSS modules that need a second copy of it.
    const SUPPORTS_NSS: bool = !cfg!(all(target_env = "gnu", target_feature = "crt-static"));
    let from_env = std::env::var_os("HOME").filter(|home| !home.is_empty()).map(PathBuf::from);
    let from_account = || User::from_uid(Uid::effective()).ok().flatten().map(|user| user.dir);
    from_env.or_else(|| if SUPPORTS_NSS { from_account() } else { None })
}

/// Returns Cairn's cache directory for this account.
pub(super) fn cache() -> Option<PathBuf> {
    let from_env = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let mut directories = from_env.into_iter().chain(home().map(|home| home.join(".cache")));
    directories.find(|directory| directory.is_absolute()).map(|directory| directory.join("cairn"))
}

impl SearchEnv {
    /// Captures the environment of this process.
    pub(super) fn current() -> SearchEnv {
        SearchEnv {
            config_file: std::env::var_os("CAIRN_CONFIG"),
            config_home: std::env::var_os("XDG_CONFIG_HOME"),
            home: home(),
        }
    }

    /// Returns the configuration file to read, if any. `CAIRN_CONFIG` is returned even if the file does not
    /// exist.
    pub(super) fn file(&self) -> Option<PathBuf> {
        if let Some(config_file) = self.config_file.as_ref().filter(|config_file| !config_file.is_empty()) {
            return Some(config_file.into());
        }
        self.find(CLIENT_FILE)
    }

    /// Returns this account's configuration directories, in order of preference.
    pub(super) fn homes(&self) -> impl Iterator<Item = PathBuf> {
        // The XDG specification says to ignore relative paths. A relative home would load configuration from
        // the working directory.
        let absolute = |path: &Path| path.is_absolute().then(|| path.to_owned());
        let configured = self.config_home.as_ref().and_then(|path| absolute(Path::new(path)));
        let default_home = self.home.as_deref().and_then(absolute).map(|home| home.join(".config"));
        configured.into_iter().chain(default_home)
    }

    /// Returns the first existing file with this name in the search path.
    pub(super) fn find(&self, name: &str) -> Option<PathBuf> {
        // `exists` is false inside a directory that this user cannot enter, so such files are skipped.
        let directories = self.homes().chain([PathBuf::from("/etc")]);
        directories.map(|directory| directory.join(name)).find(|file| file.exists())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_file_is_taken() {
        let root = tempfile::tempdir().unwrap();
        let directory = |name: &str| {
            let directory = root.path().join(name);
            std::fs::create_dir_all(directory.join("cairn")).unwrap();
            std::fs::write(directory.join(CLIENT_FILE), "").unwrap();
            directory
        };
        let configured = directory("configured");
        let home = root.path().join("home");
        let default_home = directory("home/.config");
        let found = |config_file: &str, config_home: &Path, home: &Path| {
            let config_file = Some(config_file.into());
            let config_home = Some(config_home.into());
            SearchEnv { config_file, config_home, home: Some(home.to_owned()) }.file()
        };
        assert_eq!(found("named.yaml", &configured, &home), Some("named.yaml".into()));
        assert_eq!(found("", &configured, &home), Some(configured.join(CLIENT_FILE)));
        // An `XDG_CONFIG_HOME` that is empty, or has no file, does not hide the default location.
        assert_eq!(found("", Path::new(""), &home), Some(default_home.join(CLIENT_FILE)));
        assert_eq!(found("", root.path(), &home), Some(default_home.join(CLIENT_FILE)));
    }

    #[test]
    fn relative_directories_are_ignored() {
        // A relative path that exists, because tests run in this crate's directory.
        let here = Path::new("src");
        let environment =
            SearchEnv { config_file: None, config_home: Some(here.into()), home: Some("".into()) };
        let system = Path::new("/etc").join(CLIENT_FILE);
        assert_eq!(environment.file(), system.exists().then_some(system));
    }
}
