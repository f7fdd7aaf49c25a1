//! The octal or symbolic mode of `chmod`.

use std::str::FromStr;

use super::values::octal_mode;
use crate::modes::umask;

/// The mode argument of `chmod`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// An absolute mode.
    Absolute(u16),
    /// Symbolic changes, applied in order.
    Changes(Vec<Change>),
}

/// One clause of a symbolic mode, such as `go-w`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// Mask of the bits that belong to the affected classes (user, group, others).
    class_mask: u16,
    /// `+`, `-` or `=`.
    operator: char,
    bits: u16,
    /// `X`: set execute only on directories and on files that already have an execute bit.
    conditional_execute: bool,
    /// Copy the bits of another class (`g=u`), identified by its shift.
    copy_from_shift: Option<u16>,
}

impl FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Mode, String> {
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            return octal_mode(text).map(Mode::Absolute);
        }
        let invalid =
            || format!("{text:?} is not a mode; use octal such as 644, or changes such as u+x,go-w");
        text.split(',')
            .map(|clause| Change::parse(clause).ok_or_else(invalid))
            .collect::<Result<Vec<_>, _>>()
            .map(|clauses| Mode::Changes(clauses.into_iter().flatten().collect()))
    }
}

impl Change {
    /// Parses a clause such as `ug+rw-x`: one or more changes for the same classes.
    fn parse(clause: &str) -> Option<Vec<Change>> {
        let operator_index = clause.find(['+', '-', '='])?;
        let (classes, mut rest) = clause.split_at(operator_index);
        let mut class_mask = 0;
        for class in classes.chars() {
            class_mask |= match class {
                'u' => 0o4700,
                'g' => 0o2070,
                'o' => 0o1007,
                'a' => 0o7777,
                _ => return None,
            };
        }
        // As in chmod(1), a clause without a class does not affect bits in the umask.
        let class_mask = if classes.is_empty() { 0o7777 & !(umask() as u16 & 0o777) } else { class_mask };
        let mut changes = Vec::new();
        while let Some(operator) = rest.chars().next() {
            rest = &rest[1..];
            let end = rest.find(['+', '-', '=']).unwrap_or(rest.len());
            let (permissions, after) = rest.split_at(end);
            let mut change =
                Change { class_mask, operator, bits: 0, conditional_execute: false, copy_from_shift: None };
            for symbol in permissions.chars() {
                match symbol {
                    'r' => change.bits |= 0o444,
                    'w' => change.bits |= 0o222,
                    'x' => change.bits |= 0o111,
                    'X' => change.conditional_execute = true,
                    's' => change.bits |= 0o6000,
                    't' => change.bits |= 0o1000,
                    'u' | 'g' | 'o' if permissions.len() == 1 => {
                        change.copy_from_shift = Some(match symbol {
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
        if self.conditional_execute && (directory || mode & 0o111 != 0) {
            bits |= 0o111;
        }
        if let Some(shift) = self.copy_from_shift {
            let class = mode >> shift & 7;
            bits = class << 6 | class << 3 | class;
        }
        let bits = bits & self.class_mask;
        match self.operator {
            '+' => mode | bits,
            '-' => mode & !bits,
            // As in chmod(1), `=` leaves the setuid, setgid and sticky bits of directories unchanged.
            _ => mode & !(self.class_mask & if directory { 0o777 } else { 0o7777 }) | bits,
        }
    }
}

impl Mode {
    /// Returns the new mode of an entry that currently has `mode`.
    pub(crate) fn apply(&self, mode: u16, directory: bool) -> u16 {
        match self {
            Mode::Absolute(mode) => *mode,
            Mode::Changes(changes) => changes.iter().fold(mode, |mode, change| change.apply(mode, directory)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply_text(mode: u16, directory: bool, text: &str) -> u16 {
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
            assert_eq!(apply_text(before, directory, text), after, "{before:o} {text}");
        }
        for text in ["", "u", "x+r", "u+q", "u+rg", "888", "77777", "u+x,", "é+x"] {
            assert!(text.parse::<Mode>().is_err(), "{text}");
        }
    }
}
