"""The acceptance tests of the chart, in three steps. Each test leaves the release as it found it."""

import subprocess
import sys
import time
import traceback
from collections.abc import Callable

from ..harness.process import Failure
from . import test_cluster as cluster
from . import test_restarts as restarts
from . import test_volumes as volumes
from .release import describe

Test = Callable[[], None]

STEPS: dict[str, list[Test]] = {
    "1": [
        cluster.install_needs_no_other_step,
        cluster.roll_under_writes,
        cluster.roll_copies_nothing_old,
        cluster.second_eviction_is_refused,
        cluster.wiped_master_rejoins,
        cluster.deleted_authority_is_restored,
        cluster.masters_grow_and_shrink,
        cluster.immutable_values_can_be_changed,
        cluster.reinstall_finds_its_data,
    ],
    "2": [
        volumes.two_pods_share_a_volume,
        volumes.expansion_ends_edquot,
        volumes.snapshot_outlives_its_source,
        volumes.driver_alone_serves_a_static_volume,
    ],
    "3": [restarts.rollouts_cause_no_error, restarts.kills_never_disconnect, restarts.new_pod_works_after_both_holders_die],
}


def select(names: list[str]) -> list[Test]:
    known = STEPS | {test.__name__: [test] for step in STEPS.values() for test in step}
    if unknown := [name for name in names if name not in known]:
        sys.exit(f"unknown step {unknown[0]}; choose from {', '.join(known)}")
    return [test for name in names or STEPS for test in known[name]]


def needs_fsx(tests: list[Test]) -> bool:
    return restarts.rollouts_cause_no_error in tests


def run_all(tests: list[Test], install: Callable[[], None]) -> int:
    """Stops at the first failure, after which the release is in an unknown state."""
    try:
        began = time.monotonic()
        install()
        print(f"ok  helm install --wait ({time.monotonic() - began:.0f} s)", flush=True)
        for test in tests:
            began = time.monotonic()
            test()
            print(f"ok  {test.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
    except (Failure, OSError, subprocess.SubprocessError):
        print(describe(), traceback.format_exc(), "FAILED", sep="\n", flush=True)
        return 1
    return 0
