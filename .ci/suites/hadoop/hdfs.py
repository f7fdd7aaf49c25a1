"""Starts an HDFS on loopback from the Hadoop jar that Trino ships, which includes the servers."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from xml.sax.saxutils import escape

from ..harness.cluster import LOOPBACK, reserve_port
from ..harness.process import kill_with_children, run, spawn
from .context import Context, Hdfs
from .jvm import SOURCES, tool
from .servers import await_server

SETTINGS = {
    "dfs.blocksize": "64m",
    "dfs.replication": "3",
    "dfs.datanode.synconclose": "true",  # as in Cairn
    "dfs.datanode.hostname": LOOPBACK,
    "dfs.datanode.address": f"{LOOPBACK}:0",
    "dfs.datanode.ipc.address": f"{LOOPBACK}:0",
    "dfs.namenode.http-address": f"{LOOPBACK}:0",
    "dfs.namenode.fs-limits.min-block-size": "0",
    # No spare DataNode could join a pipeline.
    "dfs.client.block.write.replace-datanode-on-failure.policy": "NEVER",
    # The jar has no Log4j, which these reports need.
    "dfs.namenode.metrics.logger.period.seconds": "0",
    "dfs.datanode.metrics.logger.period.seconds": "0",
}


def write_site(file: Path, settings: dict[str, str]) -> None:
    properties = (f"<property><name>{name}</name><value>{escape(value)}</value></property>\n" for name, value in settings.items())
    file.write_text(f"<configuration>\n{''.join(properties)}</configuration>\n")


@contextmanager
def start(context: Context) -> Iterator[Hdfs]:
    assert context.trino
    root = context.root / "hdfs"
    configuration = root / "configuration"
    configuration.mkdir(parents=True)
    jars = sorted(context.trino.glob("plugin/hive/hdfs/hadoop-apache-*.jar"))
    class_path = os.pathsep.join(map(str, (root / "classes", configuration, *jars)))
    run(tool("javac"), "-proc:none", "-cp", class_path, "-d", root / "classes", *sorted((SOURCES / "hdfs").glob("*.java")))
    with reserve_port() as port:
        url = f"hdfs://{LOOPBACK}:{port.getsockname()[1]}"
        write_site(configuration / "core-site.xml", {"fs.defaultFS": url, "hadoop.tmp.dir": str(root / "tmp")})
        write_site(configuration / "hdfs-site.xml", SETTINGS)
        log = root / "servers.log"
        servers = spawn(log, tool("java"), "-Xmx2g", f"-Djava.io.tmpdir={root}", "-cp", class_path, "hdfs.Servers", root)
        try:
            await_server("HDFS serves", servers, log, (root / "ready").exists)
            yield Hdfs(url, configuration)
        finally:
            kill_with_children(servers)
