//! Arguments of the commands for append-only logs: `append`, `tail`.

use bytesize::ByteSize;
use cairn_common::storage::StorageArgs;
use clap::Args;

use super::path_completion::remote_completer;
use super::values::remote_path;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  my-service | cairn append /logs/my-service      one record per line; concurrent writers are safe
  cairn append --whole /events < event.json       append all input as one atomic record
  cairn append --expect-length 120 /queue < job   append only if the file is still 120 bytes long")]
pub(crate) struct AppendArgs {
    /// File in Cairn; created if it does not exist.
    #[arg(value_name = "PATH", value_parser = remote_path(), add = remote_completer())]
    pub(crate) path: String,
    /// Append all of standard input as one record, of at most 16 MiB.
    #[arg(long, conflicts_with = "delimiter")]
    pub(crate) whole: bool,
    /// Record delimiter: a character, or `\0`, `\n`, `\r`, `\t`, `\xHH`.
    #[arg(short, long, default_value = "\\n", value_name = "CHAR", value_parser = delimiter)]
    pub(crate) delimiter: u8,
    /// Append only if the file is exactly BYTES long. All of standard input becomes one record.
    #[arg(long, value_name = "BYTES")]
    pub(crate) expect_length: Option<u64>,
    /// Become the file's only writer: fence earlier writers, and exclude others until this command exits.
    #[arg(long)]
    pub(crate) exclusive: bool,
    /// Create missing parent directories.
    #[arg(short, long)]
    pub(crate) parents: bool,
    #[command(flatten)]
    pub(crate) storage: StorageArgs,
}

#[derive(Debug, Args)]
pub(crate) struct TailArgs {
    /// File in Cairn.
    #[arg(value_name = "PATH", value_parser = remote_path(), add = remote_completer())]
    pub(crate) path: String,
    /// Print the last NUMBER lines, or with +NUMBER start at that line.
    #[arg(short = 'n', long, default_value = "10", value_name = "NUMBER", value_parser = parse_lines, allow_hyphen_values = true)]
    pub(crate) lines: TailStart,
    /// Print the last BYTES bytes, such as 4KiB, or with +BYTES start at that byte.
    #[arg(short = 'c', long, value_name = "BYTES", value_parser = parse_bytes, allow_hyphen_values = true, conflicts_with = "lines")]
    pub(crate) bytes: Option<TailStart>,
    /// Print appended data until interrupted, even if the file is renamed.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Follow the file by name: after log rotation, continue at the start of the new file. Wait if the file
    /// does not exist.
    #[arg(short = 'F', long)]
    pub(crate) follow_name: bool,
}

/// Where `tail` starts, in lines or bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TailStart {
    /// This distance before the end.
    Last(u64),
    /// At this position, counted from 1.
    From(u64),
}

fn parse_start(text: &str, parse_number: impl Fn(&str) -> Option<u64>) -> Result<TailStart, String> {
    let start = match text.strip_prefix('+') {
        Some(from) => parse_number(from).map(TailStart::From),
        None => parse_number(text.strip_prefix('-').unwrap_or(text)).map(TailStart::Last),
    };
    start.ok_or_else(|| format!("{text:?} is not a number, with or without a leading `+`"))
}

fn parse_lines(text: &str) -> Result<TailStart, String> {
    parse_start(text, |number| number.parse().ok())
}

fn parse_bytes(text: &str) -> Result<TailStart, String> {
    parse_start(text, |size_text| size_text.parse::<ByteSize>().ok().map(|size| size.0))
}

fn delimiter(text: &str) -> Result<u8, String> {
    let unescape = |text: &str| match text {
        "0" => Some(0),
        "n" => Some(b'\n'),
        "r" => Some(b'\r'),
        "t" => Some(b'\t'),
        "\\" => Some(b'\\'),
        _ => u8::from_str_radix(text.strip_prefix('x')?, 16).ok(),
    };
    let byte = match (text.as_bytes(), text.strip_prefix('\\')) {
        (&[byte], _) => Some(byte),
        (_, Some(rest)) => unescape(rest),
        _ => None,
    };
    byte.ok_or_else(|| format!("{text:?} is not a single byte or one of \\0, \\n, \\r, \\t, \\xHH"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_positions_and_delimiters_parse() {
        assert_eq!(
            ["5", "-5", "+5"].map(|text| parse_lines(text).unwrap()),
            [TailStart::Last(5), TailStart::Last(5), TailStart::From(5)]
        );
        assert_eq!(parse_bytes("4KiB"), Ok(TailStart::Last(4096)));
        assert!(parse_lines("ten").is_err() && parse_bytes("+").is_err());
        let cases = [(",", b','), ("\\0", 0), ("\\n", b'\n'), ("\\x1e", 0x1e), ("\\", b'\\')];
        assert!(cases.iter().all(|(text, byte)| delimiter(text) == Ok(*byte)));
        assert!(delimiter("ab").is_err() && delimiter("").is_err() && delimiter("é").is_err());
    }
}
