//! Names and creates the files of recordings. Each start of a master takes a new file, and none is ever
//! renamed or removed: a supervisor may restart a crashed master many times before an operator looks.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::timeout::run_with_timeout;
use crate::config::{ConfigError, RecordOptions};

const MIN_LIMIT_BYTES: u64 = 1024 * 1024;
/// Less room than this would not even hold a master's start.
const MIN_ROOM_BYTES: u64 = 128 * 1024;
/// Each file counts as at least this fraction of the limit, so that a crash loop cannot use up the inodes.
const MAX_FILES: u64 = 1_000;
/// How long each access to the recording's disk may delay a master's start.
const HANG_TIMEOUT: Duration = Duration::from_secs(10);

/// A new, empty recording.
pub(super) struct RecordingFile {
    pub(super) file: File,
    pub(super) path: PathBuf,
    /// What the earlier recordings have left of the limit.
    pub(super) room_bytes: u64,
}

/// Checks that a master with the directory `data` can record as requested. A hung disk is no error, because
/// the master can start without a recording.
pub(crate) fn check_options(options: &RecordOptions, data: &Path) -> Result<(), ConfigError> {
    let options = options.clone();
    let data = data.to_owned();
    run_with_timeout("recorder", HANG_TIMEOUT, move || check(&options, &data)).unwrap_or(Ok(()))
}

fn check(options: &RecordOptions, data: &Path) -> Result<(), ConfigError> {
    if options.limit_bytes < MIN_LIMIT_BYTES {
        return Err(ConfigError::Value { key: "--record-limit", what: "must be at least 1MiB".into() });
    }
    let file = &options.file;
    let invalid =
        |what: &str| ConfigError::Value { key: "--record", what: format!("{} {what}", file.display()) };
    let is_other_type = fs::symlink_metadata(file).is_ok_and(|metadata| !metadata.is_file());
    if is_other_type || file.file_name().is_none() || file.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(invalid("is not a regular file; specify the name of a new file"));
    }
    let directory = directory_of(file)
        .canonicalize()
        .map_err(|error| invalid(&format!("can't be created ({error}); create its directory first")))?;
    if data.canonicalize().is_ok_and(|data| directory.starts_with(data)) {
        return Err(invalid(
            "is inside the data directory; choose another directory, preferably on another disk",
        ));
    }
    Ok(())
}

fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn numbered(file: &Path, number: u64) -> PathBuf {
    if number == 0 { file.to_owned() } else { file.with_added_extension(number.to_string()) }
}

/// Returns the numbers of the existing recordings in ascending order. `file` itself has the number 0.
fn numbers(file: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory_of(file))? {
        let name = entry?.file_name();
        let suffix = Path::new(&name).extension().and_then(|suffix| suffix.to_str()?.parse::<u32>().ok());
        let mut candidates = [0, suffix.map_or(0, u64::from)].into_iter();
        numbers.extend(candidates.find(|number| numbered(file, *number).file_name() == Some(&name)));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the recordings that masters with `--record file` have written, oldest first.
pub fn recordings(file: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(numbers(file)?.into_iter().map(|number| numbered(file, number)).collect())
}

/// Creates the next recording, unless the earlier ones have reached the limit.
pub(super) fn create(options: &RecordOptions) -> io::Result<Option<RecordingFile>> {
    let options = options.clone();
    let hung = |_| Err(io::Error::new(ErrorKind::TimedOut, "its disk does not respond"));
    run_with_timeout("recorder", HANG_TIMEOUT, move || create_next(&options)).unwrap_or_else(hung)
}

fn create_next(options: &RecordOptions) -> io::Result<Option<RecordingFile>> {
    let numbers = numbers(&options.file)?;
    let counted_bytes = |number: &u64| {
        let length = fs::metadata(numbered(&options.file, *number)).map_or(0, |metadata| metadata.len());
        length.max(options.limit_bytes / MAX_FILES)
    };
    let room_bytes = numbers.iter().map(counted_bytes).fold(options.limit_bytes, u64::saturating_sub);
    if room_bytes < MIN_ROOM_BYTES {
        return Ok(None);
    }
    let mut number = numbers.last().map_or(0, |last| last + 1);
    loop {
        let path = numbered(&options.file, number);
        // The mode is that of the files in the data directory, which hold the same names and secrets.
        match File::options().write(true).create_new(true).mode(0o600).open(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            created => return Ok(Some(RecordingFile { file: created?, path, room_bytes })),
        }
    }
}
