"""Starts Spark's processes: a standalone cluster, and a driver that runs the functions of `spark_jobs`."""

import multiprocessing
import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import ParamSpec, Self, TypeVar

from ..harness.cluster import LOOPBACK, Cluster, reserve_port
from ..harness.process import DEADLINE, Failure, kill_with_children, spawn
from . import spark_jobs
from .context import Context
from .jvm import OPTIONS, check_jni, spark_home
from .servers import await_server

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")

# The connector enters no critical region of JNI, so this comes from another of Spark's native libraries.
FOREIGN_COMPLAINTS = ("Warning: Calling other JNI functions in the scope of Get/ReleasePrimitiveArrayCritical",)


def environment(context: Context, host: str, jvm_options: tuple[str, ...]) -> dict[str, str]:
    """The environment of the Spark processes that act as the machine `host`."""
    inherited = {name: os.environ[name] for name in ("PATH", "JAVA_HOME") if name in os.environ}
    return inherited | {
        "HOME": str(context.root),
        "SPARK_HOME": str(spark_home()),
        "SPARK_LOCAL_IP": host,
        "SPARK_LOCAL_HOSTNAME": host,
        "SPARK_LOCAL_DIRS": str(context.root / "spark-scratch"),
        "PYSPARK_PYTHON": sys.executable,
        "JAVA_TOOL_OPTIONS": " ".join((*jvm_options, f"-Djava.io.tmpdir={context.root}")),
        "CAIRN_HOST": host,
    }


@contextmanager
def standalone(context: Context, cluster: Cluster, worker_hosts: tuple[str, ...]) -> Iterator[str]:
    """Runs a master, and a worker with one core on each host. Yields the master's URL."""
    with ExitStack() as stack:
        port = stack.enter_context(reserve_port()).getsockname()[1]
        url = f"spark://{LOOPBACK}:{port}"
        properties = cluster.root / "spark.properties"
        properties.write_text("spark.master.rest.enabled false\n")

        def start(name: str, host: str, program: str, *arguments: str) -> Callable[[str], None]:
            log = cluster.root / f"{name}.log"
            command = (spark_home() / "bin/spark-class", f"org.apache.spark.deploy.{program}", "--host", host, "--webui-port", "0")
            variables = cluster.environment | environment(context, host, OPTIONS)
            server = spawn(log, *command, "--properties-file", properties, *arguments, environment=variables)
            stack.callback(kill_with_children, server)
            return lambda line: await_server(f"{name} is ready", server, log, lambda: line in log.read_text(errors="replace"))

        start("spark-master", LOOPBACK, "master.Master", "--port", str(port))("I have been elected leader")
        resources = ("--cores", "1", "--memory", "1g")
        workers = [
            start(f"worker-{host}", host, "worker.Worker", *resources, "--work-dir", str(cluster.root / f"work-{host}"), url)
            for host in worker_hosts
        ]
        for await_line in workers:
            await_line("Successfully registered with master")
        yield url
    for log in cluster.root.glob("work-*/*/*/std*"):
        check_jni(log, FOREIGN_COMPLAINTS)


class Driver:
    """A Python process with one Spark session. It has its own process, because its JVM inherits the environment."""

    def __init__(
        self, context: Context, cluster: Cluster, settings: dict[str, str], jvm_options: tuple[str, ...] = OPTIONS
    ) -> None:
        self.log = cluster.root / "driver.log"
        self.variables = cluster.environment | environment(context, LOOPBACK, jvm_options)
        self.settings = {
            "spark.jars": str(context.jar),
            "spark.hadoop.fs.cairn.impl": "cairn.hadoop.CairnFileSystem",
            "spark.hadoop.fs.AbstractFileSystem.cairn.impl": "cairn.hadoop.CairnFs",
            "spark.hadoop.fs.cairn.masters": cluster.master,
            "spark.driver.host": LOOPBACK,
            "spark.ui.enabled": "false",
            "spark.ui.showConsoleProgress": "false",
            "spark.sql.shuffle.partitions": "2",
        } | settings
        self.pool = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))

    def __enter__(self) -> Self:
        try:
            self.call(spark_jobs.start_session, self.log, self.variables, self.settings)
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        try:
            if failure is None:
                self.call(spark_jobs.stop_session)
                check_jni(self.log, FOREIGN_COMPLAINTS)
        finally:
            self.close()

    def close(self) -> None:
        # The JVM exits when its standard input closes.
        for process in multiprocessing.active_children():
            process.kill()
        self.pool.shutdown()

    def submit(self, job: Callable[Arguments, Result], *args: Arguments.args, **kwargs: Arguments.kwargs) -> Future[Result]:
        return self.pool.submit(spark_jobs.reporting_failures, partial(job, *args, **kwargs))

    def call(self, job: Callable[Arguments, Result], *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
        return result_of(self.submit(job, *args, **kwargs))


def result_of(job: Future[Result]) -> Result:
    try:
        return job.result(DEADLINE)
    except TimeoutError:
        raise Failure("a Spark job timed out") from None
