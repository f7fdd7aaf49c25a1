//! Explains YAML syntax errors with the offending line and a remedy, instead of the parser's own message.

use granit_parser::{ErrorKind, ScanError};

use super::tree::{LineError, problem};

/// Converts a parser error in `text` into a message for the user.
pub(super) fn explain(text: &str, error: &ScanError) -> LineError {
    let at = error.marker().line().max(1);
    let lines: Vec<&str> = text.lines().collect();
    let line = |number: usize| lines.get(number - 1).copied().unwrap_or_default();
    // The parser detects some errors only on the next line, and reports a tab after a value at the start of
    // that value.
    let mut suspects = vec![at, at.saturating_sub(1).max(1)];
    if is_tab(error.kind()) {
        suspects.insert(1, at + 1);
    }
    for &number in &suspects {
        if let Some(remedy) = remedy_for_line(line(number)) {
            return problem(number, remedy);
        }
    }
    let culprit = suspects.into_iter().find(|number| !line(*number).trim().is_empty()).unwrap_or(at);
    problem(culprit, remedy_for_kind(error.kind()))
}

/// Builds the error for a file that consists of a single string.
pub(super) fn no_settings(line: usize, text: &str) -> LineError {
    let remedy = remedy_for_line(text).unwrap_or_else(|| {
        let text = super::reader::Quoted(text);
        format!("{text} is not a setting; settings are written `key: value`, one per line")
    });
    problem(line, remedy)
}

/// Detects common mistakes that are visible in a single line.
fn remedy_for_line(line: &str) -> Option<String> {
    let indent = line.len() - line.trim_start().len();
    if line[..indent].contains('\t') {
        return Some("the line is indented with a tab, which YAML forbids; use spaces".into());
    }
    let content = line[indent..].trim_end();
    if content.starts_with('#') {
        return None;
    }
    if content.starts_with("```") {
        return Some("this is a Markdown code fence; remove the line".into());
    }
    let item = content.strip_prefix("- ").unwrap_or(content);
    let (key, value) = match item.split_once(": ") {
        Some((key, value)) if is_key(key) => (Some(key), value.trim()),
        _ => (None, item),
    };
    if value.starts_with('[') && value.contains("]:") {
        let address = value.split_whitespace().next().unwrap_or(value);
        return Some(format!("an address in brackets needs quotation marks: \"{address}\""));
    }
    if value.starts_with(['*', '&', '!', '@', '`', '%']) {
        return Some(format!(
            "a value that begins with {:?} needs quotation marks: \"{value}\"",
            &value[..1]
        ));
    }
    if let Some((key, value)) = content.split_once(':')
        && is_key(key)
        && value.starts_with(|c: char| !c.is_whitespace())
    {
        return Some(format!("a space is missing after the colon; write `{key}: {value}`"));
    }
    if let Some((key, value)) = content.split_once('=')
        && is_key(key.trim())
    {
        return Some(format!("write `{}: {}`, with a colon", key.trim(), value.trim()));
    }
    key.filter(|_| value.contains(": ") && !value.starts_with(['"', '\'', '{'])).map(|key| {
        format!("a value with a colon and a space in it needs quotation marks: {key}: \"{value}\"")
    })
}

/// Whether `text` looks like the name of a setting.
fn is_key(text: &str) -> bool {
    let is_key_character = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    text.starts_with(|c: char| c.is_ascii_alphabetic()) && text.chars().all(is_key_character)
}

fn is_tab(kind: &ErrorKind) -> bool {
    use ErrorKind as K;
    matches!(
        kind,
        K::TabNotAllowed
            | K::TabInBlockIndentation
            | K::TabInIndentation
            | K::TabAtBlockScalarStart
            | K::TabInPlainScalar
    )
}

fn remedy_for_kind(kind: &ErrorKind) -> String {
    use ErrorKind as K;
    match kind {
        K::UnclosedQuotedScalar | K::DocumentIndicatorInQuotedScalar | K::InvalidQuotedScalarIndent => {
            "a quotation mark is opened here or above and never closed".into()
        }
        K::InvalidTrailingSingleQuotedScalar | K::InvalidTrailingDoubleQuotedScalar => {
            "text follows the closing quotation mark; put the whole value between the quotes".into()
        }
        K::UnknownQuotedScalarEscape
        | K::InvalidQuotedScalarHexEscape
        | K::InvalidUnicodeEscape
        | K::InvalidLowSurrogateHexEscape
        | K::InvalidLowSurrogate
        | K::MissingLowSurrogate
        | K::UnpairedLowSurrogate => {
            "a backslash in double quotes starts an escape sequence; use single quotes: 'a\\b'".into()
        }
        K::UnclosedFlowCollection { open } => format!("`{open}` is opened here or above and never closed"),
        K::MismatchedFlowCollectionEnd { open, close } => format!("`{open}` is closed by `{close}`"),
        K::UnexpectedEofFlowSequence | K::ExpectedFlowSequenceSeparator => {
            "a list in brackets is not closed, or lacks a comma: [a, b]".into()
        }
        K::UnexpectedEofFlowMapping
        | K::UnexpectedEofImplicitFlowMapping
        | K::ExpectedFlowMappingSeparator => {
            "a section in braces is not closed, or lacks a comma: { a: 1, b: 2 }".into()
        }
        K::MisplacedFlowCollectionEnd => "a bracket is closed here that was never opened".into(),
        kind if is_tab(kind) => "there is a tab where YAML forbids one; use spaces".into(),
        K::UnknownAnchor => "`*` refers to an anchor (`&name`) that is not defined above".into(),
        K::RecursionLimitExceeded => "this is nested too deeply; settings have two levels".into(),
        K::InvalidIndentation
        | K::ExpectedBlockMappingKey
        | K::MappingKeyNotAllowed
        | K::MappingValueNotAllowed
        | K::BlockSequenceEntryNotAllowed
        | K::ExpectedBlockSequenceEntry => {
            "bad indentation; the keys of a section must start in the same column, as `key: value`".into()
        }
        _ => "invalid syntax; settings are written `key: value`, one per line".into(),
    }
}
