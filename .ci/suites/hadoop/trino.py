"""Runs Trino on a secure cluster, with root's identity and on behalf of its users. It exchanges tables with Spark."""

import json
import os
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..harness.cluster import LOOPBACK, Cluster, Daemons, reserve_port
from ..harness.process import (
    DEADLINE,
    Failure,
    kill_with_children,
    require,
    spawn,
    until,
)
from . import spark_jobs as jobs
from .context import JAR, Context, report
from .hdfs import write_site
from .jvm import tool
from .servers import await_server
from .spark_processes import Driver

ROWS = 1_000_000
# Unlike `sum`, `checksum` cannot overflow.
DIGEST = "SELECT count(*), sum(id), sum(part), checksum(noise) FROM"


class QueryFailure(Failure):
    def __init__(self, statement: str, error: Any) -> None:
        super().__init__(f"{statement}: {json.dumps(error)[:3000]}")
        self.exceptions: list[str] = []
        cause = error.get("failureInfo")
        while cause:
            self.exceptions.append(cause["type"])
            cause = cause.get("cause")


@dataclass(frozen=True)
class Client:
    url: str
    user: str

    def query(self, statement: str) -> list[list[Any]]:
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        headers = {"X-Trino-User": self.user, "X-Trino-Catalog": "lake", "X-Trino-Schema": "shop"}
        request = urllib.request.Request(f"{self.url}/v1/statement", statement.encode(), headers)
        rows: list[list[Any]] = []
        while True:
            with without_proxy.open(request, timeout=DEADLINE) as response:
                page = json.load(response)
            if "error" in page:
                raise QueryFailure(statement, page["error"])
            rows += page.get("data", [])
            if "nextUri" not in page:
                return rows
            request = urllib.request.Request(page["nextUri"], headers=headers)


def run(context: Context) -> None:
    shape = Daemons(is_secure=True)
    with Cluster(context.programs, context.root, shape) as cluster, Driver(context, cluster, {"spark.master": "local[2]"}) as spark:
        spark.call(jobs.write_table, "cairn://lake/from-spark", ROWS, 2)
        for directory in ("/lake/warehouse", "/lake/warehouse/shop", "/lake/tmp"):
            cluster.call("mkdir", directory)
            cluster.call("chmod", "1777", directory)
        with server(context, cluster) as url:
            ann = Client(url, "ann")
            ann.query("CREATE SCHEMA shop WITH (location = 'cairn://lake/warehouse/shop')")
            read_sparks_table(ann)
            write_table(cluster, ann)
            check_permissions(cluster, ann, Client(url, "bob"))
        spark.call(jobs.check_table, "cairn://lake/warehouse/shop/copy", ROWS)
        report("trino: Spark read its table")


def read_sparks_table(ann: Client) -> None:
    properties = "external_location = 'cairn://lake/from-spark', format = 'PARQUET', partitioned_by = ARRAY['part']"
    ann.query(f"CREATE TABLE original (id bigint, noise bigint, part int) WITH ({properties})")
    ann.query("CALL system.sync_partition_metadata('shop', 'original', 'ADD')")
    found = ann.query("SELECT count(*), sum(id) FROM original WHERE part = id % 4")
    require(found == [[ROWS, sum(range(ROWS))]], f"Trino read {found} from Spark's table")
    report("trino: it read Spark's table")


def write_table(cluster: Cluster, ann: Client) -> None:
    ann.query("CREATE TABLE copy WITH (format = 'PARQUET', partitioned_by = ARRAY['part']) AS SELECT * FROM original WHERE part < 3")
    ann.query("DELETE FROM copy WHERE part = 2")
    ann.query("INSERT INTO copy SELECT * FROM original WHERE part >= 2")
    require(ann.query(f"{DIGEST} copy") == ann.query(f"{DIGEST} original"), "Trino's table differs from its source")
    owner = cluster.call("stat", "/lake/warehouse/shop/copy/part=3")["owner"]
    require(owner == ann.user, f"{ann.user}'s partition belongs to {owner}")
    report("trino: it wrote a table as its user")


def check_permissions(cluster: Cluster, ann: Client, bob: Client) -> None:
    statement = "SELECT sum(id) FROM copy"
    expected = bob.query(statement)
    cluster.call("chmod", "700", "/lake/warehouse/shop/copy")
    require(ann.query(statement) == expected, "the owner cannot read a private table")
    try:
        bob.query(statement)
    except QueryFailure as failure:
        require("org.apache.hadoop.security.AccessControlException" in failure.exceptions, str(failure))
    else:
        raise Failure("another user has read a private table")
    report("trino: permissions applied to its users")


def write_properties(file: Path, settings: dict[str, object]) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))


def install_plugin(context: Context, plugins: Path) -> None:
    """Links only the Hive plugin, because Trino takes a minute to load all of them."""
    assert context.trino
    for jar in (context.trino / "plugin/hive").rglob("*.jar"):
        link = plugins / jar.relative_to(context.trino / "plugin")
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(jar)
    (plugins / "hive/hdfs" / JAR).symlink_to(context.jar)


def configure(cluster: Cluster, home: Path, port: int) -> None:
    node = {
        "node.environment": "test",
        "node.bind-ip": LOOPBACK,
        "node.internal-address": LOOPBACK,
        "http-server.http.port": port,
        "discovery.uri": f"http://{LOOPBACK}:{port}",
        "catalog.config-dir": home / "catalog",
        "plugin.dir": home / "plugin",
    }
    write_properties(home / "config.properties", node)
    catalog = {
        "connector.name": "hive",
        "hive.metastore": "file",
        "hive.metastore.catalog.dir": "cairn://lake/warehouse",
        "hive.metastore.user": "root",
        "hive.config.resources": home / "core-site.xml",
        "hive.hdfs.impersonation.enabled": "true",
    }
    write_properties(home / "catalog/lake.properties", catalog)
    write_site(home / "core-site.xml", {"fs.cairn.masters": cluster.master, "fs.cairn.identity": cluster.environment["CAIRN_IDENTITY"]})


@contextmanager
def server(context: Context, cluster: Cluster) -> Iterator[str]:
    assert context.trino
    home = context.root / "trino"
    log = context.root / "trino.log"
    install_plugin(context, home / "plugin")
    with reserve_port() as reservation:
        port = reservation.getsockname()[1]
        configure(cluster, home, port)
        properties = {"config": home / "config.properties", "java.io.tmpdir": home, "http-server.log.path": home / "requests.log"}
        # `-Xcheck:jni` is left out, because it complains about Trino's own libraries.
        options = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx2g", *(f"-D{name}={value}" for name, value in properties.items()))
        environment = {"PATH": os.environ["PATH"], "HOME": str(home), "LC_ALL": "C.UTF-8"}
        trino = spawn(log, tool("java"), *options, "-cp", context.trino / "lib/*", "io.trino.server.TrinoServer", environment=environment)
        try:
            await_server("Trino has started", trino, log, lambda: "SERVER STARTED" in log.read_text(errors="replace"))
            url = f"http://{LOOPBACK}:{port}"
            until("Trino has a worker", lambda: Client(url, "root").query("SELECT * FROM system.runtime.nodes WHERE state = 'active'"))
            yield url
        finally:
            kill_with_children(trino)
