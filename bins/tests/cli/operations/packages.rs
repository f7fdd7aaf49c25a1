//! Package contents: systemd units, maintainer scripts and documentation.

use super::*;

fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// systemd applies `RestartPreventExitStatus` only to the main process, so a failing `ExecStartPre` would be
/// retried forever.
#[test]
fn systemd_does_not_restart_a_daemon_with_an_invalid_configuration() {
    let home = tempdir().unwrap();
    fs::write(home.path().join("wrong.yaml"), "listne: 127.0.0.1:0\n").unwrap();
    for program in [MASTER, CHUNKSERVER] {
        let name = Path::new(program).file_name().unwrap().to_str().unwrap();
        let unit = fs::read_to_string(source(&format!("packaging/{name}.service"))).unwrap();
        let value = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        let start = value("ExecStart").unwrap().strip_prefix(&format!("/usr/bin/{name} ")).unwrap();
        let arguments =
            start.split(' ').map(|word| if word.ends_with(".yaml") { "wrong.yaml" } else { word });
        let result = command(program, home.path()).args(arguments).run_to_end();
        assert!(result.err.contains("wrong.yaml: line 1"), "{}", result.err);
        let no_restart_codes = value("RestartPreventExitStatus").unwrap();
        assert!(
            no_restart_codes.split(' ').any(|code| code == result.code.to_string()),
            "{name}: {}",
            result.code
        );
        assert_eq!(value("ExecStartPre"), None, "{name}");
    }
}

#[test]
fn purge_removes_the_links_of_enabled_units() {
    let root = tempdir().unwrap();
    let wants = root.create_local_dir("etc/systemd/system/multi-user.target.wants");
    for unit in ["cairn-master.service", "cairn-gateway.service", "cairn-mirror@a.service", "cron.service"] {
        symlink(format!("/usr/lib/systemd/system/{unit}"), wants.join(unit)).unwrap();
    }
    let links_after = |action: &str| {
        let mut script = Command::new("sh");
        script.arg(source("packaging/debian/postrm")).arg(action).env("DPKG_ROOT", root.path());
        script.run_to_end().ok();
        fs::read_dir(&wants).unwrap().count()
    };
    assert_eq!((links_after("remove"), links_after("purge")), (4, 1));
    assert!(wants.join("cron.service").is_symlink());
}

/// Builds the packages from stub programs that implement only what `packaging/build` calls.
#[test]
fn packages_contain_the_hadoop_jar_and_the_pages_that_the_readme_links_to() {
    let home = tempdir().unwrap();
    let programs = home.create_local_dir("programs");
    let stub_script = "#!/bin/sh\ncase $1 in man) echo page > $2/cairn.1;; completions) echo $2;; --version) echo cairn 0.0.1;; esac\n";
    for name in ["cairn", "cairn-master", "cairn-chunkserver", "cairn-gateway"] {
        fs::write(programs.join(name), stub_script).unwrap();
        chmod(&programs.join(name), 0o755);
    }
    fs::write(programs.join("cairn-hadoop.jar"), "jar").unwrap();
    let out = home.path().join("out");
    let built = Command::new(source("packaging/build")).args([&programs, &out]).run_to_end();
    let mut listings = Vec::new();
    for entry in fs::read_dir(&out).unwrap().map(|entry| entry.unwrap().path()) {
        let is_deb = entry.extension().is_some_and(|extension| extension == "deb");
        let (program, list_flag) = if is_deb { ("dpkg-deb", "--contents") } else { ("tar", "-tzf") };
        listings.push(Command::new(program).arg(list_flag).arg(&entry).run_to_end().ok());
    }
    // Without `dpkg-deb`, only the tarball is built.
    let has_dpkg = Command::new("dpkg-deb").arg("--version").output().is_ok();
    assert_eq!((built.code == 0, listings.len()), (has_dpkg, 1 + usize::from(has_dpkg)), "{}", built.err);
    for listing in listings {
        for page in ["README.md", "docs/README.md", "monitoring/alerts.yaml", "configs/master.yaml"] {
            assert!(listing.contains(&format!("/{page}\n")), "{page} is missing in {listing}");
        }
        assert!(listing.contains("/cairn-hadoop.jar\n"), "the Hadoop connector is missing in {listing}");
    }
}
