//! Configuration of masters, chunkservers and clients. Each has a YAML file in which every key is optional
//! and unknown keys are rejected.
//!
//! `configs/` has a commented example of each, with the defaults. `values.rs` and `reader.rs` define the
//! accepted syntax of values.

mod address;
mod file;
mod invisible;
mod keys;
mod reader;
mod redact;
mod search;
mod syntax;
#[cfg(test)]
mod tests;
mod text;
mod tree;
mod values;

use std::fmt;
use std::path::{Path, PathBuf};

use cairn_core_types::config::{ChunkserverConfig, ClientConfig, MasterConfig, SettingError};
use cairn_core_types::message::Medium;
use cairn_core_types::payload::MAX_PAYLOAD;
use serde::{Deserialize, Serialize};

pub use address::{check as check_address, is_any, is_loopback};
pub use redact::without_keys;
pub use values::{as_time, milliseconds};

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One readable line for each event.
    #[default]
    Text,
    /// One JSON object for each event.
    Json,
}

/// How chunk data is transported in a secure cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataPlane {
    /// Encrypted and mutually authenticated with TLS.
    #[default]
    Tls,
    /// Unencrypted, but authorized by the master for each chunk. Use only on a trusted network.
    Plain,
}

/// Where a master records its inputs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordOptions {
    /// The first recording. Later starts add `.1`, `.2` and so on to its name.
    pub file: PathBuf,
    /// The maximum size of all these files together.
    pub limit_bytes: u64,
}

/// A master's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MasterOptions {
    /// Directory for the operation log and checkpoints. It must exist.
    pub data: PathBuf,
    /// Refuse an empty directory instead of creating a new cluster in it, in case its disk is not mounted.
    pub require_formatted: bool,
    /// A file with the keys that encrypt the data directories, one per line. Empty for none.
    pub encryption_key_file: PathBuf,
    /// A program, and its arguments, that prints those keys.
    pub encryption_key_command: Vec<String>,
    /// The disks are encrypted with AES-256 in a way that the daemon cannot detect.
    pub encryption_declared: bool,
    /// Address to serve gRPC on, as `host:port`. Port 0 selects a free port.
    pub listen: String,
    /// Address at which other masters reach this one. If empty, the address that `listen` was bound to.
    pub advertise: String,
    /// The cluster's masters, as `host:port`. The list may include this master; any other entry implies
    /// `join`.
    pub masters: Vec<String>,
    /// Rebuild a directory without a usable log from the other masters. An empty directory never becomes a
    /// new cluster.
    pub join: bool,
    /// Address for `/health` and `/metrics`; empty to disable.
    pub http_listen: String,
    /// Run a secure cluster, which serves only authenticated peers and may listen on any interface. Run
    /// `cairn-master secure` first.
    #[serde(alias = "secure")]
    pub closed: bool,
    /// How chunk data is transported in a secure cluster.
    pub data_plane: DataPlane,
    /// Refuse masters and chunkservers whose directories are not encrypted at rest. Needs a secure cluster.
    pub require_encryption: bool,
    /// Allow an insecure cluster to listen on non-loopback interfaces. Any client that can reach the port can
    /// act as root.
    pub insecure_any_interface: bool,
    /// Allow `http_listen`, and no other port, on non-loopback interfaces.
    pub http_any_interface: bool,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// Log filter, in the syntax of `tracing`.
    pub log_filter: String,
    /// Number of threads for disk operations.
    pub disk_threads: u16,
    /// Accept this log as a restored backup, although chunkservers have seen a longer one, and exit. Not read
    /// from the file: it applies to one start.
    #[serde(skip)]
    pub accept_backup: bool,
    /// Create a new cluster in an empty directory even though other masters are configured. Not read from the
    /// file: it applies to one start.
    #[serde(skip)]
    pub new_cluster: bool,
    /// Where to record the master's inputs. Not read from the file, so that no master records unnoticed.
    #[serde(skip)]
    pub record: Option<RecordOptions>,
    /// Tuning parameters of the master's state machine.
    pub tuning: MasterConfig,
}

impl Default for MasterOptions {
    fn default() -> Self {
        MasterOptions {
            data: "/var/lib/cairn/master".into(),
            require_formatted: false,
            encryption_key_file: PathBuf::new(),
            encryption_key_command: Vec::new(),
            encryption_declared: false,
            listen: "127.0.0.1:7400".into(),
            advertise: String::new(),
            masters: Vec::new(),
            join: false,
            http_listen: "127.0.0.1:7401".into(),
            closed: false,
            data_plane: DataPlane::Tls,
            require_encryption: false,
            insecure_any_interface: false,
            http_any_interface: false,
            log_format: LogFormat::Text,
            log_filter: "info".into(),
            disk_threads: 2,
            accept_backup: false,
            new_cluster: false,
            record: None,
            tuning: MasterConfig::default(),
        }
    }
}

/// A chunkserver's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ChunkserverOptions {
    /// Data directories, one per disk. They must exist.
    pub data: Vec<PathBuf>,
    /// Overrides the detected media type: one value for all data directories, or one for each.
    pub media: Vec<Medium>,
    /// Refuse empty directories instead of creating new volumes in them, in case their disks are not mounted.
    pub require_formatted: bool,
    /// A file with the keys that encrypt the data directories, one per line. Empty for none.
    pub encryption_key_file: PathBuf,
    /// A program, and its arguments, that prints those keys.
    pub encryption_key_command: Vec<String>,
    /// The disks are encrypted with AES-256 in a way that the daemon cannot detect.
    pub encryption_declared: bool,
    /// Address to serve chunk data on, as `host:port`. Port 0 selects a free port.
    pub listen: String,
    /// Address at which clients and other servers reach this one. If empty, the address that `listen` was
    /// bound to.
    pub advertise: String,
    /// Address for `/health` and `/metrics`; empty to disable.
    pub http_listen: String,
    /// Master addresses, as `host:port`.
    pub masters: Vec<String>,
    /// The failure domain of this server. Replicas are spread across racks.
    pub rack: String,
    /// Allow a chunkserver without an identity to listen on non-loopback interfaces. Any client that can
    /// reach the port can read and write every chunk.
    pub insecure_any_interface: bool,
    /// Allow `http_listen`, and no other port, on non-loopback interfaces.
    pub http_any_interface: bool,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// Log filter, in the syntax of `tracing`.
    pub log_filter: String,
    /// Number of threads for disk operations, per data directory.
    pub disk_threads: u16,
    /// Maximum bytes of received payloads held in memory, across all connections.
    pub payload_bytes: u64,
    /// Maximum bytes of received payloads held in memory for one connection.
    pub payload_bytes_per_connection: u64,
    /// Maximum number of inbound connections.
    pub connections: u32,
    /// An invitation from `cairn invite servers`, used unless this chunkserver already has an identity. Not
    /// read from the file: it applies to one start.
    #[serde(skip)]
    pub invitation: Option<String>,
    /// Tuning parameters of the chunkserver's state machine.
    pub tuning: ChunkserverConfig,
}

impl Default for ChunkserverOptions {
    fn default() -> Self {
        ChunkserverOptions {
            data: vec!["/var/lib/cairn/chunkserver".into()],
            media: Vec::new(),
            require_formatted: false,
            encryption_key_file: PathBuf::new(),
            encryption_key_command: Vec::new(),
            encryption_declared: false,
            listen: "127.0.0.1:7410".into(),
            advertise: String::new(),
            http_listen: "127.0.0.1:7411".into(),
            masters: vec!["127.0.0.1:7400".into()],
            rack: "default".into(),
            insecure_any_interface: false,
            http_any_interface: false,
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

/// A mutable view of the settings that both daemons have. They cannot share a nested struct, because serde's
/// `flatten` does not work with `deny_unknown_fields`.
#[derive(Debug)]
pub struct CommonOptions<'a> {
    /// Refuse empty data directories.
    pub require_formatted: &'a mut bool,
    /// Address for `/health` and `/metrics`.
    pub http_listen: &'a mut String,
    /// Allow listening on non-loopback interfaces.
    pub insecure_any_interface: &'a mut bool,
    /// Allow only the HTTP port on non-loopback interfaces.
    pub http_any_interface: &'a mut bool,
    /// The format of log lines.
    pub log_format: &'a mut LogFormat,
    pub log_filter: &'a mut String,
}

macro_rules! common_options {
    ($($options:ty),*) => {
        $(impl $options {
            /// Returns the settings that both daemons have.
            pub fn common(&mut self) -> CommonOptions<'_> {
                CommonOptions {
                    require_formatted: &mut self.require_formatted,
                    http_listen: &mut self.http_listen,
                    insecure_any_interface: &mut self.insecure_any_interface,
                    http_any_interface: &mut self.http_any_interface,
                    log_format: &mut self.log_format,
                    log_filter: &mut self.log_filter,
                }
            }

            /// Returns whether `http_listen` may be a non-loopback address.
            pub fn may_expose_http(&self) -> bool {
                self.http_any_interface || self.insecure_any_interface
            }
        })*
    };
}

common_options!(MasterOptions, ChunkserverOptions);

/// A client's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClientOptions {
    /// Master addresses, as `host:port`.
    pub masters: Vec<String>,
    /// The user to act as. If empty, the identity's user, or else the user of this process. In a secure
    /// cluster, only root can act as another user.
    pub user: String,
    /// Groups of `user`; the first owns new files. If empty, the groups of the user of this process.
    pub groups: Vec<String>,
    /// Identity file for a secure cluster, or `none`. If empty, the file written by `cairn join`, which is
    /// used only for its own cluster's masters.
    pub identity: PathBuf,
    /// Tuning parameters of the client's state machine.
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

/// An invalid or unreadable configuration. The message names the file, the location and the problem.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("can't read {}: {error}", file.display())]
    Read {
        /// Path of the configuration file.
        file: PathBuf,
        /// The underlying I/O error.
        error: std::io::Error,
    },
    /// The file's contents are invalid.
    #[error("{}: {what}", file.display())]
    Parse {
        /// Path of the configuration file.
        file: PathBuf,
        /// The location and description of the problem.
        what: String,
    },
    /// A setting has an invalid value.
    #[error("{key}: {what}")]
    Value {
        /// Name of the setting.
        key: &'static str,
        /// The problem and its remedy.
        what: String,
    },
    /// A setting in the `tuning` section is invalid.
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

    /// Validates the configuration.
    ///
    /// # Errors
    /// Names the first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.data.as_os_str().is_empty() {
            return Err(problem("data", "specify a directory"));
        }
        if self.require_encryption && !self.closed {
            let what = "needs `secure: true`, because otherwise any peer could claim to be encrypted";
            return Err(problem("require_encryption", what));
        }
        if self.closed && !self.may_expose_http() && address::is_elsewhere(&self.http_listen) {
            return Err(problem("http_listen", exposed_http_message(&self.http_listen)));
        }
        if !self.masters.is_empty() {
            address::check_masters(&self.masters)?;
            let own = self.own_address();
            // Without its own address, the master would mistake its entry in `masters` for another master and
            // wait for it.
            if address::is_any(own) {
                let what = format!(
                    "is needed with `masters`: other masters cannot connect to {own}. Set the address by which they \
            know this master"
                );
                return Err(problem("advertise", what));
            }
        }
        Ok(self.tuning.validate()?)
    }

    /// Returns the configured address at which others reach this master. Its port may still be 0.
    pub fn own_address(&self) -> &str {
        if self.advertise.is_empty() { self.listen.trim() } else { &self.advertise }
    }

    /// Returns the configured masters other than `own`.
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

    /// Validates the configuration.
    ///
    /// # Errors
    /// Names the first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.data.is_empty() || self.data.iter().any(|data| data.as_os_str().is_empty()) {
            return Err(problem("data", "specify at least one directory"));
        }
        if self.media.len() > 1 && self.media.len() != self.data.len() {
            let media = self.media.len();
            let data = self.data.len();
            let what = format!("{media} values for {data} directories; specify one for each, or one for all");
            return Err(problem("media", what));
        }
        address::check_masters(&self.masters)?;
        if !self.advertise.is_empty() {
            address::check(&self.advertise, true).map_err(|remedy| {
                problem("advertise", format!("{:?} is not a valid address: {remedy}", self.advertise))
            })?;
        }
        if self.connections == 0 {
            return Err(problem("connections", "is 0; it must be at least 1"));
        }
        Ok(self.tuning.validate(MAX_PAYLOAD)?)
    }

    /// Returns the configured medium of the data directory with this index.
    pub fn medium(&self, directory: usize) -> Option<Medium> {
        self.media.get(directory).or(self.media.first()).copied()
    }

    /// Rejects non-loopback listen addresses unless the configuration allows them. `is_member` means that
    /// this chunkserver has joined a secure cluster, or is about to.
    ///
    /// # Errors
    /// Names the setting and the remedy.
    pub fn check_reach(&self, is_member: bool) -> Result<(), ConfigError> {
        if self.insecure_any_interface {
            return Ok(());
        }
        if !is_member && address::is_elsewhere(&self.listen) {
            let what = format!(
                "{} is not a loopback address, and this chunkserver has not joined a secure cluster: \
            `cairn invite servers` prints an invitation for `cairn-chunkserver --config FILE join INVITATION`. To run \
            without authentication, which gives the whole network full access, set \
            insecure_any_interface: true (--insecure-any-interface)",
                self.listen
            );
            return Err(problem("listen", what));
        }
        if is_member && !self.may_expose_http() && address::is_elsewhere(&self.http_listen) {
            return Err(problem("http_listen", exposed_http_message(&self.http_listen)));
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

    /// Validates the configuration.
    ///
    /// # Errors
    /// Names the first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        address::check_masters(&self.masters)?;
        Ok(self.tuning.validate()?)
    }

    /// Loads `$CAIRN_CONFIG` if it is set, in which case the file must exist. Otherwise loads the first that
    /// exists of `$XDG_CONFIG_HOME/cairn/client.yaml`, `~/.config/cairn/client.yaml` and
    /// `/etc/cairn/client.yaml`, or returns the defaults.
    pub fn find() -> Result<ClientOptions, ConfigError> {
        search::SearchEnv::current()
            .file()
            .map_or_else(|| Ok(ClientOptions::default()), |file| file::load(&file))
    }

    /// Returns the identity file: the configured one, else this account's, else this machine's.
    pub fn identity_file(&self) -> Option<PathBuf> {
        match self.identity.as_os_str().as_encoded_bytes() {
            b"" => search::SearchEnv::current().find(search::IDENTITY),
            b"none" => None,
            _ => Some(self.identity.clone()),
        }
    }

    /// Returns the default path of this account's identity file.
    pub fn identity_home() -> Option<PathBuf> {
        search::SearchEnv::current().homes().next().map(|home| home.join(search::IDENTITY))
    }

    /// Returns Cairn's cache directory for this account.
    pub fn cache_home() -> Option<PathBuf> {
        search::cache()
    }

    /// Replaces the configured masters with those from the command line or `$CAIRN_MASTER`, if there are any.
    pub fn name_masters(&mut self, named: &[String]) {
        // Ignore an empty `CAIRN_MASTER=`, and spaces after commas.
        let masters = named.iter().map(|master| master.trim()).filter(|master| !master.is_empty());
        let masters: Vec<String> = masters.map(str::to_owned).collect();
        if !masters.is_empty() {
            self.masters = masters;
        }
    }
}

/// Returns the error for a non-loopback `http_listen` in a secure cluster.
fn exposed_http_message(http_listen: &str) -> String {
    format!(
        "{http_listen} is not a loopback address: it exposes metrics, but no file names, without \
            authentication. Allow that with http_any_interface: true (--http-any-interface); the \
            cluster stays secure"
    )
}

fn problem(key: &'static str, what: impl Into<String>) -> ConfigError {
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
