//! Times real programs (`tar`, `make`, `git`, `initdb`) in a directory. Programs that are not installed are
//! skipped.

use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result};
use cairn_common::exit::usage;
use cairn_core::rng::Rng;
use tempfile::TempDir;
use tokio::process::Command;

use crate::bench::measurement::Measurement;

/// Files per directory of the tree: one source file and the headers that it includes.
const FILES_PER_DIR: u32 = 20;
/// Maximum number of lines in a header. Each is about 50 bytes long.
const LINES: u64 = 400;
const MAKEFILE: &str = "all.a: $(patsubst %.c,%.o,$(wildcard */*.c))\n\t$(AR) rc $@ $^\n";
/// The uid and gid for programs that refuse to run as root.
const UNPRIVILEGED_ID: u32 = 65_534;

/// A generated C project on the local disk, as a tar archive and as a git repository.
pub(in crate::bench) struct Tree {
    dir: PathBuf,
    files: u32,
}

impl Tree {
    pub(in crate::bench) async fn generate(dir: &Path, files: u32) -> Result<Tree> {
        let dir = std::path::absolute(dir)?;
        let mut rng = Rng::new(1);
        let top = dir.join("tree");
        for first in (0..files).step_by(FILES_PER_DIR as usize) {
            let directory = top.join(format!("part{first}"));
            let mut source = String::new();
            fs::create_dir_all(&directory)?;
            for number in first + 1..files.min(first + FILES_PER_DIR) {
                let mut header = String::new();
                for line in 0..=rng.below(LINES) {
                    writeln!(header, "int call_{number}_{line}(const char *name_{:x});", rng.u64())?;
                }
                fs::write(directory.join(format!("{number}.h")), header)?;
                writeln!(source, "#include \"{number}.h\"")?;
            }
            writeln!(source, "int part{first}(void) {{ return {first}; }}")?;
            fs::write(directory.join(format!("part{first}.c")), source)?;
        }
        fs::write(top.join("Makefile"), MAKEFILE)?;
        if is_installed("tar") {
            run(Command::new("tar").args(["cf", "tree.tar", "tree"]).current_dir(&dir)).await?;
        }
        if is_installed("git") {
            for step in [&["init"][..], &["add", "."], &["commit", "-m", "tree"], &["gc"]] {
                run(git().args(step).current_dir(&top)).await?;
            }
        }
        Ok(Tree { dir, files })
    }

    /// Times unpacking, searching, optionally building, and removing the tree.
    pub(in crate::bench) async fn unpack(&self, dir: &Path, runs_make: bool) -> Result<Vec<Measurement>> {
        if !["tar", "grep"].into_iter().all(is_installed) {
            return Ok(Vec::new());
        }
        let archive = self.dir.join("tree.tar");
        let top = dir.join("tree");
        let mut measurements = vec![
            self.rate("untar", "tar x", Command::new("tar").arg("xf").arg(archive).arg("-C").arg(dir))
                .await?,
            self.rate("grep", "grep -r", Command::new("grep").args(["-rl", "return"]).arg(&top)).await?,
        ];
        if runs_make && ["make", "cc", "ar"].into_iter().all(is_installed) {
            measurements.push(
                self.rate("make", "make -j2", Command::new("make").args(["-j2", "-C"]).arg(&top)).await?,
            );
        }
        measurements.push(self.rate("rm", "rm -r", Command::new("rm").arg("-r").arg(&top)).await?);
        Ok(measurements)
    }

    pub(super) async fn clone_into(&self, dir: &Path) -> Result<Option<Measurement>> {
        if !is_installed("git") {
            return Ok(None);
        }
        let from = self.dir.join("tree");
        let to = dir.join("clone");
        let measurement = self
            .rate("git_clone", "git clone", git().args(["clone", "--no-hardlinks"]).arg(from).arg(&to))
            .await?;
        remove(&to).await?;
        Ok(Some(measurement))
    }

    async fn rate(&self, id: &str, name: &str, command: &mut Command) -> Result<Measurement> {
        let value = f64::from(self.files) / seconds(command).await?;
        Ok(Measurement::new(id, name, value, "files/s"))
    }
}

/// Times PostgreSQL's `initdb`, and removes the database.
pub(super) async fn database(dir: &Path) -> Result<Option<Measurement>> {
    if !is_installed("initdb") {
        return Ok(None);
    }
    let data = dir.join("database");
    let mut initdb = Command::new("initdb");
    initdb.args(["--no-locale", "--username", "bench"]).arg(&data).current_dir("/");
    if rustix::process::geteuid().is_root() {
        if run(Command::new("test").arg("-w").arg(dir).uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID))
            .await
            .is_err()
        {
            // A parent directory denies access to other users.
            return Ok(None);
        }
        initdb.uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID);
    }
    let value = seconds(&mut initdb).await? * 1e3;
    remove(&data).await?;
    Ok(Some(Measurement::new("initdb", "initdb", value, "ms")))
}

/// Creates a world-writable temporary directory in `parent`.
pub(super) fn directory_in(parent: &Path) -> Result<TempDir> {
    let directory = tempfile::Builder::new().prefix("cairn-bench-").tempdir_in(parent);
    let directory = directory.map_err(|error| usage(format!("{}: {error}", parent.display())))?;
    fs::set_permissions(directory.path(), Permissions::from_mode(0o1777))?;
    Ok(directory)
}

pub(super) async fn remove(tree: &Path) -> Result<()> {
    run(Command::new("rm").arg("-rf").arg(tree)).await.map(drop)
}

/// Returns a git command that ignores the user's settings, hooks and `GIT_*` environment.
fn git() -> Command {
    let mut git = Command::new("git");
    git.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).env("GIT_CONFIG_NOSYSTEM", "1");
    git.args(["-c", "user.name=bench", "-c", "user.email=bench@localhost", "-c", "gc.auto=0"]);
    git
}

fn is_installed(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
        .any(|dir| dir.join(program).is_file())
}

async fn seconds(command: &mut Command) -> Result<f64> {
    let started = Instant::now();
    run(command).await?;
    Ok(started.elapsed().as_secs_f64())
}

/// Runs a program that must succeed, and returns its standard output.
pub(in crate::bench) async fn run(command: &mut Command) -> Result<String> {
    let name = command.as_std().get_program().display().to_string();
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await.context(name.clone())?;
    anyhow::ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
