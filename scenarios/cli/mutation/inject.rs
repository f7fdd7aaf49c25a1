//! Inserts mutants into a source file. Each affected function gets one mutated copy of its body per mutant,
//! placed before the original body behind a run-time switch.
//!
//! The sources are formatted by rustfmt, so functions can be found by indentation, without parsing.

use std::collections::BTreeMap;
use std::ops::Range;

/// A change within one function.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    /// The number that enables the change. Changes with the same number are enabled together.
    pub(crate) number: u32,
    /// The source's path within the workspace.
    pub(crate) file: &'a str,
    /// The lines to replace, whole and without indentation. They must occur exactly once in the file.
    pub(crate) old: &'a [&'a str],
    pub(crate) new: &'a [&'a str],
}

/// A source file with its mutants inserted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MutatedSource {
    /// The new text.
    pub(crate) text: String,
    /// The line ranges, counted from 1, that belong to each mutant number.
    pub(crate) lines: Vec<(Range<usize>, u32)>,
}

impl MutatedSource {
    fn push(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }
}

/// A range of lines, counted from 0, and its replacement.
#[derive(Debug, PartialEq, Eq)]
struct Edit<'a> {
    lines: Range<usize>,
    new: &'a [&'a str],
}

/// The lines between those that open and close a function's body.
type Body = (usize, usize);

/// Inserts `changes`, which all belong to one source file. `switch` is the path of the function that tests
/// whether a number is enabled.
///
/// # Errors
/// Returns the index of each change that cannot be applied, with the reason.
pub(crate) fn mutate(
    source: &str,
    switch: &str,
    changes: &[Change<'_>],
) -> Result<MutatedSource, Vec<(usize, String)>> {
    let lines: Vec<&str> = source.lines().collect();
    let mut bodies: BTreeMap<Body, BTreeMap<u32, Vec<Edit<'_>>>> = BTreeMap::new();
    let mut errors = Vec::new();
    for (i, change) in changes.iter().enumerate() {
        match find(&lines, change).and_then(|edit| Ok((body(&lines, &edit.lines)?, edit))) {
            Ok((body, edit)) => {
                bodies.entry(body).or_default().entry(change.number).or_default().push(edit);
            }
            Err(reason) => errors.push((i, reason)),
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    let mut mutated = MutatedSource::default();
    let mut from = 0;
    let mut count = 0;
    for ((start, end), variants) in bodies {
        lines[from..start].iter().for_each(|line| mutated.push(line));
        count = count + start - from;
        from = start;
        for (number, mut edits) in variants {
            edits.sort_by_key(|edit| edit.lines.start);
            let changed = changed(&lines, start..end, &edits);
            mutated.push(&format!("if {switch}({number}) {{ return {{"));
            changed.iter().for_each(|line| mutated.push(line));
            mutated.push("}; }");
            mutated.lines.push((count + 1..count + changed.len() + 3, number));
            count += changed.len() + 2;
        }
    }
    lines[from..].iter().for_each(|line| mutated.push(line));
    Ok(mutated)
}

/// Locates a change in the source, and strips its unchanged context lines.
fn find<'a>(lines: &[&str], change: &Change<'a>) -> Result<Edit<'a>, String> {
    let old = change.old;
    let new = change.new;
    // Empty lines are ignored.
    let existing: Vec<(usize, &str)> = lines
        .iter()
        .enumerate()
        .map(|(at, line)| (at, line.trim()))
        .filter(|(_, line)| !line.is_empty())
        .collect();
    let matches = |window: &&[(usize, &str)]| window.iter().map(|(_, line)| line).eq(old);
    let Some(last) = old.len().checked_sub(1) else {
        return Err("it quotes no existing line; add a context line".into());
    };
    let candidates: Vec<&[(usize, &str)]> = existing.windows(old.len()).filter(matches).collect();
    let window = match &candidates[..] {
        [window] => window,
        [] => {
            let missing = old.iter().find(|line| !existing.iter().any(|(_, existing)| existing == *line));
            return Err(match missing {
                Some(line) => format!("there is no line `{line}`; quote the current source"),
                None => "its lines are not consecutive; quote the current source".into(),
            });
        }
        several => {
            let line_numbers: Vec<String> =
                several.iter().map(|window| (window[0].0 + 1).to_string()).collect();
            return Err(format!(
                "its lines occur more than once (lines {}); add a context line",
                line_numbers.join(", ")
            ));
        }
    };
    let is_same = |(a, b): &(&&str, &&str)| a == b;
    let common_prefix = old.iter().zip(new).take_while(is_same).count();
    let unmatched = old.len().min(new.len()) - common_prefix;
    let common_suffix = old.iter().rev().zip(new.iter().rev()).take(unmatched).take_while(is_same).count();
    let removed = common_prefix..old.len() - common_suffix;
    let new = &new[common_prefix..new.len() - common_suffix];
    if removed.is_empty() && new.is_empty() {
        return Err("it changes nothing".into());
    }
    let start = if removed.start > last { window[last].0 + 1 } else { window[removed.start].0 };
    let end = if removed.is_empty() { start } else { window[removed.end - 1].0 + 1 };
    Ok(Edit { lines: start..end, new })
}

/// The body of the innermost function around `changed`.
fn body(lines: &[&str], changed: &Range<usize>) -> Result<Body, String> {
    let enclosing = (0..changed.start).rev().filter(|at| is_function(lines[*at])).find_map(|first| {
        let indentation = indentation(lines[first]);
        let is_same_level =
            |at: &usize| !lines[*at].is_empty() && self::indentation(lines[*at]) == indentation;
        let open =
            (first..lines.len()).filter(is_same_level).find(|at| lines[*at].ends_with(['{', ';', '}']))?;
        let close = (open + 1..lines.len())
            .filter(is_same_level)
            .find(|at| lines[*at].trim_start().starts_with('}'))?;
        let is_around = lines[open].ends_with('{') && open < changed.start && changed.end <= close;
        is_around.then_some((first, open, close))
    });
    let Some((first, open, close)) = enclosing else {
        return Err(format!("line {} is in no function body; choose another place", changed.start + 1));
    };
    let head = lines[first..=open].join(" ");
    let returns_impl = head.rsplit_once("-> ").is_some_and(|(_, returned)| returned.contains("impl "));
    if lines[first].trim_start().split("fn ").next().is_some_and(|before| before.contains("const "))
        || returns_impl
    {
        let name = lines[first].trim();
        return Err(format!(
            "cannot mutate a `const fn` or one that returns `impl …`: `{name}`; choose another place"
        ));
    }
    Ok((open + 1, close))
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

/// Returns whether a function starts on this line.
fn is_function(line: &str) -> bool {
    let trimmed = line.trim_start();
    let after_visibility =
        trimmed.strip_prefix("pub(").and_then(|rest| rest.split_once(") ")).map_or(trimmed, |(_, rest)| rest);
    after_visibility.split_once("fn ").is_some_and(|(before, _)| {
        before.split_whitespace().all(|word| matches!(word, "pub" | "const" | "async" | "unsafe"))
    })
}

/// Returns the lines of `body` with `edits` applied. The edits must be sorted.
fn changed<'a>(lines: &[&'a str], body: Range<usize>, edits: &[Edit<'a>]) -> Vec<&'a str> {
    let mut changed = Vec::new();
    let mut from = body.start;
    for edit in edits {
        changed.extend_from_slice(&lines[from..edit.lines.start]);
        changed.extend_from_slice(edit.new);
        from = edit.lines.end;
    }
    changed.extend_from_slice(&lines[from..body.end]);
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "\
impl Buffer {
    fn first(&self) -> u8;

    pub(in crate::client) fn write(
        &mut self,
    ) -> bool {
        if self.full {
            return false;
        }

        self.count += 1;
        true
    }

    const fn size() -> u8 {
        7
    }

    fn reset(&mut self) {
        self.count = 0;
    }
}
";

    fn change<'a>(number: u32, old: &'a [&'a str], new: &'a [&'a str]) -> Change<'a> {
        Change { number, file: "buffer.rs", old, new }
    }

    #[test]
    fn function_gets_one_body_per_mutant() {
        let changes = [
            change(1, &["return false;", "}", "self.count += 1;"], &["return false;", "}"]),
            change(2, &["if self.full {"], &["if false {"]),
            change(2, &["true"], &["false"]),
            change(1, &["self.count = 0;"], &["self.count = 0;", "self.full = true;"]),
        ];
        let mutated = mutate(SOURCE, "crate::planted::is", &changes).unwrap();
        let expected = SOURCE
            .replace(
                ") -> bool {\n",
                ") -> bool {
if crate::planted::is(1) { return {
        if self.full {
            return false;
        }

        true
}; }
if crate::planted::is(2) { return {
if false {
            return false;
        }

        self.count += 1;
false
}; }
",
            )
            .replace(
                "reset(&mut self) {\n",
                "reset(&mut self) {
if crate::planted::is(1) { return {
        self.count = 0;
self.full = true;
}; }
",
            );
        assert_eq!(mutated.text, expected);
        for (lines, number) in mutated.lines {
            let first = mutated.text.lines().nth(lines.start - 1).unwrap();
            assert_eq!(first, format!("if crate::planted::is({number}) {{ return {{"));
            assert_eq!(mutated.text.lines().nth(lines.end - 2), Some("}; }"));
        }
    }

    #[test]
    fn inapplicable_change_is_reported_with_a_remedy() {
        let error_for = |old: &[&str], new: &[&str]| {
            mutate(SOURCE, "is", &[change(1, old, new)]).unwrap_err().remove(0).1
        };
        assert_eq!(error_for(&["gone();"], &[]), "there is no line `gone();`; quote the current source");
        assert!(error_for(&["true", "}", "}"], &[]).contains("not consecutive"));
        assert!(error_for(&["}"], &[]).contains("more than once (lines 9, 13, 17, 21, 22)"));
        assert!(error_for(&[], &["x();"]).contains("add a context line"));
        assert_eq!(error_for(&["true"], &["true"]), "it changes nothing");
        assert!(error_for(&["7"], &["8"]).contains("`const fn size() -> u8 {`"));
        assert!(error_for(&["&mut self,"], &["self,"]).contains("line 5 is in no function"));
    }
}
