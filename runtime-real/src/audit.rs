//! The audit log, which records joins and rejected peers. Changes made by principals are in the operation log
//! instead.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;

/// The name of the audit log in a master's directory. The previous log has the suffix `.1`.
pub const AUDIT: &str = "cairn-master-audit";
/// The log is rotated beyond this size, so the two files take about twice as much at most.
const MAX_BYTES: u64 = 16 * 1024 * 1024;
/// The maximum number of lines queued for the disk. The state machine never blocks: further lines are
/// dropped, and their number is logged.
const MAX_QUEUED_LINES: usize = 1_024;

/// Starts the thread that writes the audit log in `directory`. Returns a function that queues a line.
pub(crate) fn open_log(directory: &Path) -> io::Result<impl Fn(&str) + Send + 'static> {
    let (lines, receiver) = sync_channel::<(u64, String)>(MAX_QUEUED_LINES);
    let path = directory.join(AUDIT);
    std::thread::Builder::new().name("audit".into()).spawn(move || write(&path, &receiver))?;
    Ok(sender(lines))
}

fn sender(lines: SyncSender<(u64, String)>) -> impl Fn(&str) + Send + 'static {
    let lost = std::cell::Cell::new(0_u64);
    move |text| {
        let at = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
        let lost_before = lost.take();
        let text = match lost_before {
            0 => text.to_owned(),
            count => format!("{text} ({count} lines before this one were lost: the disk was too slow)"),
        };
        if lines.try_send((at, text)).is_err() {
            lost.set(lost_before + 1);
        }
    }
}

fn write(path: &Path, lines: &Receiver<(u64, String)>) {
    // A crash may have truncated the last line.
    let mut is_failing = path.exists() && append(path, b"\n").is_err();
    while let Ok(first) = lines.recv() {
        let batch: Vec<u8> = std::iter::once(first)
            .chain(lines.try_iter().take(MAX_QUEUED_LINES))
            .flat_map(|(at, text)| format!("{}\n", json!({ "at": at, "text": text })).into_bytes())
            .collect();
        let result = append(path, &batch);
        if let Err(error) = &result
            && !is_failing
        {
            tracing::error!(
                alarm = true,
                "{}: {error}; audit events are recorded only in this log",
                path.display()
            );
        }
        is_failing = result.is_err();
    }
}

fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    let open = || OpenOptions::new().append(true).create(true).mode(0o600).open(path);
    let mut file: File = open()?;
    if file.metadata()?.len() > MAX_BYTES {
        std::fs::rename(path, before(path))?;
        file = open()?;
    }
    file.write_all(lines)?;
    file.sync_data()
}

/// Returns the path of the rotated log.
pub fn before(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".1");
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_log_counts_dropped_lines_and_rotates() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(AUDIT);
        let (lines, receiver) = sync_channel(MAX_QUEUED_LINES);
        let record = sender(lines);
        for line in 0..MAX_QUEUED_LINES + 3 {
            record(&format!("line {line}\n\u{1b}"));
        }
        assert_eq!(receiver.recv().unwrap().1, "line 0\n\u{1b}");
        record("after");
        drop(record);
        write(&path, &receiver);
        let text = std::fs::read_to_string(&path).unwrap();
        assert_eq!(text.lines().count(), MAX_QUEUED_LINES, "each entry is one line, whatever it contains");
        assert!(text.lines().last().unwrap().contains("after (3 lines before this one were lost"), "{text}");

        std::fs::write(&path, vec![b'x'; MAX_BYTES as usize + 1]).unwrap();
        append(&path, b"next\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "next\n");
        assert!(before(&path).exists());
    }
}
