//! Finds Cairn mounts in the kernel's mount table.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use crate::{MountNamespace, SCHEME, mount_table};

/// A mount of a cluster.
#[derive(Debug, PartialEq)]
pub struct Entry {
    pub at: PathBuf,
    /// The masters and the mounted directory.
    pub source: String,
    /// The device number, which distinguishes this mount from any other, including at the same mount point.
    pub device: String,
    /// Whether this mount is read-only. Another one of the same file system need not be.
    pub read_only: bool,
    /// The options of this mount, followed by those of its file system.
    pub options: Vec<String>,
}

/// Returns all Cairn mounts, most recent last.
pub fn all() -> io::Result<Vec<Entry>> {
    Ok(parse(&mount_table()?))
}

/// Returns the most recent Cairn mount at `place`.
pub fn at(mount_point: &Path) -> io::Result<Option<Entry>> {
    Ok(all()?.into_iter().rfind(|entry| entry.at == mount_point))
}

/// Like [`at`], in the given namespace.
pub fn in_namespace(namespace: &MountNamespace, mount_point: &Path) -> io::Result<Option<Entry>> {
    namespace.enter(|| at(mount_point))?
}

/// Parses mountinfo, and returns the Cairn mounts, most recent last.
fn parse(table: &[u8]) -> Vec<Entry> {
    let line = |line: &[u8]| {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        // A dash ends the optional fields.
        let dash = fields.iter().skip(6).position(|field| *field == b"-")? + 6;
        let source = unescaped(fields.get(dash + 2)?).to_string_lossy().strip_prefix(SCHEME)?.to_owned();
        fields.get(dash + 1)?.starts_with(b"fuse").then(|| unescaped(fields[4]).into()).map(|at| {
            let device = String::from_utf8_lossy(fields[2]).into_owned();
            let lists = [Some(&fields[5]), fields.get(dash + 3)].into_iter().flatten();
            let options = lists.flat_map(|list| list.split(|byte| *byte == b','));
            Entry {
                options: options.map(|option| String::from_utf8_lossy(option).into_owned()).collect(),
                at,
                source,
                device,
                read_only: fields[5].split(|byte| *byte == b',').any(|flag| flag == b"ro"),
            }
        })
    };
    table.split(|byte| *byte == b'\n').filter_map(line).collect()
}

/// Decodes octal escapes, such as `\040` for a space.
pub fn unescaped(field: &[u8]) -> OsString {
    let mut bytes = Vec::new();
    let mut remaining = field;
    while let Some((first, rest)) = remaining.split_first() {
        let digits = rest.get(..3).filter(|_| *first == b'\\');
        let octal = digits.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        bytes.push(octal.unwrap_or(*first));
        remaining = if octal.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(bytes)
}

/// Resolves a mount point without accessing its last component, because a dead mount fails every call.
pub fn place(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if name.as_bytes() != b".." => Ok(parent.canonicalize()?.join(name)),
        _ => path.canonicalize(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_of_clusters_are_found_among_others() {
        let table = "22 1 259:1 / / rw,relatime shared:1 - ext4 /dev/root rw\n\
                     40 22 0:51 / /mnt/my\\040files ro,nosuid,nodev shared:5 master:2 - fuse cairn://m1:7400,m2:7400/ ro,user_id=0\n\
                     41 22 0:52 / /mnt/x ro - fuse.sshfs host: ro\n\
                     42 22 0:53 / /mnt/y ro - ext4 cairn://m1/ ro\n\
                     torn - fuse\n";
        let entry = Entry {
            at: "/mnt/my files".into(),
            source: "m1:7400,m2:7400/".into(),
            device: "0:51".into(),
            read_only: true,
            options: ["ro", "nosuid", "nodev", "ro", "user_id=0"].map(String::from).into(),
        };
        assert_eq!(parse(table.as_bytes()), [entry]);
        assert_eq!(
            parse(table.replace("fuse cairn:", "fuse.cairn cairn:").as_bytes()),
            parse(table.as_bytes())
        );
        assert_eq!(unescaped(br"a\134b\09\"), r"a\b\09\");
    }

    #[test]
    fn mount_point_resolves_without_accessing_it() {
        let home = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(home.path(), home.path().join("link")).unwrap();
        let real = home.path().canonicalize().unwrap();
        assert_eq!(place(&home.path().join("link/gone")).unwrap(), real.join("gone"));
    }
}
