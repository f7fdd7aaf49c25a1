//! Command output: text and tables for people, JSON for programs.

use std::io::{ErrorKind, IsTerminal, Write};
use std::sync::OnceLock;

use anyhow::Result;
use bytesize::ByteSize;
use cairn_core::message::{FileKind, FileStatus};
use cairn_core::time::{UnixMs, UnixNs};
use chrono::{Local, TimeZone};
use comfy_table::{CellAlignment, Table, presets};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::{Value, json};

use crate::exit::{Exit, OutputClosed};
use crate::streams::stdout_closed;
use crate::text::{escaped, escaped_json, escaped_lines, escaped_output};

/// The first error from writing to standard output in a command that continued its work. It is reported at
/// the end.
static FIRST_WRITE_ERROR: OnceLock<std::io::Error> = OnceLock::new();

/// The output mode of a command.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    /// Print JSON instead of text.
    pub json: bool,
    /// Suppress progress bars and notes.
    pub quiet: bool,
    /// Whether output is the command's only effect. Such a command ends when its output pipe is closed;
    /// others continue.
    pub only_prints: bool,
}

impl Output {
    /// Prints a line to standard output, except with `--json` or `--quiet`.
    pub fn print_text(self, text: &str) -> Result<()> {
        if self.json || self.quiet { Ok(()) } else { self.print_line(text) }
    }

    /// Prints a result: `value` with `--json`, and otherwise `text`, even with `--quiet`.
    pub fn print_result(self, text: &str, value: &Value) -> Result<()> {
        if self.json { self.print_line(&value.to_string()) } else { self.print_line(text) }
    }

    /// Prints `value` with `--json`. In text mode, success is silent.
    pub fn print_json(self, value: &Value) -> Result<()> {
        if self.json { self.print_line(&value.to_string()) } else { Ok(()) }
    }

    /// Prints a notice to standard error, except with `--quiet`. A failure to print it is ignored.
    pub fn notice(self, text: &str) -> Result<()> {
        if !self.quiet {
            self.print_error(text);
        }
        Ok(())
    }

    /// Prints an error that does not end the command.
    pub fn print_error(self, text: &str) {
        // A failure to write to standard error cannot be reported. The exit code still shows the error.
        cairn_node::console::print_error(format!("cairn: {}\n", escaped_lines(text)));
    }

    /// Writes raw bytes to standard output.
    pub fn print_bytes(self, bytes: &[u8]) -> Result<()> {
        self.check_write(std::io::stdout().lock().write_all(bytes))
    }

    /// Prints the next part of a result that is too long to hold in memory. The caller ends the line.
    pub fn print_part(self, text: &str) -> Result<()> {
        self.print(text, "")
    }

    fn print_line(self, text: &str) -> Result<()> {
        self.print(text, "\n")
    }

    fn print(self, text: &str, end: &str) -> Result<()> {
        let text = match (std::io::stdout().is_terminal(), self.json) {
            (true, true) => escaped_json(text),
            (true, false) => escaped_output(text),
            (false, _) => text.into(),
        };
        self.check_write(cairn_node::console::print(&format!("{text}{end}")))
    }

    /// Decides whether the result of a write to standard output ends the command.
    pub fn check_write(self, write_result: std::io::Result<()>) -> Result<()> {
        match write_result {
            Ok(()) if self.only_prints && stdout_closed() => {
                Err(Exit::Failed.because("standard output is closed"))
            }
            Err(error) if error.kind() == ErrorKind::BrokenPipe && self.only_prints => {
                Err(OutputClosed.into())
            }
            Err(error) if self.only_prints => Err(error.into()),
            Err(error) if error.kind() != ErrorKind::BrokenPipe => {
                // The first error is reported at the end.
                let _ = FIRST_WRITE_ERROR.set(error);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Returns the final result of a command. Output that could not be written turns success into failure.
    pub fn finish(result: Result<()>) -> Result<()> {
        match FIRST_WRITE_ERROR.get() {
            Some(error) if result.is_ok() => {
                let text = format!(
                    "the command succeeded, but not all of its output could be written to standard output: {error}"
                );
                Err(Exit::Failed.because(text))
            }
            _ => result,
        }
    }

    /// Returns a progress bar over `total` bytes, hidden unless on a terminal. It clears itself when dropped.
    pub fn progress(self, name: &str, total: Option<u64>) -> ProgressBar {
        if self.json || self.quiet || !std::io::stderr().is_terminal() {
            return ProgressBar::hidden();
        }
        let template = match total {
            Some(_) => "{msg} {wide_bar} {bytes}/{total_bytes} {binary_bytes_per_sec} {eta}",
            None => "{msg} {spinner} {bytes} {binary_bytes_per_sec}",
        };
        let bar = total
            .map_or_else(ProgressBar::new_spinner, ProgressBar::new)
            .with_finish(ProgressFinish::AndClear);
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.set_message(escaped(name).into_owned());
        bar
    }
}

/// Formats a table without borders. `right_aligned` lists the columns to right-align.
pub fn table(header: &[&str], rows: Vec<Vec<String>>, right_aligned: &[usize]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if !header.is_empty() {
        table.set_header(header.to_vec());
    }
    for row in rows {
        table.add_row(row);
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    for column in right_aligned {
        if let Some(column) = table.column_mut(*column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect::<Vec<_>>().join("\n")
}

/// Formats a size, such as `1.5 GiB`.
pub fn size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// Formats the type and mode, such as `drwxr-xr-x`, with `+` at the end if there is an ACL.
pub fn mode_text(status: &FileStatus) -> String {
    let kind = match status.kind {
        _ if status.directory => 'd',
        FileKind::Regular => '-',
        FileKind::Link => 'l',
        FileKind::Fifo => 'p',
        FileKind::Socket => 's',
        FileKind::CharDevice => 'c',
        FileKind::BlockDevice => 'b',
    };
    let acl_marker = if status.acl.is_some() || status.default_acl.is_some() { "+" } else { "" };
    format_mode(kind, permission_bits(status)) + acl_marker
}

fn format_mode(kind: char, mode: u16) -> String {
    let mut text = String::from(kind);
    for (shift, special, letter) in [(6, 0o4000, 's'), (3, 0o2000, 's'), (0, 0o1000, 't')] {
        let bits = mode >> shift;
        text.push(if bits & 4 != 0 { 'r' } else { '-' });
        text.push(if bits & 2 != 0 { 'w' } else { '-' });
        text.push(match (mode & special != 0, bits & 1 != 0) {
            (true, true) => letter,
            (true, false) => letter.to_ascii_uppercase(),
            (false, true) => 'x',
            (false, false) => '-',
        });
    }
    text
}

/// On a directory, the setuid bit is not a permission: S3 gateways use it to mark a public bucket.
fn permission_bits(status: &FileStatus) -> u16 {
    if status.directory { status.mode & !0o4000 } else { status.mode }
}

/// Formats a time in the local time zone, such as `2026-11-20 09:30:00`.
pub fn time(instant: UnixMs) -> String {
    file_time(instant.into())
}

/// Like [`time`], for a time that may be before 1970.
pub fn file_time(instant: UnixNs) -> String {
    format_time(instant, "%Y-%m-%d %H:%M:%S")
}

/// Like [`file_time`], with as many decimals as the time has.
pub fn precise_time(instant: UnixNs) -> String {
    format_time(instant, "%Y-%m-%d %H:%M:%S%.f")
}

fn format_time(instant: UnixNs, format: &str) -> String {
    let time = Local.timestamp_opt(instant.seconds, instant.nanos).single();
    time.map_or_else(|| format!("@{}", instant.seconds), |time| time.format(format).to_string())
}

/// Names the type of an entry, as in JSON output.
pub fn type_name(status: &FileStatus) -> &'static str {
    match status.kind {
        _ if status.directory => "directory",
        FileKind::Regular => "file",
        FileKind::Link => "link",
        FileKind::Fifo => "pipe",
        FileKind::Socket => "socket",
        FileKind::CharDevice | FileKind::BlockDevice => "device",
    }
}

/// Returns the attributes of a file or directory as JSON.
pub fn status_json(status: &FileStatus) -> Value {
    let mut value = json!({
        "path": status.path,
        "id": status.id.0,
        "type": type_name(status),
        "length": status.length,
        "mode": format!("{:04o}", permission_bits(status)),
        "owner": status.owner,
        "group": status.group,
        "modified_ms": status.modified.0,
        // Strings, because many JSON parsers round numbers above 2^53.
        "modified_ns": status.modified_at().as_nanos().to_string(),
        "changed_ns": status.changed_at().as_nanos().to_string(),
        "hole_bytes": status.holes,
        "acl": status.acl.is_some().then(|| status.acls().access.to_string()),
        "default_acl": status.default_acl.as_ref().map(ToString::to_string),
        "replication": status.replication,
        "chunk_bytes": status.chunk_bytes,
        "extents": status.extents,
        "growing": status.growing,
        "crc32": status.known_crc().map(|crc| format!("{crc:08x}")),
    });
    if status.kind != FileKind::Regular {
        // The target of a link, or the device number.
        value["target"] = status.notes.as_str().into();
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_read_like_ls() {
        assert_eq!(format_mode('d', 0o1777), "drwxrwxrwt");
        assert_eq!(format_mode('-', 0o640), "-rw-r-----");
        assert_eq!(format_mode('d', 0o1770), "drwxrwx--T");
        assert_eq!(format_mode('-', 0o6670), "-rwSrws---");
    }
}
