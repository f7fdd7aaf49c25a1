//! Translates shell patterns for the `glob` crate, which would silently give `[^a]`, `[[:digit:]]` and `\*`
//! other meanings.

use std::borrow::Cow;

use cairn_core_types::name;

/// The character classes of the POSIX locale, as ranges. None begins with `!`, which would negate its set.
const CLASSES: [(&str, &str); 9] = [
    ("alnum", "0-9A-Za-z"),
    ("alpha", "A-Za-z"),
    ("blank", " \u{10fe09}"),
    ("digit", "0-9"),
    ("lower", "a-z"),
    ("punct", ":-@!-/[-`{-~"),
    // Control characters are escaped in names: see `one_character_per_escape`.
    ("space", " \u{10fe09}-\u{10fe0d}"),
    ("upper", "A-Z"),
    ("xdigit", "0-9A-Fa-f"),
];

/// The characters that a backslash can escape.
const SPECIAL: [char; 5] = ['*', '?', '[', ']', '\\'];

/// What a backslash before a special character means. Names from Windows contain backslashes, so `tmp\*` is
/// ambiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backslash {
    /// It escapes that character. This reading comes first.
    Escapes,
    /// It stands for itself.
    Ordinary,
}

/// Returns whether the two readings of a backslash can differ for this pattern.
pub fn is_ambiguous(pattern: &str) -> bool {
    pattern.match_indices('\\').any(|(at, _)| pattern[at + 1..].starts_with(SPECIAL))
}

/// Returns the equivalent pattern, or the reason why there is none. It matches names that
/// [`one_character_per_escape`] has converted.
pub fn to_glob(pattern: &str, backslash: Backslash) -> Result<String, &'static str> {
    let mut glob = String::new();
    let pattern = one_character_per_escape(pattern);
    let mut rest = pattern.chars();
    while let Some(next) = rest.next() {
        match next {
            '\\' if backslash == Backslash::Escapes && rest.as_str().starts_with(SPECIAL) => {
                glob.push_str(&glob::Pattern::escape(&String::from_iter(rest.next())));
            }
            '[' => rest = push_set(&mut glob, rest.as_str())?.chars(),
            other => glob.push(other),
        }
    }
    Ok(glob)
}

/// Replaces each escaped byte with one private-use character, so that `?` matches it and no pattern can match
/// its hexadecimal digits.
pub fn one_character_per_escape(text: &str) -> Cow<'_, str> {
    const PRIVATE_USE_START: u32 = 0x10_fe00;
    let Some((start, escapes)) = text.split_once(name::MARKER) else { return text.into() };
    let mut result = String::from(start);
    for piece in escapes.split(name::MARKER) {
        let escape = piece.split_at_checked(2).and_then(|(digits, rest)| {
            Some((char::from_u32(PRIVATE_USE_START + u32::from_str_radix(digits, 16).ok()?)?, rest))
        });
        let (character, rest) = escape.unwrap_or((name::MARKER, piece));
        result.push(character);
        result.push_str(rest);
    }
    result.into()
}

/// Translates the set that `text` starts with, after its `[`. Returns the text after the set.
fn push_set<'a>(glob: &mut String, text: &'a str) -> Result<&'a str, &'static str> {
    let negated = text.strip_prefix(['!', '^']);
    glob.push_str(if negated.is_some() { "[!" } else { "[" });
    let start = glob.len();
    let mut rest = negated.unwrap_or(text);
    loop {
        if let Some((name, after)) = rest.strip_prefix("[:").and_then(|class| class.split_once(":]")) {
            let (_, ranges) =
                CLASSES.iter().find(|class| class.0 == name).ok_or("unsupported character class")?;
            glob.push_str(ranges);
            rest = after;
            continue;
        }
        let next = rest.chars().next().ok_or("`[` has no `]`; write `\\[` for the character")?;
        // A `]` in the first place is a member.
        let is_end = next == ']' && glob.len() > start;
        glob.push(next);
        rest = &rest[next.len_utf8()..];
        if is_end {
            return Ok(rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_syntax_is_translated_or_rejected() {
        for (shell, glob) in
            [("[^a^]*", "[!a^]*"), ("[][:digit:]]^", "[]0-9]^"), (r"\[\a\*\\\", r"[[]\a[*]\\")]
        {
            assert_eq!(to_glob(shell, Backslash::Escapes).unwrap(), glob);
        }
        assert_eq!(to_glob(r"\a\*\\", Backslash::Ordinary).unwrap(), r"\a\*\\");
        assert!(
            ["[", "[]", "[^]", "[[:digits:]]"]
                .iter()
                .all(|shell| to_glob(shell, Backslash::Escapes).is_err())
        );
    }
}
