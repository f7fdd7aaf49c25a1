//! Keeps encryption keys out of messages.

/// The shortest run of hexadecimal digits that may be part of a key. Key identifiers are shorter.
const MIN_KEY_DIGITS: usize = 33;

/// Replaces each digit of what may be a key by a question mark.
pub fn without_keys(text: &str) -> String {
    let mut redacted = String::with_capacity(text.len());
    for piece in text.split_inclusive(|character: char| !character.is_ascii_hexdigit()) {
        let rest = piece.trim_start_matches(|character: char| character.is_ascii_hexdigit());
        match piece.len() - rest.len() {
            digits @ MIN_KEY_DIGITS.. => redacted += &("?".repeat(digits) + rest),
            _ => redacted += piece,
        }
    }
    redacted
}
