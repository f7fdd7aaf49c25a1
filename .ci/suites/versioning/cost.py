"""Measures what versioning costs a small upload, in time and in the master's memory."""

import http.client
import os
import statistics
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from ..harness.cluster import Daemons
from ..harness.process import require, stat_fields
from .servers import Site

CONNECTIONS = 16
KEYS = 2000
ROUNDS = 25
VERSIONS_FOR_MEMORY = 200_000
BODY = os.urandom(4096)


@dataclass
class Load:
    """Overwrites the same keys of one bucket in each round."""

    site: Site
    paths: list[str]
    rates: list[float] = field(default_factory=list)
    cpu_seconds: list[float] = field(default_factory=list)

    def upload(self, paths: Sequence[str]) -> None:
        connection = http.client.HTTPConnection(self.site.address("gateway"))
        for path in paths:
            connection.request("PUT", path, BODY)
            response = connection.getresponse()
            error = response.read()
            require(response.status == 200, f"an upload failed: {error!r}")
        connection.close()

    def daemons_cpu_seconds(self) -> float:
        threads = (thread for daemon in self.site.running.values() for thread in Path(f"/proc/{daemon.pid}/task").iterdir())
        return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9

    def master_bytes(self) -> int:
        return int(stat_fields(self.site.running["master-1"].pid)[21]) * os.sysconf("SC_PAGE_SIZE")

    def run_round(self) -> None:
        cpu_before = self.daemons_cpu_seconds()
        start = time.monotonic()
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(self.upload, (self.paths[first::CONNECTIONS] for first in range(CONNECTIONS))))
        self.rates.append(KEYS / (time.monotonic() - start))
        self.cpu_seconds.append(self.daemons_cpu_seconds() - cpu_before)


def prepare(site: Site, *, is_versioned: bool) -> Load:
    s3 = site.account("ann").s3
    s3.create_bucket(Bucket="load")
    if is_versioned:
        s3.put_bucket_versioning(Bucket="load", VersioningConfiguration={"Status": "Enabled"})
    # Signing each request would cost this process more than the upload costs the daemons.
    keys = ({"Bucket": "load", "Key": f"folder-{number % 20}/object-{number}"} for number in range(KEYS))
    urls = (urlsplit(s3.generate_presigned_url("put_object", key)) for key in keys)
    return Load(site, [f"{url.path}?{url.query}" for url in urls])


def compare(load: Load, baseline: Load) -> str:
    def ratio(values: list[float], baseline_values: list[float]) -> float:
        return statistics.median(value / other for value, other in zip(values, baseline_values, strict=True))

    rate = f"{statistics.median(load.rates):.0f}/s, {ratio(load.rates, baseline.rates):.1%} of the baseline's rate"
    return f"{rate} and {ratio(load.cpu_seconds, baseline.cpu_seconds):.1%} of its CPU time"


def measure(programs: Path, baseline_programs: Path, root: Path) -> str:
    with ExitStack() as stack:
        baseline = prepare(stack.enter_context(Site(baseline_programs, root / "baseline", Daemons())), is_versioned=False)
        plain = prepare(stack.enter_context(Site(programs, root / "plain", Daemons())), is_versioned=False)
        versioned = prepare(stack.enter_context(Site(programs, root / "versioned", Daemons())), is_versioned=True)
        loads = [baseline, plain, versioned]
        for _ in range(ROUNDS):
            for load in loads:
                load.run_round()
            loads.append(loads.pop(0))
        times = f"unversioned: {compare(plain, baseline)}; versioned: {compare(versioned, baseline)}"
        bytes_before = versioned.master_bytes()
        for _ in range(VERSIONS_FOR_MEMORY // KEYS):
            versioned.run_round()
        return f"{times}; {(versioned.master_bytes() - bytes_before) / VERSIONS_FOR_MEMORY:.0f} bytes per version"
