"""Copies a tree from HDFS with DistCp, updates the copy, and compares both. `java/distcp` has the checks."""

from ..harness.cluster import Cluster, Dev
from ..harness.process import require
from .context import Context
from .jvm import Jvm, hadoop_jars


def run(context: Context) -> None:
    assert context.hdfs and context.trino
    # Only the Phoenix plugin has DistCp. It also has an older Hadoop, which the jars before it hide.
    distcp = sorted(context.trino.glob("plugin/phoenix5/trino-phoenix5-patched-*.jar"))
    require(distcp, f"{context.trino} has no Phoenix plugin, which provides DistCp")
    with Cluster(context.programs, context.root, Dev(("--dir", str(context.root / "data")))) as cluster:
        environment = cluster.environment | {"CAIRN_MASTER": cluster.master}
        jvm = Jvm(context, "distcp", environment, context.hdfs.configuration, *hadoop_jars(), *distcp)
        jvm.run("Migration", context.hdfs.url, context.root, str(context.seed))
