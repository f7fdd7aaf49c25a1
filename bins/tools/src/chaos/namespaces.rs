//! Private Linux namespaces for a chaos run. Its mounts and network exist only there, and the kernel removes
//! them with the last process. A killed run therefore leaves nothing to clean up, and concurrent runs cannot
//! interfere.
//!
//! A multithreaded process cannot unshare these namespaces, so the program re-executes itself through
//! `unshare`. That execs too, so the pid, signals and exit code are preserved. A probe run first checks that
//! everything needed is permitted.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use cairn_common::exit::usage;
use clap::{Args, ValueEnum};

use super::participant::Participant;
use super::programs::{run, tool};
use super::run_dir::RunDir;
use super::switch::Switch;

/// How network partitions are implemented.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum NetworkArg {
    /// Use network namespaces if they are permitted, otherwise proxies.
    #[default]
    Auto,
    /// Run each process in its own network namespace; the kernel drops packets.
    Namespaces,
    /// Run everything on loopback; proxies hold traffic back.
    Proxies,
}

/// Hidden arguments that the program passes to itself when it re-executes.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Reentry {
    /// The mount and network namespaces from which this process was started.
    #[arg(long, hide = true, value_name = "MNT,NET")]
    outside: Option<String>,
    /// Why network namespaces are unavailable although they were requested.
    #[arg(long, hide = true, value_name = "WHY", requires = "outside")]
    denied: Option<String>,
    /// Only check whether the required operations are permitted.
    #[arg(long, hide = true, requires = "outside")]
    trial: bool,
    /// Only make the system call that standard input describes.
    #[arg(long, hide = true)]
    pub(super) system_call: bool,
}

/// Which private namespaces this run has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Isolation {
    pub(super) mounts: bool,
    pub(super) network: bool,
    /// Why there is no private network namespace although one was requested.
    pub(super) denied: Option<String>,
}

const MOUNTS: &[&str] = &["--mount"];
const MOUNTS_AND_NETWORK: &[&str] = &["--mount", "--net"];
/// Flags that make any user root in a new user namespace, where that is permitted.
const AS_ROOT: &[&str] = &["--user", "--map-root-user"];

/// Re-executes this process in private namespaces. Returns once inside them, or if they are not permitted.
/// Returns `None` after a successful probe run.
pub(super) async fn enter(requested: NetworkArg, reentry: &Reentry) -> Result<Option<Isolation>> {
    if let Some(outside) = &reentry.outside {
        let isolation = Isolation::seen_from(outside, reentry.denied.clone())?;
        if reentry.trial {
            probe(&isolation).await?;
            return Ok(None);
        }
        return Ok(Some(isolation));
    }
    let mut denied = None;
    if requested != NetworkArg::Proxies {
        match permitted_flags(MOUNTS_AND_NETWORK).await {
            Ok(flags) => return Err(reexec(&flags, None)),
            Err(reason) if requested == NetworkArg::Namespaces => {
                return Err(refusal(&format!("{reason:#}")));
            }
            Err(reason) => denied = Some(format!("{reason:#}")),
        }
    }
    match permitted_flags(MOUNTS).await {
        Ok(flags) => Err(reexec(&flags, denied.as_deref())),
        Err(_) => Ok(Some(Isolation { denied, ..Isolation::default() })),
    }
}

fn refusal(reason: &str) -> anyhow::Error {
    usage(format!(
        "network namespaces are not permitted here ({reason}): install iproute2 and util-linux, and \
            run as root or permit unprivileged user namespaces; or use --network proxies"
    ))
}

impl Isolation {
    fn seen_from(outside: &str, denied: Option<String>) -> Result<Isolation> {
        let (mounts, network) = outside.split_once(',').context("--outside takes MNT,NET")?;
        Ok(Isolation { mounts: namespace("mnt")? != mounts, network: namespace("net")? != network, denied })
    }
}

/// Returns the identifier of one of this process's namespaces.
fn namespace(kind: &str) -> Result<String> {
    let path = format!("/proc/self/ns/{kind}");
    let link = std::fs::read_link(&path).with_context(|| path)?;
    Ok(link.to_string_lossy().into_owned())
}

/// Finds `unshare` flags that create usable namespaces of these `kinds`.
async fn permitted_flags(kinds: &[&'static str]) -> Result<Vec<&'static str>> {
    let plain = kinds.to_vec();
    let as_root = [AS_ROOT, kinds].concat();
    if !rustix::process::geteuid().is_root() {
        return try_unshare(&as_root).await.map(|()| as_root);
    }
    match try_unshare(&plain).await {
        Ok(()) => Ok(plain),
        // Root in a container may lack a capability that it would have in a user namespace.
        Err(reason) => try_unshare(&as_root).await.map(|()| as_root).map_err(|_| reason),
    }
}

async fn try_unshare(flags: &[&str]) -> Result<()> {
    let mut trial = unshare_command(flags)?;
    trial.args(["chaos", "--trial", "--outside", &outside()?]);
    trial.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    run(trial.into()).await
}

async fn probe(isolation: &Isolation) -> Result<()> {
    let mut run_dir = RunDir::new(None, isolation.mounts)?;
    run_dir.mount_small()?;
    if isolation.network {
        let participants = vec![Participant::Users, Participant::Master(0)];
        let switch = Switch::build(&run_dir.mount_namespaces_dir()?, participants).await?;
        let cut = [(Participant::Users, Participant::Master(0))];
        switch.drop_packets(&cut, &[]).await?;
        switch.drop_packets(&[], &cut).await?;
    }
    Ok(())
}

/// Re-executes this process in new namespaces. Returns only on failure.
fn reexec(flags: &[&str], denied: Option<&str>) -> anyhow::Error {
    let exec = || -> Result<std::io::Error> {
        let mut program = unshare_command(flags)?;
        program.args(std::env::args_os().skip(1)).args(["--outside", &outside()?]);
        if let Some(reason) = denied {
            program.args(["--denied", reason]);
        }
        Ok(program.exec())
    };
    match exec() {
        Ok(error) => anyhow::Error::from(error).context("starting unshare"),
        Err(error) => error,
    }
}

fn outside() -> Result<String> {
    Ok(format!("{},{}", namespace("mnt")?, namespace("net")?))
}

/// Returns a command that runs this executable in new namespaces.
fn unshare_command(flags: &[&str]) -> Result<Command> {
    let mut command = tool("unshare");
    command
        .args(flags)
        .arg("--")
        .arg(std::env::current_exe().context("cannot find the path of this executable")?);
    Ok(command)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Set for a test that has been re-executed in private namespaces.
    const INSIDE: &str = "CAIRN_TEST_INSIDE";

    /// Returns whether this process is in private mount and network namespaces. If not, it first reruns the
    /// named `test` in such namespaces, where that is permitted.
    pub(in crate::chaos) fn in_namespaces(test: &str) -> bool {
        if std::env::var_os(INSIDE).is_some() {
            return true;
        }
        let kinds = MOUNTS_AND_NETWORK;
        let pair = ["ip", "link", "add", "name", "one", "type", "veth", "peer", "name", "other"];
        let flags = [kinds.to_vec(), [AS_ROOT, kinds].concat()].into_iter().find(|flags| {
            let result = tool("unshare").args(flags).args(pair).stderr(Stdio::null()).status();
            result.is_ok_and(|status| status.success())
        });
        let Some(flags) = flags else {
            crate::skip_test("network namespaces are not permitted here");
            return false;
        };
        let mut unshare_command = unshare_command(&flags).unwrap();
        let output =
            unshare_command.args(["--exact", test, "--nocapture"]).env(INSIDE, "1").output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}{output:?}");
        false
    }

    #[test]
    fn failed_program_error_contains_its_name_and_stderr() {
        let shell = |script: &str| {
            let mut shell = tokio::process::Command::from(tool("sh"));
            shell.args(["-c", script]).stderr(Stdio::piped());
            shell
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let run = |script| runtime.block_on(run(shell(script))).map_err(|error| error.to_string());
        assert_eq!(run("true"), Ok(()));
        assert_eq!(run("echo 'sh: not permitted' >&2; exit 1"), Err("sh: not permitted".into()));
        assert_eq!(run("exit 3"), Err("sh: exit status: 3".into()));
    }
}
