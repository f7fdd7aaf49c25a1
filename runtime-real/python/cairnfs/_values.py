"""Checks and converts the arguments that callers pass."""

import math
import os
import re
from typing import TYPE_CHECKING, TypeAlias

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

PathLike: TypeAlias = str | os.PathLike[str]

_HOST_AND_PORT = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\]):\d{1,5}", re.ASCII)


def master_of(url: PathLike) -> str | None:
    """Returns the master that a URL names. Without a port, an authority is the first name of the path."""
    text = os.fspath(url)
    authority = text[8:].partition("/")[0]
    return authority if text.startswith("cairn://") and _HOST_AND_PORT.fullmatch(authority) else None


def path_of(url: PathLike) -> str:
    """Returns the absolute path of a URL or path. Libraries add and drop slashes, so their number has no meaning."""
    path = os.fspath(url)
    if master := master_of(path):
        path = path.removeprefix(f"cairn://{master}")
    if path.startswith(("cairn:/", "cairn::")):
        path = path[7:]
    names: list[str] = []
    for name in path.split("/"):
        if name == "..":
            del names[-1:]
        elif name not in ("", "."):
            names.append(name)
    return "/" + "/".join(names)


class Urls:
    """Converts between the URLs and the paths of one cluster."""

    def __init__(self, masters: list[str], url_master: str | None) -> None:
        self._masters = {master.lower() for master in masters}
        self._prefix = f"cairn://{url_master or ''}"

    def check(self, master: str | None) -> None:
        """Rejects a master that may belong to another cluster."""
        if master is not None and master.lower() not in self._masters:
            raise ValueError(
                f"the URL names the master {master}, but this file system uses {', '.join(sorted(self._masters))}. "
                "Get one for the URL from fsspec.url_to_fs, or add that master to `masters` or CAIRN_MASTER. "
                "For a directory of that name, write three slashes."
            )

    def absolute(self, url: PathLike) -> str:
        self.check(master_of(url))
        return path_of(url)

    def strip(self, url: PathLike | list[PathLike]) -> str | list[str]:
        return [self.absolute(one) for one in url] if isinstance(url, list) else self.absolute(url)

    def url(self, path: PathLike) -> str:
        return self._prefix + self.absolute(path)


def view(data: "ReadableBuffer") -> memoryview:
    """Returns the bytes of any buffer, such as an array of floats."""
    memory = memoryview(data)
    return memory.cast("B") if memory.c_contiguous and memory.nbytes else memoryview(memory.tobytes())


def milliseconds(name: str, seconds: float | None) -> int | None:
    if seconds is None:
        return None
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds < 1e12:
        raise ValueError(f"{name} must be a number of seconds, not {seconds!r}")
    return math.ceil(seconds * 1000)


def join(directory: str, name: str) -> str:
    return f"{directory.rstrip('/')}/{name}"


def is_within(path: str, top: str) -> bool:
    return path == top or path.startswith(join(top, ""))


def os_error(number: int, path: str) -> OSError:
    return OSError(number, os.strerror(number), path)
