//! The scope of an access key: the bucket, prefix, rights and lifetime to which it is limited.

use std::collections::BTreeSet;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::names::{can_begin_keys, is_bucket};

/// A group of actions that a scoped key may be given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Right {
    /// List objects and multipart uploads.
    List,
    /// Read objects and their tags.
    Read,
    /// Create and replace objects, and change their tags.
    Write,
    /// Delete objects.
    Delete,
    /// Delete objects by version id.
    Purge,
    /// Create and delete the bucket, and manage its settings and ACLs.
    Admin,
}

impl Right {
    /// Every right.
    pub const ALL: [Right; 6] =
        [Right::List, Right::Read, Right::Write, Right::Delete, Right::Purge, Right::Admin];

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Right::List => "list",
            Right::Read => "read",
            Right::Write => "write",
            Right::Delete => "delete",
            Right::Purge => "purge",
            Right::Admin => "admin",
        }
    }
}

impl FromStr for Right {
    type Err = String;

    fn from_str(text: &str) -> Result<Right, String> {
        let known = Right::ALL.into_iter().find(|right| right.name() == text);
        known.ok_or_else(|| format!("the rights are {}", Right::ALL.map(Right::name).join(", ")))
    }
}

/// The limits of an access key. A scope never grants anything that the key's user lacks.
// A gateway must not use a key with a limit that it does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Scope {
    /// The name of the only bucket that the key can use, or `None` for all.
    pub bucket: Option<String>,
    /// The text with which every object key and listing prefix must start.
    pub prefix: String,
    /// What the key may do.
    pub rights: BTreeSet<Right>,
    /// When the key stops working, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
}

impl Scope {
    /// Returns a scope with these rights in all buckets, which never expires.
    pub fn new(rights: impl IntoIterator<Item = Right>) -> Scope {
        Scope { bucket: None, prefix: String::new(), rights: rights.into_iter().collect(), expires_ms: None }
    }

    /// Whether the key has expired at this time, in milliseconds since the Unix epoch.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|end| end <= now_ms)
    }

    /// Checks that a key with this scope could be used, and could not leave its scope.
    pub fn validate(&self) -> Result<(), String> {
        if self.rights.is_empty() {
            return Err("a scoped key needs at least one right".into());
        }
        if let Some(bucket) = self.bucket.as_ref().filter(|bucket| !is_bucket(bucket)) {
            return Err(format!("{bucket:?} is not a valid bucket name"));
        }
        let prefix = &self.prefix;
        if prefix.is_empty() {
            Ok(())
        } else if self.bucket.is_none() {
            Err("a key that is limited to a prefix must also be limited to a bucket".into())
        } else if !can_begin_keys(prefix) && !can_begin_keys(&format!("{prefix}x")) {
            Err(format!("no object key can start with {prefix:?}: use a prefix such as logs/"))
        } else if prefix.ends_with('*') {
            Err(format!("a prefix is not a pattern: remove the * from {prefix:?}"))
        } else if self.rights.contains(&Right::Admin) {
            Err("the right admin cannot be limited to a prefix, because settings apply to the whole bucket"
                .into())
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_and_escapable_scopes_are_rejected() {
        let is_valid = |bucket: Option<&str>, prefix: &str, right| {
            let scope =
                Scope { bucket: bucket.map(Into::into), prefix: prefix.into(), ..Scope::new([right]) };
            scope.validate().is_ok()
        };
        for prefix in ["", "a", "a/", "a/.", "a/b c"] {
            assert!(is_valid(Some("photos"), prefix, Right::Read), "{prefix}");
        }
        for prefix in ["/a", "a//", "../", "a/*", "a\n"] {
            assert!(!is_valid(Some("photos"), prefix, Right::Read), "{prefix}");
        }
        assert!(!is_valid(Some("photos"), "a/", Right::Admin) && is_valid(Some("photos"), "", Right::Admin));
        assert!(!is_valid(None, "a/", Right::Read) && !is_valid(Some("a/b"), "", Right::Read));
        assert!(Scope::new([]).validate().is_err());
    }

    #[test]
    fn scope_with_an_unknown_limit_is_not_loaded() {
        let text = serde_json::to_string(&Scope::new(Right::ALL)).unwrap();
        assert_eq!(serde_json::from_str::<Scope>(&text).unwrap(), Scope::new(Right::ALL));
        assert!(serde_json::from_str::<Scope>(&text.replacen('{', "{\"network\":1,", 1)).is_err());
    }
}
