"""Child processes that make all calls on the files, so that the test itself cannot hang in a mount."""

import os
import select
import signal
import traceback
from collections.abc import Callable
from multiprocessing import Pipe
from typing import Any, NoReturn

from . import linux
from .calls import Calls
from .program import NAMESPACE_BASE, Process

DEADLINE = 180  # seconds; only a failing run waits this long


class Broken(Exception):
    """A process has hung or died, or a call that prepares or inspects a program has failed."""


class Hung(Broken):
    """A call has not returned within the deadline."""


class Worker:
    """Runs functions of a module in a child. They receive the child's `Calls` first."""

    def __init__(self, prepare: Callable[[], object]) -> None:
        self.connection, remote = Pipe()
        self.pid = os.fork()
        if self.pid == 0:
            self.connection.close()
            self.connection = remote
            self.serve(prepare)
        remote.close()
        try:
            self.receive()
        except BaseException:
            self.stop()
            raise

    def serve(self, prepare: Callable[[], object]) -> NoReturn:
        try:
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            # Inherited descriptors would keep deleted files and the connections of other workers open.
            os.closerange(3, self.connection.fileno())
            os.closerange(self.connection.fileno() + 1, os.sysconf("SC_OPEN_MAX"))
            prepare()
            calls = Calls()
            self.connection.send(None)
            while True:
                function, arguments = self.connection.recv()
                self.connection.send(function(calls, *arguments))
        except EOFError:
            pass
        except OSError as error:
            self.connection.send(Broken(f"{error.strerror}\n{traceback.format_exc(-2)}"))
        except Exception:  # noqa: BLE001
            traceback.print_exc()
        finally:
            os._exit(0)

    def receive(self) -> Any:
        if not self.connection.poll(DEADLINE):
            raise Hung("a call does not return")
        try:
            result = self.connection.recv()
        except EOFError:
            raise Broken("a process has died") from None
        if isinstance(result, Broken):
            raise result
        return result

    def call(self, function: Callable[..., object], *arguments: object) -> Any:
        self.connection.send((function, arguments))
        return self.receive()

    @property
    def directory(self) -> str:
        """A path to the worker's working directory, even if that is in a mount that only the worker has."""
        return f"/proc/{self.pid}/cwd"

    def stop(self) -> None:
        self.connection.close()
        handle = os.pidfd_open(self.pid)
        os.kill(self.pid, signal.SIGKILL)
        # A process that hangs in a mount ends when the mount is aborted.
        if select.select([handle], [], [], DEADLINE)[0]:
            os.waitpid(self.pid, 0)
        os.close(handle)


class UserNamespace:
    def __init__(self) -> None:
        self.holder = Worker(lambda: linux.call("unshare", linux.CLONE_NEWUSER))
        for name in ("uid_map", "gid_map"):
            with open(f"/proc/{self.holder.pid}/{name}", "w") as file:
                file.write(f"0 {NAMESPACE_BASE} 65536")

    def open(self) -> int:
        return os.open(f"/proc/{self.holder.pid}/ns/user", os.O_RDONLY)

    def enter(self) -> None:
        """Becomes root of the namespace, because only a change from that user drops the capabilities."""
        linux.call("setns", self.open(), linux.CLONE_NEWUSER)
        become(Process(host=""))


def become(process: Process) -> None:
    os.umask(process.umask)
    os.setgroups(process.groups[1:])
    os.setresgid(process.groups[0], process.groups[0], process.groups[0])
    os.setresuid(process.user, process.user, process.user)
