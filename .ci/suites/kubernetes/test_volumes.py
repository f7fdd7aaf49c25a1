"""Step 2: pods use volumes, which can be expanded, snapshotted and cloned."""

import os
import re
import stat
from pathlib import Path

from ..harness.process import require
from .node import CHART, get, home, refusal, run, until
from .release import (
    IMAGES,
    MASTERS,
    SIDECARS,
    apply,
    claim,
    directory_of,
    remove,
    shell,
    sidecars,
    start_pod,
)

MIB = 1024 * 1024


def await_cleanup(*claims: str) -> None:
    """Deletes claims whose pods are gone. No mount and no volume may remain."""
    remove(*(f"pvc/{name}" for name in claims))
    until("the volumes are deleted", lambda: not any("csi" in volume["spec"] for volume in get("pv")["items"]))
    until("the mounts are gone", lambda: not re.search(r"/var/lib/kubelet/\S+ fuse", Path("/proc/mounts").read_text()))


def two_pods_share_a_volume() -> None:
    with sidecars():
        claim("shared")
        start_pod("ann", "shared", runAsUser=1001, runAsGroup=1001, fsGroup=2000)
        start_pod("bob", "shared", runAsUser=1002, runAsGroup=1002, fsGroup=2000)
        run(*shell("ann", "cd /data; umask 022; mkdir team; echo ann > team/file; echo own > private; chmod 600 private"))
        run(*shell("bob", "echo bob >> /data/team/file"))
        require(run(*shell("ann", "cat /data/team/file")) == "ann\nbob\n", "the pods see different files")
        require(run(*shell("bob", "stat -c %u:%g /data/team/file")) == "1001:2000\n", "the file has other owners")
        require("Permission denied" in refusal(*shell("bob", "cat /data/private")), "permissions are not checked")
        inside = directory_of("shared")
        require(run("cairn", "cat", f"{inside}/team/file") == "ann\nbob\n", "the cluster has another file")

        eve = f"--identity={home()}/eve"
        run("cairn", eve, "join", *re.findall(r"cairn1-\S+", run("cairn", "invite", "eve")))
        require("denied" in refusal("cairn", eve, "ls", inside), "any user of the cluster can open the volume")
        remove("pod/ann", "pod/bob")
        await_cleanup("shared")
        refusal("cairn", "stat", inside)


def capacity(mount: Path) -> int:
    about = os.statvfs(mount)
    return about.f_blocks * about.f_frsize


def expansion_ends_edquot() -> None:
    with sidecars():
        claim("small", "8Mi")
        data = start_pod("filler", "small")
        require(capacity(data) == 8 * MIB, f"df shows {capacity(data)} bytes")
        fill = shell("filler", "dd if=/dev/zero of=/data/file bs=1M count=16 conv=fsync")
        require("quota exceeded" in refusal(*fill), "the write failed for another reason")
        run("kubectl", "patch", "pvc", "small", "--patch", '{"spec":{"resources":{"requests":{"storage":"64Mi"}}}}')
        until("the claim has grown", lambda: get("pvc", "small")["status"]["capacity"]["storage"] in ("64Mi", str(64 * MIB)))
        until("df shows the new size", lambda: capacity(data) == 64 * MIB)
        run(*fill)
        remove("pod/filler")
        await_cleanup("small")


def listing(top: Path) -> dict[str, object]:
    """Describes a tree in all that a copy must preserve. Hard links appear as the first name of their file."""
    found: dict[str, object] = {}
    first: dict[int, str] = {}
    for path in sorted(top.rglob("*")):
        about, name = path.lstat(), str(path.relative_to(top))
        content = os.readlink(path) if path.is_symlink() else path.read_bytes() if stat.S_ISREG(about.st_mode) else None
        attributes = {key: os.getxattr(path, key, follow_symlinks=False) for key in os.listxattr(path, follow_symlinks=False)}
        owners = (about.st_mode, about.st_uid, about.st_gid)
        found[name] = (owners, about.st_nlink, about.st_mtime_ns, first.setdefault(about.st_ino, name), content, attributes)
    return found


def snapshot_outlives_its_source() -> None:
    with sidecars() as socket:
        claim("source")
        data = start_pod("source", "source")
        (data / "directory").mkdir(0o2750)
        (data / "large").write_bytes(os.urandom(3 * MIB))
        (data / "directory/file").write_text("linked")
        os.link(data / "directory/file", data / "link")
        os.chown(data / "link", 1001, 2000)
        os.setxattr(data / "link", "user.colour", b"red")
        os.setxattr(data / "directory", "user.colour", b"blue")
        os.mkfifo(data / "pipe")
        (data / "outside").symlink_to("/")
        expected = listing(data)
        snapshot = run(SIDECARS, socket, "snapshot", "source", "first").strip()
        claim("clone", dataSource={"kind": "PersistentVolumeClaim", "name": "source"})
        (data / "link").write_text("changed after the snapshot")
        volume = get("pvc", "source")["spec"]["volumeName"]
        remove("pod/source", "pvc/source")
        until("the source is deleted", lambda: volume not in run("kubectl", "get", "pv"))

        claim("restored", annotations={"csi.cairn/snapshot": snapshot})
        for name in ("restored", "clone"):
            found = listing(start_pod(name, name))
            differing = [path for path in found.keys() | expected.keys() if found.get(path) != expected.get(path)]
            require(not differing, f"the {name} volume differs in {differing}")
        run(SIDECARS, socket, "delete-snapshot", snapshot)
        remove("pod/restored", "pod/clone")
        await_cleanup("restored", "clone")
        require(volume not in run("cairn", "ls", "/volumes"), "the source's directory outlives its last snapshot")


def driver_alone_serves_a_static_volume() -> None:
    """A second release treats the first as an existing cluster."""
    values = f"{IMAGES},cluster.enabled=false,external.masters={{{MASTERS}}},external.identitySecret=cairn-root"
    run("helm", "install", "--wait", "alone", CHART, f"--set={values},csi.driverName=alone.cairn,storageClass.create=false")
    run("cairn", "put", "--parents", "-", "/datasets/words", stdin="already there")
    source = {"driver": "alone.cairn", "volumeHandle": "datasets", "volumeAttributes": {"path": "/datasets"}, "readOnly": True}
    apply("PersistentVolume", "datasets", spec={"capacity": {"storage": "1Gi"}, "accessModes": ["ReadOnlyMany"], "csi": source})
    claim("datasets", storageClassName="", volumeName="datasets", accessModes=["ReadOnlyMany"])
    start_pod("reader", "datasets")
    require(run(*shell("reader", "cat /data/words")) == "already there", "the pod sees another file")
    require("Read-only" in refusal(*shell("reader", "touch /data/new")), "the volume is writable")
    remove("pod/reader", "pvc/datasets", "pv/datasets")
    await_cleanup("datasets")
    run("helm", "uninstall", "--wait", "alone")
