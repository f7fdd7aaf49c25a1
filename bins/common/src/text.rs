//! Escapes user-controlled text, such as file names, so that a terminal displays it instead of interpreting
//! it.

use std::borrow::Cow;
use std::path::Path;

/// Escapes control characters and bidirectional overrides. The escapes are JSON's, so valid JSON stays valid.
pub fn escaped(text: &str) -> Cow<'_, str> {
    replaced(text, acts)
}

/// Like [`escaped`], but keeps newlines.
pub fn escaped_lines(text: &str) -> Cow<'_, str> {
    replaced(text, |c| c != '\n' && acts(c))
}

/// Formats a local path for messages.
pub fn shown(path: &Path) -> String {
    escaped(&path.to_string_lossy()).into_owned()
}

fn acts(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn replaced(text: &str, acts: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&acts) {
        return Cow::Borrowed(text);
    }
    let mut whole = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            '\n' if acts(c) => whole.push_str("\\n"),
            '\t' if acts(c) => whole.push_str("\\t"),
            _ if acts(c) => whole.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => whole.push(c),
        }
    }
    Cow::Owned(whole)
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
}
