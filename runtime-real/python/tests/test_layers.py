"""fsspec's caches, compressors and text wrappers on top of Cairn's files."""

import zipfile

import fsspec
import pytest


@pytest.mark.parametrize("layer", ["filecache", "blockcache"])
def test_a_cache_returns_the_current_contents(fs, root, tmp_path, layer):
    options = {layer: {"cache_storage": str(tmp_path), "check_files": True}}
    for data in (b"one", b"two"):
        fs.pipe(f"{root}/f", data)
        for _ in range(2):
            with fsspec.open(f"{layer}::cairn://{root}/f", **options) as file:
                assert file.read() == data
        assert data in [file.read_bytes() for file in tmp_path.iterdir()]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_text_file_has_one_byte_order_mark(fs, root, encoding):
    for mode in "waa":
        with fsspec.open(f"cairn://{root}/f", mode, encoding=encoding) as file:
            file.write(mode)
    assert fs.cat(f"{root}/f") == "waa".encode(encoding)


@pytest.mark.parametrize("mode", ["wb", "ab", "w", "a"])
def test_a_writer_says_that_it_cannot_seek(fs, root, mode):
    with fs.open(f"{root}/own", mode) as own, fsspec.open(f"cairn://{root}/wrapped", mode) as wrapped:
        for file in (own, wrapped):
            assert (file.readable(), file.writable(), file.seekable()) == (False, True, False)


@pytest.mark.parametrize("compression", ["gzip", "bz2", "xz", "zip"])
def test_compressed_files_round_trip(fs, root, compression):
    fs.write_text(f"{root}/closed", "text", compression=compression)
    fs.open(f"{root}/collected", "w", compression=compression).write("text")
    assert [fs.read_text(path, compression=compression) for path in fs.find(root)] == ["text"] * 2


def test_an_archive_is_written_without_seeks(fs, root):
    with zipfile.ZipFile(fs.open(f"{root}/f", "wb"), "w") as archive:
        archive.writestr("member", "text")
    assert zipfile.ZipFile(fs.open(f"{root}/f")).read("member") == b"text"


def test_a_failed_open_leaves_the_old_file(fs, root):
    fs.pipe(f"{root}/f", b"old")
    with pytest.raises(LookupError):
        fs.open(f"{root}/f", "w", encoding="unknown")
    assert fs.cat(f"{root}/f") == b"old"
