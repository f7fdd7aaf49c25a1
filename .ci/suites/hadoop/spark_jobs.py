"""The Spark jobs. They run in the process of a `Driver`, and derive the expected results without touching a file."""

import ctypes
import importlib
import os
import signal
import time
import traceback
import uuid
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from ..harness.process import Failure, require

Result = TypeVar("Result")

SCHEMA = "id long, noise long, part int"
PARTITIONS = 4
PR_SET_PDEATHSIG = 1

spark: Any = None  # the session


@dataclass(frozen=True)
class Task:
    host: str
    locality: str
    read_bytes: int


@dataclass(frozen=True)
class Timing:
    write_seconds: float
    scan_seconds: float


def reporting_failures(job: partial[Result]) -> Result:
    """Spark's exceptions refer to the JVM, so they cannot pass to another process. The log has the details."""
    try:
        return job()
    except Exception as error:
        traceback.print_exc()
        raise Failure(f"{job.func.__name__}: {str(error)[:3000]}") from error


def start_session(log: Path, environment: dict[str, str], settings: dict[str, str]) -> None:
    global spark
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)  # ends with the suite, however that ends
    with log.open("ab") as output:
        os.dup2(output.fileno(), 1)
        os.dup2(output.fileno(), 2)
    os.chdir(log.parent)
    os.environ.clear()
    os.environ.update(environment)
    # The other parts of the suite, and its linters, work without pyspark.
    spark = importlib.import_module("pyspark.sql").SparkSession.builder.config(map=settings).getOrCreate()


def stop_session() -> None:
    """Also ends the JVM, which would otherwise delete its temporary files while the suite does."""
    jvm = spark.sparkContext._gateway.proc
    spark.stop()
    jvm.kill()
    jvm.wait()


def await_executors(count: int) -> None:
    while len(spark.sparkContext._jsc.sc().statusTracker().getExecutorInfos()) <= count:  # the driver is listed too
        time.sleep(0.1)


def rows(start: int, end: int, tasks: int = 2) -> Any:
    """Each row takes about 12 bytes in Parquet."""
    return spark.range(start, end, 1, tasks).selectExpr("id", "xxhash64(id) AS noise", f"int(id % {PARTITIONS}) AS part")


def digest(table: Any) -> tuple[int, ...]:
    return tuple(table.selectExpr("count(*)", "sum(id)", "sum(hash(id, noise, part))").collect()[0])


def require_same(actual: Any, expected: Any, what: str) -> None:
    found = digest(actual)
    wanted = digest(expected)
    require(found == wanted, f"{what} has the digest {found} instead of {wanted}")


def read(url: str) -> Any:
    return spark.read.schema(SCHEMA).parquet(url)


def write_table(url: str, count: int, tasks: int) -> None:
    """Writes one file for each task and partition."""
    rows(0, count, tasks).write.mode("overwrite").partitionBy("part").parquet(url)


def check_table(url: str, count: int) -> None:
    require_same(read(url), rows(0, count), url)


def scan_table(url: str, count: int) -> list[Task]:
    """Checks the table, and returns the tasks that have read it."""
    context = spark.sparkContext
    group = str(uuid.uuid4())
    context.setJobGroup(group, "scan")
    check_table(url, count)
    context.setJobGroup("other", "other")
    context._jsc.sc().listenerBus().waitUntilEmpty()
    tracker = context.statusTracker()
    stage = min(stage for job in tracker.getJobIdsForGroup(group) for stage in tracker.getJobInfo(job).stageIds)
    listed = context._jsc.sc().statusStore().taskList(stage, 0, 10_000)
    tasks = [listed.apply(index) for index in range(listed.size())]
    return [Task(task.host(), task.taskLocality(), task.taskMetrics().get().inputMetrics().bytesRead()) for task in tasks]


def rewrite_until(url: str, count: int, tasks: int, stop: Path) -> None:
    """Writes and checks a table repeatedly, so that a job is running whenever a fault comes."""
    while not stop.exists():
        write_table(url, count, tasks)
        check_table(url, count)


def overwrite_partitions(url: str, count: int) -> None:
    """Replaces one partition of a table that has `count` rows, and adds another."""
    replacement = rows(count, count + 1000).selectExpr("id", "noise", f"if(part = 1, 1, {PARTITIONS}) AS part")
    replacement.write.mode("overwrite").option("partitionOverwriteMode", "dynamic").partitionBy("part").parquet(url)
    require_same(read(url), rows(0, count).where("part != 1").union(replacement), "the partly overwritten table")


def use_hive_table() -> None:
    """Hive's own classes write, move, read and delete the files."""
    rows(0, 1000).createOrReplaceTempView("first")
    rows(1000, 1500).where("part = 2").createOrReplaceTempView("second")
    spark.sql("CREATE TABLE draft (id bigint, noise bigint) PARTITIONED BY (part int) STORED AS SEQUENCEFILE")
    spark.sql("INSERT INTO draft PARTITION (part) SELECT * FROM first")
    spark.sql("INSERT OVERWRITE TABLE draft PARTITION (part = 2) SELECT id, noise FROM second")
    spark.sql("ALTER TABLE draft DROP PARTITION (part = 3)")
    spark.sql("ALTER TABLE draft RENAME TO events")
    require_same(spark.table("events"), spark.table("first").where("part < 2").union(spark.table("second")), "the Hive table")


def restart_stream(url: str) -> None:
    """Removes duplicates from overlapping inputs. Each run needs the offsets and the state of the earlier ones."""
    # Executors cache the state by the id of a run, so the second run must load it from the checkpoint.
    for start in (0, 600):
        rows(start, start + 1000).write.mode("append").parquet(f"{url}/input")
        unique = spark.readStream.schema(SCHEMA).parquet(f"{url}/input").dropDuplicates(["id"])
        query = unique.writeStream.option("checkpointLocation", f"{url}/checkpoint").trigger(availableNow=True).start(f"{url}/output")
        query.awaitTermination()
        consumed = sum(progress["numInputRows"] for progress in query.recentProgress)
        require(consumed == 1000, f"a run of the stream consumed {consumed} rows instead of 1000")
    check_table(f"{url}/output", 1600)


def time_write_and_scan(url: str, count: int, tasks: int) -> Timing:
    started = time.monotonic()
    write_table(url, count, tasks)
    written = time.monotonic()
    found = digest(read(url))
    scanned = time.monotonic()
    require(found == digest(rows(0, count)), f"{url} has the wrong rows")
    remove(url)
    return Timing(written - started, scanned - written)


def remove(url: str) -> None:
    path = spark._jvm.org.apache.hadoop.fs.Path(url)
    require(path.getFileSystem(spark._jsc.hadoopConfiguration()).delete(path, True), f"{url} was not deleted")
