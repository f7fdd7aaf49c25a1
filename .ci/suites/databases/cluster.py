"""Three masters and three chunkservers, with disks that can be resized."""

import shutil
from pathlib import Path

from ..harness import cluster
from ..harness.cluster import MIB, Daemons
from ..harness.process import run

DISK_BYTES = 2048 * MIB
MIN_FREE_BYTES = 64 * MIB

SHAPE = Daemons(
    master_count=3,
    racks=("one", "two", "three"),
    # Small chunks let a full cluster affect writers soon. Short retention times bound the garbage.
    master_tuning={
        "heartbeat_ms": 1000,
        "startup_grace_ms": 3000,
        "repair_delay_ms": 1000,
        "undelete_ms": 10_000,
        "chunk_bytes": 4 * MIB,
        "min_free_bytes": MIN_FREE_BYTES,
    },
    chunkserver_tuning={"reconnect_ms": 200, "reserve_bytes": 0, "quarantine_ms": 1000, "journal_bytes": 8 * MIB},
    disk_bytes=DISK_BYTES,
)


class Cluster(cluster.Cluster):
    def __init__(self, programs: Path, root: Path, logs: Path) -> None:
        super().__init__(programs, root, SHAPE, logs)

    def used_bytes(self) -> int:
        return max(shutil.disk_usage(disk).used for disk in self.disks)

    def shrink_disks(self) -> None:
        """Leaves less free space than writers need for a new chunk."""
        for disk in self.disks:
            run("mount", "-o", f"remount,size={shutil.disk_usage(disk).used + MIN_FREE_BYTES // 4}", disk)

    def restore_disks(self) -> None:
        for disk in self.disks:
            run("mount", "-o", f"remount,size={DISK_BYTES}", disk)
