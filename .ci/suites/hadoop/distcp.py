"""Copies a tree from HDFS with DistCp, updates the copy, and compares both. `java/distcp` has the checks."""

import zipfile

from ..harness.cluster import Cluster, Dev
from ..harness.process import require
from .context import Context
from .jvm import Jvm, hadoop_jars, spark_home


def run(context: Context) -> None:
    assert context.hdfs and context.trino
    # Only the Phoenix plugin has DistCp. It also has an older Hadoop, which the jars before it hide.
    distcp = sorted(context.trino.glob("plugin/phoenix5/trino-phoenix5-patched-*.jar"))
    require(distcp, f"{context.trino} has no Phoenix plugin, which provides DistCp")
    # This release of DistCp calls a method of `IOUtils` that Hadoop has since removed.
    older = context.root / "older"
    with zipfile.ZipFile(distcp[0]) as jar:
        jar.extractall(older, [name for name in jar.namelist() if name.startswith("org/apache/hadoop/io/IOUtils")])
    with Cluster(context.programs, context.root, Dev(("--dir", str(context.root / "data")))) as cluster:
        cluster.call("mkdir", "/lake")  # DistCp reads the attributes of cairn://lake/ to learn whether it can preserve any
        # MapReduce reports the cause of a task's failure only in its log.
        logging = sorted(spark_home().glob("jars/log4j-*.jar"))
        environment = cluster.environment | {"CAIRN_MASTER": cluster.master, "LOG4J_LEVEL": "warn"}
        jvm = Jvm(context, "distcp", environment, context.hdfs.configuration, older, *hadoop_jars(), *logging, *distcp)
        jvm.run("Migration", context.hdfs.url, context.root, str(context.seed))
