import json

import pytest


def test_blocks_cover_a_file_and_name_its_chunkservers(dev, fs, root, tmp_path):
    mib = 1 << 20
    (tmp_path / "f").write_bytes(b"x" * (2 * mib + 5))
    dev.cairn("put", "--chunk-size", "1MiB", tmp_path / "f", f"{root}/f")
    servers = {(server["address"], server["rack"]) for server in json.loads(dev.cairn("--json", "stats"))["servers"]}
    blocks = fs.locations(f"{root}/f")
    assert [(block.offset, block.length) for block in blocks] == [(0, mib), (mib, mib), (2 * mib, 5)]
    for block in blocks:
        assert {(replica.address, replica.rack) for replica in block.replicas} <= servers
        assert ({replica.host for replica in block.replicas}, block.is_corrupt) == ({"127.0.0.1"}, False)
    fs.symlink(root, f"{root}/link")
    assert [block.offset for block in fs.locations(f"{root}/link/f", mib + 1, 2 * mib)] == [mib]
    assert fs.locations(f"{root}/f", 3 * mib) == []


def test_only_a_file_has_locations(fs, root):
    with pytest.raises(IsADirectoryError):
        fs.locations(root)
    with pytest.raises(FileNotFoundError):
        fs.locations(f"{root}/missing")
    with pytest.raises(ValueError, match="negative"):
        fs.locations(root, -1)
