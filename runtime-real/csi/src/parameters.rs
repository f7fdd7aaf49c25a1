//! Checks what users write in storage classes and persistent volumes. Every error names the key.

use cairn_client::StorageClass;
use cairn_client::StorageClass::{Cold, Hot, Scratch, Standard};
use cairn_core_types::config::MAX_REPLICATION;
use cairn_core_types::message::QuotaLimits;
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::grpc::RpcResult;
use crate::schema::{Map, VolumeCapability, access};

const DEFAULT_MODE: u16 = 0o777;
const MAX_CACHE_SECONDS: f64 = 86_400.0;
/// Kubernetes adds keys with these prefixes by itself.
const KUBERNETES_PREFIXES: [&str; 2] = ["csi.storage.k8s.io/", "storage.kubernetes.io/"];

/// Returns the error for a field that the specification requires.
pub(crate) fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("{field} is required"))
}

pub(crate) fn required<'a>(field: &str, value: &'a str) -> RpcResult<&'a str> {
    if value.is_empty() { Err(missing(field)) } else { Ok(value) }
}

/// Quotes a user's text, with a bounded length.
pub(crate) fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(160).collect::<String>())
}

/// Returns the entries that Kubernetes has not added.
pub(crate) fn own_entries(map: &Map) -> impl Iterator<Item = (&str, &str)> {
    let all = map.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    all.filter(|(key, _)| !KUBERNETES_PREFIXES.iter().any(|prefix| key.starts_with(prefix)))
}

fn invalid(kind: &str, key: &str, value: &str, advice: &str) -> Status {
    Status::invalid_argument(format!("{kind} {key}: {} is invalid; give {advice}", quoted(value)))
}

fn number(value: &str, radix: u32, range: std::ops::RangeInclusive<u64>) -> Option<u64> {
    u64::from_str_radix(value, radix).ok().filter(|number| range.contains(number))
}

/// Whether `path` is absolute and has no empty, `.` or `..` component.
pub(crate) fn is_plain_path(path: &str) -> bool {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains(char::is_control);
    path == "/" || path.strip_prefix('/').is_some_and(|names| names.split('/').all(is_name))
}

/// The parameters of a Kubernetes storage class. Volumes store them, so the field names cannot change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Parameters {
    pub(crate) class: Option<StorageClass>,
    pub(crate) replicas: Option<u8>,
    pub(crate) inodes: Option<u64>,
    pub(crate) mode: u16,
    pub(crate) delegations: bool,
}

impl Parameters {
    pub(crate) fn parse(map: &Map) -> RpcResult<Parameters> {
        let mut parsed =
            Parameters { class: None, replicas: None, inodes: None, mode: DEFAULT_MODE, delegations: false };
        for (key, value) in own_entries(map) {
            let invalid = |advice: &str| invalid("parameter", key, value, advice);
            match key {
                "storageClass" => {
                    let class =
                        [Standard, Hot, Cold, Scratch].into_iter().find(|class| class.name() == value);
                    parsed.class = Some(class.ok_or_else(|| invalid("standard, hot, cold or scratch"))?);
                }
                "replicas" => {
                    let advice = || invalid(&format!("a number from 1 to {MAX_REPLICATION}"));
                    parsed.replicas =
                        Some(number(value, 10, 1..=MAX_REPLICATION.into()).ok_or_else(advice)? as u8);
                }
                "inodes" => {
                    let advice = || invalid("a number from 1 to 2^62, without a unit");
                    parsed.inodes = Some(number(value, 10, 1..=QuotaLimits::MAX).ok_or_else(advice)?);
                }
                "mode" => {
                    let advice = || invalid("an octal mode, such as \"0770\"");
                    parsed.mode = number(value, 8, 0..=0o3777).ok_or_else(advice)? as u16;
                }
                "delegations" => parsed.delegations = value.parse().map_err(|_| invalid("true or false"))?,
                _ => {
                    return Err(Status::invalid_argument(format!(
                        "parameter {} is unknown; the parameters are storageClass, replicas, inodes, mode and \
                        delegations",
                        quoted(key)
                    )));
                }
            }
        }
        Ok(parsed)
    }
}

/// The `volumeAttributes` of a persistent volume: all that a node needs to mount it. The controller writes
/// them for a dynamic volume, and an administrator for a static one.
#[derive(Debug, PartialEq)]
pub(crate) struct Attributes {
    /// The directory that pods see.
    pub(crate) path: String,
    pub(crate) delegations: bool,
}

impl Attributes {
    pub(crate) fn parse(map: &Map) -> RpcResult<Attributes> {
        let mut path = None;
        let mut delegations = false;
        for (key, value) in own_entries(map) {
            let invalid = |advice| invalid("volume attribute", key, value, advice);
            match key {
                "path" => {
                    let plain = value.strip_suffix('/').filter(|plain| plain.len() > 1).unwrap_or(value);
                    if !is_plain_path(plain) {
                        return Err(invalid("the absolute path of a directory in Cairn, without . or .."));
                    }
                    path = Some(plain.to_owned());
                }
                "delegations" => delegations = value.parse().map_err(|_| invalid("true or false"))?,
                _ => {
                    return Err(Status::invalid_argument(format!(
                        "volume attribute {} is unknown; the attributes are path and delegations",
                        quoted(key)
                    )));
                }
            }
        }
        Ok(Attributes { path: path.ok_or_else(|| missing("volume attribute path"))?, delegations })
    }

    pub(crate) fn into_map(self) -> Map {
        let delegations = self.delegations.then(|| ("delegations".to_owned(), "true".to_owned()));
        [("path".to_owned(), self.path)].into_iter().chain(delegations).collect()
    }
}

/// How a volume is to be mounted.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Access {
    pub(crate) read_only: bool,
    /// Whether only one pod of a node may use the volume.
    pub(crate) is_exclusive: bool,
    /// The pod's `fsGroup`.
    pub(crate) group: Option<u32>,
    pub(crate) no_exec: bool,
    pub(crate) sync: bool,
    pub(crate) uses_trash: bool,
    pub(crate) attr_timeout_ms: Option<u64>,
    pub(crate) entry_timeout_ms: Option<u64>,
}

/// Why a capability is rejected. Calls differ in their code for an unsupported one.
#[derive(Debug, PartialEq)]
pub(crate) enum Rejected {
    Missing(&'static str),
    Unsupported(String),
}

impl Rejected {
    pub(crate) fn into_status(self, unsupported: tonic::Code) -> Status {
        match self {
            Rejected::Missing(field) => missing(field),
            Rejected::Unsupported(reason) => Status::new(unsupported, reason),
        }
    }
}

impl Access {
    pub(crate) fn parse(
        capability: Option<&VolumeCapability>,
        delegations: bool,
    ) -> Result<Access, Rejected> {
        let unsupported = |reason: &str| Err(Rejected::Unsupported(reason.to_owned()));
        let capability = capability.ok_or(Rejected::Missing("volume_capability"))?;
        if capability.block.is_some() {
            return unsupported("volumeMode Block is not supported; use Filesystem");
        }
        let mount = capability.mount.as_ref().ok_or(Rejected::Missing("volume_capability.access_type"))?;
        let (read_only, is_exclusive) = match capability.access_mode.as_ref().map_or(0, |access| access.mode)
        {
            0 => return Err(Rejected::Missing("volume_capability.access_mode")),
            access::SINGLE_NODE_WRITER | access::SINGLE_NODE_SINGLE_WRITER => (false, true),
            access::SINGLE_NODE_READER_ONLY => (true, true),
            access::MULTI_NODE_READER_ONLY => (true, false),
            access::MULTI_NODE_SINGLE_WRITER
            | access::MULTI_NODE_MULTI_WRITER
            | access::SINGLE_NODE_MULTI_WRITER => (false, false),
            other => return unsupported(&format!("access mode {other} is not supported")),
        };
        if !matches!(mount.fs_type.as_str(), "" | "cairn") {
            return unsupported(&format!(
                "fsType {} is not supported; leave it empty",
                quoted(&mount.fs_type)
            ));
        }
        let group = match mount.volume_mount_group.as_str() {
            "" => None,
            group => match group.parse() {
                Ok(group) => Some(group),
                Err(_) => {
                    return unsupported(&format!("volume_mount_group {} is not a number", quoted(group)));
                }
            },
        };
        let mut parsed = Access { read_only, is_exclusive, group, ..Access::default() };
        for option in mount.mount_flags.iter().flat_map(|flags| flags.split(',')) {
            parsed.set(option.trim()).map_err(Rejected::Unsupported)?;
        }
        if parsed.sync && delegations {
            return unsupported("mount option sync contradicts delegations; give only one of them");
        }
        Ok(parsed)
    }

    /// Applies a mount option. Errors leave out its value, which the specification treats as a secret.
    fn set(&mut self, option: &str) -> Result<(), String> {
        let (key, value) = option.split_once('=').map_or((option, None), |(key, value)| (key, Some(value)));
        match (key, value) {
            ("ro", None) => self.read_only = true,
            ("noexec", None) => self.no_exec = true,
            ("sync", None) => self.sync = true,
            ("trash", None) => self.uses_trash = true,
            // Every mount behaves like this.
            ("" | "rw" | "defaults" | "nosuid" | "nodev" | "noatime" | "nodiratime" | "relatime", None) => {}
            ("actimeo" | "attr_timeout" | "entry_timeout", _) => {
                let seconds = value.and_then(|value| value.parse::<f64>().ok());
                let seconds = seconds
                    .filter(|seconds| (0.0..=MAX_CACHE_SECONDS).contains(seconds))
                    .ok_or_else(|| {
                        format!("mount option {key}: give a number of seconds from 0 to {MAX_CACHE_SECONDS}")
                    })?;
                let milliseconds = Some((seconds * 1000.0).round() as u64);
                if key != "entry_timeout" {
                    self.attr_timeout_ms = milliseconds;
                }
                if key != "attr_timeout" {
                    self.entry_timeout_ms = milliseconds;
                }
            }
            ("writeback", None) => {
                return Err("mount option writeback is not supported; set delegations to \"true\"".into());
            }
            _ => {
                return Err(format!(
                    "mount option {} is not supported; the options are ro, noexec, sync, trash, actimeo, \
                    attr_timeout and entry_timeout",
                    quoted(key)
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{AccessMode, MountVolume};

    #[test]
    fn later_mount_options_override_earlier_ones() {
        let mount_flags = vec!["actimeo=2, noexec".into(), "entry_timeout=0.25".into(), "trash".into()];
        let capability = VolumeCapability {
            block: None,
            mount: Some(MountVolume { mount_flags, volume_mount_group: "7".into(), ..Default::default() }),
            access_mode: Some(AccessMode { mode: access::MULTI_NODE_READER_ONLY }),
        };
        let expected = Access {
            read_only: true,
            group: Some(7),
            no_exec: true,
            uses_trash: true,
            attr_timeout_ms: Some(2000),
            entry_timeout_ms: Some(250),
            ..Access::default()
        };
        assert_eq!(Access::parse(Some(&capability), false), Ok(expected));
    }

    #[test]
    fn attribute_path_must_be_plain() {
        let parse = |path: &str| Attributes::parse(&[("path".to_owned(), path.to_owned())].into());
        for (path, expected) in [("/", "/"), ("/a b/c", "/a b/c"), ("/a/", "/a")] {
            assert_eq!(parse(path).unwrap().path, expected);
        }
        for path in ["", "a", "//", "/a//b", "/a/../b", "/a/.", "/a\n"] {
            assert!(parse(path).unwrap_err().message().contains("attribute path"), "{path}");
        }
    }
}
