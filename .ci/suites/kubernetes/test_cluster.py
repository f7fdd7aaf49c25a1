"""Step 1: the cluster forms, rolls, drains and recovers without a manual step."""

import hashlib
import json
import re
import shutil
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from ..harness.process import require
from .node import CHART, NODE, get, refusal, run, until
from .release import await_pods, disk, install, pods, remove, status

OLD_TEXT = "written before the roll\n" * 100_000


def voters() -> int:
    return sum(master["votes"] and master["live"] for master in status()["masters"])


def store(path: str, text: str) -> None:
    run("cairn", "put", "--parents", "-", path, stdin=text)


def install_needs_no_other_step() -> None:
    # Nothing here waits: all of it must hold when Helm returns.
    report = json.loads(run("kubectl", "exec", "deploy/cairn-setup", "--", "cairn", "--json", "status"))
    require([master["votes"] for master in report["masters"]] == [True] * 3, "there are not three voters")
    require([(server["live"], server["rack"]) for server in report["servers"]] == [(True, NODE)] * 3, "not three chunkservers")
    require(get("configmap", "cairn-state")["data"]["cluster"] == f"cluster-{report['cluster']}", "another cluster is recorded")
    require("cairn join" in refusal("cairn", "--identity=none", "ls", "/"), "the cluster is not secure")
    before = get("pods")["items"]
    restarts = [state["name"] for pod in before for state in pod["status"]["containerStatuses"] if state["restartCount"]]
    require(not restarts, f"these containers were restarted: {restarts}")

    key = dict(re.findall(r"export (\w+)=(\S+)", run("cairn", "admin", "s3-key", "create", "root")))
    signed = ["curl", "--fail-with-body", "--silent", "--aws-sigv4", "aws:amz:us-east-1:s3"]
    signed += ["--user", f"{key['AWS_ACCESS_KEY_ID']}:{key['AWS_SECRET_ACCESS_KEY']}"]
    bucket = f"http://{pods('gateway')[0]['status']['podIP']}:9000/bucket"
    for url, body in ((bucket, ""), (f"{bucket}/key", "through S3")):
        run(*signed, "-X", "PUT", "-H", f"x-amz-content-sha256: {hashlib.sha256(body.encode()).hexdigest()}", "--data-binary", body, url)
    require(run("cairn", "cat", "/bucket/key") == "through S3", "the gateway stored something else")

    install()
    same = [pod["metadata"]["uid"] for pod in before] == [pod["metadata"]["uid"] for pod in get("pods")["items"]]
    require(same, "an upgrade without a change replaced pods")


@contextmanager
def writing(directory: str) -> Iterator[None]:
    """Stores files and appends records meanwhile. Afterwards, each must be there exactly once."""
    run("cairn", "mkdir", "--parents", directory)
    stop = threading.Event()
    records: list[str] = []

    def write() -> None:
        with subprocess.Popen(["cairn", "append", f"{directory}/log"], stdin=subprocess.PIPE, text=True) as appender:
            assert appender.stdin
            while not stop.wait(2):
                record = f"record {len(records)}\n"
                print(record, end="", file=appender.stdin, flush=True)
                store(f"{directory}/files/{len(records):05}", record * 1000)
                records.append(record)
        require(appender.returncode == 0, "the appender failed")

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            until("the first write", lambda: records or writer.done())
            yield
        finally:
            stop.set()
        writer.result()
    require(run("cairn", "cat", f"{directory}/log") == "".join(records), "the log differs from what was appended")
    files = run("cairn", "cat", *(f"{directory}/files/{number:05}" for number in range(len(records))))
    require(files == "".join(record * 1000 for record in records), "the files differ from what was stored")


def roll(chunkservers: int) -> None:
    """Replaces all masters and chunkservers, both sets at once."""
    before = {pod["metadata"]["uid"] for pod in pods("master") + pods("chunkserver")}
    run("kubectl", "rollout", "restart", "statefulset/cairn-master", "statefulset/cairn-chunkserver")
    for role in ("master", "chunkserver"):
        run("kubectl", "rollout", "status", "--timeout=30m", f"statefulset/cairn-{role}", timeout=1900)
    after = {pod["metadata"]["uid"] for pod in await_pods("master", 3) + await_pods("chunkserver", chunkservers)}
    require(not before & after, "a pod was not replaced")


def roll_under_writes() -> None:
    """With three chunkservers, every chunk that is written during a restart lacks a replica, and the roll must wait."""
    with writing("/roll"):
        roll(3)
    until("all chunks are replicated", lambda: [run("cairn", "fsck")])


def old_replicas() -> set[tuple[str, int, int]]:
    files = [(file, file.stat()) for file in disk("").glob("cairn-chunkserver-*/**/*")]
    return {(str(file), about.st_ino, about.st_mtime_ns) for file, about in files if about.st_size == len(OLD_TEXT)}


def roll_copies_nothing_old() -> None:
    """A fourth chunkserver gives the leader a place to which it could copy the chunks of a restarting one."""
    install("chunkserver.replicas=4")
    for number in range(8):
        store(f"/old/{number}", OLD_TEXT)
    until("the old chunks are replicated", lambda: len(old_replicas()) == 8 * 3)
    before = old_replicas()
    with writing("/roll-of-four"):
        roll(4)
    require(old_replicas() == before, "chunks from before the roll were copied")

    leaving = "cairn-chunkserver-3.cairn-chunkserver.default.svc.cluster.local:7410"
    run("cairn", "drain", "--wait", leaving)
    install()
    await_pods("chunkserver", 3)
    require(run("cairn", "cat", "/old/7") == OLD_TEXT, "a file changed")


def second_eviction_is_refused() -> None:
    def eviction(pod: str) -> tuple[list[str], str]:
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return ["kubectl", "create", f"--raw=/api/v1/namespaces/default/pods/{pod}/eviction", "--filename=-"], json.dumps(body)

    # As in a drain, the evicted pods cannot return to this node.
    run("kubectl", "cordon", NODE)
    for role in ("master", "chunkserver"):
        until("the budget is known", lambda: get("pdb", f"cairn-{role}")["status"]["disruptionsAllowed"])  # noqa: B023
        command, body = eviction(f"cairn-{role}-0")
        run(*command, stdin=body)
        command, body = eviction(f"cairn-{role}-1")
        require("disruption budget" in refusal(*command, stdin=body), f"a second {role} was refused for another reason")
    store("/drained", "written with a master and a chunkserver away")
    run("kubectl", "uncordon", NODE)
    await_pods("master", 3)
    await_pods("chunkserver", 3)


def wiped_master_rejoins() -> None:
    """The worst case: the master that created the cluster starts blank while the others are down."""
    store("/before-the-wipe", "kept")
    cluster = status()["cluster"]
    run("kubectl", "scale", "statefulset/cairn-master", "--replicas=0")
    until("the masters are gone", lambda: not pods("master"))
    shutil.rmtree(disk("cairn-master-0"))
    disk("cairn-master-0").mkdir()
    run("kubectl", "scale", "statefulset/cairn-master", "--replicas=1")
    until("the blank master waits", lambda: "waiting to copy the log" in run("kubectl", "logs", "cairn-master-0"))
    run("kubectl", "scale", "statefulset/cairn-master", "--replicas=3")
    await_pods("master", 3)
    require(voters() == 3 and len(status()["masters"]) == 3, "the master is ready, but has not replaced its predecessor")
    require(status()["cluster"] == cluster and run("cairn", "cat", "/before-the-wipe") == "kept", "the cluster is another")


def deleted_authority_is_restored() -> None:
    before = get("secret", "cairn-authority")["data"]
    run("kubectl", "scale", "deployment/cairn-setup", "--replicas=0")
    until("setup has stopped", lambda: not pods("setup"))
    remove("secret/cairn-authority", "pod/cairn-master-1")
    await_pods("master", 3)
    run("kubectl", "scale", "deployment/cairn-setup", "--replicas=1")
    require(until("the Secret is back", lambda: get("secret", "cairn-authority"))["data"] == before, "the authority is new")


def masters_grow_and_shrink() -> None:
    install("master.replicas=5")
    require(voters() == 5, "there are not five voters")
    for number in (4, 3):
        run("cairn", "admin", "masters", "remove", f"cairn-master-{number}.cairn-master.default.svc.cluster.local:7400")
    install()
    await_pods("master", 3)
    require(voters() == 3 and len(status()["masters"]) == 3, "there are not three masters")


def immutable_values_can_be_changed() -> None:
    """Follows "Enlarge the disks" in the guide, except that the claims of this cluster cannot be expanded."""

    def chunkservers() -> set[str]:
        return {pod["metadata"]["uid"] for pod in await_pods("chunkserver", 3)}

    store("/before-the-enlargement", "kept")
    upgrade = ["helm", "upgrade", "--reset-then-reuse-values", "cairn", str(CHART)]
    larger = "--set=chunkserver.persistence.size=200Gi"
    require("Enlarge the disks" in refusal(*upgrade, larger), "the upgrade failed for another reason")
    run("kubectl", "delete", "statefulset", "cairn-chunkserver", "--cascade=orphan")
    remove("storageclass/cairn")
    run(*upgrade, larger, "--set-string=storageClass.parameters.inodes=1000")
    (template,) = get("statefulset", "cairn-chunkserver")["spec"]["volumeClaimTemplates"]
    require(template["spec"]["resources"]["requests"]["storage"] == "200Gi", "the size is unchanged")
    require(get("storageclass", "cairn")["parameters"]["inodes"] == "1000", "the parameter is unchanged")
    # `kubectl rollout restart` leaves an annotation on the pods that the new StatefulSet lacks, so it replaces them.
    run("kubectl", "rollout", "status", "--timeout=30m", "statefulset/cairn-chunkserver", timeout=1900)
    require(run("cairn", "cat", "/before-the-enlargement") == "kept", "the file changed")

    before = chunkservers()
    run("kubectl", "delete", "statefulset/cairn-chunkserver", "storageclass/cairn", "--cascade=orphan")
    install()
    require(chunkservers() == before, "a chunkserver was replaced")


def reinstall_finds_its_data() -> None:
    store("/before-the-uninstall", "kept")
    run("helm", "uninstall", "--wait", "cairn")
    until("all pods are gone", lambda: not get("pods")["items"])
    # A disk with other permissions makes the kubelet change those of all its files, including the keys.
    for pod in ("cairn-master-0", "cairn-chunkserver-0"):
        disk(pod).chmod(0o700)
    install()
    require(run("cairn", "cat", "/before-the-uninstall") == "kept", "the file changed")
    require(voters() == 3, "there are not three voters")
