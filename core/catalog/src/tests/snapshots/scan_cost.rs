//! Tests that scans of all extents do not repeat their lookups for every snapshot.

use alloc::collections::BTreeMap;

use super::*;
use crate::command::TargetChange;
use crate::{Finder, GcPass, Holders};

const EXTENTS: u64 = 20;

fn count_steps(mut step: impl FnMut() -> bool) -> usize {
    core::iter::repeat_with(&mut step).take_while(|is_finished| !is_finished).count()
}

/// Returns the steps of each kind of scan if every snapshot has its own copy of a page of extents. The file
/// is outside the snapshots' directory, so no lookup finds these extents and ends early.
fn steps_with(snapshots: u64) -> [usize; 3] {
    let mut fixture = Fixture::with_directories(&["/d", "/e"]);
    fixture.put("ann", "/e/a", 0, true);
    let file = fixture.catalog.file_at("/e/a").unwrap();
    let (pack, chunk) = fixture.open_pack("ann");
    for n in 0..EXTENTS + snapshots {
        let piece = Piece { at: n * 20, length: 10, crc: 0 };
        fixture.edit("ann", pack, vec![Edit::Write { file, offset: n.min(EXTENTS) * 10, piece }]);
        if n >= EXTENTS {
            fixture.ok(snapshot("ann", "/d", &n.to_string()));
        }
    }
    fixture.edit("ann", pack, vec![Edit::Cut { file, length: 10 }]);
    fixture.seal_tail(chunk, (EXTENTS + snapshots) * 20);
    fixture.ok(Change::EndPack { identity: caller("ann"), pack });

    let catalog = &fixture.catalog;
    let mut gc_pass = GcPass::new(catalog);
    let mut finder = Finder::new(catalog, BTreeMap::from([(chunk, 0)]), 1_000);
    let goal = TargetChange { chunk, refs: 10, keeping: catalog.chunk(chunk).unwrap().keeping() };
    let mut holders = Holders::new(catalog, BTreeMap::from([(chunk, goal)]));
    [
        count_steps(|| gc_pass.step(catalog, 1)),
        count_steps(|| finder.step(1)),
        count_steps(|| holders.step(1)),
    ]
}

#[test]
fn extent_that_recurs_in_many_snapshots_is_looked_up_once() {
    for (few, many) in steps_with(4).into_iter().zip(steps_with(16)) {
        assert!(many > few * 2, "the scan must look the extents up: {few} and {many} steps");
        assert!(many < few * 6, "{few} steps with 4 snapshots, but {many} with 16");
    }
}
