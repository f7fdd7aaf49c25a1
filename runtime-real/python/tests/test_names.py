import contextlib
import errno
import os
import pickle

import fsspec
import pytest
from clusters import Dev

from cairnfs import CairnFileSystem, Change


def test_a_url_without_a_port_is_only_a_path(fs, root):
    fs.pipe(f"{root}/f", b"x")
    for url in (f"cairn:/{root}/f", f"cairn://{root}/f", f"cairn:{root}/f", f"cairn://{root}/d/.././f"):
        assert fs.cat(url) == b"x"
    with fsspec.open(f"cairn:/{root}/f") as file:
        assert file.read() == b"x"
    with pytest.raises(ValueError, match="CAIRN_MASTER"):
        fs.exists("cairn://host:7400/f")


def test_a_url_with_a_port_names_a_master(dev, fs, root, monkeypatch):
    url = f"cairn://{dev.master}{root}/f"
    fs.pipe(url, b"x")
    monkeypatch.setenv("CAIRN_MASTER", "other.invalid:7400")
    for options in ({}, {"masters": [dev.master, dev.master]}):
        with fsspec.open(url, **options) as file:
            assert file.read() == b"x"
    named, path = fsspec.url_to_fs(url)
    assert (path, named.unstrip_protocol(path)) == (f"{root}/f", url)
    assert pickle.loads(pickle.dumps(named)).cat(url) == b"x"
    assert named.snapshots.create(root, "s") == f"cairn://{dev.master}{root}/.snapshot/s"


def test_a_url_of_another_master_is_rejected(dev, fs, root):
    url = f"cairn://other.invalid:7400{root}"
    for call in (fs.rm, fs.ls, fs.open, fs._strip_protocol, fs.snapshots.list, lambda url: fs.mv(root, url)):
        with pytest.raises(ValueError, match="other.invalid:7400"):
            call(url)
    with pytest.raises(ValueError, match="other.invalid:7400"):
        fsspec.url_to_fs(url, masters=dev.master)


@pytest.mark.parametrize("options", [{"timeout": "1"}, {"stale": -1}, {"masters": "no port"}, {"identity": "/missing"}])
def test_invalid_options_are_rejected(dev, options):
    with pytest.raises(ValueError):
        CairnFileSystem(**options)
    with pytest.raises(TypeError, match="host"):
        CairnFileSystem(host="m1")


def test_errors_are_those_of_local_files(dev, fs, root):
    fs.pipe(f"{root}/d/f", b"x")
    dev.cairn("quota", "set", f"{root}/d", "--bytes", "10")
    snapshot = fs.snapshots.create(root, "s")
    for number, call, path in [
        (errno.ENOENT, fs.open, f"{root}/missing"),
        (errno.EISDIR, fs.open, f"{root}/d"),
        (errno.ENOTDIR, fs.info, f"{root}/d/f/g"),
        (errno.ENOTDIR, fs.rmdir, f"{root}/d/f"),
        (errno.ENOTEMPTY, fs.rmdir, f"{root}/d"),
        (errno.EEXIST, fs.mkdir, f"{root}/d"),
        (errno.EEXIST, lambda path: fs.makedirs(path, exist_ok=True), f"{root}/d/f"),
        (errno.EACCES, CairnFileSystem(user="ann").rm, f"{root}/d/f"),
        (errno.ENAMETOOLONG, fs.mkdir, f"{root}/{'n' * 256}"),
        (errno.EDQUOT, lambda path: fs.pipe(path, bytes(20)), f"{root}/d/g"),
        (errno.EROFS, fs.rm, f"{snapshot.removeprefix('cairn://')}/d/f"),
    ]:
        with pytest.raises(OSError) as raised:
            call(path)
        error = pickle.loads(pickle.dumps(raised.value))
        assert (error.errno, error.filename, type(error)) == (number, path, type(OSError(number, "")))


@pytest.mark.parametrize("mode", ["w+b", "ab"])
def test_closing_a_failed_file_repeats_its_errno(dev, fs, root, mode):
    fs.pipe(f"{root}/f", b"x")
    dev.cairn("quota", "set", root, "--bytes", "1")
    with pytest.raises(OSError) as raised, fs.open(f"{root}/f", mode) as file:
        file.write(b"xx")
        file.flush()
    assert raised.value.errno == errno.EDQUOT


@pytest.mark.parametrize("in_transaction", [False, True])
def test_put_keeps_a_private_file_private(fs, root, tmp_path, in_transaction):
    (tmp_path / "key").touch(0o600)
    with fs.transaction if in_transaction else contextlib.nullcontext():
        fs.put(str(tmp_path / "key"), f"{root}/key")
    assert fs.info(f"{root}/key")["mode"] == 0o600


def test_any_name_round_trips(fs, root, tmp_path):
    names = sorted(["a[1]", "a1", "line\nbreak", os.fsdecode(b"caf\xe9"), "100%41"])
    fs.pipe({f"{root}/d/{name}": os.fsencode(name) for name in names})
    assert fs.find(root) == [f"{root}/d/{name}" for name in names]
    fs.get(f"{root}/d", str(tmp_path), recursive=True)
    assert {file.name: file.read_bytes() for file in (tmp_path / "d").iterdir()} == {n: os.fsencode(n) for n in names}
    fs.mv(f"{root}/d/a[1]", f"{root}/moved")
    assert fs.cat(f"{root}/moved") == b"a[1]"


def test_mv_renames_and_never_loses_a_file(fs, root):
    fs.pipe({f"{root}/d/a": b"a", f"{root}/d/sub/b": b"b"})
    key = fs.ukey(f"{root}/d/sub/b")
    fs.mv(f"{root}/d/*", f"{root}/d/")
    fs.mv(f"{root}/d", f"{root}/new/e", recursive=True)
    fs.mv(f"{root}/new/e/a", f"{root}/new")
    assert fs.find(root) == [f"{root}/new/a", f"{root}/new/e/sub/b"]
    assert fs.ukey(f"{root}/new/e/sub/b") == key
    assert list(fs.walk(f"{root}/new", maxdepth=2)) == [(f"{root}/new", ["e"], ["a"]), (f"{root}/new/e", ["sub"], [])]
    fs.rm([f"{root}/new", f"{root}/new/e"], recursive=True)
    assert fs.ls(root) == []


def test_symbolic_links_are_followed(dev, fs, root, tmp_path):
    (tmp_path / "latest").symlink_to("run-1")
    (tmp_path / "best").symlink_to("run-1/model")
    root += "/links"
    dev.cairn("put", "-r", tmp_path, root)
    fs.pipe(f"{root}/run-1/model", b"weights")
    fs.pipe(f"{root}/latest/notes", b"good")
    assert fs.cat(f"{root}/latest/model") == fs.cat(f"{root}/best") == b"weights"
    assert fs.ls(f"{root}/latest", detail=False) == [f"{root}/latest/model", f"{root}/latest/notes"]
    assert [entry["type"] for entry in fs.ls(root)] == ["file", "directory", "directory"]
    fs.rm(f"{root}/latest", recursive=True)
    assert fs.cat(f"{root}/run-1/notes") == b"good"


@pytest.mark.parametrize("name", ["pinned", "not-utf8-\udcfa"])
def test_a_snapshot_pins_a_directory(fs, root, name):
    fs.pipe(f"{root}/f", b"old")
    url = fs.snapshots.create(root, name)
    assert [snapshot.url for snapshot in fs.snapshots.list(root)] == [url]
    fs.pipe({f"{root}/f": b"new", f"{root}/g": b""})
    assert fs.cat(f"{url}/f") == b"old"
    assert sorted(fs.snapshots.diff(root, name)) == [Change("changed", "f", None), Change("created", "g", None)]
    before = fs.snapshots.restore(root, name)
    assert (fs.cat(f"{root}/f"), fs.cat(f"{before}/f")) == (b"old", b"new")
    fs.snapshots.delete(root, name)
    assert [snapshot.url for snapshot in fs.snapshots.list(root)] == [before]


def test_a_secure_cluster_needs_the_identity_of_the_cli(dev, tmp_path):
    with contextlib.closing(Dev(tmp_path, "--secure")) as secure:
        identity = secure.greeting["identity"]
        fs = CairnFileSystem(masters=secure.master, identity=identity)
        fs.pipe("/f", b"secret")
        assert secure.cairn("--identity", identity, "cat", "/f") == b"secret"
        assert b"PRIVATE" not in pickle.dumps(fs) and pickle.loads(pickle.dumps(fs)).cat("/f") == b"secret"
        with pytest.raises((PermissionError, TimeoutError)):
            CairnFileSystem(masters=secure.master, timeout=3).exists("/f")
