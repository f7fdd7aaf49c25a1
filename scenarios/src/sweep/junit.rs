//! Writes the results of a sweep as JUnit XML, with one test case per seed.

use std::io::{self, Write};

use quick_xml::Writer;
use quick_xml::events::{BytesDecl, BytesText, Event};

use super::{Failing, Summary};
use crate::plan::profile::Profile;

/// Writes the report to `out`. An `error` of the sweep as a whole becomes an additional test case, so that
/// the report does not look like a success.
///
/// # Errors
/// `out` cannot be written.
pub fn write(out: impl Write, summary: &Summary, profile: Profile, error: Option<&str>) -> io::Result<()> {
    let name = format!("cairn-sim.{profile}");
    let errors = u64::from(error.is_some());
    let totals = [
        ("name", &*name),
        ("tests", &(summary.runs + errors).to_string()),
        ("failures", &summary.failing.len().to_string()),
        ("errors", &errors.to_string()),
        ("time", &seconds(summary.wall_ms)),
    ];
    let mut xml = Writer::new_with_indent(out, ' ', 2);
    xml.write_event(Event::Decl(BytesDecl::new("1.0", Some("UTF-8"), None)))?;
    xml.create_element("testsuites").with_attributes(totals).write_inner_content(|xml| {
        xml.create_element("testsuite").with_attributes(totals).write_inner_content(|xml| {
            for (seed, cpu_ms) in &summary.cpu_ms_by_seed {
                let case = xml.create_element("testcase").with_attributes([
                    ("classname", &*name),
                    ("name", &format!("seed {seed}")),
                    ("time", &seconds(*cpu_ms)),
                ]);
                match summary.failing.iter().find(|failing| failing.seed == *seed) {
                    Some(failing) => {
                        case.write_inner_content(|xml| failure(xml, failing, &summary.commit))?
                    }
                    None => case.write_empty()?,
                };
            }
            if let Some(error) = error {
                let case = xml
                    .create_element("testcase")
                    .with_attributes([("classname", &*name), ("name", "sweep")]);
                case.write_inner_content(|xml| {
                    xml.create_element("error").with_attribute(("message", error)).write_empty().map(drop)
                })?;
            }
            Ok(())
        })?;
        Ok(())
    })?;
    writeln!(xml.get_mut())?;
    xml.get_mut().flush()
}

fn failure(xml: &mut Writer<impl Write>, failing: &Failing, commit: &str) -> io::Result<()> {
    let lines: Vec<String> = failing.violations.iter().map(ToString::to_string).collect();
    let Failing { replay, explain, .. } = failing;
    let text = format!("{}\nwatch: {explain}\nreplay on commit {commit}: {replay}", lines.join("\n"));
    let checker = failing.violations.first().map_or("", |violation| &violation.checker);
    let attributes = [("type", checker), ("message", lines.first().map_or("", String::as_str))];
    xml.create_element("failure").with_attributes(attributes).write_text_content(BytesText::new(&text))?;
    Ok(())
}

fn seconds(ms: u64) -> String {
    format!("{}.{:03}", ms / 1000, ms % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::Violation;

    #[test]
    fn each_seed_is_a_test_case_and_violations_stay_text() {
        let violation = Violation { checker: "namespace".into(), text: "</failure> & \u{1b}[2J".into() };
        let summary = Summary {
            runs: 2,
            failing: vec![Failing {
                seed: 8,
                violations: vec![violation],
                replay: "replay 8".into(),
                explain: "explain 8".into(),
            }],
            cpu_ms_by_seed: [(7, 1_005), (8, 20)].into(),
            ..Summary::default()
        };
        let mut out = Vec::new();
        write(&mut out, &summary, Profile::All, None).unwrap();
        let xml = String::from_utf8(out).unwrap();
        for part in [
            r#"<testsuite name="cairn-sim.all" tests="2" failures="1""#,
            r#"<testcase classname="cairn-sim.all" name="seed 7" time="1.005"/>"#,
            r#"<failure type="namespace""#,
            r"&lt;/failure&gt; &amp; \u{1b}[2J",
            "watch: explain 8\n",
            "replay 8</failure>",
        ] {
            assert!(xml.contains(part), "{part} is not in {xml}");
        }
    }
}
