//! Generates the operations of the POSIX workload. It does not track which files exist:
//! [`State::adapt`](super::state::State::adapt) adapts each operation when it runs.

use cairn_core::rng::Rng;

use super::{EditStep, EmptyNode, HELD_PREFIX, MISSING_PREFIX, PosixOp};
use crate::content::Content;
use crate::generate::{Step, WorkloadParams};
use crate::mix::Mix;
use crate::operation::Operation;

/// In the escaped form of a name, this character and two hexadecimal digits stand for one byte.
pub(super) const ESCAPE: char = '\u{91}';

/// The names of files. The last one has a newline and a byte that is not UTF-8.
const FILES: [&str; 4] = ["f0", "f1", "f2", "f\u{91}0Aé\u{91}FF"];

/// The operations that a user concentrates on. A short run needs that to repeat a few of them often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Focus {
    Everything,
    Snapshots,
    Overwrites,
    /// Files that have several names, copies or holders, and then lose one of them.
    Sharing,
}

/// Generates the steps of user number `user`. Content numbers are unique across users.
pub fn steps(rng: &mut Rng, workload_params: &WorkloadParams, user: usize, has_quotas: bool) -> Vec<Step> {
    focused_steps(rng, workload_params, user, has_quotas, Focus::Everything)
}

pub fn focused_steps(
    rng: &mut Rng,
    workload_params: &WorkloadParams,
    user: usize,
    has_quotas: bool,
    focus: Focus,
) -> Vec<Step> {
    let mut generator = Generator {
        rng,
        restores: workload_params.restores,
        mix: workload_params.mix,
        has_quotas,
        last_content_number: (user as u32 + 1) << 20,
    };
    let posix_ops: Vec<PosixOp> = (0..workload_params.operations).map(|_| generator.focused(focus)).collect();
    let rng = &mut *generator.rng;
    let step = |posix_op| Step {
        pause_ms: rng.below(workload_params.pause_ms + 1),
        operation: Operation::PosixOp(posix_op),
    };
    posix_ops.into_iter().map(step).collect()
}

struct Generator<'a> {
    rng: &'a mut Rng,
    restores: bool,
    mix: Mix,
    has_quotas: bool,
    last_content_number: u32,
}

impl Generator<'_> {
    fn focused(&mut self, focus: Focus) -> PosixOp {
        if focus == Focus::Everything {
            return self.posix_op();
        }
        match (focus, self.rng.below(20)) {
            (_, 0..2) => self.posix_op(),
            (_, 2..6) => self.store(),
            (_, 6) | (Focus::Overwrites, 7..17) => {
                PosixOp::Edit { file: self.file(), strokes: self.strokes() }
            }
            (Focus::Overwrites, _) => PosixOp::Clean { keep: self.rng.chance(1, 4) },
            (Focus::Sharing, 7) => {
                PosixOp::Delete { path: format!("/d{}", self.rng.below(2)), recursive: true }
            }
            (_, 7..10) => PosixOp::Delete { path: self.any_path(), recursive: true },
            (_, 10..12) => self.concat(),
            (Focus::Snapshots, 12..16) => {
                PosixOp::Snapshot { directory: self.directory(), name: self.snapshot() }
            }
            (Focus::Snapshots, 16..19) => {
                PosixOp::DropSnapshot { directory: self.directory(), name: self.snapshot() }
            }
            (Focus::Snapshots, _) => self.restore_snapshot(),
            (_, 12..14) => PosixOp::Link { file: self.file(), to: self.target_path() },
            (_, 14..16) => PosixOp::Hold { file: format!("/d{0}/f{0}", self.rng.below(2)) },
            _ => self.held_file_op(),
        }
    }

    fn restore_snapshot(&mut self) -> PosixOp {
        let keep_as = format!("before{}", self.rng.below(3));
        PosixOp::RestoreSnapshot { directory: self.directory(), name: self.snapshot(), keep_as }
    }

    fn posix_op(&mut self) -> PosixOp {
        match self.mix.roll(self.rng, 100) {
            0..7 if self.has_quotas => self.quota(),
            7..9 => PosixOp::Usage { directory: self.directory() },
            9..25 => self.held_file_op(),
            0..86 => self.basic_op(),
            86..90 => self.restore_snapshot(),
            90 => PosixOp::RenameSnapshot {
                directory: self.directory(),
                name: self.snapshot(),
                to: self.snapshot(),
            },
            91 => PosixOp::DeleteWithSnapshots {
                path: format!("/d{}", self.rng.below(2)),
                recursive: self.rng.chance(1, 2),
            },
            92..98 => {
                let file = self.file();
                let first = self.open_file_op(&file);
                let others = (0..self.rng.below(4)).map(|_| self.basic_op()).collect::<Vec<_>>();
                PosixOp::Open { file, then: std::iter::once(first).chain(others).collect() }
            }
            _ => PosixOp::Look,
        }
    }

    fn basic_op(&mut self) -> PosixOp {
        match self.mix.roll(self.rng, 108) {
            100..104 => PosixOp::Exchange { first: self.any_path(), second: self.any_path() },
            104..108 => self.touch(),
            0..30 => PosixOp::Edit { file: self.file(), strokes: self.strokes() },
            30..33 => {
                let (file, content) = (self.file(), self.content(1_500));
                PosixOp::Append { file, content, mistaken: self.rng.chance(1, 3) }
            }
            33..45 => self.store(),
            45..51 => PosixOp::Make { path: self.target_path(), what: self.empty_node() },
            51..56 => PosixOp::Link { file: self.file(), to: self.target_path() },
            56..61 => self.unlink(None),
            61..64 => PosixOp::Delete { path: self.any_path(), recursive: self.rng.chance(2, 3) },
            64..71 => self.rename(None),
            71..78 => self.concat(),
            78..82 if self.restores => PosixOp::Restore { path: self.any_path() },
            78..84 => PosixOp::Mode {
                path: self.any_path(),
                mode: [0o600, 0o644, 0o755, 0o400][self.rng.below(4) as usize],
            },
            84..89 => self.xattr(),
            89..94 => PosixOp::Snapshot { directory: self.directory(), name: self.snapshot() },
            94..98 => PosixOp::DropSnapshot { directory: self.directory(), name: self.snapshot() },
            _ => PosixOp::Clean { keep: self.rng.chance(1, 2) },
        }
    }

    /// Returns an operation that holds a file, or that acts on a held one.
    fn held_file_op(&mut self) -> PosixOp {
        let file = format!("{HELD_PREFIX}{}", self.rng.below(100));
        match self.mix.roll(self.rng, 20) {
            0..4 => PosixOp::Hold { file: self.file() },
            4..6 => PosixOp::MakeUnnamed { directory: self.directory() },
            6..9 => PosixOp::Unlink { path: file, kept: self.rng.chance(3, 4), mistaken: false },
            9 => self.rename(Some(file)),
            10..13 => PosixOp::Edit { file, strokes: self.strokes() },
            13..15 => PosixOp::Link { file, to: self.target_path() },
            15..19 => PosixOp::ReadHeld { file, release: self.rng.chance(1, 3) },
            _ => PosixOp::EndLease { politely: self.rng.chance(1, 2) },
        }
    }

    /// Returns limits that the next few operations reach, or that are exceeded already.
    fn quota(&mut self) -> PosixOp {
        let directory = self.directory();
        let mut headroom = |percent, low: i32, high: i32| {
            let amount =
                if self.rng.chance(1, 5) { 0 } else { low + self.rng.below((high - low) as u64) as i32 };
            self.rng.chance(percent, 100).then_some(amount)
        };
        let bytes = headroom(70, -2_000, 15_000);
        let inodes = headroom(40, -1, 4);
        let snapshots = headroom(25, 0, 2);
        PosixOp::Quota { directory, bytes, inodes, snapshots }
    }

    fn touch(&mut self) -> PosixOp {
        // Around 1970, or anywhere between 1901 and 2038.
        let range: i64 = if self.rng.chance(1, 3) { 2 } else { 1 << 31 };
        let seconds = self.rng.below(2 * range as u64) as i64 - range;
        let nanos = [0, 1, 7_000_000, 999_999_999, self.rng.below(1_000_000_000) as u32];
        PosixOp::Touch { path: self.file(), seconds, nanos: nanos[self.rng.below(5) as usize] }
    }

    /// Returns an operation on a file that is open.
    fn open_file_op(&mut self, file: &str) -> PosixOp {
        match self.mix.roll(self.rng, 10) {
            0..3 => PosixOp::Edit { file: file.into(), strokes: self.strokes() },
            3..6 => self.unlink(Some(file.into())),
            6 => PosixOp::Store { path: file.into(), content: self.content(3_000), replace: true },
            7 => self.rename(Some(file.into())),
            8 => PosixOp::Clean { keep: false },
            _ => PosixOp::Delete { path: file.into(), recursive: false },
        }
    }

    fn strokes(&mut self) -> Vec<EditStep> {
        (0..1 + self.rng.below(4)).map(|_| self.edit_step()).collect()
    }

    fn edit_step(&mut self) -> EditStep {
        match self.mix.roll(self.rng, 45) {
            39..44 => {
                let at = self.rng.below(1 << 20) as u32;
                let length = self.hole_length();
                EditStep::Hole { at, length, extends: self.rng.chance(1, 3) }
            }
            0..19 => {
                // Often overwrite the start of the file, and so also recent writes.
                let at = if self.rng.chance(1, 4) { 0 } else { self.rng.below(1 << 20) as u32 };
                EditStep::Write { at, content: self.content(2_500) }
            }
            19..27 => EditStep::Append { content: self.content(2_500) },
            27..32 => EditStep::Grow { by: self.hole_length() },
            32..39 => {
                EditStep::Cut { to: if self.rng.chance(1, 6) { 0 } else { self.rng.below(1 << 20) as u32 } }
            }
            _ => EditStep::Beyond { content: self.content(100) },
        }
    }

    /// Some holes repeat their zeros many times.
    fn hole_length(&mut self) -> u32 {
        let length = 1 + self.rng.below(6_000) as u32;
        if length.is_multiple_of(5) { length * 13 } else { length }
    }

    fn store(&mut self) -> PosixOp {
        let max_length = if self.rng.chance(1, 10) { 60_000 } else { 6_000 };
        PosixOp::Store {
            path: self.target_path(),
            content: self.content(max_length),
            replace: self.rng.chance(2, 3),
        }
    }

    fn empty_node(&mut self) -> EmptyNode {
        match self.rng.below(4) {
            0..2 => EmptyNode::Directory,
            2 => EmptyNode::File,
            _ => EmptyNode::Link(format!("f{}", self.rng.below(3))),
        }
    }

    fn unlink(&mut self, path: Option<String>) -> PosixOp {
        let path = path.unwrap_or_else(|| self.any_path());
        PosixOp::Unlink { path, kept: self.rng.chance(1, 2), mistaken: self.rng.chance(1, 12) }
    }

    fn rename(&mut self, target: Option<String>) -> PosixOp {
        let from = self.any_path();
        let to = target.unwrap_or_else(|| self.target_path());
        let replace = self.rng.chance(3, 4);
        if self.rng.chance(1, 3) {
            return PosixOp::Rename { from, to, replace };
        }
        let variant = self.rng.below(8);
        PosixOp::Move { from, to, replace, kept: variant < 4, whiteout: variant.is_multiple_of(4) }
    }

    fn concat(&mut self) -> PosixOp {
        let sources = (0..1 + self.rng.below(3)).map(|_| self.file()).collect();
        PosixOp::Concat {
            sources,
            past: self.rng.chance(1, 3),
            to: self.target_path(),
            replace: self.rng.chance(2, 3),
        }
    }

    fn xattr(&mut self) -> PosixOp {
        let value = self.rng.chance(3, 4).then(|| format!("{}", self.rng.below(1_000)));
        let exists = if self.rng.chance(1, 5) { Some(self.rng.chance(1, 2)) } else { None };
        let path = self.any_path();
        let name = ["user.0", "user.1", "security.label"][self.rng.below(3) as usize].into();
        PosixOp::Xattr { path, name, value, exists }
    }

    fn content(&mut self, max_length: u64) -> Content {
        self.last_content_number += 1;
        Content { number: self.last_content_number, length: 1 + self.rng.below(max_length) as u32 }
    }

    fn directory(&mut self) -> String {
        match self.rng.below(4) {
            0..2 => String::new(),
            number => format!("/d{}", number - 2),
        }
    }

    fn file(&mut self) -> String {
        if self.rng.chance(1, 60) {
            MISSING_PREFIX.into()
        } else {
            format!("{}/{}", self.directory(), FILES[self.mix.roll(self.rng, 4) as usize])
        }
    }

    fn any_path(&mut self) -> String {
        if self.rng.chance(1, 4) { format!("/d{}", self.rng.below(2)) } else { self.file() }
    }

    /// Returns a path at which something can be created or replaced.
    fn target_path(&mut self) -> String {
        let directory = self.directory();
        let number = self.mix.roll(self.rng, 4) as usize;
        if self.rng.chance(1, 6) {
            format!("{directory}/d{number}")
        } else {
            format!("{directory}/{}", FILES[number])
        }
    }

    fn snapshot(&mut self) -> String {
        format!("s{}", self.rng.below(3))
    }
}
