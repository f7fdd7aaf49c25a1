//! Settings of the three roles: a YAML file each, every key optional, unknown keys refused.
//!
//! `configs/` has a commented example of each with the defaults written out. What people may write for a value is in
//! `values.rs` and `reader.rs`.

mod address;
mod file;
mod keys;
mod place;
mod reader;
mod syntax;
#[cfg(test)]
mod tests;
mod text;
mod tree;
mod values;

use std::fmt;
use std::path::{Path, PathBuf};

use cairn_core::config::{ChunkserverConfig, ClientConfig, MasterConfig, SettingError};
use cairn_core::message::Medium;
use cairn_core::payload::MAX_PAYLOAD;
use serde::{Deserialize, Serialize};

pub use address::{check as check_address, is_any, is_loopback};
pub use values::{as_time, milliseconds};

/// How log lines look.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One readable line for each event.
    #[default]
    Text,
    /// One JSON object for each event.
    Json,
}

/// How chunks travel in a closed cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataPlane {
    /// Encrypted, between members that prove who they are.
    #[default]
    Tls,
    /// In the clear, for those whom the master allowed the chunk: on a network that nobody else listens to.
    Plain,
}

/// A master's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MasterOptions {
    /// Directory of the master's log. It must exist.
    pub data: PathBuf,
    /// Refuse a blank directory instead of making a new cluster in it: the mount may be missing.
    pub require_formatted: bool,
    /// Where gRPC is served: `host:port`; port 0 takes a free one.
    pub listen: String,
    /// Where other masters dial this one; empty: the address that `listen` was bound to.
    pub advertise: String,
    /// The cluster's masters: `host:port`. This one may be among them; any other implies `join`.
    pub masters: Vec<String>,
    /// Have a directory without a usable log filled by the other masters of the cluster; a blank one never becomes a new cluster.
    pub join: bool,
    /// Where `/health` and `/metrics` are served; empty: nowhere.
    pub http_listen: String,
    /// Serve the cluster's members alone; `cairn-master secure` comes first. Such a master may listen on any interface.
    #[serde(alias = "secure")]
    pub closed: bool,
    /// How chunks travel in a closed cluster.
    pub data_plane: DataPlane,
    /// Allow an open cluster to listen on other interfaces than loopback: whoever reaches the port is root.
    pub insecure_any_interface: bool,
    /// How log lines look.
    pub log_format: LogFormat,
    /// Which log lines appear, in `tracing`'s filter syntax.
    pub log_filter: String,
    /// Threads for disk operations.
    pub disk_threads: u16,
    /// Have the log go on though chunkservers obeyed a longer one, since a backup was restored, and end. No setting: it is for
    /// one start.
    #[serde(skip)]
    pub accept_backup: bool,
    /// Make a new cluster in a blank directory although there are to be other masters. No setting: it is for one start.
    #[serde(skip)]
    pub new_cluster: bool,
    /// The machine's own settings.
    pub tuning: MasterConfig,
}

impl Default for MasterOptions {
    fn default() -> Self {
        MasterOptions {
            data: "/var/lib/cairn/master".into(),
            require_formatted: false,
            listen: "127.0.0.1:7400".into(),
            advertise: String::new(),
            masters: Vec::new(),
            join: false,
            http_listen: "127.0.0.1:7401".into(),
            closed: false,
            data_plane: DataPlane::Tls,
            insecure_any_interface: false,
            log_format: LogFormat::Text,
            log_filter: "info".into(),
            disk_threads: 2,
            accept_backup: false,
            new_cluster: false,
            tuning: MasterConfig::default(),
        }
    }
}

/// A chunkserver's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ChunkserverOptions {
    /// One directory for each disk. They must exist.
    pub data: Vec<PathBuf>,
    /// What they are on, if what the system says of that is wrong: one word for all of them, or one for each.
    pub media: Vec<Medium>,
    /// Refuse blank directories instead of making new volumes in them: the mount may be missing.
    pub require_formatted: bool,
    /// Where the data plane is served: `host:port`; port 0 takes a free one.
    pub listen: String,
    /// Where clients and other servers dial this one; empty: the address that `listen` was bound to.
    pub advertise: String,
    /// Where `/health` and `/metrics` are served; empty: nowhere.
    pub http_listen: String,
    /// The masters: `host:port`.
    pub masters: Vec<String>,
    /// Servers of one rack fail together: replicas are spread over racks.
    pub rack: String,
    /// Allow a chunkserver without identity to listen on other interfaces than loopback: whoever reaches the port can read and write every
    /// chunk.
    pub insecure_any_interface: bool,
    /// How log lines look.
    pub log_format: LogFormat,
    /// Which log lines appear, in `tracing`'s filter syntax.
    pub log_filter: String,
    /// Threads for disk operations, for each data directory.
    pub disk_threads: u16,
    /// Bytes of payloads in memory that came over all connections, at the most.
    pub payload_bytes: u64,
    /// The same for one connection.
    pub payload_bytes_per_connection: u64,
    /// Inbound connections at the most.
    pub connections: u32,
    /// Join a cluster with this line of `cairn invite servers`, unless this chunkserver has an identity. No setting: it is for one start.
    #[serde(skip)]
    pub invitation: Option<String>,
    /// The machine's own settings.
    pub tuning: ChunkserverConfig,
}

impl Default for ChunkserverOptions {
    fn default() -> Self {
        ChunkserverOptions {
            data: vec!["/var/lib/cairn/chunkserver".into()],
            media: Vec::new(),
            require_formatted: false,
            listen: "127.0.0.1:7410".into(),
            advertise: String::new(),
            http_listen: "127.0.0.1:7411".into(),
            masters: vec!["127.0.0.1:7400".into()],
            rack: "default".into(),
            insecure_any_interface: false,
            log_format: LogFormat::Text,
            log_filter: "info".into(),
            disk_threads: 4,
            payload_bytes: 256 * 1024 * 1024,
            payload_bytes_per_connection: 64 * 1024 * 1024,
            connections: 4096,
            invitation: None,
            tuning: ChunkserverConfig::default(),
        }
    }
}

/// The settings that both daemons have. Views of the one or the other: YAML files with unknown keys refused can't nest them.
#[derive(Debug)]
pub struct CommonOptions<'a> {
    /// Refuse blank directories.
    pub require_formatted: &'a mut bool,
    /// Where `/health` and `/metrics` are served.
    pub http_listen: &'a mut String,
    /// Allow listening on other interfaces than loopback.
    pub insecure_any_interface: &'a mut bool,
    /// How log lines look.
    pub log_format: &'a mut LogFormat,
    /// Which log lines appear.
    pub log_filter: &'a mut String,
}

macro_rules! common_options {
    ($($options:ty),*) => {
        $(impl $options {
            /// What it has in common with the other daemon.
            pub fn common(&mut self) -> CommonOptions<'_> {
                CommonOptions {
                    require_formatted: &mut self.require_formatted,
                    http_listen: &mut self.http_listen,
                    insecure_any_interface: &mut self.insecure_any_interface,
                    log_format: &mut self.log_format,
                    log_filter: &mut self.log_filter,
                }
            }
        })*
    };
}

common_options!(MasterOptions, ChunkserverOptions);

/// A client's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClientOptions {
    /// The masters: `host:port`.
    pub masters: Vec<String>,
    /// As whom; empty: the member whose identity this is, else the user of this process. In a closed cluster only root may name others.
    pub user: String,
    /// Groups of `user`; the first owns what the user creates. Empty: those of the user of this process.
    pub groups: Vec<String>,
    /// The file with what proves who this is in a closed cluster; empty: the one that `cairn join` wrote, for its masters; `none`: none.
    pub identity: PathBuf,
    /// The machine's own settings.
    pub tuning: ClientConfig,
}

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions {
            masters: vec!["127.0.0.1:7400".into()],
            user: String::new(),
            groups: Vec::new(),
            identity: PathBuf::new(),
            tuning: ClientConfig::default(),
        }
    }
}

/// Why settings can't be used; one sentence with the file, the place and what is wrong.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file can't be read.
    #[error("can't read {}: {error}", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// The operating system's word.
        error: std::io::Error,
    },
    /// The file is not what it should be.
    #[error("{}: {what}", file.display())]
    Parse {
        /// The file.
        file: PathBuf,
        /// Line, column and what is wrong.
        what: String,
    },
    /// A value makes no sense.
    #[error("{key}: {what}")]
    Value {
        /// The key.
        key: &'static str,
        /// What is wrong and what to do.
        what: String,
    },
    /// A machine can't work with a setting.
    #[error("tuning: {0}")]
    Tuning(#[from] SettingError),
}

impl file::Settings for MasterOptions {
    fn check_tuning(&self) -> Result<(), SettingError> {
        self.tuning.validate()
    }
}

impl MasterOptions {
    /// Reads a YAML file.
    pub fn load(file: &Path) -> Result<MasterOptions, ConfigError> {
        file::load(file)
    }

    /// Refuses settings that no master can work with.
    ///
    /// # Errors
    /// One sentence that names the first of them.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.data.as_os_str().is_empty() {
            return Err(fault("data", "name a directory"));
        }
        if self.closed && !self.insecure_any_interface && address::is_elsewhere(&self.http_listen) {
            return Err(fault("http_listen", monitored(&self.http_listen)));
        }
        if !self.masters.is_empty() {
            address::check_masters(&self.masters)?;
            let own = self.own_address();
            // Without a name of its own it would take itself for another one, and wait for that.
            if address::is_any(own) {
                let what = format!(
                    "is needed with `masters`: others can't dial {own}. Give the address under which they know this master"
                );
                return Err(fault("advertise", what));
            }
        }
        Ok(self.tuning.validate()?)
    }

    /// Where others dial this master, as far as the settings tell: the port may be one that is yet to be bound.
    pub fn own_address(&self) -> &str {
        if self.advertise.is_empty() { self.listen.trim() } else { &self.advertise }
    }

    /// The masters that the settings name besides the one at `own`.
    pub fn other_masters(&self, own: &str) -> impl Iterator<Item = &str> {
        self.masters.iter().map(String::as_str).filter(move |master| *master != own)
    }
}

impl file::Settings for ChunkserverOptions {
    fn check_tuning(&self) -> Result<(), SettingError> {
        self.tuning.validate(MAX_PAYLOAD)
    }
}

impl ChunkserverOptions {
    /// Reads a YAML file.
    pub fn load(file: &Path) -> Result<ChunkserverOptions, ConfigError> {
        file::load(file)
    }

    /// Refuses settings that no chunkserver can work with.
    ///
    /// # Errors
    /// One sentence that names the first of them.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.data.is_empty() || self.data.iter().any(|data| data.as_os_str().is_empty()) {
            return Err(fault("data", "name at least one directory"));
        }
        if self.media.len() > 1 && self.media.len() != self.data.len() {
            let (media, data) = (self.media.len(), self.data.len());
            let what =
                format!("{media} words for {data} directories; give one for each, or one for all of them");
            return Err(fault("media", what));
        }
        address::check_masters(&self.masters)?;
        if !self.advertise.is_empty() {
            address::check(&self.advertise, true).map_err(|cure| {
                fault("advertise", format!("{:?} can't be dialled: {cure}", self.advertise))
            })?;
        }
        if self.connections == 0 {
            return Err(fault("connections", "is 0; it must be at least 1"));
        }
        Ok(self.tuning.validate(MAX_PAYLOAD)?)
    }

    /// What the settings say that a data directory is on.
    pub fn medium(&self, directory: usize) -> Option<Medium> {
        self.media.get(directory).or(self.media.first()).copied()
    }

    /// Refuses addresses that others can reach and that nothing permits; `is_member`: this chunkserver has joined a cluster, or is about to.
    ///
    /// # Errors
    /// One sentence that says what to do.
    pub fn check_reach(&self, is_member: bool) -> Result<(), ConfigError> {
        if self.insecure_any_interface {
            return Ok(());
        }
        if !is_member && address::is_elsewhere(&self.listen) {
            let what = format!(
                "{} is not a loopback address, and this chunkserver has not joined a closed cluster: `cairn invite servers` prints a line for \
                 `cairn-chunkserver --config FILE join LINE`. In an open cluster, where whoever reached it could read and write everything, that \
                 must be allowed with insecure_any_interface: true (--insecure-any-interface)",
                self.listen
            );
            return Err(fault("listen", what));
        }
        if is_member && address::is_elsewhere(&self.http_listen) {
            return Err(fault("http_listen", monitored(&self.http_listen)));
        }
        Ok(())
    }
}

impl file::Settings for ClientOptions {
    fn check_tuning(&self) -> Result<(), SettingError> {
        self.tuning.validate()
    }
}

impl ClientOptions {
    /// Reads a YAML file.
    pub fn load(file: &Path) -> Result<ClientOptions, ConfigError> {
        file::load(file)
    }

    /// Refuses settings that no client can work with.
    ///
    /// # Errors
    /// One sentence that names the first of them.
    pub fn validate(&self) -> Result<(), ConfigError> {
        address::check_masters(&self.masters)?;
        Ok(self.tuning.validate()?)
    }

    /// Reads the first file that is there: `$CAIRN_CONFIG` (which must be), `$XDG_CONFIG_HOME/cairn/client.yaml`,
    /// `~/.config/cairn/client.yaml`, `/etc/cairn/client.yaml`; without any, the defaults.
    pub fn find() -> Result<ClientOptions, ConfigError> {
        place::Surroundings::current()
            .file()
            .map_or_else(|| Ok(ClientOptions::default()), |file| file::load(&file))
    }

    /// The file that proves who this is: the named one, else that of this account, else that of this machine.
    pub fn identity_file(&self) -> Option<PathBuf> {
        match self.identity.as_os_str().as_encoded_bytes() {
            b"" => place::Surroundings::current().find(place::IDENTITY),
            b"none" => None,
            _ => Some(self.identity.clone()),
        }
    }

    /// Where this account keeps what proves who it is.
    pub fn identity_home() -> Option<PathBuf> {
        place::Surroundings::current().homes().next().map(|home| home.join(place::IDENTITY))
    }

    /// Where this account keeps what it can do without.
    pub fn cache_home() -> Option<PathBuf> {
        place::cache()
    }

    /// Has the masters that a command line or `$CAIRN_MASTER` names take the place of these, if it names any.
    pub fn name_masters(&mut self, named: &[String]) {
        // An empty `CAIRN_MASTER=` says nothing, and people write a space after a comma.
        let masters = named.iter().map(|master| master.trim()).filter(|master| !master.is_empty());
        let masters: Vec<String> = masters.map(str::to_owned).collect();
        if !masters.is_empty() {
            self.masters = masters;
        }
    }
}

/// What is to be permitted where a cluster is closed and its figures are to be seen.
fn monitored(http_listen: &str) -> String {
    format!(
        "{http_listen} is not a loopback address: whoever reaches it sees figures, though not the names of files. Allow that with \
         insecure_any_interface: true (--insecure-any-interface); the cluster stays closed"
    )
}

fn fault(key: &'static str, what: impl Into<String>) -> ConfigError {
    ConfigError::Value { key, what: what.into() }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        })
    }
}

impl std::str::FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<LogFormat, String> {
        match text {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            other => Err(format!("{other:?} is neither text nor json")),
        }
    }
}
