//! Tests of the attributes of a file that is being written.

use super::*;
use crate::ROOT;
use cairn_core_types::id::FileId;
use cairn_core_types::message::FileStatus;
use cairn_core_types::time::UnixMs;

fn at(ms: u64) -> UnixNs {
    UnixMs(ms).into()
}

/// File 7 with ten bytes of content 20, modified at 100 and changed at 200.
fn table() -> (Nodes, SeenAttributes) {
    let modified = UnixMs(100);
    let changed = UnixMs(200);
    let known = SeenAttributes::of(
        &FileStatus { id: FileId(20), length: 10, modified, changed, ..<_>::default() },
        (0, 0),
    );
    let mut nodes = Nodes::new("/", known);
    nodes.found(7, ROOT, "f", known);
    (nodes, known)
}

fn stored(content: u64, length: u64, stamp: Option<u64>) -> OpenFileView {
    OpenFileView { stored: (FileId(content), length), stamp: stamp.map(at), held: None }
}

fn buffered(ms: u64, end: u64) -> OpenFileView {
    OpenFileView { held: Some((at(ms), end)), ..stored(20, 10, None) }
}

#[test]
fn attributes_include_the_latest_stored_and_buffered_writes() {
    let rows: [(&[_], _); 5] = [
        (&[], (10, 100, 200)),
        (&[stored(19, 50, Some(300))], (10, 100, 200)),
        (&[stored(21, 4, Some(300))], (4, 300, 300)),
        (&[buffered(300, 5)], (10, 300, 300)),
        (&[buffered(150, 30)], (30, 150, 200)),
    ];
    for (open, (length, modified, changed)) in rows {
        let (mut nodes, seen) = table();
        let known = nodes.with_written(7, seen, |_| open.first().copied());
        assert_eq!(
            (known.length, known.modified, known.changed),
            (length, at(modified), at(changed)),
            "{open:?}"
        );
    }
}

#[test]
fn open_file_learns_the_newest_version() {
    let (mut nodes, seen) = table();
    nodes.stored(7, (FileId(21), 15), None);
    let known = nodes.with_written(7, seen, |version| {
        assert_eq!(version, (FileId(21), 15));
        Some(stored(21, 18, Some(300)))
    });
    assert_eq!((known.version(), known.modified), ((FileId(21), 18), at(300)));
}
