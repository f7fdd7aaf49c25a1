"""The host of `.ci/file-servers`: a cluster, the guide's mounts and servers, and a further mount that plays another host."""

import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from ..harness.cluster import Cluster, Dev
from ..harness.process import Failure, require, run_in_namespaces

GUIDE = Path(__file__).resolve().parents[3] / "docs/guides/smb-and-nfs.md"
PACKAGES = ["acl", "iproute2", "libnfs13", "nfs-ganesha", "nfs-ganesha-vfs", "rpcbind", "samba", "samba-vfs-modules", "smbclient"]
EXPORT = Path("/srv/projects")
OTHER_MOUNT = Path("/srv/other")
OTHER = OTHER_MOUNT / "projects"
LOGS = Path("/var/log")
PASSWORD = "test"
DEADLINE = 120  # seconds; only a failing run waits this long

T = TypeVar("T")


def run(*command: object, stdin: bytes = b"") -> bytes:
    words = [str(word) for word in command]
    # Files instead of pipes, which a program that continues in the background would keep open.
    with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
        code = subprocess.run(words, input=stdin, stdout=stdout, stderr=stderr, timeout=DEADLINE, check=False).returncode
        stdout.seek(0)
        stderr.seek(0)
        if code:
            raise Failure(f"`{' '.join(words)}` exited with {code}: {(stdout.read() + stderr.read())[-2000:].decode(errors='replace')}")
        return stdout.read()


def refusal(action: Callable[[], object]) -> str:
    """Returns the error of an action that must fail."""
    try:
        action()
    except (Failure, OSError) as error:
        return str(error)
    raise Failure("this should have failed")


def until(what: str, probe: Callable[[], T | None]) -> T:
    """Returns the first true result. An error counts as false."""
    end, last = time.monotonic() + DEADLINE, ""
    while time.monotonic() < end:
        try:
            if result := probe():
                return result
        except (Failure, OSError) as error:
            last = str(error)
        time.sleep(0.2)
    raise Failure(f"timed out waiting until {what}\n{last}")


def block(heading: str) -> str:
    """Returns the first code block after a heading of the guide."""
    found = re.search(rf"^#+ {heading}\n.*?^```\w+\n(.*?)^```", GUIDE.read_text(), re.MULTILINE | re.DOTALL)
    if not found:
        raise Failure(f"the guide has no code block after the heading {heading!r}")
    return found[1]


def commands(heading: str) -> list[str]:
    return re.findall(r"^# (.*)", block(heading), re.MULTILINE)


def follow(heading: str) -> None:
    for command in commands(heading):
        run("sh", "-c", command)


def is_installed() -> bool:
    states = subprocess.run(["dpkg-query", "--show", "--showformat=${db:Status-Status} ", *PACKAGES], capture_output=True, check=False)
    return states.stdout.split() == [b"installed"] * len(PACKAGES)


def obstacle() -> str | None:
    if os.geteuid() != 0:
        return "root"
    if not shutil.which("dpkg-query"):
        return "Debian"
    if Path("/run/systemd/system").exists() and not is_installed():
        return f"these packages, which would start services on this machine: {' '.join(PACKAGES)}"
    try:
        os.close(os.open("/dev/fuse", os.O_RDWR))
        run("unshare", "--net", "--mount", "true")
    except (Failure, OSError) as error:
        return f"/dev/fuse and the permission to create namespaces: {error}"
    return None


def install() -> None:
    if not is_installed():
        # Another stage may be installing packages.
        apt = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qq", "-o", "DPkg::Lock::Timeout=600"]
        subprocess.run([*apt, "update"], check=False)
        subprocess.run([*apt, "install", "--no-install-recommends", *PACKAGES], stdout=subprocess.DEVNULL, check=True)


def is_inside() -> bool:
    return "CAIRN_TEST_HOST" in os.environ


def run_inside(programs: Path, command: list[str]) -> int:
    with tempfile.TemporaryDirectory(prefix="cairn-file-servers-") as place:
        path = f"{programs}:/usr/sbin:/usr/bin:/sbin:/bin"
        environment = {"CAIRN_TEST_HOST": place, "HOME": place, "TMPDIR": place, "PATH": path}
        # The shell is process 1, and collects orphans. The limit ends a test that hangs in a library or in the mount.
        init = ["sh", "-c", 'timeout --signal=KILL 900 "$@"; exit $?', "init"]
        return run_in_namespaces([*init, *command], environment)


def isolate() -> None:
    """Replaces all directories that the guide and the servers change, so that they can use their usual paths."""
    home = Path(os.environ["CAIRN_TEST_HOST"])
    home.chmod(0o755)  # Samba enters the temporary directory as each user
    run("cp", "--archive", "/etc", home / "etc")
    run("mount", "--bind", home / "etc", "/etc")
    for place in ("/srv", "/run", "/var/lib", "/var/cache", LOGS):
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", place)
    for place in ("/run/ganesha", "/run/rpcbind", "/run/samba", "/var/lib/nfs/ganesha", "/var/lib/samba/private", "/var/cache/samba"):
        Path(place).mkdir(parents=True)
    (LOGS / "samba").mkdir()
    for name in ("ann", "bob", "team"):
        for accounts in map(Path, ("/etc/passwd", "/etc/shadow", "/etc/group", "/etc/gshadow")):
            accounts.write_text(re.sub(rf"(?m)^{name}:.*\n", "", accounts.read_text()))
    shutil.rmtree("/etc/cairn", ignore_errors=True)  # the copy names this machine's own cluster
    socket.sethostname("localhost")
    run("ip", "link", "set", "lo", "up")
    os.umask(0o022)


def spawn(*command: object) -> "subprocess.Popen[bytes]":
    with (LOGS / f"{command[0]}.log").open("ab") as log:
        words = [str(word) for word in command]
        return subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/", start_new_session=True)


def await_port(port: int) -> None:
    def connects() -> bool:
        socket.create_connection(("127.0.0.1", port)).close()
        return True

    until(f"port {port} is open", connects)


class Host:
    def __init__(self, programs: Path) -> None:
        isolate()
        data = Path.home() / "cluster"
        # It ends with the namespaces.
        cluster = Cluster(programs, Path.home(), Dev(("--secure", "--dir", str(data))), LOGS)
        cluster.create()
        os.environ.update(CAIRN_MASTER=cluster.master, CAIRN_IDENTITY=str(data / "identity"))
        spawn("rpcbind", "-f")
        until("the cluster stores a file", lambda: [run("cairn", "put", "--force", "-", "/probe", stdin=b"probe")])
        follow("Prepare the host")
        OTHER_MOUNT.mkdir()
        run("cairn", "mount", "--allow-other", OTHER_MOUNT)
        Path("/etc/samba/smb.conf").write_text(block("Samba"))
        Path("/etc/ganesha/ganesha.conf").write_text(block("NFS-Ganesha"))
        for user in ("ann", "bob"):
            run("smbpasswd", "-s", "-a", user, stdin=f"{PASSWORD}\n{PASSWORD}\n".encode())
        await_port(111)
        self.start_servers()

    def start_servers(self) -> None:
        self.servers = [
            spawn("smbd", "--foreground", "--no-process-group", "--debug-stdout"),
            spawn("ganesha.nfsd", "-F", "-L", "STDOUT", "-f", "/etc/ganesha/ganesha.conf"),
        ]
        await_port(445)
        await_port(2049)
        for version in (3, 4):
            until(f"NFS version {version} responds", lambda: run("rpcinfo", "-T", "tcp", "127.0.0.1", "100003", version))  # noqa: B023

    def kill_servers(self) -> None:
        for server in self.servers:
            require(server.poll() is None, f"{server.args!r} has exited with {server.returncode}")
            os.killpg(server.pid, signal.SIGKILL)
            server.wait()

    def remount(self) -> None:
        """Mounts again with another device number, as after a reboot. The kernel assigns the lowest free one."""
        for command in [command for command in commands("Prepare the host") if command.startswith("cairn mount")]:
            mount = Path(command.split()[-1])
            device = mount.stat().st_dev
            while mount.stat().st_dev == device:
                until("the mount is unused", lambda: [run("cairn", "umount", mount)])  # noqa: B023
                run("mount", "-t", "tmpfs", "tmpfs", tempfile.mkdtemp(dir="/run"))
                run("sh", "-c", command)


def describe() -> str:
    """Returns the end of each log."""
    logs = [*LOGS.glob("*.log"), *Path.home().rglob("cairn-mount.log")]
    return "\n".join(f"--- {log.name}\n{log.read_text(errors='replace')[-1500:]}" for log in logs)
