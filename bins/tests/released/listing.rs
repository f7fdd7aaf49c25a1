//! Checked-in listings of what was released, one fact per line. The current build may add facts, but must keep all released ones.

use std::collections::BTreeSet;
use std::path::Path;

/// Set this variable at a release to add the current facts to the listings.
const RECORD: &str = "CAIRN_RECORD_RELEASE";

/// The lines of the listing `name`. Recording adds `current` to the file first, and never removes a line.
pub(crate) fn released(name: &str, current: &BTreeSet<String>) -> BTreeSet<String> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(name);
    let text = std::fs::read_to_string(&file).expect("the listing is checked in");
    let mut lines: BTreeSet<String> = text.lines().map(str::to_owned).collect();
    if std::env::var_os(RECORD).is_some() {
        lines.extend(current.iter().cloned());
        let text: String = lines.iter().flat_map(|line| [line, "\n"]).collect();
        std::fs::write(&file, text).expect("the listing is writable");
    }
    assert!(!lines.is_empty(), "{name} is empty");
    lines
}
