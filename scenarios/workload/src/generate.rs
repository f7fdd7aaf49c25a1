//! Generates one user's operations in advance. The plan is plain data, and depends only on its own random
//! stream.

use cairn_core::rng::Rng;
use serde::{Deserialize, Serialize};

use crate::content::Content;
use crate::mix::Mix;
use crate::operation::{Operation, Storage};
use crate::tree::{Node, Tree};

/// The workload parameters of one run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkloadParams {
    /// Number of operations per user.
    pub operations: u32,
    /// Longest pause between two operations in milliseconds.
    pub pause_ms: u64,
    /// Largest file in bytes.
    pub file_bytes: u32,
    /// The storage options, one of which is chosen for each file.
    pub storages: Vec<Storage>,
    /// Bytes per write call.
    pub piece: u32,
    /// Whether the trash keeps what was deleted for the whole run, so that it can be restored.
    pub restores: bool,
    #[serde(default, skip_serializing_if = "Mix::is_uniform")]
    pub mix: Mix,
}

/// An operation and the pause before it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    pub pause_ms: u64,
    pub operation: Operation,
}

/// Returns a user's private directory.
pub fn home(user: usize) -> String {
    format!("/user{user}")
}

/// The distribution of file lengths. Both kinds range from zero to [`WorkloadParams::file_bytes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lengths {
    /// About a third of the files exceed a quarter of the maximum.
    OftenLarge,
    /// About one file in twenty exceeds a quarter of the maximum. A simulation spends most of its time on
    /// the frames and chunks in the middle of large files, which all take the same path through the code.
    RarelyLarge,
}

/// Generates the steps of user number `user` out of `users`. Content numbers are unique across users.
pub fn steps(rng: &mut Rng, workload_params: &WorkloadParams, user: usize, users: usize) -> Vec<Step> {
    steps_with(rng, workload_params, Lengths::OftenLarge, user, users)
}

/// Like [`steps`], with a choice of file lengths.
pub fn steps_with(
    rng: &mut Rng,
    workload_params: &WorkloadParams,
    lengths: Lengths,
    user: usize,
    users: usize,
) -> Vec<Step> {
    let mut generator = Generator {
        rng,
        workload_params,
        lengths,
        user,
        users,
        expected_tree: Tree::default(),
        content_count: 0,
        deleted: Vec::new(),
    };
    let mut operations = vec![
        Operation::Mkdir { path: home(user), parents: true },
        Operation::Mkdir { path: format!("{}/d0", home(user)), parents: false },
    ];
    for operation in &operations {
        // The generator's tree only guides its choices, and assumes that every operation succeeds.
        let _ = generator.expected_tree.apply(operation);
    }
    for _ in 0..workload_params.operations {
        let operation = generator.operation();
        let _ = generator.expected_tree.apply(&operation);
        operations.push(operation);
    }
    let pauses = &mut *generator.rng;
    operations
        .into_iter()
        .map(|operation| Step { pause_ms: pauses.below(workload_params.pause_ms + 1), operation })
        .collect()
}

struct Generator<'a> {
    rng: &'a mut Rng,
    workload_params: &'a WorkloadParams,
    lengths: Lengths,
    user: usize,
    users: usize,
    expected_tree: Tree,
    content_count: u32,
    /// The paths that were deleted, most recent last.
    deleted: Vec<String>,
}

impl Generator<'_> {
    fn operation(&mut self) -> Operation {
        match self.roll(100) {
            0..38 => self.put(),
            38..42 => self.abandon(),
            42..60 => Operation::Get { path: self.likely_file() },
            60..66 => self.range(),
            66..71 => self.peek(),
            71..75 => Operation::Stat { path: self.any_path() },
            75..78 => Operation::List { path: self.directory() },
            78..80 => self.copy(),
            80..83 => Operation::Mkdir { path: self.directory(), parents: self.rng.chance(1, 2) },
            83..90 => self.rename(),
            90..96 => self.delete(),
            _ if self.workload_params.restores => self.restore(),
            _ => Operation::List { path: home(self.user) },
        }
    }

    fn roll(&mut self, bound: u64) -> u64 {
        self.workload_params.mix.roll(self.rng, bound)
    }

    fn put(&mut self) -> Operation {
        Operation::put(&self.new_file(), self.content(), self.rng.chance(2, 3), self.piece(), self.storage())
    }

    fn abandon(&mut self) -> Operation {
        Operation::Abandon {
            path: self.new_file(),
            content: self.content(),
            piece: self.piece(),
            storage: self.storage(),
            politely: self.rng.chance(1, 2),
        }
    }

    fn range(&mut self) -> Operation {
        let offset = self.rng.below(u64::from(self.workload_params.file_bytes));
        let length = 1 + self.rng.below(100_000) as u32;
        let path = self.likely_file();
        let offset = match self.expected_tree.files().find(|(file, _)| *file == path) {
            // Most offsets would be beyond the end of a small file.
            Some((_, content)) if self.lengths == Lengths::RarelyLarge => {
                offset % (u64::from(content.length) * 5 / 4 + 1)
            }
            _ => offset,
        };
        Operation::GetRange { path, offset, length }
    }

    fn peek(&mut self) -> Operation {
        let other = self.rng.below(self.users as u64) as usize;
        Operation::Peek { path: self.file_of(other) }
    }

    fn rename(&mut self) -> Operation {
        let renames_directory = self.rng.chance(1, 5);
        let (from, to) = if renames_directory {
            (self.directory(), self.directory())
        } else {
            (self.likely_file(), self.new_file())
        };
        Operation::Rename { from, to, replace: self.rng.chance(1, 2) }
    }

    fn copy(&mut self) -> Operation {
        Operation::Copy { from: self.likely_file(), to: self.new_file(), replace: self.rng.chance(1, 2) }
    }

    fn delete(&mut self) -> Operation {
        let path = if self.rng.chance(1, 6) { self.directory() } else { self.likely_file() };
        self.deleted.push(path.clone());
        Operation::Delete { path, recursive: self.rng.chance(1, 2) }
    }

    /// Usually restores a recently deleted path, which may already have been restored.
    fn restore(&mut self) -> Operation {
        let latest = self.deleted.len().saturating_sub(3);
        match self.rng.pick(&self.deleted[latest..]) {
            Some(path) if self.rng.chance(3, 4) => Operation::Restore { path: path.clone() },
            _ => Operation::Restore { path: self.any_path() },
        }
    }

    /// Returns a path that is usually an existing file.
    fn likely_file(&mut self) -> String {
        let files: Vec<String> = self.expected_tree.files().map(|(path, _)| path.to_owned()).collect();
        match self.rng.pick(&files) {
            Some(path) if self.rng.chance(9, 10) => path.clone(),
            _ => self.file_of(self.user),
        }
    }

    /// Returns a path at which a file can usually be created.
    fn new_file(&mut self) -> String {
        let directories: Vec<String> = self
            .expected_tree
            .nodes()
            .filter(|(_, node)| *node == Node::Directory)
            .map(|(path, _)| path.to_owned())
            .collect();
        match self.rng.pick(&directories) {
            Some(path) if self.rng.chance(9, 10) => format!("{path}/f{}", self.roll(8)),
            _ => self.file_of(self.user),
        }
    }

    fn file_of(&mut self, user: usize) -> String {
        match self.rng.below(4) {
            0 => format!("{}/d{}/f{}", home(user), self.rng.below(3), self.roll(8)),
            _ => format!("{}/f{}", home(user), self.roll(8)),
        }
    }

    fn directory(&mut self) -> String {
        match self.rng.below(5) {
            0 => format!("{}/d{}/d{}", home(self.user), self.rng.below(3), self.rng.below(2)),
            _ => format!("{}/d{}", home(self.user), self.rng.below(3)),
        }
    }

    fn any_path(&mut self) -> String {
        if self.rng.chance(1, 4) { self.directory() } else { self.likely_file() }
    }

    fn content(&mut self) -> Content {
        self.content_count += 1;
        let number = (self.user as u32 + 1) << 20 | self.content_count;
        // Use lengths of every scale, including empty files and block boundaries.
        let max = u64::from(self.workload_params.file_bytes);
        let length = match (self.rng.below(12), self.lengths) {
            (0, _) => self.rng.below(9),
            (1, _) => 65_536 * (1 + self.rng.below(3)) + self.rng.below(3) - 1,
            (2..7, Lengths::OftenLarge) => self.rng.below(max / 8),
            (_, Lengths::OftenLarge) => self.rng.below(max),
            (_, Lengths::RarelyLarge) => {
                let divisor = [1, 4, 4, 16, 16, 16, 16, 16, 16, 64, 64, 64, 64, 64, 64, 64];
                let divisor = divisor[self.rng.below(divisor.len() as u64) as usize];
                self.rng.below(max / divisor + 1)
            }
        };
        Content { number, length: length.min(max) as u32 }
    }

    fn piece(&mut self) -> u32 {
        let piece = u64::from(self.workload_params.piece.max(1));
        if self.rng.chance(1, 4) { 1 + self.rng.below(piece) as u32 } else { piece as u32 }
    }

    fn storage(&mut self) -> Storage {
        self.rng.pick(&self.workload_params.storages).copied().unwrap_or_default()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn workload_params() -> WorkloadParams {
        WorkloadParams {
            mix: Mix::default(),
            operations: 200,
            pause_ms: 100,
            file_bytes: 1 << 20,
            storages: vec![Storage::default()],
            piece: 65_536,
            restores: true,
        }
    }

    #[test]
    fn same_random_stream_generates_same_steps() {
        let draw = |seed| steps(&mut Rng::stream(seed, "user"), &workload_params(), 0, 3);
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
    }

    #[test]
    fn rarely_large_lengths_write_far_less_but_keep_the_largest_files() {
        let workload_params = WorkloadParams { operations: 2_000, ..workload_params() };
        let draw = |lengths| {
            let steps = steps_with(&mut Rng::stream(1, "user"), &workload_params, lengths, 0, 1);
            let length = |step: Step| match step.operation {
                Operation::Put { content, .. } => Some(content.length),
                _ => None,
            };
            steps.into_iter().filter_map(length).map(u64::from).collect::<Vec<u64>>()
        };
        let often = draw(Lengths::OftenLarge);
        let rarely = draw(Lengths::RarelyLarge);
        assert!(rarely.iter().sum::<u64>() * 2 < often.iter().sum::<u64>());
        assert!(rarely.iter().any(|length| *length > u64::from(workload_params.file_bytes) * 3 / 4));
    }

    #[test]
    fn content_numbers_are_unique_and_few_operations_are_invalid() {
        let mut numbers = Vec::new();
        let mut refused = 0;
        for user in 0..3 {
            let mut tree = Tree::default();
            for step in steps(&mut Rng::stream(5, &format!("user{user}")), &workload_params(), user, 3) {
                if let Operation::Put { content, .. } | Operation::Abandon { content, .. } = &step.operation {
                    numbers.push(content.number);
                }
                refused += usize::from(tree.apply(&step.operation).is_err());
            }
        }
        let drawn = numbers.len();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), drawn);
        assert!(refused < 250, "{refused} of 600 operations are invalid");
    }
}
