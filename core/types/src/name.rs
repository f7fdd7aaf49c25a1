//! File names and link targets as text.
//!
//! A name is any sequence of bytes except `/` and NUL. The master, the protocol and the library hold it as a
//! `String` in *escaped form*: each byte that is not valid UTF-8, or that belongs to a control character, is
//! written as [`MARKER`] and two uppercase hexadecimal digits. All other names are their own escaped form.
//!
//! The marker is a control character because releases before log level 7 rejected those in names, and
//! accepted every other character. It is valid in JSON and in XML 1.0, but a terminal does not show it, so
//! there is also a *printable form*, with `%//` in its place. No valid path contains two slashes in a row.
//!
//! The functions for names also work on whole paths.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::MAX_NAME_BYTES;

/// Starts an escaped byte: U+0091, PRIVATE USE ONE.
pub const MARKER: char = '\u{91}';

/// The maximum length of a name in escaped form.
pub const MAX_ESCAPED_BYTES: usize = MAX_NAME_BYTES * (MARKER_TEXT.len() + 2);

const MARKER_TEXT: &str = "\u{91}";
const PRINTABLE_MARKER: &str = "%//";

/// Ends a link target that is in escaped form. Targets could always contain control characters, so the marker
/// alone does not distinguish them.
pub(crate) const TARGET_END: char = '\0';

/// Returns the escaped form of a name or path. A NUL is kept, so that the master rejects the name.
pub fn escape(raw: &[u8]) -> Cow<'_, str> {
    let needs_escape = |c: char| c.is_control() && c != '\0';
    if let Some(text) = core::str::from_utf8(raw).ok().filter(|text| !text.contains(needs_escape)) {
        return Cow::Borrowed(text);
    }
    let mut text = String::with_capacity(raw.len() + 8);
    for chunk in raw.utf8_chunks() {
        for c in chunk.valid().chars() {
            if needs_escape(c) {
                push_escaped(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(c);
            }
        }
        push_escaped(&mut text, chunk.invalid());
    }
    Cow::Owned(text)
}

/// Returns the bytes of a name or path in escaped form. A marker that starts no escape stands for itself, so
/// no text can produce a `/`, a `.` or a NUL that it does not contain.
pub fn unescape(text: &str) -> Cow<'_, [u8]> {
    if is_escaped(text) {
        Cow::Owned(decode(text.as_bytes(), &[MARKER_TEXT]))
    } else {
        Cow::Borrowed(text.as_bytes())
    }
}

/// Whether a name or path contains an escape, and therefore needs log level 7.
pub fn is_escaped(text: &str) -> bool {
    text.contains(MARKER)
}

/// Whether `text` is the escaped form of some bytes other than NUL. Only this spelling is accepted, so that
/// two entries of a directory never have the same bytes.
pub fn is_canonical(text: &str) -> bool {
    !text.contains(char::is_control) || !text.contains('\0') && escape(&unescape(text)) == text
}

/// Whether `name` is the escaped form of a name that a directory can hold.
pub fn is_valid(name: &str) -> bool {
    !matches!(name, "" | "." | "..")
        && !name.contains('/')
        && name.len() <= MAX_ESCAPED_BYTES
        && unescape(name).len() <= MAX_NAME_BYTES
        && is_canonical(name)
}

/// Returns the printable form of a name or path in escaped form, or of a message that quotes one.
pub fn printable(text: &str) -> Cow<'_, str> {
    if is_escaped(text) { Cow::Owned(text.replace(MARKER, PRINTABLE_MARKER)) } else { Cow::Borrowed(text) }
}

/// Returns the escaped form of a path that a user gave as raw bytes, in escaped form or in printable form.
pub fn from_input(input: &[u8]) -> String {
    escape(&decode(input, &[MARKER_TEXT, PRINTABLE_MARKER])).into_owned()
}

/// Returns the stored form of a link target. Valid UTF-8 is stored as it is. Anything else is stored in
/// escaped form, followed by a NUL.
pub fn escape_target(raw: &[u8]) -> Cow<'_, str> {
    core::str::from_utf8(raw).map(Cow::Borrowed).unwrap_or_else(|_| {
        let mut text = escape(raw).into_owned();
        text.push(TARGET_END);
        Cow::Owned(text)
    })
}

/// Returns the bytes of a link target in stored form.
pub fn unescape_target(stored: &str) -> Cow<'_, [u8]> {
    stored.strip_suffix(TARGET_END).map_or(Cow::Borrowed(stored.as_bytes()), unescape)
}

/// Converts a link target from its stored form to the escaped form of paths, to follow it or to show it.
pub fn target_as_path(stored: &str) -> Cow<'_, str> {
    stored.strip_suffix(TARGET_END).map_or_else(|| escape(stored.as_bytes()), Cow::Borrowed)
}

fn push_escaped(text: &mut String, bytes: &[u8]) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    for byte in bytes {
        text.push(MARKER);
        text.extend([byte >> 4, byte & 15].map(|digit| char::from(DIGITS[usize::from(digit)])));
    }
}

fn decode(mut rest: &[u8], markers: &[&str]) -> Vec<u8> {
    let mut raw = Vec::with_capacity(rest.len());
    while let Some((&first, after)) = rest.split_first() {
        let escaped = markers.iter().find_map(|marker| escaped_byte(rest.strip_prefix(marker.as_bytes())?));
        let (byte, after) = escaped.unwrap_or((first, after));
        raw.push(byte);
        rest = after;
    }
    raw
}

/// Reads the two digits after a marker. NUL and printable ASCII are never escaped.
fn escaped_byte(text: &[u8]) -> Option<(u8, &[u8])> {
    let digit = |digit: u8| match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'A'..=b'F' => Some(digit - b'A' + 10),
        _ => None,
    };
    let (&[high, low], rest) = text.split_first_chunk()?;
    let byte = digit(high)? << 4 | digit(low)?;
    (!matches!(byte, 0 | b' '..=b'~')).then_some((byte, rest))
}

/// Fuzzes the conversions, with the input both as raw bytes and as text from a peer.
#[cfg(any(test, feature = "fuzz"))]
pub fn fuzz(input: &[u8]) {
    let text = escape(input);
    assert_eq!(unescape(&text), input);
    assert_eq!(is_canonical(&text), !input.contains(&0));
    if !input.contains(&0) {
        let target = escape_target(input);
        assert_eq!(unescape_target(&target), input);
        assert_eq!(target_as_path(&target), text);
        assert!(!printable(&text).contains(char::is_control));
    }
    if !text.contains("//") {
        assert_eq!(from_input(text.as_bytes()), text);
        assert_eq!(from_input(printable(&text).as_bytes()), text);
    }
    if let Ok(text) = core::str::from_utf8(input) {
        let count_special = |bytes: &[u8]| bytes.iter().filter(|byte| b"/.\0".contains(byte)).count();
        assert_eq!(count_special(&unescape(text)), count_special(input));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn names_of_earlier_releases_are_unchanged() {
        for name in ["a%FA", "100%", "a\\xfa", "\\u0091FA", "\u{f0fa}\u{10fffd}\u{fffd}", "café 日本語"] {
            assert_eq!(escape(name.as_bytes()), name);
            assert_eq!(unescape(name), name.as_bytes());
            assert_eq!(printable(name), name);
            assert_eq!(from_input(name.as_bytes()), name);
            assert!(is_valid(name));
        }
        for target in ["two\nlines", "a\u{91}FA", "a%//FA"] {
            assert_eq!(escape_target(target.as_bytes()), target);
            assert_eq!(unescape_target(target), target.as_bytes());
        }
    }

    #[test]
    fn other_bytes_have_one_spelling() {
        assert_eq!(escape(b"men\xfa\n.txt"), "men\u{91}FA\u{91}0A.txt");
        assert_eq!(escape("\u{91}FA".as_bytes()), "\u{91}C2\u{91}91FA");
        assert_eq!(printable(&escape(b"/d/men\xfa.txt")), "/d/men%//FA.txt");
        assert_eq!(from_input(b"/d/men\xfa.txt"), "/d/men\u{91}FA.txt");
        for other in
            ["\u{91}", "\u{91}fa", "\u{91}41", "\u{91}2F", "\u{91}00", "\u{91}C3\u{91}A9", "\n", "\0"]
        {
            assert!(!is_valid(other), "{other:?}");
        }
    }

    #[test]
    fn length_limit_counts_raw_bytes() {
        assert_eq!(escape(&[0xff; 255]).len(), MAX_ESCAPED_BYTES);
        assert!(is_valid(&escape(&[0xff; 255])));
        assert!(!is_valid(&escape(&[&[b'a'; 255][..], &[0xff]].concat())));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::with_cases(4096)
        })]

        #[test]
        fn conversions_round_trip(pieces in prop::collection::vec(prop_oneof![
            any::<u8>().prop_map(|byte| alloc::vec![byte]),
            prop::sample::select(&["\u{91}", "%", "/", "%//", "FA", "2F", "0A", "C2", "é"][..])
                .prop_map(|piece| piece.as_bytes().to_vec()),
        ], 0..12)) {
            fuzz(&pieces.concat());
        }
    }
}
