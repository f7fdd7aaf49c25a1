//! In what two states of all names differ. Pages that they have in common are not looked at, so it takes as long as there were changes.

use alloc::vec::Vec;

use crate::id::FileId;
use crate::master::catalog::names::namespace::Namespace;
use crate::master::catalog::names::node::{Kind, Node};
use crate::tree::number::{key, take_key};

/// A way through the files and directories of which anything is written otherwise.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Touched {
    /// How many tables were gone through.
    tables: usize,
    from: Vec<u8>,
}

impl Touched {
    /// Shows `each` one in about `budget` looks, some more than once. Whether it is over. Entries and extents change with their nodes.
    pub(super) fn step(
        &mut self,
        both: [&Namespace; 2],
        budget: usize,
        mut each: impl FnMut(FileId),
    ) -> bool {
        while let Some([a, b]) = [both.map(|all| &all.nodes), both.map(|all| &all.notes)].get(self.tables) {
            let found = |mut key: &[u8]| take_key(&mut key).into_iter().for_each(|id| each(FileId(id)));
            if let Some(from) = a.differences(b, &self.from, budget, found) {
                self.from = from;
                return false;
            }
            *self = Touched { tables: self.tables + 1, from: Vec::new() };
        }
        true
    }
}

/// A file or directory in one state of all names, whatever it is called.
pub(super) struct Seen<'a> {
    names: &'a Namespace,
    pub(super) id: FileId,
    pub(super) node: Node,
}

impl<'a> Seen<'a> {
    /// What an entry of a directory leads to.
    pub(super) fn behind(names: &'a Namespace, entry: FileId) -> Seen<'a> {
        match names.known(entry) {
            Node { kind: Kind::Name(id), .. } => Seen { names, id, node: names.known(id) },
            node => Seen { names, id: entry, node },
        }
    }

    pub(super) fn is_directory(&self) -> bool {
        self.node.directory().is_some()
    }

    /// Whether it may have several names.
    pub(super) fn is_linked(&self) -> bool {
        self.names.names_of(self.id).next().is_some()
    }

    /// What programs have noted with it, and its extended attributes: each with what its key has behind the number.
    pub(super) fn notes(&self) -> Vec<(Vec<u8>, &'a [u8])> {
        let prefix = key(self.id.0);
        let mut rows = self.names.notes.from(&prefix);
        core::iter::from_fn(|| {
            let (key, value) = rows.next()?;
            Some((key.strip_prefix(&prefix[..])?.to_vec(), value))
        })
        .collect()
    }

    /// Whether nobody could tell the two apart, but by their names. Of a directory only its attributes count, not its time.
    pub(super) fn is_same(&self, other: &Seen<'_>) -> bool {
        self.compare(other, false)
    }

    /// The same, where equal checksums will do: nothing is lost by an error.
    pub(super) fn looks_same(&self, other: &Seen<'_>) -> bool {
        self.compare(other, true)
    }

    fn compare(&self, other: &Seen<'_>, by_sums: bool) -> bool {
        let (a, b) = (&self.node, &other.node);
        let is_same = || match (&a.kind, &b.kind) {
            (Kind::Directory(_), Kind::Directory(_)) => true,
            _ if a.modified != b.modified => false,
            (Kind::File(x), Kind::File(y)) => {
                let extents = |seen: &Seen<'_>, file| -> Vec<_> {
                    seen.names.extents.from(seen.id, file, 0).map(|(.., extent)| extent).collect()
                };
                // A content that was cleaned is elsewhere; one that was restored has another number.
                x.length == y.length
                    && (x.content.unwrap_or(self.id) == y.content.unwrap_or(other.id)
                        || by_sums && !x.is_unsummed && !y.is_unsummed && x.crc == y.crc
                        || extents(self, x) == extents(other, y))
            }
            (x, y) => x == y,
        };
        (a.mode, a.owner, a.group) == (b.mode, b.owner, b.group) && is_same() && self.notes() == other.notes()
    }
}
