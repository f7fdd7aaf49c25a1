//! Draws the arguments of calls: a few names, so that calls collide, and values near the limits of their
//! rules.

use cairn_core::message::Xattr;

use super::Generator;
use super::weights::one_of;
use crate::content::Content;
use crate::file_system::call::{MISSING_PREFIX, PAST_PREFIX};
use crate::file_system::model::rights::{Acl, SET_GROUP_ID, SET_ID, SET_USER_ID, STICKY};
use crate::file_system::{Call, EditStep, EmptyNode, Precondition};
use crate::file_system::{GROUPS, USERS};

/// In a listing `d1-` follows `d1`, but as a path it sorts before `d1/f0`. The last name has a newline and a
/// byte that is not UTF-8.
const FILES: [&str; 4] = ["f0", "f1", "d1-", "f\u{91}0Aé\u{91}FF"];

impl Generator<'_> {
    pub(super) fn subdirectory(&mut self) -> String {
        if !self.chance(self.repeat_percent, 100) {
            let all = ["/d0", "/d0", "/d0", "/d0/d1", "/d0/d1", "/d1", "/d1", "/m0"];
            let count = if self.favors_source && self.chance(2, 3) { 5 } else { all.len() };
            self.last_directory = one_of(self.rng, &all[..count]).into();
        }
        self.last_directory.clone()
    }

    pub(super) fn directory(&mut self) -> String {
        if self.chance(1, if self.favors_source { 8 } else { 4 }) {
            String::new()
        } else {
            self.subdirectory()
        }
    }

    fn past(&mut self) -> String {
        format!("{PAST_PREFIX}{}", self.rng.below(100))
    }

    pub(super) fn directory_or_past(&mut self) -> String {
        if self.chance(1, 5) { self.past() } else { self.directory() }
    }

    pub(super) fn file(&mut self) -> String {
        if !self.chance(self.repeat_percent, 100) {
            self.last_file = self.other_file();
        }
        self.last_file.clone()
    }

    fn other_file(&mut self) -> String {
        match self.rng.below(60) {
            0 => MISSING_PREFIX.into(),
            1 => self.past(),
            _ => format!("{}/{}", self.directory(), self.file_name()),
        }
    }

    pub(super) fn file_name(&mut self) -> &'static str {
        one_of(self.rng, &FILES[..self.names])
    }

    pub(super) fn any_path(&mut self) -> String {
        if self.chance(1, 3) { self.subdirectory() } else { self.file() }
    }

    pub(super) fn any_path_or_past(&mut self) -> String {
        if self.chance(1, 4) { self.past() } else { self.any_path() }
    }

    /// Returns a path at which something can be created or replaced.
    pub(super) fn target(&mut self) -> String {
        if self.chance(1, 4) {
            format!("{}/d{}", self.directory(), self.rng.below(3))
        } else {
            self.other_file()
        }
    }

    /// The files are usually different ones of one directory.
    pub(super) fn concat_into(&mut self) -> Call {
        let directory = self.directory();
        let first = self.rng.below(2) as usize;
        let mut sources = vec![format!("{directory}/{}", FILES[1 - first])];
        sources.extend(self.chance(1, 3).then(|| self.file()));
        Call::ConcatInto { target: format!("{directory}/{}", FILES[first]), sources }
    }

    pub(super) fn snapshot(&mut self) -> String {
        format!("s{}", self.rng.below(3))
    }

    /// Most modes are generous, so that most directories can be entered.
    pub(super) fn mode(&mut self) -> u16 {
        let special = one_of(self.rng, &[0, 0, 0, 0, STICKY, STICKY, SET_GROUP_ID, SET_USER_ID, SET_ID]);
        let random = self.rng.below(0o1000) as u16;
        special | one_of(self.rng, &[0o777, 0o777, 0o777, 0o755, 0o666, 0o700 | random, random])
    }

    pub(super) fn acl(&mut self) -> Acl {
        Acl::draw(self.rng, &USERS.map(|(user, _)| user)[1..], &GROUPS)
    }

    pub(super) fn content(&mut self, max_length: u64) -> Content {
        self.last_content_number += 1;
        Content { number: self.last_content_number, length: self.rng.between(1, max_length) as u32 }
    }

    pub(super) fn store(&mut self, path: String) -> Call {
        let metadata = self.chance(1, 5).then(|| format!("etag {}", self.rng.below(100)));
        let max_length = if metadata.is_none() && self.chance(1, 10) { 40_000 } else { 4_000 };
        let overwrite = metadata.is_none() && self.chance(1, 3);
        Call::Store {
            path,
            content: self.content(max_length),
            replace: self.chance(3, 4),
            overwrite,
            metadata,
        }
    }

    pub(super) fn empty_node(&mut self) -> EmptyNode {
        match self.rng.below(13) {
            0..5 => EmptyNode::Directory,
            5..9 => EmptyNode::File,
            9 | 12 => EmptyNode::Link(one_of(self.rng, &["f0", "f1", "d0/f0", "d1/f1"]).into()),
            10 => EmptyNode::Fifo,
            _ => EmptyNode::Device,
        }
    }

    pub(super) fn rename(&mut self, to: String) -> Call {
        let from = self.any_path();
        let replace = self.chance(3, 4);
        if self.chance(1, 3) {
            return Call::Rename { from, to, replace };
        }
        Call::Move { from, to, replace, kept: self.chance(1, 2), whiteout: self.chance(1, 6) }
    }

    pub(super) fn publish(&mut self) -> Call {
        use Precondition::*;
        let from = self.file();
        Call::Publish {
            to: if self.chance(1, 3) { from.clone() } else { self.target() },
            from,
            precondition: one_of(self.rng, &[Anything, Anything, Nothing, CurrentContent, OtherContent]),
            metadata: if self.chance(1, 5) { String::new() } else { format!("etag {}", self.rng.below(100)) },
            as_new: self.chance(1, 3),
            lock: None,
        }
    }

    pub(super) fn edit_steps(&mut self) -> Vec<EditStep> {
        (0..one_of(self.rng, &[1, 1, 2, 3, 6])).map(|_| self.edit_step()).collect()
    }

    fn edit_step(&mut self) -> EditStep {
        // Often the start of the file, and so also recent writes.
        let limit = one_of(self.rng, &[1, 100, 1 << 20, 1 << 20]);
        let at = self.rng.below(limit) as u32;
        match self.rng.below(23) {
            0..9 => EditStep::Write { at, content: self.content(2_500) },
            9..13 => EditStep::Append { content: self.content(2_500) },
            13..15 => EditStep::Grow { by: self.hole_length() },
            15..18 => EditStep::Cut { to: at },
            18..21 => EditStep::Hole { at, length: self.hole_length(), extends: self.chance(1, 3) },
            _ => EditStep::Beyond { content: self.content(100) },
        }
    }

    /// Some holes repeat their zeros many times.
    fn hole_length(&mut self) -> u32 {
        self.rng.between(1, 4_000) as u32 * if self.chance(1, 8) { 13 } else { 1 }
    }

    /// Returns limits that the next few calls reach, or that are exceeded already.
    pub(super) fn quota(&mut self, directory: String) -> Call {
        let mut headroom = |percent, low: i32, high: i32| {
            let amount =
                if self.rng.chance(1, 5) { 0 } else { low + self.rng.below((high - low) as u64) as i32 };
            self.rng.chance(percent, 100).then_some(amount)
        };
        let bytes = headroom(70, -2_000, 15_000);
        let inodes = headroom(40, -1, 4);
        let snapshots = headroom(25, 0, 2);
        Call::Quota { directory, bytes, inodes, snapshots, merge: self.chance(1, 4) }
    }

    /// No clock of a test reaches these times: they lie around 1970, or between 1901 and 2004.
    pub(super) fn touch(&mut self) -> Call {
        let seconds = if self.chance(1, 3) {
            self.rng.below(4) as i64 - 2
        } else {
            self.rng.below(3 << 30) as i64 - (1 << 31)
        };
        let random = self.rng.below(1_000_000_000) as u32;
        Call::Touch {
            path: self.any_path(),
            seconds,
            nanos: one_of(self.rng, &[0, 1, 7_000_000, 999_999_999, random]),
        }
    }

    pub(super) fn xattr(&mut self) -> Call {
        let names = ["user.0", "user.0", "user.1", "security.label", Xattr::CAPABILITY, "trusted.0"];
        Call::Xattr {
            path: if self.chance(1, 3) { self.subdirectory() } else { self.any_path() },
            name: one_of(self.rng, &names).into(),
            value: self.chance(3, 5).then(|| self.rng.below(1_000).to_string()),
            exists: self.chance(1, 5).then(|| self.chance(1, 2)),
        }
    }

    /// Most locks are on one file, and on a few of its bytes.
    pub(super) fn lock(&mut self) -> Call {
        let first = self.rng.below(5) as u8;
        Call::Lock {
            file: if self.chance(4, 5) { "/f0".into() } else { self.file() },
            owner: self.rng.below(2) as u8,
            is_exclusive: self.chance(3, 4).then(|| self.chance(1, 2)),
            range: self.chance(3, 4).then(|| (first, first + self.rng.below(4) as u8)),
        }
    }
}
