"""Checks what has no counterpart in HDFS: outages, interruption, unsupported operations, URLs and security."""

from ..harness import process
from ..harness.cluster import DEV, Cluster, Daemons, Dev
from .context import Context
from .jvm import Jvm


def run(context: Context) -> None:
    with Cluster(context.programs, context.root, Dev(("--dir", str(context.root / "open")))) as cluster:
        jvm = Jvm(context, "behavior", cluster.environment)
        jvm.run("Surface", cluster.master)
        jvm.run("Outage", cluster.master, str(cluster.running[DEV].pid))

    daemons = Daemons()
    (context.root / "lost").mkdir()
    with Cluster(context.programs, context.root / "lost", daemons) as cluster:
        jvm.run("LostTail", cluster.master, *(str(cluster.running[name].pid) for name in daemons.chunkservers))

    data = context.root / "secure"
    with Cluster(context.programs, context.root, Dev(("--dir", str(data), "--secure"))) as cluster:
        root = data / "identity"
        ann = context.root / "ann"
        invitation = cluster.call("--identity", str(root), "invite", "ann", "--groups", "analysts")["invitation"]
        process.run(*cluster.client, "join", "--save", ann, invitation, environment=cluster.environment)
        jvm.run("Security", cluster.master, root, ann)
