"""Times one Spark job alternately on Cairn and on HDFS: it writes partitioned Parquet, and scans it."""

import uuid
from statistics import median

from ..harness.cluster import Cluster, Daemons
from . import spark_jobs as jobs
from .context import Context, report
from .spark_processes import Driver

ROWS = 25_000_000  # about 300 MiB
SHORT_ROWS = 10_000
TASKS = 4
ROUNDS = 3


def run(context: Context) -> None:
    assert context.hdfs
    rows = SHORT_ROWS if context.is_short else ROWS
    settings = {
        "spark.master": "local[2]",
        "spark.driver.memory": "2g",
        "spark.driver.extraClassPath": str(context.hdfs.configuration),
    }
    urls = {"Cairn": "cairn://lake/benchmark", "HDFS": f"{context.hdfs.url}/benchmark-{uuid.uuid4()}"}
    timings: dict[str, list[jobs.Timing]] = {system: [] for system in urls}
    # The JVM keeps its default options, because those of the tests slow it down.
    with Cluster(context.programs, context.root, Daemons()) as cluster, Driver(context, cluster, settings, jvm_options=()) as driver:
        for url in urls.values():
            driver.call(jobs.time_write_and_scan, url, rows, TASKS)  # the warm-up
        for _ in range(ROUNDS):
            for system, url in urls.items():
                timings[system].append(driver.call(jobs.time_write_and_scan, url, rows, TASKS))
    report(f"benchmark: {rows:,} rows, median seconds of {ROUNDS} runs; a ratio above 1 means that Cairn is faster")
    print_row("write", {system: [run.write_seconds for run in runs] for system, runs in timings.items()})
    print_row("scan", {system: [run.scan_seconds for run in runs] for system, runs in timings.items()})
    print_row("both", {system: [run.write_seconds + run.scan_seconds for run in runs] for system, runs in timings.items()})


def print_row(name: str, seconds: dict[str, list[float]]) -> None:
    cells = (f"{system} {median(runs):6.2f} ({min(runs):.2f} to {max(runs):.2f})" for system, runs in seconds.items())
    print(f"  {name:5}", *cells, f"ratio {median(seconds['HDFS']) / median(seconds['Cairn']):.2f}", sep="   ", flush=True)
