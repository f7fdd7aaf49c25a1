//! The status page: one self-contained HTML file. It loads only `/status.json`, or nothing if the data is
//! embedded.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use sha2::{Digest, Sha256};

const FRAME: &str = include_str!("page/frame.html");
const STYLE: &str = include_str!("page/style.css");
static SCRIPT: LazyLock<String> = LazyLock::new(|| {
    [
        include_str!("page/words.js"),
        include_str!("page/chart.js"),
        include_str!("page/sections.js"),
        include_str!("page/main.js"),
        include_str!("page/selftest.js"),
    ]
    .concat()
});

/// Assembles the page. It embeds `saved`, the `/status.json` documents for each time span. If `saved` is
/// empty, the page polls for its data.
pub fn page(saved: &[Value]) -> String {
    // Escape the only characters that could end the script element or start a comment.
    let data = Value::from(saved).to_string().replace('<', "\\u003c");
    let data = data.replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029");
    // Insert the data last, so that placeholders inside it are not expanded.
    FRAME
        .replace("{{policy}}", &policy(saved.is_empty()))
        .replace("{{style}}", STYLE)
        .replace("{{script}}", &SCRIPT)
        .replacen("{{data}}", &data, 1)
}

/// Returns the page's `Content-Security-Policy`: it may run only its own script, and may fetch from its own
/// origin only if `fetches_data` is set.
pub(crate) fn policy(fetches_data: bool) -> String {
    static HASHES: LazyLock<[String; 2]> =
        LazyLock::new(|| [STYLE, &SCRIPT].map(|text| STANDARD.encode(Sha256::digest(text))));
    let [style, script] = &*HASHES;
    let connect = if fetches_data { "'self'" } else { "'none'" };
    format!(
        "default-src 'none'; script-src 'sha256-{script}'; style-src 'sha256-{style}'; connect-src {connect}; \
         img-src data:; base-uri 'none'; form-action 'none'"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the text between `begin` and the next `end`.
    fn inside<'a>(page: &'a str, begin: &str, end: &str) -> &'a str {
        let rest = page.split_once(begin).unwrap().1;
        rest.split_once(end).unwrap().0
    }

    #[test]
    fn policy_has_the_hashes_of_the_inline_script_and_style() {
        let page = page(&[]);
        assert!(!page.contains("{{"), "a placeholder was not filled in");
        for text in [inside(&page, "<style>", "</style>"), inside(&page, "<script>", "</script>")] {
            assert!(policy(true).contains(&STANDARD.encode(Sha256::digest(text))));
        }
        assert!(page.contains(&policy(true)));
    }

    #[test]
    fn embedded_data_cannot_inject_markup() {
        let saved = serde_json::json!({ "rack": "</script><script>{{style}}\u{2028}" });
        let page = page(std::slice::from_ref(&saved));
        let data = inside(&page, r#"id="data">"#, "</script>");
        assert_eq!(serde_json::from_str::<Vec<Value>>(data).unwrap(), [saved]);
        assert!(page.contains("connect-src 'none'"));
    }
}
