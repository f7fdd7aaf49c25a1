"""The chunkserver's disk layer on each file system, and compression by btrfs."""

import os
import random
from pathlib import Path

from ..harness.cluster import MIB
from ..harness.process import require, run, until
from .encryption import new_key
from .images import BTRFS, EXT4, EXT4_ENCRYPT, XFS, ClusterOnDisk, Images, Test


def used_bytes(disk: Path) -> int:
    run("sync", "--file-system", disk)
    space = os.statvfs(disk)
    return (space.f_blocks - space.f_bfree) * space.f_frsize


def btrfs_compresses_replicas_as_it_does_a_copy(programs: Path, images: Images) -> None:
    disk = images.create("disk", BTRFS, "compress=zstd", 2048 * MIB)
    log = b"".join(b"request %d was served from the cache\n" % number for number in range(500_000))[: 17 * MIB]
    with ClusterOnDisk(programs, disk, {}) as cluster:
        for name, content in (("noise", random.Random(1).randbytes(17 * MIB)), ("log", log)):
            before = used_bytes(disk)
            (disk / name).write_bytes(content)
            of_copy = used_bytes(disk) - before
            (disk / name).unlink()
            cluster.put(f"/{name}", content)
            until("the replicas are sealed", lambda: cluster.status()["open_chunks"] == 0)
            of_replica = (used_bytes(disk) - before) // 3
            require(of_replica <= of_copy * 1.1 + MIB / 4, f"a replica of the {name} takes {of_replica} bytes, and a copy {of_copy}")
            require(cluster.get(f"/{name}") == content, f"the {name} differs")
        # A volume counts all that its file system holds, so the three that share this one need a larger saving.
        cluster.put("/zeros", b"\n" * (100 * MIB))
        until("`cairn df` shows the saving", lambda: cluster.call("df")["compression_saved_bytes"] > 100 * MIB)
        require("compression" in cluster.text("df"), "the table lacks the saving")


def unit_tests(program: Path) -> list[Test]:
    def on(mkfs: tuple[str, ...], name: str) -> Test:
        def test(programs: Path, images: Images) -> None:
            directory = images.create("disk", mkfs) / "tests"
            directory.mkdir()
            if mkfs == EXT4_ENCRYPT:
                run(programs / "cairn-master", "--encryption-key-file", new_key(images.root / "key"), "encrypt", directory)
            output = run(program, "disk::", "held::", "page_cache::", environment={"TMPDIR": str(directory)})
            require(" 0 passed" not in output, "no unit test has run")

        return f"unit tests on {name}", test

    return [on(EXT4, "ext4"), on(EXT4_ENCRYPT, "fscrypt"), on(XFS, "XFS"), on(BTRFS, "btrfs")]


TESTS: list[Test] = [(test.__name__, test) for test in (btrfs_compresses_replicas_as_it_does_a_copy,)]
