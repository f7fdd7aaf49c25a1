"""The fsspec file system."""

import errno
import io
import os
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from glob import has_magic
from typing import TYPE_CHECKING, Any

from fsspec import AbstractFileSystem
from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.compression import compr
from fsspec.core import get_compression

from . import _native
from ._values import PathLike, absolute, milliseconds, view
from .files import CairnEditor, CairnReader, CairnWriter, CompressedWriter, TextWriter
from .logs import Log, Record, records
from .snapshots import Snapshots

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

Info = dict[str, Any]

# Only these say that a path does not exist. fsspec's own methods treat an unreachable cluster the same way.
_MISSING = (FileNotFoundError, NotADirectoryError)
# Options that libraries pass to every file system.
_IGNORED_OPTIONS = {"use_listings_cache", "listings_expiry_time", "max_paths", "auto_mkdir", "asynchronous"}


def _error(number: int, path: str) -> OSError:
    return OSError(number, os.strerror(number), path)


def _replaces(mode: str) -> bool:
    if mode not in ("overwrite", "create"):
        raise ValueError(f"mode must be 'overwrite' or 'create', not {mode!r}")
    return mode == "overwrite"


class CairnFileSystem(AbstractFileSystem):  # type: ignore[misc]
    """A Cairn cluster. It can be pickled, and used from several threads and after a fork.

    Args:
        masters: Addresses as `host:port`, in a list or separated by commas. Default: `CAIRN_MASTER`, then the client
            settings, then the cluster that `cairn join` has joined.
        identity: The identity file for a secure cluster. Default: `CAIRN_IDENTITY`, then the file of `cairn join`.
        user: The user to act as. Default: `CAIRN_USER`, then the identity's user, then the user of this process.
        timeout: Seconds without progress after which an operation raises `TimeoutError`. Default: 60.
        stale: Seconds by which names and attributes may be out of date, so that any master can serve them.
    """

    protocol = "cairn"
    root_marker = "/"

    def __init__(
        self,
        masters: str | Sequence[str] | None = None,
        identity: PathLike | None = None,
        user: str | None = None,
        timeout: float | None = None,
        stale: float | None = None,
        **options: Any,
    ) -> None:
        if unknown := sorted(options.keys() - _IGNORED_OPTIONS):
            raise TypeError(
                f"unknown option {unknown[0]!r}; the options are masters, identity, user, timeout and stale"
            )
        super().__init__()
        masters = masters or os.environ.get("CAIRN_MASTER", "")
        identity = identity or os.environ.get("CAIRN_IDENTITY")
        self._client = _native.Client(
            masters.split(",") if isinstance(masters, str) else list(masters),
            os.fspath(identity) if identity else None,
            user or os.environ.get("CAIRN_USER") or None,
            milliseconds("timeout", timeout),
            milliseconds("stale", stale),
        )
        self.snapshots = Snapshots(self._client)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        return [absolute(one) for one in path] if isinstance(path, list) else absolute(path)

    def unstrip_protocol(self, name: str) -> str:
        return "cairn://" + absolute(name)

    def info(self, path: PathLike, **kwargs: Any) -> Info:
        return self._client.info(absolute(path), True)

    def _type(self, path: PathLike, follow: bool = True) -> str | None:
        try:
            return str(self._client.info(absolute(path), follow)["type"])
        except _MISSING:
            return None

    def exists(self, path: PathLike, **kwargs: Any) -> bool:
        return self._type(path) is not None

    def lexists(self, path: PathLike, **kwargs: Any) -> bool:
        return self._type(path, follow=False) is not None

    def isfile(self, path: PathLike) -> bool:
        return self._type(path) == "file"

    def isdir(self, path: PathLike) -> bool:
        return self._type(path) == "directory"

    def modified(self, path: PathLike) -> datetime:
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

    def ukey(self, path: PathLike) -> str:
        info = self.info(path)
        return f"{info['content_id']}-{info['size']}"

    def _list(self, path: str, depth: int | None) -> list[Info]:
        entries = self._client.walk(path, depth)
        for index, entry in enumerate(entries):
            # Libraries skip entries that are not files. Links to directories stay links, so that walks end.
            if entry["type"] == "link" and self._is_link_to_file(entry["name"]):
                entries[index] = {**self.info(entry["name"]), "islink": True, "destination": entry["destination"]}
        return entries

    def _is_link_to_file(self, path: str) -> bool:
        try:
            return self.isfile(path)
        except OSError as error:
            if error.errno in (errno.EINVAL, errno.EACCES):
                return False
            raise

    def ls(self, path: PathLike, detail: bool = True, **kwargs: Any) -> list[Any]:
        entries = self._list(absolute(path), 1)
        return entries if detail else [entry["name"] for entry in entries]

    def find(
        self, path: PathLike, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **kwargs: Any
    ) -> dict[str, Info] | list[str]:
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        try:
            entries = self._list(absolute(path), maxdepth) + ([self.info(path)] if withdirs else [])
        except _MISSING:
            entries = []
        entries.sort(key=lambda entry: entry["name"])
        found = {entry["name"]: entry for entry in entries if withdirs or entry["type"] != "directory"}
        return found if detail else list(found)

    def walk(
        self,
        path: PathLike,
        maxdepth: int | None = None,
        topdown: bool = True,
        on_error: str | Callable[[OSError], object] = "omit",
        detail: bool = False,
        **kwargs: Any,
    ) -> Iterator[tuple[str, Any, Any]]:
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        path = absolute(path)
        try:
            entries = self.ls(path)
        except (*_MISSING, PermissionError) as error:
            if on_error == "raise":
                raise
            if callable(on_error):
                on_error(error)
            return
        by_name = {entry["name"][len(path) :].lstrip("/"): entry for entry in entries}
        shape = dict if detail else list
        directories = shape({name: entry for name, entry in by_name.items() if entry["type"] == "directory"})
        files = shape({name: entry for name, entry in by_name.items() if entry["type"] != "directory"})
        if topdown:
            yield path, directories, files
        for name in directories if maxdepth != 1 else ():
            yield from self.walk(f"{path}/{name}", maxdepth and maxdepth - 1, topdown, on_error, detail)
        if not topdown:
            yield path, directories, files

    def mkdir(self, path: PathLike, create_parents: bool = True, **kwargs: Any) -> None:
        self._client.mkdir(absolute(path), create_parents)

    def makedirs(self, path: PathLike, exist_ok: bool = False) -> None:
        if exist_ok and self.isdir(path):
            return
        try:
            self.mkdir(path)
        except FileExistsError:
            if not (exist_ok and self.isdir(path)):
                raise

    def rmdir(self, path: PathLike) -> None:
        path = absolute(path)
        if self._client.info(path, False)["type"] != "directory":
            raise _error(errno.ENOTDIR, path)
        self.rm_file(path)

    def rm_file(self, path: PathLike) -> None:
        self._client.delete([absolute(path)], False)

    def rm(self, path: PathLike | list[PathLike], recursive: bool = False, maxdepth: int | None = None) -> None:
        """Moves files to the trash. A whole tree goes there in one atomic step."""
        if maxdepth is not None:
            super().rm(path, recursive, maxdepth)
            return
        paths = self.expand_path(path) if path != [] else []
        self._client.delete(self._outermost(paths) if recursive else paths, recursive)

    @staticmethod
    def _outermost(paths: list[str]) -> list[str]:
        """Returns the paths that are not below another one."""
        kept: list[str] = []
        for path in sorted(paths, key=lambda path: path.split("/")):
            if not (kept and path.startswith(kept[-1] + "/")):
                kept.append(path)
        return kept

    def cp_file(self, path1: PathLike, path2: PathLike, **kwargs: Any) -> None:
        self._client.copy(absolute(path1), absolute(path2))

    def mv(
        self,
        path1: PathLike | list[PathLike],
        path2: PathLike | list[PathLike],
        recursive: bool = False,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        """Renames each source atomically: into `path2` if that is a directory or ends with a slash."""
        if maxdepth is not None:
            raise ValueError("mv renames whole trees, and does not support maxdepth")
        if isinstance(path2, list):
            if not isinstance(path1, list):
                raise TypeError("a list of destinations needs a list of sources")
            for source, target in list(zip(path1, path2, strict=True)):
                self._client.rename(absolute(source), absolute(target))
            return
        if isinstance(path1, list):
            sources, is_single = [absolute(source) for source in path1], False
        elif has_magic(os.fspath(path1)) and not self.lexists(path1):
            sources, is_single = self._outermost(self.expand_path(path1)), False
        elif absolute(path1) == absolute(path2):
            return
        elif os.fspath(path1).endswith("/") and self.isdir(path1) and self.isdir(path2):
            # In fsspec, a slash after a directory means its contents.
            self.mv(self.ls(path1, detail=False), path2)
            self.rmdir(path1)
            return
        else:
            sources, is_single = [absolute(path1)], True
        has_slash = os.fspath(path2).endswith("/") and not (is_single and self.isdir(sources[0]))
        is_into = not is_single or has_slash or self.isdir(path2)
        for source in sources:
            name = source.rpartition("/")[2] if is_into else ""
            self._client.rename(source, absolute(f"{absolute(path2)}/{name}"))

    def cat_ranges(
        self,
        paths: list[PathLike],
        starts: int | Sequence[int | None] | None,
        ends: int | Sequence[int | None] | None,
        max_gap: int | None = None,
        on_error: str = "return",
        **kwargs: Any,
    ) -> list[bytes | OSError]:
        if not isinstance(paths, list):
            raise TypeError("paths must be a list")
        bounds = [bound if isinstance(bound, Sequence) else [bound] * len(paths) for bound in (starts, ends)]
        results = self._client.read_ranges(list(zip(map(absolute, paths), bounds[0], bounds[1], strict=True)))
        for result in results:
            if isinstance(result, OSError) and on_error != "return":
                raise result
        return results

    def cat_file(self, path: PathLike, start: int | None = None, end: int | None = None, **kwargs: Any) -> bytes:
        if not start and end is None:
            return self._client.open(absolute(path)).read(-1)
        [result] = self.cat_ranges([path], start, end)
        if isinstance(result, OSError):
            raise result
        return result

    def cat(self, path: Any, recursive: bool = False, on_error: str = "raise", **kwargs: Any) -> Any:
        paths = self.expand_path(path, recursive=recursive) if path != [] else []
        if not isinstance(path, list) and paths == [absolute(path)]:
            return self.cat_file(path, **kwargs)
        results = dict(zip(paths, self.cat_ranges(paths, kwargs.get("start"), kwargs.get("end")), strict=True))
        for name, result in list(results.items()):
            if not isinstance(result, OSError) or on_error == "return":
                continue
            is_omitted = on_error == "omit" and isinstance(result, (*_MISSING, IsADirectoryError, PermissionError))
            if not (is_omitted or (recursive and isinstance(result, IsADirectoryError))):
                raise result
            del results[name]
        return results

    def pipe_file(self, path: PathLike, value: "ReadableBuffer", mode: str = "overwrite", **kwargs: Any) -> None:
        with self.open(path, "wb" if _replaces(mode) else "xb") as file:
            file.write(value)

    def pipe(self, path: Any, value: Any = None, mode: str = "overwrite", **kwargs: Any) -> None:
        if not isinstance(path, dict):
            self.pipe_file(path, value, mode)
        elif self._intrans:
            super().pipe(path, mode=mode)
        else:
            self._client.write_files([(absolute(name), view(data)) for name, data in path.items()], _replaces(mode))

    # fsspec's `get` and `put` pair the sources with their destinations, and call `get_file` or `put_file` for each
    # pair. Those only collect the pairs in `_batch`, so that all files can then be transferred concurrently. A
    # callback needs to see each file, so it turns this off.

    def get(
        self,
        rpath: Any,
        lpath: Any,
        recursive: bool = False,
        callback: Any = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        batch: list[tuple[str, str]] = []
        super().get(rpath, lpath, recursive, callback, maxdepth, _batch=batch if callback is DEFAULT_CALLBACK else None)
        self._client.download(batch)

    def get_file(self, rpath: PathLike, lpath: Any = None, _batch: Any = None, **kwargs: Any) -> None:
        if not isinstance(lpath, str | os.PathLike) or kwargs.get("outfile") is not None:
            super().get_file(rpath, lpath, **kwargs)
        elif _batch is not None:
            _batch.append((absolute(rpath), os.path.abspath(lpath)))
        else:
            self._client.download([(absolute(rpath), os.path.abspath(lpath))])
            self._report(kwargs.get("callback"), lpath)

    def put(
        self,
        lpath: Any,
        rpath: Any,
        recursive: bool = False,
        callback: Any = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        mode: str = "overwrite",
        **kwargs: Any,
    ) -> None:
        batch: list[tuple[str, str]] = []
        collected = batch if callback is DEFAULT_CALLBACK else None
        super().put(lpath, rpath, recursive, callback, maxdepth, mode=mode, _batch=collected)
        self._client.upload(batch, _replaces(mode))

    def put_file(
        self,
        lpath: PathLike,
        rpath: PathLike,
        callback: Any = DEFAULT_CALLBACK,
        mode: str = "overwrite",
        _batch: Any = None,
        **kwargs: Any,
    ) -> None:
        if self._intrans:
            super().put_file(lpath, rpath, callback, mode, _permissions=os.stat(lpath).st_mode)
        elif _batch is not None:
            _batch.append((absolute(rpath), os.fspath(lpath)))
        else:
            self._client.upload([(absolute(rpath), os.fspath(lpath))], _replaces(mode))
            self._report(callback, lpath)

    @staticmethod
    def _report(callback: Any, local: PathLike) -> None:
        if callback is not None and os.path.isfile(local):
            callback.set_size(size := os.path.getsize(local))
            callback.relative_update(size)

    def open(
        self,
        path: PathLike,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: Any = None,
        compression: str | None = None,
        **kwargs: Any,
    ) -> Any:
        """Opens a file. The client does its own read-ahead, so `block_size` and `cache_type` have no effect."""
        kind = mode.replace("t", "").replace("b", "")
        if kind not in ("w", "x", "a"):
            return super().open(path, mode, compression=compression, **kwargs)
        text = {key: kwargs.pop(key) for key in ("encoding", "errors", "newline") if key in kwargs}
        compression = get_compression(absolute(path), compression)
        file = writer = super().open(path, kind + "b", **kwargs)
        if compression is not None:
            file = CompressedWriter(compr[compression](writer, mode=kind), writer)
        return file if "b" in mode else TextWriter(file, writer, **text)

    def _open(
        self, path: str, mode: str = "rb", autocommit: bool = True, _permissions: int = 0o666, **kwargs: Any
    ) -> io.BufferedIOBase:
        path, kind = absolute(path), mode.replace("b", "")
        if kind == "r":
            return CairnReader(self, path, self._client.open(path))
        if kind in ("w", "x"):
            native = self._client.create(path, kind == "w", _permissions)
            return CairnWriter(self, path, kind + "b", native, 0, autocommit)
        if kind not in ("a", "r+", "w+", "x+"):
            raise ValueError(f"unsupported mode {mode!r}; use rb, wb, xb, ab, r+b, w+b or x+b")
        if not autocommit:
            raise ValueError(f"mode {mode!r} changes the file at once, so it cannot be part of a transaction")
        if kind == "a":
            native, length = self._client.append(path)
            return CairnWriter(self, path, "ab", native, length, True)
        if kind != "r+":
            self._client.create(path, kind == "w+", _permissions).close()
        return CairnEditor(self, path, "r+b", self._client.edit(path))

    def log(self, path: PathLike, exclusive: bool = False) -> Log:
        """Opens or creates an append log. With `exclusive`, all other writers get `Fenced` until it is closed."""
        return Log(self._client.log(absolute(path), exclusive))

    def follow(
        self, path: PathLike, offset: int = 0, delimiter: bytes = b"\n", timeout: float | None = None
    ) -> Iterator[Record]:
        """Yields the records from `offset` on, and waits for more: for ever, or for `timeout` seconds at a time."""
        if not delimiter:
            raise ValueError("the delimiter must not be empty")
        timeout_ms = milliseconds("timeout", timeout)
        return records(self._client.follow(absolute(path), offset), offset, delimiter, timeout_ms)
