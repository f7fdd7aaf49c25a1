//! What packages bring: units, scripts of the package manager, pages.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::programs::{CHUNKSERVER, Done, MASTER, Run, command};

fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Systemd looks at the exit code of the service itself alone: what runs before it is started again for ever.
#[test]
fn a_daemon_with_wrong_settings_is_not_started_again() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("wrong.yaml"), "listne: 127.0.0.1:0\n").unwrap();
    for program in [MASTER, CHUNKSERVER] {
        let name = Path::new(program).file_name().unwrap().to_str().unwrap();
        let unit = std::fs::read_to_string(source(&format!("packaging/{name}.service"))).unwrap();
        let value = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        let start = value("ExecStart").unwrap().strip_prefix(&format!("/usr/bin/{name} ")).unwrap();
        let arguments =
            start.split(' ').map(|word| if word.ends_with(".yaml") { "wrong.yaml" } else { word });
        let done = command(program, home.path()).args(arguments).done();
        assert!(done.err.contains("wrong.yaml: line 1"), "{}", done.err);
        let final_codes = value("RestartPreventExitStatus").unwrap();
        assert!(final_codes.split(' ').any(|code| code == done.code.to_string()), "{name}: {}", done.code);
        assert_eq!(value("ExecStartPre"), None, "{name}");
    }
}

#[test]
fn a_purge_removes_the_links_of_enable() {
    let root = tempfile::tempdir().unwrap();
    let wants = root.path().join("etc/systemd/system/multi-user.target.wants");
    std::fs::create_dir_all(&wants).unwrap();
    for unit in ["cairn-master.service", "cairn-gateway.service", "cron.service"] {
        symlink(format!("/usr/lib/systemd/system/{unit}"), wants.join(unit)).unwrap();
    }
    let left = |action: &str| {
        let mut script = Command::new("sh");
        script.arg(source("packaging/debian/postrm")).arg(action).env("DPKG_ROOT", root.path());
        script.done().ok();
        std::fs::read_dir(&wants).unwrap().count()
    };
    assert_eq!((left("remove"), left("purge")), (3, 1));
    assert!(wants.join("cron.service").is_symlink());
}

/// The packages are made of programs that say as much as `packaging/build` asks them.
#[test]
fn packages_have_the_pages_that_the_readme_leads_to() {
    let home = tempfile::tempdir().unwrap();
    let programs = home.path().join("programs");
    std::fs::create_dir(&programs).unwrap();
    let says = "#!/bin/sh\ncase $1 in man) echo page > $2/cairn.1;; completions) echo $2;; --version) echo cairn 0.0.1;; esac\n";
    for name in ["cairn", "cairn-master", "cairn-chunkserver", "cairn-gateway"] {
        std::fs::write(programs.join(name), says).unwrap();
        std::fs::set_permissions(programs.join(name), PermissionsExt::from_mode(0o755)).unwrap();
    }
    let out = home.path().join("out");
    let run = |program: &Path, arguments: &[&Path]| Command::new(program).args(arguments).output();
    let built = Done::of(run(&source("packaging/build"), &[&programs, &out]).unwrap());
    let mut listings = Vec::new();
    for entry in std::fs::read_dir(&out).unwrap().map(|entry| entry.unwrap().path()) {
        let is_deb = entry.extension().is_some_and(|extension| extension == "deb");
        let (program, list) = if is_deb { ("dpkg-deb", "--contents") } else { ("tar", "-tzf") };
        listings.push(Done::of(run(Path::new(program), &[Path::new(list), &entry]).unwrap()).ok());
    }
    // Elsewhere than on Debian there is the tarball alone.
    let has_dpkg = Command::new("dpkg-deb").arg("--version").output().is_ok();
    assert_eq!((built.code == 0, listings.len()), (has_dpkg, 1 + usize::from(has_dpkg)), "{}", built.err);
    for listing in listings {
        for page in ["README.md", "docs/operations.md", "monitoring/alerts.yaml", "configs/master.yaml"] {
            assert!(listing.contains(&format!("/{page}\n")), "{page} is missing in {listing}");
        }
    }
}
