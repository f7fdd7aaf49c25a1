"""Checks what has no counterpart in HDFS: outages, interruption, unsupported operations, URLs and security."""

from ..harness.cluster import Cluster, Dev
from .context import Context
from .jvm import Jvm


def run(context: Context) -> None:
    with Cluster(context.programs, context.root, Dev(("--dir", str(context.root / "data")))) as cluster:
        Jvm(context, "behavior", cluster.environment).run("Surface", cluster.master)
