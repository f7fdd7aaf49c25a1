//! Who makes a call, on which host and through which interface.

use cairn_core::message::Identity;
use serde::{Deserialize, Serialize};

use super::call::Call;

/// The users, with their groups. The first group is the primary one.
pub const USERS: [(&str, &[&str]); 4] =
    [("root", &["root"]), ("ann", &["staff"]), ("bob", &["ops", "staff"]), ("eve", &["guests", "ops"])];
pub const GROUPS: [&str; 3] = ["staff", "ops", "guests"];

/// Returns the identity of a user. One that the workload does not know has no groups.
pub fn identity(user: &str) -> Identity {
    let groups = USERS.iter().filter(|(name, _)| *name == user).flat_map(|(_, groups)| *groups);
    Identity { user: user.into(), groups: groups.map(|group| (*group).into()).collect() }
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A call, with its user, host and interface.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attempt {
    pub user: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub host: u8,
    #[serde(default, skip_serializing_if = "is_default")]
    pub interface: Interface,
    pub call: Call,
    /// The mode that a new node asks for. The default is 755 for a directory, and 644 otherwise.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mode: Option<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub umask: u16,
    /// Selects one of the requests that can express the call.
    #[serde(default, skip_serializing_if = "is_default")]
    pub variant: u8,
    /// The paths are used as they are, even if they are missing or of the wrong type.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_literal: bool,
    /// The call is not made if it must fail for a reason as plain as a missing name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_optional: bool,
    /// No comparison follows, which would make a write-back mount send its queue.
    #[serde(default, skip_serializing_if = "is_default")]
    pub defers_comparison: bool,
    /// What others do while an [`Call::Open`], a [`Call::Store`], a [`Call::Stream`], a [`Call::Mirror`] or a
    /// listing of versions is unfinished. Any other call races with the first of these.
    #[serde(default, skip_serializing_if = "is_default")]
    pub meanwhile: Vec<Attempt>,
}

/// How a call reaches the cluster. If the interface cannot express it, the library does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Interface {
    #[default]
    Library,
    Mount,
    WriteBackMount,
    S3,
}

impl Attempt {
    /// Returns a call that `user` makes through the library.
    pub fn by(user: &str, call: Call) -> Attempt {
        Attempt {
            user: user.into(),
            host: 0,
            interface: Interface::Library,
            call,
            mode: None,
            umask: 0,
            variant: 0,
            is_literal: false,
            is_optional: false,
            defers_comparison: false,
            meanwhile: Vec::new(),
        }
    }

    pub fn identity(&self) -> Identity {
        identity(&self.user)
    }

    pub(super) fn is_native(&self) -> bool {
        self.interface != Interface::Library
    }

    /// Returns whether a call that can name its file either way uses the id instead of the path.
    pub(super) fn is_by_id(&self) -> bool {
        !self.is_native() && self.variant % 2 == 1
    }

    pub(super) fn file_mode(&self) -> u16 {
        self.mode.unwrap_or(0o644)
    }

    /// Linux does not pass the set-ID bits of `mkdir` on to a file system.
    pub(super) fn directory_mode(&self) -> u16 {
        self.mode.unwrap_or(0o755) & if self.is_native() { 0o1777 } else { 0o7777 }
    }

    /// Returns a short description.
    pub fn brief(&self) -> String {
        let Attempt { user, host, interface, call, variant, .. } = self;
        let mut text = format!("{user} on host {host} ({interface:?}, variant {variant}): {call:?}");
        text.truncate(text.floor_char_boundary(400));
        text
    }
}
