//! Checks the blocks that a user gets for a directory's files, from the listing and for each file.

use cairn_core::client::locations::{self, BlockLocation, LocatedPages, LocatedStatus};
use cairn_core::message::FileKind;

use super::observe::PAGE;
use super::queries::{answered, granted};
use super::{Checked, Workspace, violation};
use crate::file_system::model::Entry;
use crate::file_system::model::rights::READ;
use crate::file_system::{Attempt, identity};

impl Workspace {
    pub(super) async fn check_locations(&mut self, attempt: &Attempt, directory: &str) -> Checked {
        let user = &self.library(attempt);
        let expected = self.state.look_up(&attempt.identity(), directory);
        if expected.as_ref().is_ok_and(|entry| !entry.node.is_directory()) {
            return Ok(());
        }
        let expected = expected.and_then(|entry| granted(entry, attempt, READ));
        let mut pages = LocatedPages::new(self.absolute(directory), 1 + u32::from(attempt.variant) % PAGE);
        let mut listed = Vec::new();
        while let Some(page) = pages.next(user).await.transpose() {
            let Some((page, _)) = answered(directory, page, expected.clone())? else { return Ok(()) };
            listed.extend(page);
        }
        self.check_names(
            attempt,
            directory,
            &Vec::from_iter(listed.iter().map(|entry| entry.status.path.clone())),
        )?;
        for located in &listed {
            let path = format!("{directory}/{}", located.status.path);
            self.check_reply(attempt, &path, &located.status)?;
            let Ok(entry) = self.state.look_up(&identity("root"), &path) else { continue };
            if entry.node.file_kind() == Some(FileKind::Regular) {
                self.check_listed_blocks(attempt, &path, located, &entry)?;
                self.check_blocks_of_range(attempt, &path, &entry).await?;
            } else if !located.blocks.is_empty() {
                return violation(&path, "it has blocks, but is not a regular file");
            }
        }
        Ok(())
    }

    fn check_listed_blocks(
        &self,
        attempt: &Attempt,
        path: &str,
        located: &LocatedStatus,
        entry: &Entry,
    ) -> Checked {
        let LocatedStatus { status, blocks, .. } = located;
        // A listing falls back to the last known length of a tail whose primary is silent.
        let is_length_right = status.length == entry.node.length() || status.growing;
        if !is_length_right || contiguous_end(blocks, 0) != Some(status.length) {
            return violation(path, format!("{blocks:?} do not cover its {} bytes", entry.node.length()));
        }
        let user = &attempt.identity();
        // The master checks the file by its id, which another name or a hold can make reachable.
        let is_reachable = entry.node.was_linked
            || self.state.look_up_id(user, path).is_ok()
            || self.state.look_up(user, path).is_ok();
        let may_read = is_reachable && self.state.may_read_by_id(user, entry);
        if !may_read && blocks.iter().any(|block| !block.replicas.is_empty()) {
            return violation(path, format!("the user cannot read it, but has got {blocks:?}"));
        }
        Ok(())
    }

    async fn check_blocks_of_range(&self, attempt: &Attempt, path: &str, entry: &Entry) -> Checked {
        let length = entry.node.length();
        if length == 0 {
            return Ok(());
        }
        let start = length * u64::from(attempt.variant % 4) / 4;
        let end = if attempt.variant.is_multiple_of(3) { start + 1 } else { length };
        let user = &attempt.identity();
        let expected = self.state.look_up(user, path).and_then(|entry| {
            if !entry.is_frozen && self.state.may_read_by_id(user, &entry) {
                Ok(entry)
            } else {
                granted(entry, attempt, READ)
            }
        });
        let result = locations::of_file(&self.library(attempt), &self.absolute(path), start..end).await;
        let Some((blocks, _)) = answered(path, result, expected)? else { return Ok(()) };
        let overlaps = |block: &BlockLocation| block.offset < end && start < block.offset + block.length;
        let first = blocks.first().map(|block| block.offset).filter(|first| *first <= start);
        let covered = first.and_then(|first| contiguous_end(&blocks, first));
        if covered.is_some_and(|covered| (end..=length).contains(&covered)) && blocks.iter().all(overlaps) {
            Ok(())
        } else {
            violation(path, format!("{blocks:?} are not the blocks of {start}..{end} in {length} bytes"))
        }
    }
}

/// Returns the end of blocks that follow each other from `start`, or `None` if they do not, or one is empty.
fn contiguous_end(blocks: &[BlockLocation], start: u64) -> Option<u64> {
    blocks
        .iter()
        .try_fold(start, |end, block| (block.offset == end && block.length > 0).then_some(end + block.length))
}
