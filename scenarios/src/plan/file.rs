//! The JSON file format of plans, which are printed, edited by hand, replayed, shrunk and stored as
//! regression tests.

use std::path::{Path, PathBuf};

use cairn_core::coverage::COVERAGE_MARKS;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::Plan;
use crate::defects::Defect;

/// The version of the file's format.
pub const VERSION: u32 = 1;

/// Maximum line length, unless a single value is longer.
const WIDTH: usize = 160;

/// A plan with its metadata.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlanFile {
    /// The format version: [`VERSION`].
    pub version: u32,
    /// A description of what the plan shows.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub about: String,
    /// The mutant with which the plan violates an invariant. If absent, no mutant is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defect: Option<String>,
    /// The checker that detects the violation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checker: Option<String>,
    /// The coverage mark that shows that a plan without a mutant still reaches the code that it tests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<String>,
    /// The number of worlds, out of 20, in which the plan fails. The `kept` profile runs rarely failing plans
    /// more often.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fails_in: Option<u64>,
    pub plan: Plan,
}

/// An error in loading a plan file.
#[derive(Debug, Error)]
pub enum PlanError {
    /// The file can't be read.
    #[error("{}: {reason}; name a file that `cairn-sim plan` or `cairn-sim shrink` wrote", path.display())]
    Unreadable { path: PathBuf, reason: std::io::Error },
    /// The file is not a valid plan. The reason gives the line and column.
    #[error("{}: {reason}; compare with what `cairn-sim plan --seed 1` prints", path.display())]
    Malformed { path: PathBuf, reason: serde_json::Error },
    /// The file has an unsupported format version.
    #[error(
        "{}: line {line}: version {found}, but this program reads version {VERSION}; draw or shrink the plan again",
        path.display()
    )]
    Version {
        path: PathBuf,
        /// The line of the version field.
        line: usize,
        /// The version found.
        found: u64,
    },
    /// The plan cannot be executed.
    #[error("{}: {field}: {reason}", path.display())]
    Impossible {
        path: PathBuf,
        /// The offending field.
        field: String,
        /// The problem, and how to fix it.
        reason: String,
    },
}

impl PlanFile {
    /// Wraps a plan without any metadata.
    pub fn new(plan: Plan) -> PlanFile {
        PlanFile {
            version: VERSION,
            about: String::new(),
            defect: None,
            checker: None,
            mark: None,
            fails_in: None,
            plan,
        }
    }

    /// Reads and validates a plan file.
    ///
    /// # Errors
    /// The file is not a plan, or the plan cannot be executed.
    pub fn load(path: &Path) -> Result<PlanFile, PlanError> {
        let text = std::fs::read_to_string(path)
            .map_err(|reason| PlanError::Unreadable { path: path.to_owned(), reason })?;
        PlanFile::parse(path, &text)
    }

    /// Parses and validates `text`, which was read from `path`.
    ///
    /// # Errors
    /// As for [`PlanFile::load`].
    pub fn parse(path: &Path, text: &str) -> Result<PlanFile, PlanError> {
        #[derive(Deserialize)]
        struct Head {
            version: u64,
        }
        let malformed = |reason| PlanError::Malformed { path: path.to_owned(), reason };
        // Check the version first, because a file in another format would fail at an arbitrary field with an
        // unhelpful error.
        let head: Head = serde_json::from_str(text).map_err(malformed)?;
        if head.version != u64::from(VERSION) {
            let line = text.lines().position(|l| l.contains("\"version\"")).map_or(1, |i| i + 1);
            return Err(PlanError::Version { path: path.to_owned(), line, found: head.version });
        }
        let file: PlanFile = serde_json::from_str(text).map_err(malformed)?;
        file.check().map_err(|(field, reason)| PlanError::Impossible {
            path: path.to_owned(),
            field,
            reason,
        })?;
        Ok(file)
    }

    /// Returns the mutant to enable.
    pub fn defect(&self) -> Option<Defect> {
        self.defect.as_deref().and_then(Defect::by_name)
    }

    /// Formats the file as readable JSON, with one line per step and a final newline.
    pub fn to_json(&self) -> String {
        // Serialization cannot fail: every field is a number, a string or a list of those.
        fold_lines(&serde_json::to_string_pretty(self).unwrap_or_default())
    }

    fn check(&self) -> Result<(), (String, String)> {
        if let Some(name) = &self.defect
            && Defect::by_name(name).is_none()
        {
            let reason = format!("unknown mutant {name}; see `cairn-sim mutants --list`");
            return Err(("defect".into(), reason));
        }
        if let Some(name) = self.mark.as_deref().filter(|name| !COVERAGE_MARKS.contains(name)) {
            return Err((
                "mark".into(),
                format!("unknown coverage mark {name}; see `cairn-sim replay --marks`"),
            ));
        }
        self.plan.check().map_err(|(field, reason)| (format!("plan.{field}"), reason))
    }
}

/// Puts each list or object on one line if it fits in [`WIDTH`]. Otherwise each list item gets its own line,
/// and an object's fields share lines.
fn fold_lines(pretty: &str) -> String {
    let (mut lines, mut opened): (Vec<String>, Vec<usize>) = Default::default();
    for line in pretty.lines() {
        lines.push(line.to_owned());
        if line.ends_with(['{', '[']) {
            opened.push(lines.len() - 1);
        } else if line.trim_start().starts_with(['}', ']'])
            && let Some(first) = opened.pop()
        {
            let inner = lines.split_off(first + 1);
            let trimmed = inner.iter().map(|line| line.trim_start());
            let length = lines[first].len() + trimmed.clone().map(|line| line.len() + 1).sum::<usize>();
            if first > 0 && length <= WIDTH {
                trimmed.for_each(|line| lines[first] += &format!(" {line}"));
            } else if lines[first].ends_with('{') {
                share_lines(&mut lines, inner);
            } else {
                lines.extend(inner);
            }
        }
    }
    lines.join("\n") + "\n"
}

/// Appends an object's fields, several per line, after its opening line, which is the last in `lines`.
fn share_lines(lines: &mut Vec<String>, inner: Vec<String>) {
    let depth = |line: &str| line.len() - line.trim_start().len();
    let first = lines.len() - 1;
    let inner_depth = depth(&lines[lines.len() - 1]) + 2;
    let is_whole = |line: &str| {
        depth(line) == inner_depth
            && !line.ends_with(['{', '['])
            && !line.trim_start().starts_with(['}', ']'])
    };
    for line in inner {
        let at = lines.len() - 1;
        let fits = lines[at].len() + 1 + line.trim_start().len() <= WIDTH;
        if at > first && fits && is_whole(&lines[at]) && is_whole(&line) {
            lines[at] += &format!(" {}", line.trim_start());
        } else {
            lines.push(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::profile::Profile;

    fn parse_error(text: &str) -> String {
        PlanFile::parse(Path::new("p.json"), text).unwrap_err().to_string()
    }

    #[test]
    fn plan_file_round_trips() {
        for seed in 0..20 {
            let file = PlanFile::new(Plan::draw(seed, Profile::All));
            let text = file.to_json();
            assert_eq!(PlanFile::parse(Path::new("p.json"), &text).unwrap(), file);
            assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
        }
    }

    #[test]
    fn invalid_plan_file_is_rejected_with_line_and_remedy() {
        let valid = PlanFile::new(Plan::tiny(1)).to_json();
        assert!(PlanFile::parse(Path::new("p.json"), &valid).is_ok());
        let message = parse_error(&valid.replace("\"chaos_ms\"", "\"chaos\""));
        assert!(
            message.contains("unknown field `chaos`")
                && message.contains(" line ")
                && message.contains("compare")
        );
        let message = parse_error(&valid.replace("\"version\": 1", "\"version\": 7"));
        assert_eq!(
            message,
            "p.json: line 2: version 7, but this program reads version 1; draw or shrink the plan again"
        );
        assert!(parse_error("{").contains("line 1"));
        let message =
            parse_error(&valid.replacen("\"version\": 1,", "\"version\": 1, \"defect\": \"none-such\",", 1));
        assert_eq!(message, "p.json: defect: unknown mutant none-such; see `cairn-sim mutants --list`");
        let missing = PlanFile::load(Path::new("/nowhere/p.json")).unwrap_err();
        assert!(matches!(missing, PlanError::Unreadable { .. }), "{missing}");
    }
}
