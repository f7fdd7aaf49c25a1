"""Upgrades the chart of the previous release, while a pod uses a volume."""

import os
from pathlib import Path

from ..harness.process import require
from .node import CHART, NODE, REPOSITORY, home, import_cairn, run, until
from .release import (
    await_pods,
    claim,
    directory_of,
    ensure_installed,
    remove,
    shell,
    sidecars,
    start_pod,
    status,
)

# The keeper is missing, because an upgrade does not replace it.
REPLACED = {"master": 3, "chunkserver": 3, "setup": 1, "gateway": 1, "controller": 1, "node": 1}
ZONE_LABEL = "topology.kubernetes.io/zone"


def install_previous(programs: Path, old_programs: Path) -> None:
    commit = (REPOSITORY / "bins/tests/released/releases.txt").read_text().split()[-1]
    chart, archive = CHART.relative_to(REPOSITORY), home() / "previous.tar"
    run("git", "-c", "safe.directory=*", "-C", REPOSITORY, "archive", f"--output={archive}", commit, chart)
    run("tar", "--extract", "--file", archive, "--directory", home())
    import_cairn(old_programs, "previous")
    ensure_installed(programs, "image.tag=previous", chart=home() / chart)


def upgrade() -> None:
    """Runs the guide's command, and also sets a value that charts since 0.2.0 have gained."""
    run("kubectl", "label", "node", NODE, f"{ZONE_LABEL}=east")
    wait = "--wait" if run("helm", "version", "--short").startswith("v3") else "--wait=legacy"
    values = f"--set=image.tag=test,cluster.rackLabel={ZONE_LABEL}"
    run("helm", "upgrade", "--reset-then-reuse-values", wait, "--timeout=20m", "cairn", CHART, values, timeout=1300)
    for component, count in REPLACED.items():
        images = {pod["spec"]["containers"][0]["image"] for pod in await_pods(component, count)}
        require(images == {"localhost/cairn:test"}, f"{component} runs {images}")


def is_mounted() -> bool:
    """The node also inherits this machine's mounts of other clusters."""
    return "cairn://cairn-master" in Path("/proc/mounts").read_text()


def upgrade_keeps_a_volume() -> None:
    content = os.urandom(3 << 20)
    with sidecars():
        claim("kept")
    data = start_pod("before", "kept", runAsUser=1001, fsGroup=2000)
    (data / "large").write_bytes(content)
    run(*shell("before", "echo before > /data/notes"))
    cluster = status()["cluster"]
    with (data / "open").open("wb", buffering=0) as file:
        file.write(b"before\n")
        os.fsync(file.fileno())
        upgrade()
        file.write(b"after\n")
    require(status()["cluster"] == cluster, "the cluster is another")
    require([server["rack"] for server in status()["servers"]] == ["east"] * 3, "the racks are not the nodes' zones")
    require(run("cairn", "cat", f"{directory_of('kept')}/open") == "before\nafter\n", "the open file has lost a write")

    # Without a pod, the volume is unmounted, so the next pod cannot read from a cache.
    require(is_mounted(), "the volume's mount is not recognized")
    remove("pod/before")
    until("the volume is unmounted", lambda: not is_mounted())
    data = start_pod("after", "kept", runAsUser=1001, fsGroup=2000)
    require((data / "large").read_bytes() == content, "the large file has changed")
    require(run(*shell("after", "echo after >> /data/notes; cat /data/notes")) == "before\nafter\n", "the small file has changed")
    with sidecars():
        claim("new")
    until("all chunks are replicated", lambda: [run("cairn", "fsck")])
