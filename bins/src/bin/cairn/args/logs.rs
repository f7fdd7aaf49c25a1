//! Options of what concerns files that grow: `append`, `tail`.

use bytesize::ByteSize;
use cairn_common::storage::StorageArgs;
use clap::Args;

use super::remote_path;
use crate::complete::remote_completer;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  my-service | cairn append /logs/my-service           each line is a record; any number may append at once
  cairn append --whole /events < event.json            one record, whole and in one place
  cairn append --expect-length 120 /queue < job        only if nobody has appended since it had 120 bytes")]
pub(crate) struct AppendArgs {
    /// The file in Cairn; it is made if it is missing.
    #[arg(value_name = "PATH", value_parser = remote_path, add = remote_completer())]
    pub(crate) path: String,
    /// All of standard input is one record, of at most 16 MiB.
    #[arg(long, conflicts_with = "delimiter")]
    pub(crate) whole: bool,
    /// What ends a record: a character, or `\0`, `\n`, `\r`, `\t`, `\xHH`.
    #[arg(short, long, default_value = "\\n", value_name = "CHAR", value_parser = delimiter)]
    pub(crate) delimiter: u8,
    /// Append only if the file has exactly so many bytes; all of standard input is one record then.
    #[arg(long, value_name = "BYTES")]
    pub(crate) expect_length: Option<u64>,
    /// Take the file for this writer: whoever appended before is shut out, and others wait outside until this ends.
    #[arg(long)]
    pub(crate) exclusive: bool,
    /// Make missing parent directories.
    #[arg(short, long)]
    pub(crate) parents: bool,
    #[command(flatten)]
    pub(crate) storage: StorageArgs,
}

#[derive(Debug, Args)]
pub(crate) struct TailArgs {
    /// The file in Cairn.
    #[arg(value_name = "PATH", value_parser = remote_path, add = remote_completer())]
    pub(crate) path: String,
    /// The last lines; +NUMBER: from that line on.
    #[arg(short = 'n', long, default_value = "10", value_name = "NUMBER", value_parser = lines, allow_hyphen_values = true)]
    pub(crate) lines: Place,
    /// The last bytes instead of lines, also as 4KiB; +BYTES: from that byte on.
    #[arg(short = 'c', long, value_name = "BYTES", value_parser = bytes, allow_hyphen_values = true, conflicts_with = "lines")]
    pub(crate) bytes: Option<Place>,
    /// Go on with what is appended, until interrupted. If the file is moved, go on with it.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// The same with whatever file has this name: when a log is rotated, with the next one from its beginning. Wait for one if there is none.
    #[arg(short = 'F', long)]
    pub(crate) follow_name: bool,
}

/// A place to begin at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// So many before the end.
    Last(u64),
    /// This one, counted from 1.
    From(u64),
}

fn place(text: &str, number: impl Fn(&str) -> Option<u64>) -> Result<Place, String> {
    let found = match text.strip_prefix('+') {
        Some(from) => number(from).map(Place::From),
        None => number(text.strip_prefix('-').unwrap_or(text)).map(Place::Last),
    };
    found.ok_or_else(|| format!("{text:?} is neither a number nor a number after `+`"))
}

fn lines(text: &str) -> Result<Place, String> {
    place(text, |number| number.parse().ok())
}

fn bytes(text: &str) -> Result<Place, String> {
    place(text, |number| number.parse::<ByteSize>().ok().map(|size| size.0))
}

fn delimiter(text: &str) -> Result<u8, String> {
    let escaped = |text: &str| match text {
        "0" => Some(0),
        "n" => Some(b'\n'),
        "r" => Some(b'\r'),
        "t" => Some(b'\t'),
        "\\" => Some(b'\\'),
        _ => u8::from_str_radix(text.strip_prefix('x')?, 16).ok(),
    };
    let byte = match (text.as_bytes(), text.strip_prefix('\\')) {
        (&[byte], _) => Some(byte),
        (_, Some(rest)) => escaped(rest),
        _ => None,
    };
    byte.ok_or_else(|| format!("{text:?} is not one byte, nor one of \\0, \\n, \\r, \\t, \\xHH"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_and_delimiters_are_read_as_people_write_them() {
        assert_eq!(
            ["5", "-5", "+5"].map(|text| lines(text).unwrap()),
            [Place::Last(5), Place::Last(5), Place::From(5)]
        );
        assert_eq!(bytes("4KiB"), Ok(Place::Last(4096)));
        assert!(lines("ten").is_err() && bytes("+").is_err());
        let all = [(",", b','), ("\\0", 0), ("\\n", b'\n'), ("\\x1e", 0x1e), ("\\", b'\\')];
        assert!(all.iter().all(|(text, byte)| delimiter(text) == Ok(*byte)));
        assert!(delimiter("ab").is_err() && delimiter("").is_err() && delimiter("é").is_err());
    }
}
