"""Compiles and runs the suite's Java programs, with the connector and the Hadoop client that Spark ships."""

import importlib.util
import os
import re
import subprocess
from pathlib import Path

from ..harness.process import Failure, Process, kill_with_children, require, run
from .context import Context

SOURCES = Path(__file__).parent / "java"
# The tests are short, so the optimizing compiler and a parallel collector cost more than they gain.
OPTIONS = ("-Xcheck:jni", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
# How HotSpot reports a misuse of JNI, or a replaced signal handler. Most of these do not change the exit code.
JNI_COMPLAINT = re.compile(r"^.*(?:in native method|WARNING: JNI|Warning: Calling other JNI|Warning: SIG\w+ handler).*$", re.MULTILINE)


def spark_home() -> Path:
    if home := os.environ.get("SPARK_HOME"):
        return Path(home)
    package = importlib.util.find_spec("pyspark")
    if package is None or package.origin is None:
        raise Failure("Hadoop's jars are missing; run `pip install pyspark`, or set SPARK_HOME")
    return Path(package.origin).parent


def hadoop_jars() -> list[Path]:
    jars = spark_home() / "jars"
    patterns = ("hadoop-client-*.jar", "slf4j-api-*.jar", "jcl-over-slf4j-*.jar")
    return [jar for pattern in patterns for jar in sorted(jars.glob(pattern))]


def tool(name: str) -> str:
    home = os.environ.get("JAVA_HOME")
    return f"{home}/bin/{name}" if home else name


def check_jni(log: Path, tolerated: tuple[str, ...] = ()) -> None:
    """Fails if `-Xcheck:jni` has complained in a JVM's output, other than with a line that starts as in `tolerated`."""
    complaints = [line for line in JNI_COMPLAINT.findall(log.read_text(errors="replace")) if not line.startswith(tolerated)]
    require(not complaints, f"{log.name} has complaints about JNI: {complaints[:3]}")


class Jvm:
    """Compiles one package of `java/` with `java/support`, and starts its programs. `extra` extends their class path."""

    def __init__(self, context: Context, package: str, environment: dict[str, str], *extra: Path) -> None:
        self.root = context.root
        self.package = package
        self.environment = environment | {"LC_ALL": "C.UTF-8"}
        classes = self.root / "classes"
        classes.mkdir(exist_ok=True)
        self.class_path = os.pathsep.join(map(str, (classes, context.jar, *extra, *hadoop_jars())))
        sources = [source for name in (package, "support") for source in sorted((SOURCES / name).glob("*.java"))]
        strict = ("-Xlint:all", "-Werror", "-proc:none", "-encoding", "UTF-8")
        run(tool("javac"), "-J-XX:TieredStopAtLevel=1", *strict, "-cp", self.class_path, "-d", classes, *sources)

    def command(self, program: str, *arguments: str | Path) -> tuple[str | Path, ...]:
        return (tool("java"), *OPTIONS, f"-Djava.io.tmpdir={self.root}", "-cp", self.class_path, f"{self.package}.{program}", *arguments)

    def start(self, program: str, *arguments: str | Path) -> Process:
        """The caller reads the program's output, which includes its errors, and may write to its input."""
        return subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", *self.command(program, *arguments)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=self.root,
            env=self.environment,
        )

    def run(self, program: str, *arguments: str | Path) -> None:
        """Runs a program to its end, and shows its output."""
        log = self.root / f"{program}.log"
        with self.start(program, *arguments) as process, log.open("wb") as copy:
            assert process.stdout
            try:
                for line in process.stdout:
                    copy.write(line)
                    if not line.startswith(b"SLF4J"):  # it says that Hadoop's log goes nowhere
                        print(" ", line.decode(errors="replace"), end="", flush=True)
            except BaseException:
                kill_with_children(process)
                raise
        require(process.returncode == 0, f"{program} exited with {process.returncode}")
        check_jni(log)
