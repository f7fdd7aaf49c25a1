"""File systems in image files, and a cluster whose directories are on one of them."""

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Self

from ..harness.cluster import MIB, Cluster, Daemons
from ..harness.process import detach, run

EXT4 = ("mkfs.ext4", "-q")
EXT4_ENCRYPT = (*EXT4, "-O", "encrypt")
XFS = ("mkfs.xfs", "-q")
BTRFS = ("mkfs.btrfs", "-q")

MASTER_TUNING = {"heartbeat_ms": 300, "block_report_ms": 1000, "startup_grace_ms": 1500, "min_free_bytes": MIB}
CHUNKSERVER_TUNING = {"reserve_bytes": MIB, "reconnect_ms": 100}


class Images:
    """Creates file systems below `root`. `with` unmounts them."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.mounted: list[Path] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for disk in self.mounted:
            detach(disk)

    def create(self, name: str, mkfs: tuple[str, ...], options: str = "defaults", size: int = 600 * MIB) -> Path:
        disk = self.root / name
        disk.mkdir()
        image = disk.with_suffix(".img")
        image.touch()
        os.truncate(image, size)
        run(*mkfs, image)
        run("mount", "-o", f"loop,{options}", image, disk)
        self.mounted.append(disk)
        return disk

    def remount(self, disk: Path) -> bytes:
        """Makes the kernel forget a disk's keys, as a reboot does. Returns what a thief would find on it."""
        run("umount", disk)
        image = disk.with_suffix(".img")
        raw = image.read_bytes()
        run("mount", "-o", "loop", image, disk)
        return raw


Test = tuple[str, Callable[[Path, Images], None]]


class ClusterOnDisk(Cluster):
    """Has its data directories on `disk`. All daemons get `settings`, and the masters `master_settings` too."""

    def __init__(
        self, programs: Path, disk: Path, settings: dict[str, object], master_settings: dict[str, object] | None = None
    ) -> None:
        root = disk.with_suffix(".home")
        root.mkdir()
        shape = Daemons(master_tuning=MASTER_TUNING, chunkserver_tuning=CHUNKSERVER_TUNING, is_secure=master_settings is not None)
        super().__init__(programs, root, shape)
        self.disk = disk
        self.settings = settings
        self.master_settings = master_settings or {}

    def configure(self, program: str, name: str, **settings: object) -> None:
        data = self.disk / name
        data.mkdir(exist_ok=True)
        own = self.master_settings | {"data": str(data)} if program == "cairn-master" else {"data": [str(data)]}
        super().configure(program, name, **(settings | self.settings | own))

    def reconfigure(self, name: str, **settings: object) -> None:
        config = self.root / f"{name}.yaml"
        config.write_text(json.dumps(json.loads(config.read_text()) | settings))

    def text(self, *arguments: str | Path) -> str:
        return run(*self.client, "--timeout", "120", *arguments, environment=self.environment)

    def put(self, path: str, content: bytes) -> None:
        local = self.root / "upload"
        local.write_bytes(content)
        self.text("put", local, path)

    def get(self, path: str) -> bytes:
        local = self.root / "download"
        local.unlink(missing_ok=True)
        self.text("get", path, local)
        return local.read_bytes()

    def log(self, name: str) -> str:
        return (self.logs / f"{name}.log").read_text(errors="replace")
