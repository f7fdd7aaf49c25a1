"""A one-node Kubernetes for `.ci/kubernetes`, in network, mount and PID namespaces of its own.

It needs no registry, changes no kernel setting and creates no cgroup, so resource limits are not enforced. There is no
kube-proxy: pod addresses and the names of headless services work, cluster IPs do not.
"""

import hashlib
import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from ..harness.process import Failure, run_in_namespaces

REPOSITORY = Path(__file__).resolve().parents[3]
CHART = REPOSITORY / "packaging/helm/cairn"
TOOLS = Path(os.environ.get("KUBERNETES_TOOLS", REPOSITORY / "target/kubernetes-tools"))
VERSION = "1.34"
NODE = "node"
NODE_ADDRESS, POD_RANGE = "10.77.0.1", "10.77.0.0/24"
# Pods reach the API server at the first cluster IP, which the node itself has.
API_ADDRESS, SERVICE_RANGE = "10.78.0.1", "10.78.0.0/24"
BUSYBOX = "localhost/busybox:test"
# The kubelet wants these values, so it is shown ordinary files in place of the kernel's.
KUBELET_SYSCTLS = {
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
}

T = TypeVar("T")


def run(*command: object, stdin: str | None = None, timeout: float = 900) -> str:
    words = [str(word) for word in command]
    done = subprocess.run(words, input=stdin or "", capture_output=True, text=True, timeout=timeout, check=False)
    if done.returncode:
        raise Failure(f"{' '.join(words)[:300]}: exit code {done.returncode}\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


def refusal(*command: object, stdin: str | None = None) -> str:
    """Returns the output of a command that must fail."""
    try:
        run(*command, stdin=stdin)
    except Failure as failed:
        return str(failed).partition(": exit code ")[2]
    raise Failure(f"this should have failed: {command}")


def until(what: str, probe: Callable[[], T | None], limit: float = 300) -> T:
    """Returns the first true result. A failed command counts as false."""
    end, last = time.monotonic() + limit, ""
    while time.monotonic() < end:
        try:
            if result := probe():
                return result
        except Failure as failed:
            last = str(failed)
        time.sleep(1)
    raise Failure(f"timed out: {what}\n{last}")


def home() -> Path:
    return Path(os.environ["CAIRN_TEST_NODE"])


def is_inside() -> bool:
    return "CAIRN_TEST_NODE" in os.environ


def install_conda(programs: list[str], packages: list[str]) -> None:
    os.environ["PATH"] = f"{TOOLS}/bin:{os.environ['PATH']}:/usr/sbin"
    if all(map(shutil.which, programs)):
        return
    if not shutil.which("micromamba"):
        sys.exit(f"install {', '.join(programs)}, or micromamba, which fetches them")
    verb = "install" if (TOOLS / "conda-meta").exists() else "create"
    run("micromamba", verb, "--quiet", "--yes", "--prefix", TOOLS, "--channel", "conda-forge", *packages)


def install_clients() -> None:
    install_conda(["helm", "kubectl"], ["kubernetes-helm", f"kubernetes-client={VERSION}"])


def install_all(with_fsx: bool) -> None:
    if os.geteuid() != 0:
        sys.exit("the test cluster needs root")
    install_clients()
    servers = ["etcd", f"kubernetes-server={VERSION}", f"kubernetes-node={VERSION}"]
    install_conda(["etcd", "kube-apiserver", "kubelet"], servers)
    packages = ["busybox-static", "containerd", "containernetworking-plugins", "curl", "dnsmasq-base", "iproute2", "openssl"]
    packages += ["podman", "runc"]
    try:
        run("dpkg", "--status", *packages)
    except Failure:
        run("apt-get", "update")
        run("apt-get", "install", "--yes", "--no-install-recommends", *packages)
    if with_fsx and not shutil.which("fsx"):
        run("cargo", "install", "--root", TOOLS, "fsx", "--version", "0.3.2")


def run_inside(command: list[str]) -> int:
    with tempfile.TemporaryDirectory(prefix="cairn-node-") as place:
        environment = {"CAIRN_TEST_NODE": place, "HOME": place, "KUBECONFIG": f"{place}/kubeconfig", "PATH": os.environ["PATH"]}
        return run_in_namespaces(command, environment)


def write(name: str, content: object) -> Path:
    """Writes a file in the node's directory, as JSON unless it is text."""
    file = home() / name
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(content if isinstance(content, str) else json.dumps(content))
    return file


def spawn(*command: object) -> "subprocess.Popen[bytes]":
    with write(f"log/{Path(str(command[0])).name}", "").open("ab") as log:
        return subprocess.Popen([str(word) for word in command], stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=home())


def get(*what: str) -> Any:
    return json.loads(run("kubectl", "get", *what, "--output=json"))


def isolate_node() -> None:
    run("hostname", NODE)
    for setting, value in KUBELET_SYSCTLS.items():
        run("mount", "--bind", write(f"sysctl/{setting}", f"{value}\n"), f"/proc/sys/{setting}")
    for line in Path("/proc/mounts").read_text().splitlines():
        _, place, kind, *_ = line.split()
        if kind in ("cgroup", "cgroup2"):
            run("mount", "-o", "remount,bind,ro", place)
    for place in ("/run", "/var/lib", "/var/log"):
        own = home() / place.strip("/")
        own.mkdir(parents=True)
        run("mount", "--bind", own, place)
    run("mount", "--bind", write("resolv.conf", f"nameserver {NODE_ADDRESS}\n"), "/etc/resolv.conf")
    run("mount", "--make-rshared", "/")
    links = ["link add pods type bridge", f"address add {NODE_ADDRESS}/24 dev pods", f"address add {API_ADDRESS}/32 dev lo"]
    run("ip", "-batch", "-", stdin="\n".join([*links, "link set lo up", "link set pods up\n"]))


def start_runtime() -> None:
    addresses = {"type": "host-local", "subnet": POD_RANGE, "routes": [{"dst": f"{API_ADDRESS}/32", "gw": NODE_ADDRESS}]}
    network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "ipam": addresses}]}
    networks = write("cni/pods.conflist", network).parent
    runc = write("runc", '#!/bin/sh\n# In this mode, runc does without cgroups.\nexec runc --rootless=true "$@"\n')
    runc.chmod(0o755)
    settings = f"""
        version = 2
        disabled_plugins = ["io.containerd.internal.v1.opt"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{BUSYBOX}"
        disable_apparmor = true
        disable_cgroup = true
        restrict_oom_score_adj = true
        [plugins."io.containerd.grpc.v1.cri".cni]
        bin_dir = "/usr/lib/cni"
        conf_dir = "{networks}"
        [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
        runtime_type = "io.containerd.runc.v2"
        options = {{ BinaryName = "{runc}", NoNewKeyring = true }}
    """
    spawn("containerd", "--config", write("containerd.toml", settings))


def start_kubernetes() -> None:
    # All parties share one certificate.
    key, certificate = home() / "tls.key", home() / "tls.crt"
    authority, authority_key = home() / "ca.crt", home() / "ca.key"
    create = ["openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048"]
    run(*create, "-keyout", authority_key, "-out", authority, "-subj", "/CN=authority")
    signed = ["-CA", authority, "-CAkey", authority_key, "-addext", "basicConstraints=CA:FALSE"]
    names = ["-subj", "/O=system:masters/CN=test", "-addext", f"subjectAltName=IP:{NODE_ADDRESS},IP:{API_ADDRESS}"]
    run(*create, "-keyout", key, "-out", certificate, *signed, *names)
    run("kubectl", "config", "set-cluster", "test", f"--server=https://{NODE_ADDRESS}", f"--certificate-authority={authority}")
    run("kubectl", "config", "set-credentials", "test", f"--client-certificate={certificate}", f"--client-key={key}")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=test")
    run("kubectl", "config", "use-context", "test")
    etcd = "http://127.0.0.1:2379"
    spawn("etcd", "--data-dir=etcd", "--unsafe-no-fsync", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}")
    spawn(
        "kube-apiserver",
        *(f"--{flag}={certificate}" for flag in ("tls-cert-file", "kubelet-client-certificate")),
        f"--client-ca-file={authority}",
        *(f"--{flag}={key}" for flag in ("tls-private-key-file", "kubelet-client-key")),
        *(f"--service-account-{flag}={key}" for flag in ("key-file", "signing-key-file")),
        f"--service-account-issuer=https://{NODE_ADDRESS}",
        f"--etcd-servers={etcd}",
        f"--advertise-address={NODE_ADDRESS}",
        f"--service-cluster-ip-range={SERVICE_RANGE}",
        "--secure-port=443",
        "--authorization-mode=RBAC",
        "--allow-privileged",
        "--kubelet-preferred-address-types=InternalIP",
    )
    until("the API server responds", lambda: run("kubectl", "get", "--raw=/readyz"))
    access = f"--kubeconfig={os.environ['KUBECONFIG']}"
    alone = [access, "--leader-elect=false", "--secure-port=0"]
    accounts = [f"--service-account-private-key-file={key}", f"--root-ca-file={authority}"]
    spawn("kube-controller-manager", *alone, *accounts, "--flex-volume-plugin-dir=flex", "--node-monitor-grace-period=10m")
    spawn("kube-scheduler", *alone)
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"x509": {"clientCAFile": str(authority)}},
        "clusterDNS": [NODE_ADDRESS],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "volumePluginDir": str(home() / "flex"),
        # These leave the machine as it is.
        "protectKernelDefaults": True,
        "cgroupsPerQOS": False,
        "enforceNodeAllocatable": [],
        "makeIPTablesUtilChains": False,
        "oomScoreAdj": 0,
        "failSwapOn": False,
        # The images cannot be pulled again.
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"nodefs.available": "100Mi"},
    }
    spawn("kubelet", access, "--config", write("kubelet.json", kubelet), f"--node-ip={NODE_ADDRESS}")


def serve_names() -> None:
    """Stands in for CoreDNS, for the pods of headless services."""
    hosts = write("hosts", "")
    only_hosts = ["--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/", f"--addn-hosts={hosts}"]
    server = spawn("dnsmasq", "--no-daemon", "--bind-interfaces", f"--listen-address={NODE_ADDRESS}", *only_hosts)
    watch = ["kubectl", "get", "endpointslices", "--all-namespaces", "--watch", "--output=name"]
    while True:
        with subprocess.Popen(watch, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as changes:
            while changes.stdout and os.read(changes.stdout.fileno(), 65536):
                lines = []
                for part in until("endpoints", lambda: get("endpointslices", "--all-namespaces"))["items"]:
                    service = f"{part['metadata']['labels']['kubernetes.io/service-name']}.{part['metadata']['namespace']}"
                    for pod in part.get("endpoints") or []:
                        if "hostname" in pod and pod["conditions"]["ready"]:
                            lines.append(f"{pod['addresses'][0]} {pod['hostname']}.{service}.svc.cluster.local\n")
                write("hosts.new", "".join(lines)).replace(hosts)
                server.send_signal(signal.SIGHUP)


def import_image(names: list[str], files: Path, config: dict[str, object]) -> None:
    layer, archive = home() / "layer.tar", home() / "image.tar"
    run("tar", "--create", "--file", layer, "--directory", files, ".")
    with layer.open("rb") as content:
        layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.file_digest(content, 'sha256').hexdigest()}"]}
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
    documents = {
        "config.json": {"os": "linux", "architecture": architecture, "rootfs": layers, "config": config},
        "manifest.json": [{"Config": "config.json", "Layers": [layer.name], "RepoTags": names}],
    }
    with tarfile.open(archive, "w") as tar:
        tar.add(layer, layer.name)
        for name, document in documents.items():
            entry, text = tarfile.TarInfo(name), json.dumps(document).encode()
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text))
    run("ctr", "--namespace=k8s.io", "images", "import", archive)
    layer.unlink()
    archive.unlink()
    shutil.rmtree(files)


def import_cairn(programs: Path, tag: str = "test") -> None:
    """Builds the Containerfile with Podman. The builder compiles nothing, so a few of this machine's programs suffice."""
    files, archive, image = home() / "builder", home() / "image.tar", f"localhost/cairn:{tag}"
    tools = ["/bin/bash", "/bin/sh", *(f"/usr/bin/{name}" for name in ("dirname", "env", "install", "ldd", "realpath"))]
    needs = subprocess.run(["ldd", *tools, programs / "cairn", programs / "cairn-csi"], capture_output=True, text=True, check=False)
    for file in {*tools, *re.findall(r"(/\S+) \(0x", needs.stdout)}:
        run("install", "-D", file, f"{files}{file}")
    run("tar", "--create", "--file", archive, "--directory", files, ".")
    run("podman", "import", archive, "localhost/builder")
    archive.unlink()
    options = ["--build-arg=BUILDER=localhost/builder", "--build-arg=PROGRAMS=/programs", f"--volume={programs}:/programs:ro"]
    # The usual isolation needs cgroups.
    options += ["--isolation=chroot", "--layers=false", f"--tag={image}"]
    run("podman", "build", *options, "--file", REPOSITORY / "packaging/Containerfile", REPOSITORY)
    run("podman", "save", "--output", archive, image)
    run("ctr", "--namespace=k8s.io", "images", "import", archive)
    archive.unlink()
    shutil.rmtree(files)


def import_busybox() -> None:
    """Its entry point ignores arguments and waits. It therefore also serves as the pause image and as the sidecars."""
    files = home() / "image"
    run("install", "-D", "/bin/busybox", files / "bin/busybox")
    for name in set(run("/bin/busybox", "--list").split()) - {"busybox"}:
        (files / "bin" / name).symlink_to("busybox")
    sidecars = re.findall(r": (sig-storage/\S+)", (CHART / "values.yaml").read_text())
    idle = ["/bin/sh", "-c", "trap 'exit 0' TERM; sleep inf & wait", "idle"]
    import_image([BUSYBOX, *(f"localhost/{name}" for name in sidecars)], files, {"Env": ["PATH=/bin"], "Entrypoint": idle})


def start(programs: Path) -> None:
    """Starts the node, and returns when it can run pods."""
    # Process 1 must collect orphans, which would take the exit codes of its own commands away. It does nothing else.
    if worker := os.fork():
        while (ended := os.wait())[0] != worker:
            pass
        os._exit(os.waitstatus_to_exitcode(ended[1]) & 255)
    isolate_node()
    start_runtime()
    until("containerd responds", lambda: run("ctr", "version"))
    import_busybox()
    import_cairn(programs)
    start_kubernetes()
    threading.Thread(target=serve_names, daemon=True).start()
    until("the node is ready", lambda: run("kubectl", "wait", "--for=condition=Ready", f"node/{NODE}"))
    until("pods can be created", lambda: get("serviceaccount", "default"))
    print(f"Kubernetes is running; its logs are in {home()}/log", flush=True)
