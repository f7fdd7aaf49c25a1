//! Helpers for local files.

use super::*;

pub(crate) const MIB: usize = 1 << 20;

/// A directory in which programs run.
pub(crate) trait Home {
    fn home(&self) -> &Path;

    /// Runs a program in this directory.
    fn run(&self, program: &str, arguments: &[&str]) -> Finished {
        command(program, self.home()).args(arguments).run_to_end()
    }

    /// Writes a local file, creating its parent directories, and returns its path.
    fn write_local(&self, name: &str, bytes: &[u8]) -> String {
        let path = self.home().join(name);
        fs::create_dir_all(path.parent().expect("the path has a parent")).expect("temporary directory");
        fs::write(&path, bytes).expect("temporary file");
        path.to_str().expect("UTF-8").to_owned()
    }

    /// Creates a local directory.
    fn create_local_dir(&self, name: &str) -> PathBuf {
        let path = self.home().join(name);
        fs::create_dir_all(&path).expect("temporary directory");
        path
    }
}

impl Home for TempDir {
    fn home(&self) -> &Path {
        self.path()
    }
}

/// Returns pseudo-random bytes that depend only on `seed`.
pub(crate) fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut rng = cairn_core::rng::Rng::new(seed);
    let mut bytes = vec![0; length];
    for word in bytes.chunks_mut(8) {
        let random = rng.u64().to_le_bytes();
        word.copy_from_slice(&random[..word.len()]);
    }
    bytes
}

/// Returns the sorted names in a directory.
pub(crate) fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

pub(crate) fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

pub(crate) fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
}

pub(crate) fn make_pipe(path: &Path) {
    rustix::fs::mknodat(rustix::fs::CWD, path, rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
}

/// Changes the file in place, so that a running daemon never sees it truncated.
pub(crate) fn flip_bit(path: &Path, offset: usize) {
    use std::os::unix::fs::FileExt;
    let flipped = fs::read(path).unwrap()[offset] ^ 1;
    File::options().write(true).open(path).unwrap().write_all_at(&[flipped], offset as u64).unwrap();
}
