//! Escapes the control characters of simulated file names, which terminals, `grep` and XML cannot handle.

/// Returns `text` with an escape sequence for each control character except line feeds.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() && c != '\n' {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}
