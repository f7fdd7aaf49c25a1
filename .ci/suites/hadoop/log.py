"""Stops and kills writers of write-ahead logs, and recovers their leases. `java/log` has the checks."""

from ..harness.cluster import Cluster, Dev
from .context import Context
from .jvm import Jvm

RECOVERIES = 200


def run(context: Context) -> None:
    with Cluster(context.programs, context.root, Dev(("--dir", str(context.root / "data")))) as cluster:
        jvm = Jvm(context, "log", cluster.environment)
        jvm.run("Recovery", cluster.master, str(context.seed), str(context.count or RECOVERIES))
