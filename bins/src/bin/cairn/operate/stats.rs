//! `cairn stats`: shows the master's status page in a terminal, or saves it as an HTML file.

use std::io::{IsTerminal, Write, stdout};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cairn_common::exit::{Exit, usage};
use cairn_common::output::{self, Output};
use cairn_common::text::escaped;
use cairn_core::time::UnixMs;
use runtime_real::client::Cluster;
use runtime_real::config::ClientOptions;
use runtime_real::status::{MINUTES, Remote, RemoteError, page, usage_json};
use serde_json::{Value, json};

use crate::args::StatsArgs;

/// Timeout of a request, and how long to wait for the first data from a master that has just started.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between retries of the first request.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The throughput rows: a label and its JSON key.
const RATES: [(&str, &str); 3] = [
    ("read", "read_bytes_per_second"),
    ("written", "written_bytes_per_second"),
    ("copied", "copied_bytes_per_second"),
];

pub(crate) async fn stats(
    cluster: &Cluster,
    options: &ClientOptions,
    out: Output,
    args: StatsArgs,
) -> Result<()> {
    // This call reports which master it waits for and honors `--timeout`, like any other command.
    let status = cluster.status().await?;
    let remote = Remote::of(options).map_err(remote_error)?;
    if let Some(file) = &args.html {
        return save(&remote, &usage_json(&status), out, file, args.force).await;
    }
    let first = fetch_first_document(&remote, args.minutes).await?;
    if args.once || !stdout().is_terminal() {
        return out.print_result(&render(&first), &first);
    }
    let mut screen = (!out.json).then(|| Screen::new(out));
    let mut fetched: Result<Value, RemoteError> = Ok(first);
    loop {
        match (&mut screen, fetched) {
            (Some(screen), Ok(document)) => screen.show(render(&document))?,
            (Some(screen), Err(error)) => screen.show_error(&error.to_string())?,
            (None, Ok(document)) => out.print_result("", &document)?,
            (None, Err(error)) => out.print_error(&error.to_string()),
        }
        tokio::time::sleep(Duration::from_secs(args.interval)).await;
        fetched = remote.document(args.minutes, REQUEST_TIMEOUT).await;
    }
}

/// Fetches the first status document, retrying while a newly started master has no data yet.
async fn fetch_first_document(remote: &Remote, minutes: u32) -> Result<Value> {
    let started = Instant::now();
    loop {
        match remote.document(minutes, REQUEST_TIMEOUT).await {
            Err(RemoteError::Unavailable { .. }) if started.elapsed() < REQUEST_TIMEOUT => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            fetched => return fetched.map_err(remote_error),
        }
    }
}

fn remote_error(error: RemoteError) -> anyhow::Error {
    let exit = match error {
        RemoteError::Address { .. } => Exit::Usage,
        RemoteError::Unavailable { .. } => Exit::Unavailable,
        RemoteError::Older { .. } => Exit::Failed,
    };
    exit.because(error)
}

/// Saves the status page with the data for all time spans. `directories` replaces the master's own summary,
/// which has no paths in a secure cluster.
async fn save(remote: &Remote, directories: &Value, out: Output, file: &Path, force: bool) -> Result<()> {
    let mut saved = Vec::new();
    for minutes in MINUTES {
        let mut document = fetch_first_document(remote, minutes).await?;
        document["usage"] = directories.clone();
        saved.push(document);
    }
    let page = page(&saved);
    if file.as_os_str() == "-" {
        return out.print_bytes(page.as_bytes());
    }
    let context = || format!("writing {}", cairn_common::text::display_path(file));
    match std::fs::metadata(file) {
        // Write to a pipe or device directly.
        Ok(existing) if !existing.is_file() && !existing.is_dir() => {
            std::fs::write(file, page).with_context(context)?;
        }
        Ok(existing) if existing.is_dir() => {
            return Err(usage(format!("{} is a directory", cairn_common::text::display_path(file))));
        }
        Ok(_) if !force => {
            let text =
                format!("{} exists already (use -f to overwrite)", cairn_common::text::display_path(file));
            return Err(Exit::Refused.because(text));
        }
        _ => replace(file, page.as_bytes()).with_context(context)?,
    }
    out.print_json(&json!({ "target": file.to_string_lossy() }))
}

/// Replaces `file` atomically.
fn replace(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mode = std::fs::Permissions::from_mode(0o666); // Reduced by the umask.
    let mut new = tempfile::Builder::new().prefix(".cairn-").permissions(mode).tempfile_in(directory)?;
    new.write_all(bytes)?;
    new.persist(file)?;
    Ok(())
}

fn render(document: &Value) -> String {
    let metric = |key: &str| metric_value(document, key);
    let string_field = |object: &Value, key: &str| object[key].as_str().unwrap_or_default().to_owned();
    let rate = |object: &Value, key: &str| {
        object[key].as_u64().map_or_else(|| "–".to_owned(), |bytes| format!("{}/s", output::size(bytes)))
    };
    let history = &document["history"];
    let rows = RATES.iter().map(|(name, key)| {
        let values = series(&history[*key]);
        let max = values.iter().copied().max().unwrap_or(0);
        // The history does not include the current rate yet.
        let peak = format!("{}/s", output::size(max.max(metric_value(document, key))));
        vec![(*name).to_owned(), rate(document, key), sparkline(&values, max, 60), peak]
    });
    let history_header = format!("LAST {}", span(metric_value(history, "minutes")));
    let traffic = output::table(&["", "NOW", &history_header, "PEAK"], rows.collect(), &[1, 3]);
    let servers = document["servers"].as_array().map(Vec::as_slice).unwrap_or_default();
    let traffic_history = |server: &Value| {
        let [read, written] =
            ["read_bytes_per_second", "written_bytes_per_second"].map(|key| series(&server["history"][key]));
        read.iter().zip(written).map(|(read, written)| read + written).collect::<Vec<u64>>()
    };
    let max = servers.iter().flat_map(&traffic_history).max().unwrap_or(0);
    let rows = servers.iter().map(|server| {
        let total = metric_value(server, "total_bytes");
        let mut row = ["address", "rack", "state"].map(|key| string_field(server, key)).to_vec();
        row.extend(RATES.map(|(_, key)| rate(server, key)));
        row.push(output::size(total.saturating_sub(metric_value(server, "free_bytes"))));
        row.push(output::size(total));
        row.push(sparkline(&traffic_history(server), max, 30));
        row
    });
    let header = ["ADDRESS", "RACK", "STATE", "READS", "WRITES", "COPIES", "USED", "OF", "READS AND WRITES"];
    let servers = output::table(&header, rows.collect(), &[3, 4, 5, 6, 7]);
    let total = metric("total_bytes");
    let free = metric("free_bytes");
    format!(
        "{}  {}\n\
         {}; {} files, {} chunks, {} under-replicated, {} repairs running; {} of {} free\n\n\
         {traffic}\n\n{servers}",
        string_field(document, "cluster"),
        string_field(document, "headline"),
        output::time(UnixMs(metric("at_ms"))),
        metric("files"),
        metric("chunks"),
        metric("under_replicated"),
        metric("repairs"),
        output::size(free),
        output::size(total),
    )
}

fn metric_value(object: &Value, key: &str) -> u64 {
    object[key].as_u64().unwrap_or(0)
}

fn series(values: &Value) -> Vec<u64> {
    values.as_array().into_iter().flatten().filter_map(Value::as_u64).collect()
}

fn span(minutes: u64) -> String {
    if minutes < 120 { format!("{minutes} MINUTES") } else { format!("{} HOURS", minutes / 60) }
}

/// Draws a sparkline of at most `width` bars, latest on the right. Each bar shows the maximum of its bucket.
fn sparkline(values: &[u64], max: u64, width: usize) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let bucket = values.len().div_ceil(width).max(1);
    // Align buckets to the latest value, so that bars shift by whole positions.
    let highest = values.rchunks(bucket).map(|bucket| bucket.iter().copied().max().unwrap_or(0));
    let bar = |value: u64| BARS[(u128::from(value) * 7).div_ceil(u128::from(max.max(1))).min(7) as usize];
    highest.map(bar).collect::<Vec<_>>().into_iter().rev().collect()
}

/// A live terminal display. The last state remains visible after exit.
struct Screen {
    out: Output,
    text: String,
}

impl Screen {
    fn new(out: Output) -> Screen {
        Screen { out, text: String::new() }
    }

    fn show(&mut self, text: String) -> Result<()> {
        // On the first frame, switch to the alternate screen, hide the cursor and disable line wrapping.
        // `Drop` restores them.
        let setup = if self.text.is_empty() { "\x1b[?1049h\x1b[?25l\x1b[?7l" } else { "" };
        self.text = text;
        self.draw(setup, "Press Ctrl-C to exit.")
    }

    /// Keeps the last state on screen, with the reason why it is not updated.
    fn show_error(&self, reason: &str) -> Result<()> {
        self.draw("", reason)
    }

    fn draw(&self, setup: &str, footer: &str) -> Result<()> {
        let size = rustix::termios::tcgetwinsize(stdout()).ok().filter(|size| size.ws_row > 2);
        let rows = size.map_or(24, |size| usize::from(size.ws_row));
        let mut frame = format!("{setup}\x1b[H");
        for line in self.text.lines().take(rows - 2) {
            frame.push_str(&escaped(line));
            frame.push_str("\x1b[K\r\n");
        }
        frame.push_str("\x1b[J");
        frame.push_str(&escaped(footer));
        self.write_flushed(&frame)
    }

    fn write_flushed(&self, text: &str) -> Result<()> {
        self.out.print_bytes(text.as_bytes())?;
        self.out.check_write(stdout().flush())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        if !self.text.is_empty() {
            let text = cairn_common::text::escaped_lines(&self.text);
            // Ignore errors: the command is exiting.
            let _ = self.write_flushed(&format!("\x1b[?7h\x1b[?25h\x1b[?1049l{text}\n"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_show_the_highest_of_each_part_and_end_with_the_latest() {
        assert_eq!(sparkline(&[0, 1, 50, 100], 100, 10), "▁▂▅█");
        assert_eq!(sparkline(&[9, 0, 0, 0, 4], 9, 3), "█▁▅");
        assert_eq!((sparkline(&[], 0, 5), sparkline(&[0, 0], 0, 5)), (String::new(), "▁▁".to_owned()));
    }

    #[test]
    fn status_document_renders_as_tables() {
        let document = json!({
            "cluster": "7", "headline": "fully replicated", "at_ms": 0, "files": 2, "chunks": 3, "under_replicated": 0, "repairs": 0,
            "total_bytes": 4096, "free_bytes": 1024, "read_bytes_per_second": 9, "written_bytes_per_second": 2048,
            "copied_bytes_per_second": null,
            "history": { "minutes": 180, "read_bytes_per_second": [0, 0], "written_bytes_per_second": [0, 2048], "copied_bytes_per_second": [] },
            "servers": [{
                "address": "a:1", "rack": "r1", "state": "live", "total_bytes": 4096, "free_bytes": 1024,
                "written_bytes_per_second": 2048,
                "history": { "read_bytes_per_second": [1024], "written_bytes_per_second": [2048] },
            }, { "address": "b:1", "rack": "", "state": "DEAD", "history": null }],
        });
        let text = render(&document);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "7  fully replicated");
        assert!(lines[1].ends_with(
            "; 2 files, 3 chunks, 0 under-replicated, 0 repairs running; 1.0 KiB of 4.0 KiB free"
        ));
        insta::assert_snapshot!(lines[3..].join("\n"));
    }
}
