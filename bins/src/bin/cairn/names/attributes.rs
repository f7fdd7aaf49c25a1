//! Commands that change attributes: `chmod` and `chown`.

use std::cell::RefCell;
use std::str::FromStr;

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_common::output::Output;
use cairn_common::query::pages;
use cairn_core::message::FileStatus;
use runtime_real::client::Cluster;
use serde_json::json;

use super::join;
use crate::args::{ChmodArgs, ChownArgs};
use crate::copy::local::umask;
use crate::copy::results::{Tally, each};
use crate::copy::walk::{inner_first, walk};

/// The permissions that the owner of a directory needs to traverse it.
pub(super) const SEARCHABLE: u16 = 0o500;

/// The mode argument of `chmod`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// An absolute mode.
    Whole(u16),
    /// Symbolic changes, applied in order.
    Changes(Vec<Change>),
}

/// One clause of a symbolic mode, such as `go-w`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// Mask of the bits that belong to the affected classes (user, group, others).
    class_mask: u16,
    /// `+`, `-` or `=`.
    how: char,
    bits: u16,
    /// `X`: set execute only on directories and on files that already have an execute bit.
    cautious: bool,
    /// Copy the bits of another class (`g=u`), identified by its shift.
    like: Option<u16>,
}

impl FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Mode, String> {
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            return crate::args::octal_mode(text).map(Mode::Whole);
        }
        let wrong = || format!("{text:?} is not a mode; use octal such as 644, or changes such as u+x,go-w");
        text.split(',')
            .map(|clause| Change::parse(clause).ok_or_else(wrong))
            .collect::<Result<Vec<_>, _>>()
            .map(|all| Mode::Changes(all.into_iter().flatten().collect()))
    }
}

impl Change {
    /// Parses a clause such as `ug+rw-x`: one or more changes for the same classes.
    fn parse(clause: &str) -> Option<Vec<Change>> {
        let begin = clause.find(['+', '-', '='])?;
        let (caller, mut rest) = clause.split_at(begin);
        let mut class_mask = 0;
        for class in caller.chars() {
            class_mask |= match class {
                'u' => 0o4700,
                'g' => 0o2070,
                'o' => 0o1007,
                'a' => 0o7777,
                _ => return None,
            };
        }
        // As in chmod(1), a clause without a class does not affect bits in the umask.
        let class_mask = if caller.is_empty() { 0o7777 & !(umask() as u16 & 0o777) } else { class_mask };
        let mut changes = Vec::new();
        while let Some(how) = rest.chars().next() {
            rest = &rest[1..];
            let end = rest.find(['+', '-', '=']).unwrap_or(rest.len());
            let (what, after) = rest.split_at(end);
            let mut change = Change { class_mask, how, bits: 0, cautious: false, like: None };
            for bit in what.chars() {
                match bit {
                    'r' => change.bits |= 0o444,
                    'w' => change.bits |= 0o222,
                    'x' => change.bits |= 0o111,
                    'X' => change.cautious = true,
                    's' => change.bits |= 0o6000,
                    't' => change.bits |= 0o1000,
                    'u' | 'g' | 'o' if what.len() == 1 => {
                        change.like = Some(match bit {
                            'u' => 6,
                            'g' => 3,
                            _ => 0,
                        });
                    }
                    _ => return None,
                }
            }
            changes.push(change);
            rest = after;
        }
        Some(changes)
    }

    fn apply(&self, mode: u16, directory: bool) -> u16 {
        let mut bits = self.bits;
        if self.cautious && (directory || mode & 0o111 != 0) {
            bits |= 0o111;
        }
        if let Some(shift) = self.like {
            let class = mode >> shift & 7;
            bits = class << 6 | class << 3 | class;
        }
        let bits = bits & self.class_mask;
        match self.how {
            '+' => mode | bits,
            '-' => mode & !bits,
            // As in chmod(1), `=` leaves the setuid, setgid and sticky bits of directories unchanged.
            _ => mode & !(self.class_mask & if directory { 0o777 } else { 0o7777 }) | bits,
        }
    }
}

impl Mode {
    /// Returns the new mode of an entry that currently has `mode`.
    fn apply(&self, mode: u16, directory: bool) -> u16 {
        match self {
            Mode::Whole(mode) => *mode,
            Mode::Changes(changes) => changes.iter().fold(mode, |mode, change| change.apply(mode, directory)),
        }
    }
}

/// A tree entry to change, with its full path.
type Entry = (String, FileStatus);

/// Runs `work` on each path and everything below it. A value that it returns is passed to `finish`
/// afterwards, deepest paths first.
pub(super) async fn each_below<Later>(
    cluster: &Cluster,
    out: Output,
    paths: &[String],
    work: impl AsyncFn(&str, &FileStatus) -> Result<Option<Later>>,
    finish: impl AsyncFn(String, Later) -> Result<()>,
) -> Result<()> {
    let tally = Tally::default();
    let later = RefCell::new(Vec::new());
    let enter = async |(path, entry): Entry| {
        tally.add();
        if let Some(due) = work(&path, &entry).await? {
            later.borrow_mut().push((path.clone(), due));
        }
        let mut below = Vec::new();
        if entry.directory {
            pages(cluster, &path, |entries| {
                below.extend(entries.into_iter().map(|entry| (join(&path, &entry.path), entry)));
                Ok(())
            })
            .await?;
        }
        Ok(below)
    };
    let mut tops = Vec::new();
    for path in paths {
        match cluster.stat(path).await {
            Ok(status) => tops.push((path.clone(), status)),
            Err(error) if paths.len() == 1 => return Err(error.into()),
            Err(error) => {
                tally.add();
                tally.count(out, Err(error.into()))?;
            }
        }
    }
    walk(tops, enter, |ended| tally.count(out, ended)).await?;
    let mut later = later.into_inner();
    inner_first(&mut later);
    for (path, due) in later {
        tally.count(out, finish(path, due).await)?;
    }
    tally.end("changed", None)
}

pub(crate) async fn chmod(cluster: &Cluster, out: Output, args: ChmodArgs) -> Result<()> {
    let set = async |path: &str, mode: u16| {
        cluster.chmod(path, mode).await?;
        out.done(&json!({ "path": path, "mode": format!("{mode:04o}") }))
    };
    if !args.recursive {
        let change = async |path: &String| {
            let mode = match &args.mode {
                Mode::Whole(mode) => *mode,
                changes => {
                    let status = cluster.stat(path).await?;
                    changes.apply(status.mode, status.directory)
                }
            };
            set(path, mode).await
        };
        return each(out, &args.paths.all, "changed", change).await;
    }
    let change = async |path: &str, entry: &FileStatus| {
        let mode = args.mode.apply(entry.mode, entry.directory);
        // Defer a mode that would stop the owner from traversing the directory until its contents are done.
        if entry.directory && mode & SEARCHABLE != SEARCHABLE {
            return Ok(Some(mode));
        }
        set(path, mode).await.map(|()| None)
    };
    each_below(cluster, out, &args.paths.all, change, async |path, mode| set(&path, mode).await).await
}

pub(crate) async fn chown(cluster: &Cluster, out: Output, args: ChownArgs) -> Result<()> {
    let (owner, group) = args.owner.split_once(':').unwrap_or((&args.owner, ""));
    if owner.is_empty() && group.is_empty() {
        return Err(usage("specify OWNER, OWNER:GROUP or :GROUP"));
    }
    let some = |name: &str| (!name.is_empty()).then(|| name.to_owned());
    let change = async |path: &str| {
        cluster.chown(path, some(owner), some(group)).await?;
        out.done(&json!({ "path": path, "owner": some(owner), "group": some(group) }))
    };
    if !args.recursive {
        return each(out, &args.paths, "changed", async |path: &String| change(path).await).await;
    }
    let change = async |path: &str, _: &FileStatus| change(path).await.map(|()| None);
    each_below(cluster, out, &args.paths, change, async |_, ()| Ok(())).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(mode: u16, directory: bool, text: &str) -> u16 {
        text.parse::<Mode>().unwrap().apply(mode, directory)
    }

    #[test]
    fn symbolic_modes_are_those_of_chmod() {
        for (before, directory, text, after) in [
            (0o644, false, "755", 0o755),
            (0o644, false, "u+x", 0o744),
            (0o666, false, "go-w", 0o644),
            (0o666, false, "g-w,o=", 0o640),
            (0o644, false, "a+X", 0o644),
            (0o744, false, "a+X", 0o755),
            (0o644, true, "a+X", 0o755),
            (0o640, false, "o=g", 0o644),
            (0o750, false, "u=rw,go=u", 0o666),
            (0o755, true, "+t", 0o1755),
            (0o755, true, "o+t", 0o1755),
            (0o4755, false, "u-s", 0o755),
            (0o2755, true, "g=rx", 0o2755),
            (0o2755, false, "g=rx", 0o755),
            (0o600, false, "ug+rw-x", 0o660),
            (0o777, false, "a-rwx", 0),
        ] {
            assert_eq!(changed(before, directory, text), after, "{before:o} {text}");
        }
        for text in ["", "u", "x+r", "u+q", "u+rg", "888", "77777", "u+x,", "é+x"] {
            assert!(text.parse::<Mode>().is_err(), "{text}");
        }
    }
}
