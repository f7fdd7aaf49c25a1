//! Assembles the page: one self-contained HTML file that must not load any other resource.

use super::data::Data;

const FRAME: &str = include_str!("page/frame.html");
const STYLE: &str = concat!(include_str!("page/style.css"), include_str!("page/player/style.css"));
const SCRIPTS: [&str; 11] = [
    include_str!("page/model.js"),
    include_str!("page/head.js"),
    include_str!("page/timeline.js"),
    include_str!("page/chunk.js"),
    include_str!("page/table.js"),
    include_str!("page/player/run.js"),
    include_str!("page/player/sentence.js"),
    include_str!("page/player/cluster.js"),
    include_str!("page/player/grid.js"),
    include_str!("page/player/controls.js"),
    include_str!("page/main.js"),
];

pub(crate) fn page(data: &Data) -> Result<String, serde_json::Error> {
    let json = serde_json::to_string(data)?;
    // Only these characters could end the script element or start a comment in it.
    let json = json.replace('<', "\\u003c").replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029");
    let outcome = if data.violations.is_empty() { "all invariants held" } else { "invariant violated" };
    let title = format!("Seed {}: {outcome}", data.head.seed);
    // Substitute the data last, so that placeholders inside it are not expanded.
    Ok(FRAME
        .replace("{{title}}", &title)
        .replace("{{style}}", STYLE)
        .replace("{{script}}", &SCRIPTS.join("\n"))
        .replacen("{{data}}", &json, 1))
}
