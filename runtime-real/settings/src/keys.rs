//! Detects unknown configuration keys, and suggests the intended one.

use super::tree::{Content, LineError, Node, problem};

/// The valid keys of each section, by section name. The top level has an empty name.
pub(super) type KnownKeys = Vec<(String, &'static [&'static str])>;

/// Rejects the first unknown key. `others` has the keys of the other roles, each with a description for the
/// hint.
pub(super) fn check(root: &Node, known: &KnownKeys, others: &[(&str, KnownKeys)]) -> Result<(), LineError> {
    check_section(root, "", known, others)
}

fn check_section(
    node: &Node,
    section: &str,
    known: &KnownKeys,
    others: &[(&str, KnownKeys)],
) -> Result<(), LineError> {
    let (Some(keys), Content::Section(entries)) = (keys_of(known, section), &node.content) else {
        return Ok(());
    };
    for entry in entries {
        if !keys.contains(&entry.key.as_str()) {
            let hint = hint(&entry.key, section, keys, known, others);
            let location = if section.is_empty() { String::new() } else { format!(" under `{section}:`") };
            let key = super::reader::Quoted(&entry.key);
            return Err(problem(entry.line, format!("there is no setting {key}{location}; {hint}")));
        }
        if section.is_empty() {
            check_section(&entry.value, &entry.key, known, others)?;
        }
    }
    Ok(())
}

fn keys_of(known: &KnownKeys, section: &str) -> Option<&'static [&'static str]> {
    known.iter().find(|(name, _)| name == section).map(|(_, keys)| *keys)
}

fn hint(
    key: &str,
    section: &str,
    keys: &'static [&'static str],
    known: &KnownKeys,
    others: &[(&str, KnownKeys)],
) -> String {
    if let Some(intended) = nearest(key, keys) {
        return format!("did you mean {intended}?");
    }
    let elsewhere = known.iter().filter(|(name, _)| name != section);
    for (name, keys) in elsewhere {
        if let Some(intended) = nearest(key, keys) {
            return match name.as_str() {
                "" => format!("{intended} belongs at the top level, not under `{section}:`"),
                name => format!("{intended} belongs under `{name}:`, indented"),
            };
        }
    }
    for (description, known) in others {
        if known.iter().any(|(_, keys)| keys.contains(&key)) {
            return format!("it is one of {description}");
        }
    }
    format!("valid keys are {}", keys.join(", "))
}

/// Returns the valid key that is closest to `key`, if one is close enough.
fn nearest(key: &str, keys: &'static [&'static str]) -> Option<&'static str> {
    // No valid key is this long, so a longer one cannot be close.
    if key.len() > 64 {
        return None;
    }
    let normalize = |key: &str| key.to_lowercase().replace(['-', '_', ' ', '.'], "");
    let normalized = normalize(key);
    let exact = keys.iter().find(|known| normalize(known) == normalized);
    // People often omit the unit suffix.
    let by_prefix = || {
        let mut by_prefix =
            keys.iter().filter(|known| normalized.len() > 3 && normalize(known).starts_with(&normalized));
        by_prefix.next().filter(|_| by_prefix.next().is_none())
    };
    let similar = || {
        // Words may also be in the wrong order.
        let sorted = |key: &str| {
            let mut words: Vec<String> = key.split(['_', '-']).map(normalize).collect();
            words.sort();
            words.concat()
        };
        let distance = |known: &&&str| {
            let as_is = strsim::damerau_levenshtein(&normalize(known), &normalized);
            as_is.min(strsim::damerau_levenshtein(&sorted(known), &sorted(key)))
        };
        keys.iter().min_by_key(distance).filter(|known| distance(known) * 4 <= normalized.len().max(4))
    };
    exact.or_else(by_prefix).or_else(similar).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &[&str] = &["log_format", "log_filter", "listen", "http_listen", "undelete_ms", "lease_ms"];

    #[test]
    fn the_nearest_key_is_found() {
        for (typed, intended) in [
            ("log-format", Some("log_format")),
            ("logFormat", Some("log_format")),
            ("log_fromat", Some("log_format")),
            ("undelete", Some("undelete_ms")),
            ("undelete_s", Some("undelete_ms")),
            ("http_listn", Some("http_listen")),
            ("listen_htp", Some("http_listen")),
            ("filter_log", Some("log_filter")),
            ("Listen", Some("listen")),
            ("log", None),
            ("colour", None),
            ("", None),
        ] {
            assert_eq!(nearest(typed, KEYS), intended, "{typed}");
        }
        assert_eq!(nearest(&"l".repeat(1 << 20), KEYS), None);
    }
}
