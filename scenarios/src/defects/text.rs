//! Parses the mutant definitions in `scenarios/defects/`. The README in that folder describes the format.

use std::fmt;

/// The definition of one mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition<'a> {
    /// The name used on the command line.
    pub name: &'a str,
    /// A one-sentence description of the bug.
    pub about: &'a str,
    /// The fault profile that exposes the mutant fastest, unless that is `all`.
    pub profile: Option<&'a str>,
    /// The `core` test that detects the mutant, if no simulation run can.
    pub test: Option<&'a str>,
    /// Location of the definition.
    pub at: Location<'a>,
    pub hunks: Vec<Hunk<'a>>,
}

/// Source lines and their buggy replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hunk<'a> {
    /// Location of the hunk in the definition file.
    pub at: Location<'a>,
    /// The source's path within the workspace.
    pub file: &'a str,
    /// Whole lines without their indentation.
    pub old: Vec<&'a str>,
    pub new: Vec<&'a str>,
}

/// A line in a definition file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location<'a> {
    /// The file's path within the workspace.
    pub file: &'a str,
    /// Counted from 1.
    pub line: usize,
}

impl fmt::Display for Location<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// Parses the mutants defined in `file`.
///
/// # Errors
/// Returns the location of the first malformed line, and what was expected there.
pub fn parse<'a>(file: &'a str, text: &'a str) -> Result<Vec<Definition<'a>>, String> {
    let mut definitions: Vec<Definition<'a>> = Vec::new();
    let mut is_in_definition = false;
    for (number, line) in (1..).zip(text.lines()) {
        let at = Location { file, line: number };
        let malformed = |problem: &str| Err(format!("{at}: {problem}"));
        if line.starts_with('#') {
            continue;
        }
        if line.trim().is_empty() {
            is_in_definition = false;
            continue;
        }
        let Some(definition) = definitions.last_mut().filter(|_| is_in_definition) else {
            let Some((name, about)) = line.split_once(": ") else {
                return malformed("a defect begins with `name: What is wrong with it.`");
            };
            definitions.push(Definition { name, about, profile: None, test: None, at, hunks: Vec::new() });
            is_in_definition = true;
            continue;
        };
        let (sign, rest) = line.split_at_checked(1).unwrap_or((line, ""));
        let source = rest.trim();
        match (sign, definition.hunks.last_mut()) {
            (" " | "-" | "+", None) => return malformed("the path of a source must come before its lines"),
            (" ", Some(hunk)) => {
                hunk.old.push(source);
                hunk.new.push(source);
            }
            ("-", Some(hunk)) => hunk.old.push(source),
            ("+", Some(hunk)) => hunk.new.push(source),
            (_, None) if let Some(profile) = line.strip_prefix("storm: ") => {
                definition.profile = Some(profile)
            }
            (_, None) if let Some(test) = line.strip_prefix("test: ") => definition.test = Some(test),
            _ if line.ends_with(".rs") => {
                definition.hunks.push(Hunk { at, file: line, old: Vec::new(), new: Vec::new() })
            }
            _ => {
                return malformed(
                    "this is neither the path of a source nor a line with a sign (two spaces, `- ` or `+ `)",
                );
            }
        }
    }
    match definitions.iter().find(|definition| definition.hunks.is_empty()) {
        Some(definition) => Err(format!(
            "{}: {} changes nothing; name a source and its lines",
            definition.at, definition.name
        )),
        None => Ok(definitions),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definitions_are_parsed_with_their_locations() {
        let text = "# Two.\nsticky: The bit is ignored.\nstorm: power\na/b.rs\n  if x {\n- y();\n+ z();\n\nother: So.\na/c.rs\n+ q();\n  r();\n";
        let definitions = parse("d.txt", text).unwrap();
        let [sticky, other] = &definitions[..] else { panic!("{definitions:?}") };
        assert_eq!(
            (sticky.name, sticky.about, sticky.profile),
            ("sticky", "The bit is ignored.", Some("power"))
        );
        assert_eq!(sticky.hunks[0].at.to_string(), "d.txt:4");
        assert_eq!(
            (&sticky.hunks[0].old[..], &sticky.hunks[0].new[..]),
            (&["if x {", "y();"][..], &["if x {", "z();"][..])
        );
        assert_eq!((other.at.line, &other.hunks[0].old[..]), (9, &["r();"][..]));
    }

    #[test]
    fn malformed_definition_is_rejected_with_its_line() {
        for (text, expected) in [
            ("name\n", "d.txt:1: a defect begins with"),
            ("a: B.\n- x\n", "d.txt:2: the path of a source"),
            ("a: B.\nx.rs\nx();\n", "d.txt:3: this is neither"),
            ("a: B.\n\nb: C.\nx.rs\n- x\n", "d.txt:1: a changes nothing"),
        ] {
            let error = parse("d.txt", text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
