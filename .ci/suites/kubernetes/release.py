"""What the acceptance tests do with a release of the chart: install it, reach its cluster, and run pods on its volumes."""

import base64
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from .node import (
    BUSYBOX,
    CHART,
    NODE,
    get,
    home,
    run,
    spawn,
    until,
    write,
)

MASTERS = ",".join(f"cairn-master-{number}.cairn-master.default.svc.cluster.local:7400" for number in range(3))
SIDECARS = Path(__file__).resolve().with_name("sidecars")
IMAGES = "image.repository=localhost/cairn,image.tag=test,csi.sidecars.registry=localhost"
# All pods run on one node, which may have few processors to promise.
SMALL = ",".join(f"{part}.resources.requests.cpu=10m" for part in ("master", "chunkserver", "gateway"))
VALUES = f"{IMAGES},{SMALL},cluster.onePodPerNode=false,gateway.enabled=true,gateway.replicas=1"


def apply(kind: str, name: str, version: str = "v1", annotations: dict[str, str] | None = None, **body: object) -> None:
    document = {"apiVersion": version, "kind": kind, "metadata": {"name": name, "annotations": annotations}, **body}
    run("kubectl", "apply", "--filename=-", stdin=json.dumps(document))


def disk(pod: str) -> Path:
    return home() / "disks" / pod


def provide_disks() -> None:
    """Stands in for the default storage class that a Kubernetes cluster has."""
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    apply("StorageClass", "local", "storage.k8s.io/v1", default, provisioner="kubernetes.io/no-provisioner")
    here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}]}
    for pod in [f"cairn-{role}-{number}" for role in ("master", "chunkserver") for number in range(5)]:
        (disk(pod) / "lost+found").mkdir(parents=True, exist_ok=True)
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "claimRef": {"namespace": "default", "name": f"data-{pod}"},
            "local": {"path": str(disk(pod))},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
        }
        apply("PersistentVolume", pod, spec=spec)


def install(*values: str, chart: Path = CHART) -> None:
    """Installs or upgrades the release, and makes `cairn` on the node a client of it, as root."""
    settings = [f"--set={value}" for value in (VALUES, *values)]
    run("helm", "upgrade", "--install", "--reset-values", "--wait", "--timeout=20m", "cairn", chart, *settings, timeout=1300)
    identity = write("identity", base64.b64decode(get("secret", "cairn-root")["data"]["identity"]).decode())
    identity.chmod(0o600)


def ensure_installed(programs: Path, *values: str, chart: Path = CHART) -> None:
    os.environ.update(CAIRN_MASTER=MASTERS, CAIRN_IDENTITY=str(home() / "identity"), PATH=f"{programs}:{os.environ['PATH']}")
    if not disk("cairn-master-0").exists():
        provide_disks()
    if "cairn" not in run("helm", "list", "--deployed", "--short").split():
        install(*values, chart=chart)


def status() -> Any:
    return json.loads(run("cairn", "--json", "status"))


def pods(component: str, release: str = "cairn") -> list[Any]:
    selector = f"--selector=app.kubernetes.io/component={component},app.kubernetes.io/instance={release}"
    return list(get("pods", selector)["items"])


def is_ready(pod: Any) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def await_pods(component: str, count: int) -> list[Any]:
    """Waits until exactly this many pods of a component exist, and all are ready."""

    def settled() -> list[Any] | None:
        found = pods(component)
        return found if len(found) == count and all(map(is_ready, found)) else None

    return until(f"{count} ready pods of {component}", settled, 900)


def processes(pod: str) -> dict[int, list[str]]:
    """Returns the command lines of a pod's processes, by process id."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"HOSTNAME={pod}".encode() in (process / "environ").read_bytes().split(b"\0"):
                found[int(process.name)] = (process / "cmdline").read_text().split("\0")
    return found


def root_of(pod: str, word: str) -> Path:
    """Returns the file system as it is seen by the pod's process that has this argument."""
    process = until(f"{word} runs in {pod}", lambda: min((id for id, line in processes(pod).items() if word in line), default=None))
    return Path(f"/proc/{process}/root")


@contextmanager
def sidecars() -> Iterator[Path]:
    """Turns claims into calls of the controller, as its sidecars would. Yields the controller's socket."""
    (controller,) = await_pods("controller", 1)
    socket = root_of(controller["metadata"]["name"], "controller") / "csi/csi.sock"
    with stopping(spawn(SIDECARS, socket)):
        yield socket


@contextmanager
def stopping(process: "subprocess.Popen[bytes]") -> Iterator[None]:
    try:
        yield
    finally:
        process.terminate()
        process.wait()


def claim(name: str, size: str = "1Gi", annotations: dict[str, str] | None = None, **more: object) -> None:
    spec = {"storageClassName": "cairn", "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": size}}}
    apply("PersistentVolumeClaim", name, annotations=annotations, spec=spec | more)
    until(f"the claim {name} is bound", lambda: get("pvc", name)["status"]["phase"] == "Bound")


def directory_of(claim_name: str) -> str:
    """Returns the cluster's directory that the pods of a claim see."""
    return f"/volumes/{get('pv', get('pvc', claim_name)['spec']['volumeName'])['spec']['csi']['volumeHandle']}/data"


def start_pod(name: str, claim_name: str, **security: int) -> Path:
    """Starts a pod with the volume at /data. Returns that very mount, so that the tests can use any system call on it."""
    container = {"name": "idle", "image": BUSYBOX, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    volume = {"name": "data", "persistentVolumeClaim": {"claimName": claim_name}}
    apply("Pod", name, spec={"containers": [container], "volumes": [volume], "securityContext": security})
    until(f"the pod {name} runs", lambda: is_ready(get("pod", name)))
    return root_of(name, "idle") / "data"


def shell(pod: str, script: str) -> list[str]:
    return ["kubectl", "exec", pod, "--", "sh", "-ec", script]


def remove(*objects: str) -> None:
    run("kubectl", "delete", "--ignore-not-found", "--timeout=5m", *objects)


def describe() -> str:
    """Returns what helps to explain a failure."""
    commands = [["get", "pods,pvc", "--output=wide"], ["events", "--types=Warning"]]
    commands += [["logs", "--tail=25", pod] for pod in run("kubectl", "get", "pods", "--output=name").split()]
    results = [subprocess.run(["kubectl", *command], capture_output=True, text=True, check=False) for command in commands]
    return "\n".join(f"--- {' '.join(done.args)}\n{done.stdout[-5000:]}" for done in results)
