//! Users who work on files as programs on a mount do: they change them in place, link, move, delete, restore and copy them, and make snapshots
//! of their own directory, the *desk*.
//!
//! Everybody has a desk alone and does one thing after the other, so it is known exactly what must come of each. [`author`] draws what is done,
//! [`state`] is the model, and [`act`] carries it out and judges the answers.

pub mod act;
pub mod author;
mod compare;
pub mod state;

use serde::{Deserialize, Serialize};

use crate::content::Content;

/// What its violations are called.
pub const NAME: &str = "desks";

/// What the names begin with that nobody ever makes. Any other one stands for what is there, if nothing has it when its turn comes.
pub const NOTHING: &str = "/nothing";

/// One thing that is done. Paths are relative to the desk and begin with `/`; the desk itself is the empty one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Deed {
    /// Changes a file in one step.
    Edit {
        /// Which.
        file: String,
        /// How, in this order.
        strokes: Vec<Stroke>,
    },
    /// Appends a record, if the file has the expected length.
    Append {
        /// To which file.
        file: String,
        /// What.
        content: Content,
        /// Expect another length than it has: nothing may be appended.
        mistaken: bool,
    },
    /// Stores a whole file.
    Store {
        /// Where.
        path: String,
        /// What.
        content: Content,
        /// Replace one that is there.
        replace: bool,
    },
    /// Makes something without bytes.
    Make {
        /// Where.
        path: String,
        /// What.
        what: Blank,
    },
    /// Gives a file one more name.
    Link {
        /// Which.
        file: String,
        /// The name.
        to: String,
    },
    /// Takes a name away, as `unlink` and `rmdir` do.
    Unlink {
        /// The name.
        path: String,
        /// Nobody can restore it, but who has it open goes on.
        kept: bool,
        /// Take a directory for a file, or the other way round.
        mistaken: bool,
    },
    /// Deletes a file or a tree, into the trash.
    Delete {
        /// Which.
        path: String,
        /// Also a directory with entries.
        recursive: bool,
    },
    /// Gives something another name, as `rename` of file systems does.
    Move {
        /// From here
        from: String,
        /// to there.
        to: String,
        /// Replace what is there.
        replace: bool,
        /// As of [`Deed::Unlink`], for what is replaced.
        kept: bool,
    },
    /// The same by the rules of other clients, who replace only files.
    Rename {
        /// From here
        from: String,
        /// to there.
        to: String,
        /// Replace a file that is there.
        replace: bool,
    },
    /// Makes a file of what others have.
    Concat {
        /// Of these.
        sources: Vec<String>,
        /// Take the first one out of a snapshot, if there is any.
        past: bool,
        /// The new file.
        to: String,
        /// Replace one that is there.
        replace: bool,
    },
    /// Brings back what was deleted last from a place.
    Restore {
        /// The place.
        path: String,
    },
    /// Changes permission bits.
    Mode {
        /// Of what.
        path: String,
        /// The bits.
        mode: u16,
    },
    /// Sets an extended attribute, or takes it away.
    Xattr {
        /// Of what.
        path: String,
        /// Which one.
        name: String,
        /// What it says.
        value: Option<String>,
        /// Whether it has to be there, or must not be.
        exists: Option<bool>,
    },
    /// Makes a snapshot.
    Snapshot {
        /// Of this directory.
        directory: String,
        /// What it is called.
        name: String,
    },
    /// Deletes one: the others stay.
    DropSnapshot {
        /// Of this directory.
        directory: String,
        /// Which one.
        name: String,
    },
    /// Gives one another name.
    RenameSnapshot {
        /// Of this directory.
        directory: String,
        /// Which one.
        name: String,
        /// Its new name.
        to: String,
    },
    /// Makes a directory what it was.
    RestoreSnapshot {
        /// Which.
        directory: String,
        /// In this snapshot.
        name: String,
        /// What it is now gets this name.
        keep_as: String,
    },
    /// Deletes a tree into the trash, and its snapshots for good.
    DeleteWithSnapshots {
        /// Which.
        path: String,
        /// Also a directory with entries.
        recursive: bool,
    },
    /// Does something while a file is open, and reads that one then.
    Open {
        /// Which.
        file: String,
        /// What is done meanwhile, none of which opens anything.
        then: Vec<Deed>,
    },
    /// Has what is dead in chunks given back, whoever writes there meanwhile.
    Clean {
        /// Keep the old chunks for a while.
        keep: bool,
    },
    /// Compares everything.
    Look,
}

/// What has no bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Blank {
    /// A directory.
    Directory,
    /// An empty file.
    File,
    /// A symbolic link that leads here.
    Link(String),
}

/// One of several changes of a file. Places count from the beginning again where a file is shorter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Stroke {
    /// Bytes within the file or at its end.
    Write {
        /// Where.
        at: u32,
        /// What.
        content: Content,
    },
    /// Bytes beyond the end, which are refused with all that comes after them.
    Beyond {
        /// What.
        content: Content,
    },
    /// Bytes at the end.
    Append {
        /// What.
        content: Content,
    },
    /// So many zeros at the end.
    Grow {
        /// How many.
        by: u32,
    },
    /// Only the beginning stays.
    Cut {
        /// How long.
        to: u32,
    },
}

impl Deed {
    /// In few words.
    pub fn brief(&self) -> String {
        let mut text = format!("{self:?}");
        text.truncate(text.floor_char_boundary(200));
        text
    }
}
