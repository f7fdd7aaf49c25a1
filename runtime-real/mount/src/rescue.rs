//! Rescue directories: local copies of changes that a mount has accepted and the cluster does not have.
//!
//! Only the mount's user can read one. File data is sorted by whether it can be copied back as it is, and
//! everything is synced before a save returns.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use cairn_core_client::delegation::{Location, Unsent, UnsentFile};
use cairn_core_types::name;

const README: &str = "\
A Cairn mount saved changes here that it could not store in the cluster.

operations.txt  the changes, in the order in which programs made them
complete/       whole files under their cluster paths; copy them back as they are
partial/        files of which only the written ranges are here, at their offsets; the rest is in the cluster
appended/       data that belongs at the end of the file with the same path

Delete this directory when you no longer need it.
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteMode {
    Append,
    Positioned,
}

/// Where a mount at `mount_point` creates rescue directories, in order of preference. A place inside the
/// mount could not be written.
pub(crate) fn parents(chosen: Option<&Path>, mount_point: &Path) -> Vec<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    let all = [
        chosen.map(Path::to_owned),
        state.map(|state| state.join("cairn")),
        Some("/var/tmp".into()),
        Some(std::env::temp_dir()),
    ];
    all.into_iter().flatten().filter(|parent| !parent.starts_with(mount_point)).collect()
}

impl crate::MountOptions {
    /// Returns where a mount at `mount_point` first tries to save changes, unless it is read-only.
    pub fn first_rescue_dir(&self, mount_point: &Path) -> Option<PathBuf> {
        parents(self.rescue_dir.as_deref(), mount_point).into_iter().next().filter(|_| !self.read_only)
    }
}

/// Saves changes in a new directory below the first parent that has room for them. `path_of` gives the
/// cluster path of a location.
pub(crate) fn create(
    parents: &[PathBuf],
    unsent: &Unsent,
    path_of: &dyn Fn(&Location) -> String,
) -> io::Result<PathBuf> {
    let mut failures = Vec::new();
    for parent in parents {
        match create_in(parent, unsent, path_of) {
            Ok(directory) => return Ok(directory),
            Err(error) => failures.push(format!("{}: {error}", parent.display())),
        }
    }
    Err(io::Error::other(failures.join("; ")))
}

fn create_in(parent: &Path, unsent: &Unsent, path_of: &dyn Fn(&Location) -> String) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    let directory = tempfile::Builder::new()
        .prefix("cairn-rescue-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)?;
    std::fs::write(directory.path().join("README.txt"), README)?;
    fill(directory.path(), unsent, path_of)?;
    Ok(directory.keep())
}

fn fill(directory: &Path, unsent: &Unsent, path_of: &dyn Fn(&Location) -> String) -> io::Result<()> {
    let mut journal = String::new();
    for operation in &unsent.operations {
        let paths: Vec<String> =
            operation.locations.iter().map(|at| format!("{:?}", name::printable(&path_of(at)))).collect();
        journal += &format!("{}: {}\n", paths.join(" -> "), operation.action);
    }
    // An open file may have its beginning in the queue and its end in the write buffer.
    let mut files: BTreeMap<String, UnsentFile> = BTreeMap::new();
    for file in &unsent.files {
        let merged =
            files.entry(path_of(&file.location)).or_insert(UnsentFile { writes: Vec::new(), ..file.clone() });
        merged.length = merged.length.max(file.length);
        merged.writes.extend_from_slice(&file.writes);
    }
    for (number, (path, file)) in files.into_iter().enumerate() {
        let folder = if file.is_complete() { "complete" } else { "partial" };
        let mut open = |folder: &str, mode| {
            open_below(&directory.join(folder), &path, mode).or_else(|_| {
                // The cluster path may be too long here, or lead through a file that was saved before.
                let fallback_name = format!("file-{number}-{}", file.location.base.0);
                journal += &format!("{:?}: saved as {folder}/{fallback_name}\n", name::printable(&path));
                open_below(&directory.join(folder), &fallback_name, mode)
            })
        };
        let (positioned, appended): (Vec<_>, Vec<_>) =
            file.writes.iter().partition(|(offset, _)| offset.is_some());
        if !positioned.is_empty() {
            let copy = open(folder, WriteMode::Positioned)?;
            positioned
                .iter()
                .try_for_each(|(offset, data)| copy.write_all_at(data, offset.unwrap_or_default()))?;
        }
        if !appended.is_empty() {
            let mut copy = open("appended", WriteMode::Append)?;
            appended.iter().try_for_each(|(_, data)| copy.write_all(data))?;
        }
    }
    open_below(directory, "operations.txt", WriteMode::Append)?.write_all(journal.as_bytes())?;
    Ok(rustix::fs::syncfs(File::open(directory)?)?)
}

/// Opens a file for writing. Only plain names of `path` count, so it stays below `top`.
fn open_below(top: &Path, path: &str, mode: WriteMode) -> io::Result<File> {
    let path = name::unescape(path);
    let names =
        Path::new(OsStr::from_bytes(&path)).components().filter(|part| matches!(part, Component::Normal(_)));
    let path = top.join(names.collect::<PathBuf>());
    std::fs::create_dir_all(path.parent().unwrap_or(top))?;
    OpenOptions::new().write(true).append(mode == WriteMode::Append).create(true).truncate(false).open(path)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cairn_client::FileId;

    use super::*;

    fn file(path: &str, length: u64, writes: &[(Option<u64>, &'static str)]) -> UnsentFile {
        let writes = writes.iter().map(|(offset, data)| (*offset, Bytes::from(*data))).collect();
        UnsentFile { location: Location { base: FileId(7), path: path.into() }, length, writes }
    }

    #[test]
    fn files_are_sorted_by_completeness_and_an_unusable_parent_is_skipped() {
        let parent = tempfile::tempdir().unwrap();
        let files = vec![
            file("/job/whole", 3, &[(Some(0), "hel")]),
            file("/job/whole", 5, &[(Some(3), "lo")]),
            file("/job/tail", 4, &[(Some(2), "ab")]),
            file("/../log", 9, &[(None, "1\n"), (None, "2\n")]),
            file(&name::escape(b"/zz\xff"), 1, &[(Some(0), "y")]),
            file("/job/whole/below", 1, &[(Some(0), "x")]),
        ];
        let parents = ["/dev/null/nowhere".into(), parent.path().to_owned()];
        let saved =
            create(&parents, &Unsent { operations: Vec::new(), files }, &|at| at.path.clone()).unwrap();
        let read = |path| std::fs::read_to_string(saved.join(path)).unwrap();
        assert_eq!(read("complete/job/whole"), "hello");
        assert_eq!(read("partial/job/tail"), "\0\0ab");
        assert_eq!(read("appended/log"), "1\n2\n");
        assert_eq!(read("complete/file-3-7"), "x");
        assert_eq!(std::fs::read(saved.join(OsStr::from_bytes(b"complete/zz\xff"))).unwrap(), b"y");
        assert_eq!(saved.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn directories_inside_the_mount_are_not_used() {
        let parents = parents(Some(Path::new("/var/tmp/inside")), Path::new("/var"));
        assert!(!parents.is_empty() && parents.iter().all(|parent| !parent.starts_with("/var")));
    }
}
