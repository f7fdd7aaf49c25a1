//! The rules that generate one-line mutants.
//!
//! The sources are formatted by rustfmt, so the rules can match lines and spaces without parsing. Mutants
//! that do not compile are removed later.

/// A possible mutation of one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mutation {
    /// The line's index, counted from 0.
    pub(super) line: usize,
    /// The mutated line; `None` if the line is removed.
    pub(super) new: Option<String>,
}

/// Commonly confused operators and methods.
const SWAPS: &[(&str, &str)] = &[
    (" < ", " <= "),
    (" <= ", " < "),
    (" > ", " >= "),
    (" >= ", " > "),
    (" == ", " != "),
    (" != ", " == "),
    (".min(", ".max("),
    (".max(", ".min("),
    (".any(", ".all("),
    (".all(", ".any("),
    (".is_some()", ".is_none()"),
    (".is_none()", ".is_some()"),
    ("if !", "if "),
    ("&& !", "&& "),
];

/// Off by one.
const OFF_BY_ONE: &[(&str, &str)] =
    &[(" + 1", ""), (" - 1", ""), ("..=", ".."), ("_add(1)", "_add(0)"), ("_sub(1)", "_sub(0)")];

/// Lines with these prefixes are not removable statements.
const NO_STATEMENT: &[&str] =
    &["let ", "return", "break", "continue", "use ", "const ", "static ", "type ", "//", "#", "}", ")"];

/// Lines that contain one of these do not affect behavior.
const NO_EFFECT: &[&str] = &["reached!(", "assert", "note(", "trace"];

/// Returns all possible mutations of a source file, excluding its tests.
pub(super) fn mutations(source: &str) -> Vec<Mutation> {
    let mut mutations = Vec::new();
    let mut is_skipped = true;
    for (line, text) in source.lines().enumerate() {
        let text = text.trim();
        if text == "#[cfg(test)]" {
            break;
        }
        if text.starts_with("fn ") || text.contains(" fn ") {
            // Formatting code is covered by other tests.
            is_skipped = text.contains("fn fmt(");
        }
        if is_skipped
            || text.starts_with("//")
            || text.starts_with('#')
            || NO_EFFECT.iter().any(|marker| text.contains(marker))
        {
            continue;
        }
        let replaced = |(old, new): &(&str, &str)| replaced(text, old, new);
        let mut changed: Vec<String> = SWAPS.iter().chain(OFF_BY_ONE).filter_map(replaced).collect();
        changed.extend(without_condition(text));
        changed.extend(disable_condition(text));
        mutations.extend(changed.into_iter().map(|new| Mutation { line, new: Some(new) }));
        if is_statement(text) {
            mutations.push(Mutation { line, new: None });
        }
    }
    mutations
}

/// Replaces the first `old` in the line that is outside a string literal.
fn replaced(line: &str, old: &str, new: &str) -> Option<String> {
    let (at, _) = line.match_indices(old).find(|(at, _)| !is_in_string(line, *at))?;
    // The `+ 1` in `x + 10` is not an off-by-one candidate.
    let is_number = old.ends_with('1')
        && line[at + old.len()..].starts_with(|next: char| next.is_ascii_digit() || next == '_');
    (!is_number).then(|| format!("{}{new}{}", &line[..at], &line[at + old.len()..]))
}

fn is_in_string(line: &str, at: usize) -> bool {
    line[..at].matches('"').count() % 2 == 1
}

/// The line without the second part of a condition.
fn without_condition(line: &str) -> Option<String> {
    let (at, operator) =
        [" && ", " || "].iter().filter_map(|operator| Some((line.find(operator)?, operator))).min()?;
    let operand = &line[at + operator.len()..];
    (!is_in_string(line, at)).then(|| format!("{}{}", &line[..at], &operand[end_of(operand)..]))
}

/// Returns the length of the operand at the start of the string.
fn end_of(operand: &str) -> usize {
    let mut depth = 0;
    for (at, character) in operand.char_indices() {
        match character {
            '(' | '[' | '{' if depth > 0 || character != '{' => depth += 1,
            ')' | ']' | '}' if depth > 0 => depth -= 1,
            ')' | ']' | '}' | ',' | ';' if depth == 0 => return at,
            ' ' if depth == 0
                && [" && ", " || ", " {", " =>"].iter().any(|end| operand[at..].starts_with(end)) =>
            {
                return at;
            }
            _ => {}
        }
    }
    operand.len()
}

/// Disables a check by replacing its condition with `false`.
fn disable_condition(line: &str) -> Option<String> {
    let condition = line.strip_prefix("if ")?.strip_suffix(" {")?;
    (!condition.contains("let ")).then(|| "if false {".to_owned())
}

/// Whether a line can be left out.
fn is_statement(line: &str) -> bool {
    let is_whole = [('(', ')'), ('[', ']'), ('{', '}')]
        .iter()
        .all(|(open, close)| line.matches(*open).count() == line.matches(*close).count());
    let is_filter = line.starts_with(".filter(") || line.starts_with("&& ") || line.starts_with("|| ");
    is_whole
        && (line.ends_with(';') || is_filter && !line.ends_with('{'))
        && !NO_STATEMENT.iter().any(|word| line.starts_with(word))
        && !line.starts_with('.') | is_filter
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mutations_of(line: &str) -> Vec<String> {
        let source = format!("fn f() {{\n    {line}\n}}\n#[cfg(test)]\nmod tests {{\n    {line}\n}}\n");
        let all = mutations(&source);
        assert!(all.iter().all(|mutation| mutation.line == 1), "{all:?}");
        all.into_iter().map(|mutation| mutation.new.unwrap_or_else(|| "-".into())).collect()
    }

    #[test]
    fn rules_generate_the_expected_mutations_of_a_line() {
        assert_eq!(mutations_of("if a < b {"), ["if a <= b {", "if false {"]);
        assert_eq!(mutations_of("self.count += 1;"), ["-"]);
        assert_eq!(mutations_of("self.end(at + 1);"), ["self.end(at);", "-"]);
        assert_eq!(mutations_of("let end = at + 10;"), [""; 0]);
        assert_eq!(mutations_of("if !a && b(c && d) {"), ["if a && b(c && d) {", "if !a {", "if false {"]);
        assert_eq!(mutations_of("let is = f(a && b, c);"), ["let is = f(a, c);"]);
        assert_eq!(mutations_of("&& file.is_none()"), ["&& file.is_some()", "-"]);
        assert_eq!(mutations_of("if let Some(a) = b {"), [""; 0]);
        assert_eq!(mutations_of(".filter(|a| a.c())"), ["-"]);
        assert_eq!(mutations_of("f(\"a < b\")"), [""; 0]);
        assert_eq!(mutations_of("reached!(\"a.b\");"), [""; 0]);
    }
}
