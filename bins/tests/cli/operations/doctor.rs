//! `cairn doctor`, run on temporary configurations, directories and ports.

use super::*;

fn doctor(home: &Path) -> Finished {
    let settings = ["--master-settings", "master.yaml", "--chunkserver-settings", "chunkserver.yaml"];
    command(CAIRN, home).args(["--json", "doctor"]).args(settings).run_to_end()
}

/// Returns the findings with this state, each as `about: finding`.
fn findings_with_state(result: &Finished, state: &str) -> Vec<String> {
    let lines = result.text();
    let findings = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let text = |finding: Value| {
        assert!(state == "good" || finding["remedy"].is_string(), "{finding}");
        format!("{}: {}", finding["about"].as_str().unwrap(), finding["finding"].as_str().unwrap())
    };
    findings.filter(|finding| finding["state"] == state).map(text).collect()
}

#[test]
fn doctor_reports_each_problem_with_a_remedy() {
    // Avoid the system's temporary directory, which may be a tmpfs.
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let master = TcpListener::bind("127.0.0.1:0").unwrap();
    let write = |name: &str, text: String| drop(home.write_local(name, text.as_bytes()));
    for directory in ["master", "disk"] {
        home.create_local_dir(directory);
    }
    let address = master.local_addr().unwrap();
    write("master.yaml", "data: master\nlisten: 127.0.0.1:0\nhttp_listen: ''\n".into());
    let chunkserver = |data: &str, master: &str| {
        format!(
            "data: [{data}]\nlisten: 127.0.0.1:0\nhttp_listen: ''\nmasters: ['{master}']\ntuning: {{ reserve_bytes: 1 }}\n"
        )
    };
    write("chunkserver.yaml", chunkserver("disk", &address.to_string()));
    let result = doctor(home.path());
    assert_eq!((result.code, findings_with_state(&result, "problem")), (0, Vec::new()), "{}", result.err);
    assert!(findings_with_state(&result, "good").iter().any(|found| found.contains("can be reached")));

    // Nothing listens at the master's address, a disk is not mounted, and another process has the master's
    // port.
    let closed = ReservedPort::new().unwrap();
    let address = closed.address();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other.local_addr().unwrap();
    let masters = format!("masters: ['{taken}', '{address}']");
    write("master.yaml", format!("data: master\nlisten: {taken}\n{masters}\nhttp_listen: ''\n"));
    write("chunkserver.yaml", chunkserver("disk, missing", &address));
    let result = doctor(home.path());
    let problems = findings_with_state(&result, "problem");
    assert_eq!(result.code, 1, "{problems:?}");
    let expected = [
        format!("master: listen {taken}: "),
        format!("master: the master at {address} is unreachable"),
        "chunkserver: missing: ".into(),
        format!("chunkserver: the master at {address} is unreachable"),
    ];
    assert_eq!(problems.len(), expected.len(), "{problems:?}");
    for expected in &expected {
        assert!(problems.iter().any(|problem| problem.starts_with(expected)), "{expected} in {problems:?}");
    }

    write("chunkserver.yaml", "dta: [disk]\n".into());
    let problems = findings_with_state(&doctor(home.path()), "problem");
    let is_named = |problem: &String| problem.contains("chunkserver.yaml") && problem.contains("dta");
    assert!(problems.iter().any(is_named), "{problems:?}");
}
