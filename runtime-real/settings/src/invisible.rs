//! Finds the invisible character that makes a file invalid, such as a no-break space copied from a web page.
//!
//! YAML takes such a character for text, so the parser fails later, often on another line. It is harmless in
//! a comment or a value. The culprit is therefore the character whose replacement changes the outcome.

use super::text::Text;
use super::tree::{LineError, problem};

/// Whether a character looks like a space, and is none in YAML.
pub(super) fn is_odd_space(c: char) -> bool {
    c.is_whitespace() && !c.is_ascii()
}

fn has_no_width(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Returns the error for the invisible character that causes `error`, if there is one. `check` returns the
/// error of another text.
pub(super) fn blame(
    text: &Text,
    error: &LineError,
    check: impl Fn(&Text) -> Option<LineError>,
) -> Option<LineError> {
    // In Latin-1, a no-break space is not UTF-8.
    let is_space = |c: char| is_odd_space(c) || text.is_lossy && c == char::REPLACEMENT_CHARACTER;
    let suspects: Vec<(usize, char)> =
        text.text.char_indices().filter(|(_, c)| is_space(*c) || has_no_width(*c)).collect();
    let check_corrected_from = |start: usize| {
        let (kept, rest) = text.text.split_at(start);
        let corrected = rest.chars().filter(|c| !has_no_width(*c)).map(|c| if is_space(c) { ' ' } else { c });
        check(&Text { text: kept.chars().chain(corrected).collect(), is_lossy: text.is_lossy })
    };
    let corrected = check_corrected_from(suspects.first()?.0);
    if corrected.as_ref() == Some(error) {
        return None;
    }
    let harmless = suspects.partition_point(|(at, c)| check_corrected_from(at + c.len_utf8()) == corrected);
    let (at, culprit) = *suspects.get(harmless)?;
    let code = u32::from(culprit);
    let what = match culprit {
        '\u{a0}' => {
            "the line has a no-break space, as copied from a web page; replace it with a space".into()
        }
        char::REPLACEMENT_CHARACTER => {
            "the line has characters that are not UTF-8; save the file as UTF-8".into()
        }
        c if is_space(c) => format!("the line has the special space U+{code:04X}; replace it with a space"),
        _ => format!("the line has the invisible character U+{code:04X}; remove it"),
    };
    Some(problem(1 + text.text[..at].matches('\n').count(), what))
}
