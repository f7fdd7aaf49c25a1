"""What a file keeps when it is overwritten, and what its readers keep."""

import contextlib
import errno
import os
import struct
import tempfile

import pytest
from clusters import until

from cairnfs import CairnFileSystem

WRITES = {
    "small": lambda fs, path: fs.pipe(path, b"new"),
    "large": lambda fs, path: fs.pipe(path, bytes(2 << 20)),
    "batch": lambda fs, path: fs.pipe({path: b"new"}),
    "put": lambda fs, path: fs.put(__file__, path),
    "copy": lambda fs, path: fs.copy(f"{fs._parent(path)}/source", path),
    "truncate": lambda fs, path: fs.open(path, "w+b").close(),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_overwriting_needs_write_permission_and_keeps_the_attributes(dev, fs, root, write):
    path = f"{root}/f"
    fs.pipe({path: b"old", f"{root}/source": b"new"})
    fs.symlink("f", f"{root}/link")
    dev.cairn("--user", "root", "chown", "ann:staff", path)
    dev.cairn("--user", "ann", "setfacl", "-m", "u:bob:rw,g::-,o::-", path)
    before = dev.cairn("getfacl", path)
    fs.chmod(path, 0o6660)
    fs.chmod(root, 0o777)
    with pytest.raises(PermissionError):
        write(CairnFileSystem(user="eve"), path)
    assert fs.cat(path) == b"old"
    fs.chmod(root, 0o755)
    write(CairnFileSystem(user="bob"), f"{root}/link")
    assert fs.cat(path) != b"old" and dev.cairn("getfacl", path) == before
    assert [fs.info(path)[key] for key in ("owner", "group", "mode")] == ["ann", "staff", 0o660]


@pytest.mark.parametrize("mode", ["wb", "ab", "r+b"])
@pytest.mark.parametrize("user", ["ann", "eve"])
def test_open_checks_write_permission(fs, root, mode, user):
    fs.chmod(root, 0o777)
    CairnFileSystem(user="ann").pipe(f"{root}/f", b"old")
    fs.chmod(f"{root}/f", 0o444)
    with pytest.raises(PermissionError):
        CairnFileSystem(user=user).open(f"{root}/f", mode)


@pytest.mark.parametrize("mode", ["r+b", "w+b"])
def test_open_checks_read_permission(fs, root, mode):
    fs.pipe(f"{root}/f", b"old")
    fs.chmod(f"{root}/f", 0o622)
    with pytest.raises(PermissionError):
        CairnFileSystem(user="eve").open(f"{root}/f", mode)
    assert fs.cat(f"{root}/f") == b"old"


def test_the_attributes_at_the_time_of_closing_count(fs, root):
    with fs.open(f"{root}/f", "wb"):
        fs.touch(f"{root}/f")
        fs.chmod(f"{root}/f", 0o600)
    assert fs.info(f"{root}/f")["mode"] == 0o600


def test_a_download_writes_into_an_existing_file(fs, root, tmp_path):
    fs.pipe(f"{root}/f", b"data")
    with tempfile.NamedTemporaryFile(dir=tmp_path) as file:
        fs.get(f"{root}/f", file.name)
        assert file.read() == b"data"
        assert [path.stat().st_mode & 0o777 for path in tmp_path.iterdir()] == [0o600]


def test_a_reader_outlasts_the_trash(dev, fs, root):
    def exists(info):
        try:
            fs._client.reopen(info["name"], info["content_id"], info["size"]).close()
        except OSError:
            return False
        return True

    data = bytes(2 << 20)
    fs.pipe(f"{root}/f", data)
    info = fs.info(f"{root}/f")
    with fs.open(f"{root}/f") as file:
        fs.pipe(f"{root}/f", b"new")
        until(lambda: f'"hold":[{{"file":{info["content_id"]},' in dev.operation_log())
        dev.cairn("--user", "root", "trash", "empty", root)
        assert exists(info) and file.read() == data
    until(lambda: not exists(info))


@pytest.mark.parametrize("in_transaction", [False, True])
def test_put_does_not_give_the_mask_of_a_local_acl_to_the_owning_group(fs, root, tmp_path, in_transaction):
    source = tmp_path / "source"
    source.write_bytes(b"data")
    entries = [(1, 6), (2, 6), (4, 0), (0x10, 6), (0x20, 0)]  # only the owner and user 1234 have access
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", tag, bits, 1234) for tag, bits in entries)
    os.setxattr(source, "system.posix_acl_access", acl)
    with fs.transaction if in_transaction else contextlib.nullcontext():
        fs.put(str(source), f"{root}/copy")
    assert fs.info(f"{root}/copy")["mode"] == 0o600


def test_put_makes_a_private_copy_if_the_local_acl_cannot_be_read(fs, root, tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    source = tmp_path / "source"
    source.write_bytes(b"data")
    source.chmod(0o644)
    monkeypatch.setattr(os, "getxattr", fail)
    fs.put(str(source), f"{root}/copy")
    assert fs.info(f"{root}/copy")["mode"] == 0o600


def test_a_user_whom_an_acl_denies_cannot_read_a_copy(dev, fs, root):
    fs.pipe(f"{root}/source", b"data")
    dev.cairn("--user", "root", "setfacl", "-m", "u:eve:-", f"{root}/source")
    fs.copy(f"{root}/source", f"{root}/copy")
    assert fs.info(f"{root}/copy")["mode"] == 0o600
