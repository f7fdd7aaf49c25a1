"""Installs and controls the PostgreSQL server."""

import errno
import os
import pwd
import shutil
import signal
from pathlib import Path

from ..harness.process import (
    Failure,
    Process,
    Unavailable,
    children,
    kill_with_children,
    run,
    spawn,
    until,
    wait,
)
from .sql import POSTGRES, USER, classified_errors, connect

MAX_FAILED_STARTS = 8
SETTINGS = (
    "listen_addresses=",
    "shared_buffers=512kB",  # backends evict dirty pages, and exit long before the checkpointer syncs them
    "bgwriter_lru_maxpages=0",
    "max_connections=20",
    "checkpoint_timeout=30s",
    "min_wal_size=8MB",
    "max_wal_size=16MB",
    "recovery_init_sync_method=syncfs",  # opening every file takes a debug build 20 seconds
    "dynamic_shared_memory_type=sysv",  # a killed server leaves nothing in /dev/shm
)


def find_programs() -> Path | None:
    servers = Path("/usr/lib/postgresql").glob("*/bin/postgres")
    found = [server.parent for server in servers if server.with_name("pg_amcheck").exists()]
    if on_path := shutil.which("postgres"):
        found.append(Path(on_path).resolve().parent)
    return max(found, default=None)


def install() -> Path:
    """Returns the directory of PostgreSQL's programs."""
    if not find_programs() and shutil.which("apt-get"):
        print("installing PostgreSQL", flush=True)
        # By default, the package creates a database and starts a server for it.
        override = Path("/etc/postgresql-common/createcluster.d/cairn-ci.conf")
        override.parent.mkdir(parents=True, exist_ok=True)
        override.write_text("create_main_cluster = false\n")
        try:
            apt = ("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qq", "-o", "DPkg::Lock::Timeout=120")
            run(*apt, "update")
            run(*apt, "install", "--no-install-recommends", "postgresql")
        finally:
            override.unlink()
    if programs := find_programs():
        return programs
    raise Failure("PostgreSQL is missing: install version 14 or later, and add its programs to PATH")


class Postgres:
    def __init__(self, programs: Path, data: Path, sockets: Path, logs: Path) -> None:
        self.programs, self.data, self.sockets, self.logs = programs, data, sockets, logs
        self.account = pwd.getpwnam(USER)
        self.process: Process | None = None
        self.starts = 0  # since the last successful check

    def command(self, program: str) -> tuple[str, ...]:
        user = (f"--reuid={self.account.pw_uid}", f"--regid={self.account.pw_gid}", "--clear-groups")
        return ("setpriv", *user, "--pdeathsig=keep", str(self.programs / program))

    def create_template(self) -> Path:
        """Returns a new data directory on the local disk. On a debug build's mount, `initdb` takes minutes."""
        self.sockets.mkdir(0o700)
        os.chown(self.sockets, self.account.pw_uid, self.account.pw_gid)
        local = Postgres(self.programs, self.sockets / "template", self.sockets, self.logs)
        run(*self.command("initdb"), "--data-checksums", "--auth=trust", "--wal-segsize=4", "--no-sync", local.data)
        local.execute("create extension amcheck; create extension pg_prewarm")
        # These databases have two thirds of the files to upload and check.
        for unused in ("template0", "template1"):
            local.execute(f"alter database {unused} is_template false")
            local.execute(f"drop database {unused}")
        local.stop()
        return local.data

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def ensure_running(self) -> None:
        if not self.is_running():
            if self.starts == MAX_FAILED_STARTS:
                raise Failure(f"PostgreSQL does not recover in {self.starts} starts; see postgres.log")
            self.starts += 1
            options = ("-D", str(self.data), "-k", str(self.sockets), *(f"--{setting}" for setting in SETTINGS))
            self.process = spawn(self.logs / "postgres.log", *self.command("postgres"), *options)

    def execute(self, sql: str) -> None:
        """Retries a statement until it succeeds, and restarts the server if necessary."""

        def succeeds() -> bool:
            self.ensure_running()
            with connect(POSTGRES, self.sockets) as connection:
                connection.query(sql)
            return True

        until(f"PostgreSQL executes `{sql}`", succeeds, 0.5)

    def await_idle(self) -> None:
        """Waits until the backends of disconnected clients have exited."""

        def is_idle() -> bool:
            backends = children(self.process.pid) if self.process and self.is_running() else []
            with classified_errors():
                return not any(b"[local]" in Path(f"/proc/{pid}/cmdline").read_bytes() for pid in backends)

        until("PostgreSQL's backends exit", is_idle)

    def stop(self) -> None:
        if self.process:
            self.process.send_signal(signal.SIGINT)
            if wait(self.process):
                raise Failure(f"PostgreSQL's shutdown exited with {self.process.returncode}")

    def kill(self) -> None:
        if self.process:
            kill_with_children(self.process)

    def check(self, program: str, *arguments: str | Path) -> None:
        """Retries only after EIO, because a stall of the machine can exceed the mount's short timeout."""

        def passes() -> bool:
            try:
                run(*self.command(program), *arguments)
            except Unavailable as error:
                if os.strerror(errno.EIO) not in str(error):
                    raise Failure(str(error)) from None
                raise
            return True

        until(f"{program} passes", passes, 1)
        self.starts = 0

    def amcheck(self, *selection: str) -> None:
        checks = ("--heapallindexed", "--parent-check", *selection)
        self.check("pg_amcheck", "--host", self.sockets, *checks, "postgres")

    def verify_checksums(self) -> None:
        self.check("pg_checksums", "--check", self.data)
