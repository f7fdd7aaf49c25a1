"""Applies the same random operations to HDFS and to Cairn. `java/comparison` has the operations and the rules."""

from ..harness.cluster import Cluster, Dev
from .context import Context
from .jvm import Jvm

OPERATIONS = 10_000


def run(context: Context) -> None:
    assert context.hdfs
    rounds = [f"round-{number}" for number in context.rounds]
    with Cluster(context.programs, context.root, Dev(("--dir", str(context.root / "data")))) as cluster:
        jvm = Jvm(context, "comparison", cluster.environment, context.hdfs.configuration)
        jvm.run("Comparison", context.hdfs.url, cluster.master, str(context.seed), str(context.count or OPERATIONS), *rounds)
