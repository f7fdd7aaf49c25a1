"""The file objects that `CairnFileSystem.open` returns."""

import contextlib
import io
import warnings
from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar

from . import _native
from ._values import view

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

    from .filesystem import CairnFileSystem


def _size(size: int | None) -> int:
    return -1 if size is None else size


class _File(io.BufferedIOBase):
    def __init__(self, fs: "CairnFileSystem", path: str, mode: str) -> None:
        self.fs = fs
        self.path = path
        self.mode = mode

    @property
    def full_name(self) -> str:
        return self.fs.unstrip_protocol(self.path)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.full_name!r} mode={self.mode!r}>"


class CairnReader(_File):
    """Reads the contents that the file had when it was opened. It can be pickled, and used after a fork."""

    def __init__(self, fs: "CairnFileSystem", path: str, native: _native.Reader) -> None:
        super().__init__(fs, path, "rb")
        self.size = native.size
        self._native = native

    @classmethod
    def _reopen(cls, fs: "CairnFileSystem", path: str, content_id: int, size: int, position: int) -> "CairnReader":
        reader = cls(fs, path, fs._client.reopen(path, content_id, size))
        reader.seek(position)
        return reader

    def __reduce__(self) -> tuple[Callable[..., "CairnReader"], tuple[Any, ...]]:
        return self._reopen, (self.fs, self.path, self._native.content_id, self._native.exact_size(), self.tell())

    @property
    def _file(self) -> _native.Reader:
        old = self._native
        if old.is_inherited and not self.closed:
            new = self.fs._client.reopen(self.path, old.content_id, old.exact_size())
            new.seek(old.tell(), io.SEEK_SET)
            # Another thread may have been faster.
            if self._native is old:
                self._native = new
        return self._native

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        if self.closed:
            raise ValueError("I/O operation on closed file")
        return self._native.tell()

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        return self._file.seek(offset, whence)

    def read(self, size: int | None = -1, /) -> bytes:
        return self._file.read(_size(size))

    def read1(self, size: int = -1, /) -> bytes:
        return self.read(io.DEFAULT_BUFFER_SIZE if size < 0 else size)

    def readinto(self, buffer: "WriteableBuffer", /) -> int:
        memory = memoryview(buffer)
        return self._file.readinto(memory.cast("B")) if memory.nbytes else 0

    def readline(self, size: int | None = -1, /) -> bytes:
        return self._file.readline(_size(size))

    def read_buffer(self, size: int | None = -1, /) -> memoryview:
        """Like `read`, but usually without a copy. pyarrow prefers this method."""
        return memoryview(self._file.read_buffer(_size(size)))

    def read_at(self, offset: int, size: int, /) -> bytes:
        """Reads at `offset` without moving the position. Threads can do so concurrently."""
        return self._file.read_at(offset, size)

    def close(self) -> None:
        self._native.close()
        super().close()


Native = TypeVar("Native", _native.Writer, _native.Editor)


class _WritableFile(_File, Generic[Native]):
    _native: Native
    _is_closed = False

    @property
    def closed(self) -> bool:
        return self._is_closed

    def writable(self) -> bool:
        return True

    def flush(self) -> None:
        self._check_open()
        self._native.flush()

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._native.close()

    def discard(self) -> None:
        """Closes the file without waiting. A new file does not appear."""
        self._is_closed = True
        self._native.discard()

    def _check_open(self) -> None:
        if self._is_closed:
            raise ValueError("I/O operation on closed file")

    def __reduce__(self) -> NoReturn:
        raise TypeError("a file that is open for writing cannot be pickled")

    def _dealloc_warn(self, source: object) -> None:
        # `io.TextIOWrapper` calls this when it is garbage-collected, before it closes the file.
        if self._is_closed:
            return
        self.discard()
        if not self._native.is_inherited:
            lost = "was discarded" if self.mode in ("wb", "xb") else "may lack its last writes"
            warnings.warn(f"{self!r} was not closed, and {lost}", ResourceWarning, stacklevel=2, source=source)

    def __del__(self) -> None:
        self._dealloc_warn(self)


class CairnWriter(_WritableFile[_native.Writer]):
    """Writes a new file, which appears when it is closed, or appends to a file."""

    def __init__(
        self, fs: "CairnFileSystem", path: str, mode: str, native: _native.Writer, position: int, autocommit: bool
    ) -> None:
        super().__init__(fs, path, mode)
        self._native = native
        self._position = position
        self.autocommit = autocommit

    def tell(self) -> int:
        return self._position

    def write(self, data: "ReadableBuffer", /) -> int:
        self._check_open()
        memory = view(data)
        self._native.write(memory)
        self._position += memory.nbytes
        return memory.nbytes

    def close(self) -> None:
        if self.autocommit:
            super().close()
        self._is_closed = True

    def commit(self) -> None:
        """Publishes a file that was opened in a transaction."""
        self._is_closed = True
        self._native.close()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._discard_after(kind)
        self.close()

    def _discard_after(self, exception: type[BaseException] | None) -> None:
        if exception is not None and self.mode != "ab":
            self.discard()


class CairnEditor(_WritableFile[_native.Editor]):
    """Reads and writes a file in place. Writes are durable after `flush` or `close`."""

    def __init__(self, fs: "CairnFileSystem", path: str, mode: str, native: _native.Editor) -> None:
        super().__init__(fs, path, mode)
        self._native = native

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        return self._native.seek(offset, whence)

    def read(self, size: int | None = -1, /) -> bytes:
        return self._native.read(_size(size))

    def read1(self, size: int = -1, /) -> bytes:
        return self.read(io.DEFAULT_BUFFER_SIZE if size < 0 else size)

    def write(self, data: "ReadableBuffer", /) -> int:
        memory = view(data)
        self._native.write(memory)
        return memory.nbytes

    def truncate(self, size: int | None = None, /) -> int:
        size = self.tell() if size is None else size
        self._native.truncate(size)
        return size


class CompressedWriter(io.BufferedIOBase):
    """Closes a file together with its compressor, which `gzip` and others would leave open and so unpublished."""

    def __init__(self, compressor: Any, writer: CairnWriter) -> None:
        self._compressor = compressor
        self._writer = writer

    @property
    def closed(self) -> bool:
        return self._writer.closed

    def writable(self) -> bool:
        return True

    def write(self, data: "ReadableBuffer", /) -> int:
        self._compressor.write(data)
        return view(data).nbytes

    def flush(self) -> None:
        self._compressor.flush()

    def close(self) -> None:
        if self.closed:
            # The file was discarded, so the compressor cannot write its trailer.
            with contextlib.suppress(ValueError):
                self._compressor.close()
            return
        with self._writer:
            self._compressor.close()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._writer._discard_after(kind)
        self.close()

    def _dealloc_warn(self, source: object) -> None:
        self._writer._dealloc_warn(source)
        self.close()

    def __del__(self) -> None:
        self._dealloc_warn(self)


class TextWriter(io.TextIOWrapper):
    """A text file that, like a binary one, does not appear if its `with` block raises an exception."""

    def __init__(self, buffer: Any, writer: CairnWriter, **options: Any) -> None:
        super().__init__(buffer, **options)
        self._writer = writer

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._writer._discard_after(kind)
        self.close()
