//! The shared-directory workload: bursts of short, overlapping operations on the same few names. No single
//! user can predict the results, so [`crate::linearizability`] checks the combined history.

use std::collections::BTreeSet;

use cairn_core::rng::Rng;

use crate::content::Content;
use crate::generate::{Step, WorkloadParams};
use crate::operation::{Operation, Storage};

/// The shared directory. It exists before the first step and is never deleted.
pub const ROOT: &str = "/shared";

/// Returns whether an operation is confined to the shared directory.
pub fn is_shared(operation: &Operation) -> bool {
    let paths = operation.paths();
    !paths.is_empty() && paths.into_iter().all(is_below)
}

fn is_below(path: &str) -> bool {
    path.strip_prefix(ROOT).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The parameters of this workload in one run.
#[derive(Clone, Debug, PartialEq)]
pub struct Sharing {
    /// Number of name pairs. A rename goes from one name of a pair to the other.
    pub pairs: u64,
    /// Number of operations per user.
    pub operations: u32,
    /// Longest pause between two bursts in milliseconds.
    pub pause_ms: u64,
    /// Longest file in bytes.
    pub file_bytes: u32,
}

impl Sharing {
    /// Draws random parameters for a cluster with chunks of `chunk_bytes`.
    pub fn draw(rng: &mut Rng, chunk_bytes: u64) -> Sharing {
        // Some files have several chunks, so that one may be replaced while a reader is between two of them.
        let few_chunks = chunk_bytes * (2 + rng.below(3));
        Sharing {
            pairs: 1 + rng.below(2),
            operations: 20 + rng.below(40) as u32,
            pause_ms: 200 + rng.below(3_000),
            file_bytes: if rng.chance(1, 3) { few_chunks as u32 } else { 4_096 << rng.below(5) },
        }
    }
}

/// Returns all shared names that the steps may create.
pub fn names<'a>(steps: impl Iterator<Item = &'a Step>) -> Vec<String> {
    let created = steps.filter_map(|step| match &step.operation {
        Operation::Put { path, .. }
        | Operation::Mkdir { path, .. }
        | Operation::Rename { to: path, .. }
        | Operation::Copy { to: path, .. }
            if is_shared(&step.operation) =>
        {
            Some(path)
        }
        _ => None,
    });
    created.cloned().collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the reads that check the final state, after all changes have ended.
pub fn final_reads(names: &[String]) -> Vec<Operation> {
    let mut final_reads = vec![Operation::List { path: ROOT.to_owned() }];
    for path in names {
        final_reads.push(Operation::Get { path: path.clone() });
        final_reads.push(Operation::Stat { path: path.clone() });
    }
    final_reads
}

fn name(pair: u64, side: u64) -> String {
    format!("{ROOT}/{}{pair}", ["a", "b"][side as usize % 2])
}

/// Generates the steps of user number `user`. Content numbers are unique across users.
pub fn steps(rng: &mut Rng, sharing: &Sharing, workload_params: &WorkloadParams, user: usize) -> Vec<Step> {
    let mut generator = Generator { rng, sharing, workload_params, user, content_count: 0 };
    (0..sharing.operations)
        .map(|_| {
            let pause_ms = if generator.rng.chance(2, 3) {
                generator.rng.below(5)
            } else {
                generator.rng.below(sharing.pause_ms + 1)
            };
            Step { pause_ms, operation: generator.operation() }
        })
        .collect()
}

struct Generator<'a> {
    rng: &'a mut Rng,
    sharing: &'a Sharing,
    workload_params: &'a WorkloadParams,
    user: usize,
    content_count: u32,
}

impl Generator<'_> {
    fn operation(&mut self) -> Operation {
        let pair = self.rng.below(self.sharing.pairs);
        let side = self.rng.below(2);
        let path = name(pair, side);
        match self.workload_params.mix.roll(self.rng, 100) {
            0..14 => self.put(&path, false),
            14..30 => self.put(&path, true),
            30..48 => Operation::Get { path },
            48..64 => Operation::Stat { path },
            64..72 => Operation::List { path: ROOT.to_owned() },
            72..74 => Operation::Stat { path: ROOT.to_owned() },
            74..80 => Operation::Delete { path, recursive: false },
            80..84 => Operation::DeleteSeen { path },
            84..86 => {
                Operation::Copy { from: path, to: name(pair, 1 - side), replace: self.rng.chance(1, 2) }
            }
            86..94 => {
                Operation::Rename { from: path, to: name(pair, 1 - side), replace: self.rng.chance(1, 2) }
            }
            94..98 => Operation::Mkdir { path, parents: false },
            _ => self.abandon(path),
        }
    }

    fn put(&mut self, path: &str, replace: bool) -> Operation {
        Operation::put(path, self.content(), replace, self.workload_params.piece.max(1), self.storage())
    }

    fn abandon(&mut self, path: String) -> Operation {
        let politely = self.rng.chance(1, 2);
        let piece = self.workload_params.piece.max(1);
        Operation::Abandon { path, content: self.content(), piece, storage: self.storage(), politely }
    }

    /// Returns mostly short contents, whose operations overlap more. Their lengths distinguish them in
    /// listings.
    fn content(&mut self) -> Content {
        self.content_count += 1;
        let number = (self.user as u32 + 1) << 20 | self.content_count;
        let longest = if self.rng.chance(1, 4) { self.sharing.file_bytes } else { 2_000 };
        let length = 8 + self.rng.below(u64::from(longest.max(9)) - 8) as u32;
        Content { number, length: if self.rng.chance(1, 20) { 0 } else { length } }
    }

    fn storage(&mut self) -> Storage {
        self.rng.pick(&self.workload_params.storages).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate::tests::workload_params;

    #[test]
    fn users_share_names_but_write_distinct_contents() {
        let sharing = Sharing { pairs: 2, operations: 200, pause_ms: 100, file_bytes: 65_536 };
        let mut written = BTreeSet::new();
        let mut named = Vec::new();
        for user in 0..2 {
            let steps =
                steps(&mut Rng::stream(3, &format!("shared{user}")), &sharing, &workload_params(), user);
            assert_eq!(steps.len(), 200);
            named.push(names(steps.iter()));
            for step in steps {
                assert!(is_shared(&step.operation), "{:?}", step.operation);
                match step.operation {
                    Operation::Put { content, .. } => assert!(written.insert(content.number)),
                    Operation::Rename { from, to, .. } => {
                        assert_eq!(
                            from[ROOT.len() + 2..],
                            to[ROOT.len() + 2..],
                            "{from} and {to} are not a pair"
                        );
                    }
                    _ => {}
                }
            }
        }
        assert_eq!(named[0], ["/shared/a0", "/shared/a1", "/shared/b0", "/shared/b1"]);
        assert_eq!(named[0], named[1]);
    }

    #[test]
    fn path_with_the_same_prefix_is_not_shared() {
        assert!(!is_shared(&Operation::Stat { path: "/sharedness".into() }));
        assert!(is_shared(&Operation::Stat { path: ROOT.into() }));
    }
}
