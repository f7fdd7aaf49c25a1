//! Escapes user-controlled text, such as file names, so that a terminal displays it instead of interpreting
//! it.

use std::borrow::Cow;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use cairn_core::name;

/// Shows file names in their printable form, and escapes control characters and bidirectional overrides.
pub fn escaped(text: &str) -> Cow<'_, str> {
    printable(text, needs_escape)
}

/// Like [`escaped`], but keeps newlines.
pub fn escaped_lines(text: &str) -> Cow<'_, str> {
    printable(text, |c| c != '\n' && needs_escape(c))
}

/// Like [`escaped_lines`], but also keeps tabs, which the output of `getfacl` has.
pub(crate) fn escaped_output(text: &str) -> Cow<'_, str> {
    printable(text, |c| !matches!(c, '\n' | '\t') && needs_escape(c))
}

/// Escapes control characters and bidirectional overrides in one line of JSON, without changing its value.
pub(crate) fn escaped_json(text: &str) -> Cow<'_, str> {
    escape_matching(text, needs_escape)
}

/// Formats a local path for messages.
pub fn display_path(path: &Path) -> String {
    escaped(&name::escape(path.as_os_str().as_bytes())).into_owned()
}

fn printable(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    match name::printable(text) {
        Cow::Borrowed(text) => escape_matching(text, needs_escape),
        Cow::Owned(text) => escape_matching(&text, needs_escape).into_owned().into(),
    }
}

fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape_matching(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut result = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            '\n' if needs_escape(c) => result.push_str("\\n"),
            '\t' if needs_escape(c) => result.push_str("\\t"),
            _ if needs_escape(c) => result.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => result.push(c),
        }
    }
    Cow::Owned(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_bidi_characters_are_escaped() {
        assert_eq!(escaped("two\nlines\tand \u{1b}[31mred"), "two\\nlines\\tand \\u001b[31mred");
        assert_eq!(escaped("\u{202e}txt.exe"), "\\u202etxt.exe");
        assert_eq!(escaped_lines("two\nlines\r"), "two\nlines\\u000d");
        assert!(matches!(escaped("café 日本語 🗂"), Cow::Borrowed(_)));
    }

    #[test]
    fn names_are_printable_except_in_json() {
        let path = Path::new(std::ffi::OsStr::from_bytes(b"men\xfa\x1b"));
        assert_eq!(display_path(path), "men%//FA%//1B");
        assert_eq!(escaped_output("men\u{91}FA\t\u{202e}"), "men%//FA\t\\u202e");
        assert_eq!(escaped_json("\"men\u{91}FA\""), "\"men\\u0091FA\"");
    }
}
