"""Checks the rendered chart without a Kubernetes cluster."""

import json
import re
import tempfile
from pathlib import Path
from typing import Any

from ..harness.process import require
from .node import CHART, refusal, run

REQUIRED = "image.repository=localhost/cairn,csi.sidecars.registry=localhost"
EVERYTHING = "gateway.enabled=true,snapshots.enabled=true"
EXTERNAL = "cluster.enabled=false,external.masters={m1:7400,m2:7400}"
# Values that must be rejected, and the key that the message must name.
INVALID = {
    "image.repository=": "image.repository",
    "image.repository=cairn:1": "image.repository",
    "image.pullPolicy=Sometimes": "image.pullPolicy",
    "csi.sidecars.registry=": "csi.sidecars.registry",
    "masters.replicas=3": "masters",
    "master.replica=3": "replica",
    "master.replicas=2": "master.replicas",
    "master.persistence.size=large": "master.persistence.size",
    "master.tuning.dead_after=1m": "dead_after",
    "master.tuning.dead_after_ms=soon": "master.tuning.dead_after_ms",
    "master.resources.limits.memory=much": "master.resources.limits.memory",
    "chunkserver.replicas=2": "chunkserver.replicas",
    "chunkserver.persistence.storageClass=cairn": "chunkserver.persistence.storageClass",
    "storageClass.default=true,chunkserver.persistence.storageClass=local": "master.persistence.storageClass",
    "storageClass.parameters.colour=red": "colour",
    "storageClass.parameters.mode=770": "storageClass.parameters.mode",
    "storageClass.parameters.replicas=4": "storageClass.parameters.replicas",
    "storageClass.mountOptions={fast}": "storageClass.mountOptions",
    "cluster.enabled=false": "external.masters",
    "cluster.enabled=false,external.masters={m1}": "external.masters",
    "cluster.dataPlane=none": "cluster.dataPlane",
    "cluster.hostNetwork=true,cluster.onePodPerNode=false": "cluster.hostNetwork",
    "external.identitySecret=root": "external.identitySecret",
    "csi.root=volumes": "csi.root",
    "csi.root=/a/../b": "csi.root",
    "csi.driverName=Cairn!": "csi.driverName",
    "snapshots.enabled=maybe": "snapshots.enabled",
    "gateway.service.port=70000": "gateway.service.port",
    "gateway.service.externalTrafficPolicy=Local": "gateway.service.externalTrafficPolicy",
    "gateway.service.loadBalancerSourceRanges={192.0.2.0/24}": "gateway.service.loadBalancerSourceRanges",
    "gateway.tlsSecret=tls.crt/": "gateway.tlsSecret",
    "cluster.rackLabel=a b": "cluster.rackLabel",
    "ipFamily=6": "ipFamily",
}


def template(*values: str, release: str = "cairn") -> list[object]:
    return ["helm", "template", release, CHART, "--namespace=storage", *(f"--set={value}" for value in (REQUIRED, *values))]


def render(*values: str) -> dict[str, Any]:
    """Returns the objects by `kind/name`."""
    text = run(*template(*values))
    require(text == run(*template(*values)), "two renderings differ")
    # kubectl serves as the YAML parser.
    text = run("kubectl", "annotate", "--local", "--filename=-", "--output=json", "parsed=yes", stdin=text)
    objects = json.loads("[" + re.sub(r"^}\n{", "},{", text, flags=re.MULTILINE) + "]")
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in objects}


def pods(objects: dict[str, Any]) -> dict[str, Any]:
    return {name: item["spec"]["template"]["spec"] for name, item in objects.items() if "template" in item.get("spec", {})}


def check_commands(objects: dict[str, Any], programs: Path) -> None:
    """The programs must accept every command line and configuration file."""
    for name, pod in pods(objects).items():
        container = pod["containers"][0]
        line = "\0".join(container["command"])
        for variable in container.get("env", []):
            line = line.replace(f"$({variable['name']})", variable.get("value", "pod-0"))
        require("$(" not in line, f"{name} uses an undefined variable")
        for command in line.split("\0--\0"):
            program, *arguments = command.split("\0")
            if program in ("/cairn-master", "/cairn-chunkserver"):
                (config,) = objects[name.replace("StatefulSet", "ConfigMap")]["data"].values()
                with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
                    file.write(config)
                    file.flush()
                    arguments = [re.sub("^--config=.*", f"--config={file.name}", word) for word in arguments]
                    # An invitation stands for the identity that a chunkserver has by then.
                    joined = ["--join=cairn1-"] if "chunkserver" in program else []
                    run(f"{programs}{program}", *arguments, *joined, "--check")
            else:
                # The arguments before this one are parsed first.
                run(f"{programs}{program}", *arguments, "--help")


def check_references(objects: dict[str, Any]) -> None:
    for name, pod in pods(objects).items():
        account = pod.get("serviceAccountName")
        is_known = f"ServiceAccount/{account}" in objects if account else pod["automountServiceAccountToken"] is False
        require(is_known, f"{name} has neither its own service account nor none")
        mounted = {mount["name"] for container in pod["containers"] for mount in container["volumeMounts"]}
        claims = [claim["metadata"] for claim in objects[name]["spec"].get("volumeClaimTemplates", [])]
        require(mounted == {volume["name"] for volume in pod["volumes"] + claims}, f"{name}: volumes and mounts differ")
        require(name.startswith("DaemonSet/") or pod["securityContext"]["runAsNonRoot"], f"{name} may run as root")
    labels = {name: objects[name]["spec"]["template"]["metadata"]["labels"] for name in pods(objects)}
    for name, item in objects.items():
        if selector := item.get("spec", {}).get("selector"):
            chosen = [pod for pod, own in labels.items() if selector.get("matchLabels", selector).items() <= own.items()]
            require(len(chosen) == 1, f"{name} selects {chosen}")
    require(not any(name.startswith("Secret/") for name in objects), "the chart generates a Secret")


def check_defaults() -> None:
    objects = render()
    for role in ("master", "chunkserver"):
        spec = objects[f"StatefulSet/cairn-{role}"]["spec"]
        require(spec["replicas"] == 3 and "affinity" in spec["template"]["spec"], f"not three {role}s on three nodes")
        require(objects[f"PodDisruptionBudget/cairn-{role}"]["spec"]["maxUnavailable"] == 1, f"no budget for {role}s")
        require("--new-cluster" not in json.dumps(spec), "only `setup` may decide to create a cluster")
    settings = objects["ConfigMap/cairn-master"]["data"]["master.yaml"]
    require("\nsecure: true\n" in settings and "insecure" not in settings, "the cluster is not secure")
    require("is-default-class" not in json.dumps(objects["StorageClass/cairn"]), "the class is the default")
    require(objects["DaemonSet/cairn-keeper"]["spec"]["updateStrategy"]["type"] == "OnDelete", "the keeper rolls")
    require("snapshot" not in json.dumps(objects), "snapshots are on without their resources")
    require("VolumeSnapshotClass" in run(*template(), "--api-versions=snapshot.storage.k8s.io/v1"), "snapshots are off")
    alone = set(pods(render(EXTERNAL)))
    require(alone == {"Deployment/cairn-controller", "DaemonSet/cairn-node", "DaemonSet/cairn-keeper"}, f"the driver is {alone}")


def check_platforms() -> None:
    objects = render(EVERYTHING, "ipFamily=IPv6")
    require("0.0.0.0" not in json.dumps(objects), "a program listens only on IPv4 in an IPv6 cluster")
    (scope,) = objects["ResourceQuota/cairn-critical-pods"]["spec"]["scopeSelector"]["matchExpressions"]
    for name, pod in pods(objects).items():
        if not name.startswith("Deployment/"):
            require(pod["priorityClassName"] in scope["values"], f"{name} has no priority that GKE admits")
    require("ResourceQuota" in run(*template("csi.enabled=false"), "--kube-version=1.33.1-gke.1"), "no quota on GKE")

    objects = render(EVERYTHING, "openShift=true")
    require("65534" not in json.dumps(objects), "a pod has a fixed user on OpenShift")
    require(objects["Role/cairn-node"]["rules"][0]["resourceNames"] == ["privileged"], "the plugin may not run privileged")
    context = pods(render("podSecurityContext.runAsUser=1000"))["StatefulSet/cairn-master"]["securityContext"]
    require((context["runAsUser"], context["fsGroup"]) == (1000, 65534), f"the security context is {context}")


def check_placement() -> None:
    own_term = "master.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey=room"
    specs = pods(render("cluster.rackLabel=example.com/rack", own_term))
    (terms,) = specs["StatefulSet/cairn-master"]["affinity"]["podAntiAffinity"].values()
    require([term["topologyKey"] for term in terms] == ["room", "kubernetes.io/hostname"], f"the anti-affinity is {terms}")
    chunkserver = specs["StatefulSet/cairn-chunkserver"]
    require(chunkserver["topologySpreadConstraints"][0]["topologyKey"] == "example.com/rack", "racks are not spread")
    racks = [word for word in chunkserver["containers"][0]["command"] if word.startswith("--rack")]
    require(racks == ["--rack-label=example.com/rack"], f"the rack comes from {racks}")
    service = render(EVERYTHING, "gateway.service.type=LoadBalancer")["Service/cairn-gateway"]
    require(service["spec"]["externalTrafficPolicy"] == "Local", "the balancer hides clients' addresses")


def check_schema() -> None:
    for values, key in INVALID.items():
        # Helm writes the keys in schema errors with dots or, in later releases, with slashes.
        said = refusal(*template(values))
        require(key in said.replace("/", "."), f"the error for {values} does not name {key}: {said}")
    require("release name" in refusal(*template(release="r" * 35)), "a long release name is accepted")


def check(programs: Path) -> None:
    run("helm", "lint", "--strict", CHART, f"--set={REQUIRED},{EVERYTHING}")
    for values in (
        [EVERYTHING],
        [EVERYTHING, "ipFamily=IPv6,openShift=true,cluster.rackLabel=zone,gateway.tlsSecret=s3-tls"],
        [EVERYTHING, EXTERNAL],
        [EVERYTHING, EXTERNAL, "external.identitySecret=root"],
        ["master.replicas=1,csi.enabled=false,cluster.hostNetwork=true,cluster.dataPlane=plain"],
        ["master.replicas=5,master.tuning.chunk_bytes=134217728,chunkserver.tuning.reserve_bytes=2GiB"],
    ):
        objects = render(*values)
        check_references(objects)
        check_commands(objects, programs)
    check_defaults()
    check_platforms()
    check_placement()
    check_schema()
    print(f"The chart renders, and rejects {len(INVALID)} invalid values.")
