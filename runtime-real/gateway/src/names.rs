//! Which path a key is. A bucket is a directory below the gateway's root, and a key is a path in it.
//!
//! Each key is either a path that gives it back exactly, or refused.

use s3s::{S3Error, S3Result, s3_error};

use crate::ids;

/// What the gateway keeps for itself: no bucket has such a name.
const OWN: &str = ".s3";
/// The longest name between two slashes, as Cairn has it.
const MAX_NAME: usize = 255;
/// The longest key, as S3 has it.
const MAX_KEY: usize = 1024;

/// The directory that has the buckets.
#[derive(Clone, Debug)]
pub(crate) struct Root(String);

/// A key in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The bucket's directory.
    pub(crate) bucket: String,
    /// The object's path, without a slash at its end.
    pub(crate) path: String,
    /// Whether the key ends with a slash: it stands for a directory.
    pub(crate) is_directory: bool,
}

impl Root {
    /// `path` is absolute.
    pub(crate) fn new(path: &str) -> Root {
        Root(path.trim_end_matches('/').to_owned())
    }

    /// The directory itself.
    pub(crate) fn path(&self) -> &str {
        if self.0.is_empty() { "/" } else { &self.0 }
    }

    /// The directory of a bucket.
    pub(crate) fn bucket(&self, bucket: &str) -> String {
        format!("{}/{bucket}", self.0)
    }

    /// The directory of the bucket in which a path is.
    pub(crate) fn bucket_of<'a>(&self, path: &'a str) -> &'a str {
        let rest = path.get(self.0.len() + 1..).unwrap_or_default();
        let length = rest.find('/').unwrap_or(rest.len());
        &path[..path.len() - rest.len() + length]
    }

    /// What the gateway keeps for itself, under a name.
    pub(crate) fn own(&self, name: &str) -> String {
        format!("{}/{OWN}/{name}", self.0)
    }

    /// Where the gateways keep what a user has not finished: nobody else may look into it.
    pub(crate) fn home(&self, user: &str) -> String {
        self.own(&format!("users/{}", ids::of_user(user)))
    }

    /// Where an object is, or why it can't be anywhere.
    pub(crate) fn place(&self, bucket: &str, key: &str) -> S3Result<Place> {
        check(key)?;
        let bucket = self.bucket(bucket);
        let (key, is_directory) = match key.strip_suffix('/') {
            Some(key) => (key, true),
            None => (key, false),
        };
        Ok(Place { path: format!("{bucket}/{key}"), bucket, is_directory })
    }
}

/// Whether keys can begin with the names of these directories, which a slash follows each.
pub(crate) fn can_begin_keys(directories: &str) -> bool {
    let is_name = |name: &str| {
        !matches!(name, "" | "." | "..") && !name.contains(char::is_control) && name.len() <= MAX_NAME
    };
    directories.len() <= MAX_KEY
        && directories.strip_suffix('/').unwrap_or(directories).split('/').all(is_name)
}

fn check(key: &str) -> S3Result<()> {
    let refuse =
        |why: &str| -> S3Result<()> { Err(s3_error!(InvalidArgument, "this key can't be stored: {why}")) };
    let names = key.strip_suffix('/').unwrap_or(key);
    if names.is_empty() || names.split('/').any(str::is_empty) {
        return refuse("a name before or between its slashes is empty");
    }
    if names.split('/').any(|name| name == "." || name == "..") {
        return refuse("a name in it is . or ..");
    }
    if names.contains(char::is_control) {
        return refuse("it has a control character");
    }
    if key.len() > MAX_KEY || names.split('/').any(|name| name.len() > MAX_NAME) {
        let error: S3Error = s3_error!(
            KeyTooLongError,
            "a key has {MAX_KEY} bytes at the most, and {MAX_NAME} between two slashes"
        );
        return Err(error);
    }
    Ok(())
}

/// Whether a directory below the root can be a bucket: others are there for other programs alone.
pub(crate) fn is_bucket(name: &str) -> bool {
    s3s::path::check_bucket_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_a_path_or_refused() {
        for root in ["/", "/exports", "/exports/"] {
            let root = Root::new(root);
            let top = root.bucket("b");
            for (key, path, is_directory) in
                [("a", "a", false), ("a/b c/ü", "a/b c/ü", false), ("a/", "a", true), ("...", "...", false)]
            {
                let path = format!("{top}/{path}");
                assert_eq!(root.place("b", key).unwrap(), Place { bucket: top.clone(), path, is_directory });
            }
        }
        let (long, deep) = ("x".repeat(256), "x/".repeat(513));
        for key in ["", "/", "/a", "a//b", "a//", ".", "a/..", "a/./b", "a\0b", "a\nb", &long, &deep] {
            assert!(Root::new("/").place("b", key).is_err(), "{key:?}");
        }
    }
}
