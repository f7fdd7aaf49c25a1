//! Reads a configuration file and decodes its text, accepting the encodings that common editors produce.

use std::io::{self, Read};
use std::path::Path;

/// A configuration is a page or two. Anything longer is the wrong file, or an endless stream.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// The decoded contents of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Text {
    /// The text, without a byte-order mark.
    pub(super) text: String,
    /// Whether invalid bytes were replaced with U+FFFD. That is harmless in a comment.
    pub(super) is_lossy: bool,
}

/// Reads a file, a pipe or a device.
pub(super) fn read(file: &Path) -> io::Result<Vec<u8>> {
    let opened = std::fs::File::open(file).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => {
            io::Error::other(format!("{error}; give this user read access, or specify another file"))
        }
        _ => error,
    })?;
    if opened.metadata()?.is_dir() {
        return Err(io::Error::other("it is a directory; specify a file"));
    }
    let mut bytes = Vec::new();
    opened.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other(
            "it is longer than 1 MiB, too large for a configuration; specify another file",
        ));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or UTF-16 as saved by some Windows editors. An error describes what the file is instead.
pub(super) fn decode(bytes: &[u8]) -> Result<Text, &'static str> {
    let decode_utf16_with = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|pair| unit([pair[0], pair.get(1).copied().unwrap_or_default()]));
        let mut is_lossy = false;
        let text = char::decode_utf16(units).map(|read| {
            read.unwrap_or_else(|_| {
                is_lossy = true;
                char::REPLACEMENT_CHARACTER
            })
        });
        Text { text: text.collect(), is_lossy }
    };
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err("is in UTF-32; save it as UTF-8"),
        [0xff, 0xfe, rest @ ..] => decode_utf16_with(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16_with(rest, u16::from_be_bytes),
        // UTF-16 without a byte-order mark, assuming that the file starts with ASCII characters.
        [a, 0, b, 0, ..] if *a != 0 && *b != 0 => decode_utf16_with(bytes, u16::from_le_bytes),
        [0, a, 0, b, ..] if *a != 0 && *b != 0 => decode_utf16_with(bytes, u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let text = String::from_utf8_lossy(bytes);
            Text { is_lossy: matches!(text, std::borrow::Cow::Owned(_)), text: text.into_owned() }
        }
    };
    let is_binary = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t' | '\u{85}' | '\u{c}');
    if text.text.contains(is_binary) {
        return Err("is not a text file; settings are lines such as `log_filter: info`");
    }
    // Treat form feeds, which some editors leave between sections, as spaces.
    let spaced = text.text.replace('\u{c}', " ");
    // The parser also ends a line at a lone carriage return, and error messages must count lines as it does.
    Ok(Text { text: spaced.replace("\r\n", "\n").replace('\r', "\n"), ..text })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn encode_utf16_with(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn utf8_and_utf16_decode_to_the_same_text() {
        let text = "rack: Größe\r\n";
        let expected = Ok(Text { text: "rack: Größe\n".into(), is_lossy: false });
        assert_eq!(decode(text.as_bytes()), expected);
        assert_eq!(decode(format!("\u{feff}{text}").as_bytes()), expected);
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(decode(&encode_utf16_with(text, unit)), expected);
            assert_eq!(decode(&encode_utf16_with(&format!("\u{feff}{text}"), unit)), expected);
        }
    }

    #[test]
    fn binary_and_utf32_files_are_rejected() {
        assert!(decode(b"\x7fELF\x02\x01\x01\0\0\0").unwrap_err().contains("not a text file"));
        assert!(decode(b"\x1f\x8b\x08\0\0\0\0\0").unwrap_err().contains("not a text file"));
        assert!(decode(b"\xff\xfe\0\0l\0\0\0").unwrap_err().contains("UTF-32"));
        let latin = decode(b"# Gr\xf6\xdfe\nrack: r1\n").unwrap();
        assert!(latin.is_lossy && latin.text.ends_with("rack: r1\n"));
    }

    #[test]
    fn read_errors_explain_the_cause() {
        let directory = tempfile::tempdir().unwrap();
        assert!(read(directory.path()).unwrap_err().to_string().contains("a directory"));
        assert!(read(Path::new("/dev/zero")).unwrap_err().to_string().contains("longer than 1 MiB"));
        assert_eq!(read(&directory.path().join("none")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_bytes_are_text_or_refused(bytes: Vec<u8>) {
            let _ = decode(&bytes);
        }
    }
}
