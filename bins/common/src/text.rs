//! Text that users chose, names of files above all, on its way to people: it stays text, whatever a terminal would make of it.

use std::borrow::Cow;
use std::path::Path;

/// `text` with escapes for what acts on a terminal instead of being shown: control characters, and those that turn the
/// direction of writing. The escapes are JSON's, so that JSON stays JSON.
pub fn escaped(text: &str) -> Cow<'_, str> {
    replaced(text, acts)
}

/// The same for text of several lines.
pub fn escaped_lines(text: &str) -> Cow<'_, str> {
    replaced(text, |c| c != '\n' && acts(c))
}

/// How messages call a local file.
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
    fn nothing_acts_on_a_terminal() {
        assert_eq!(escaped("two\nlines\tand \u{1b}[31mred"), "two\\nlines\\tand \\u001b[31mred");
        assert_eq!(escaped("\u{202e}txt.exe"), "\\u202etxt.exe");
        assert_eq!(escaped_lines("two\nlines\r"), "two\nlines\\u000d");
        assert!(matches!(escaped("café 日本語 🗂"), Cow::Borrowed(_)));
    }
}
