"""Encryption with fscrypt: what reaches the disks, missing keys, and `require_encryption`."""

import fcntl
import os
import random
import re
import secrets
import struct
from contextlib import suppress
from pathlib import Path
from typing import Any

import boto3  # type: ignore[import-untyped]
from botocore.exceptions import ClientError  # type: ignore[import-untyped]

from ..harness.cluster import MIB, reserve_port
from ..harness.process import Failure, Unavailable, require, run, until
from .images import EXT4, EXT4_ENCRYPT, XFS, ClusterOnDisk, Images, Test

NAME = "planted-name"
CONTENT = b"planted-content "
FS_IOC_REMOVE_ENCRYPTION_KEY_ALL_USERS = 0xC0406619


def new_key(path: Path) -> Path:
    path.write_text(secrets.token_hex(64) + "\n")
    path.chmod(0o400)
    return path


def remove_key(disk: Path, identifier: str) -> None:
    directory = os.open(disk, os.O_RDONLY)
    try:
        fcntl.ioctl(directory, FS_IOC_REMOVE_ENCRYPTION_KEY_ALL_USERS, struct.pack("II32s24x", 2, 0, bytes.fromhex(identifier)))
    finally:
        os.close(directory)


def failure_of(*command: str | Path) -> str:
    try:
        run(*command)
    except Unavailable as error:
        return str(error)
    raise Failure(f"{command} has succeeded")


def volumes(cluster: ClusterOnDisk) -> list[Any]:
    return [volume for server in cluster.status()["servers"] for volume in server["volumes"]]


def start_s3(cluster: ClusterOnDisk) -> tuple[Any, str]:
    """Starts a gateway, and returns a client with a bucket `bucket`, and its secret."""
    key = cluster.call("admin", "s3-key", "create", "root")
    cluster.ports["gateway"] = reserve_port()
    address = cluster.address("gateway")
    cluster.commands["gateway"] = (cluster.programs / "cairn-gateway", "--master", cluster.master, "--listen", address, "--http-listen", "")
    cluster.start("gateway")
    until("the gateway serves", lambda: f"http://{address}" in cluster.log("gateway"))
    credentials = {"aws_access_key_id": key["access_key"], "aws_secret_access_key": key["secret_key"]}
    s3 = boto3.client("s3", endpoint_url=f"http://{address}", region_name="us-east-1", **credentials)
    s3.create_bucket(Bucket="bucket")
    return s3, key["secret_key"]


def s3_error(call: Any, **arguments: object) -> str:
    try:
        call(Bucket="bucket", **arguments)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return "none"


def memory_of(pid: int) -> bytes:
    """Returns the writable memory of a process, as a core dump would have it."""
    pieces = []
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        for start, end in re.findall(r"^(\w+)-(\w+) rw", Path(f"/proc/{pid}/maps").read_text(), re.MULTILINE):
            with suppress(OSError):
                pieces.append(os.pread(memory.fileno(), min(int(end, 16) - int(start, 16), 64 * MIB), int(start, 16)))
    return b"".join(pieces)


def raw_disk_reveals_nothing_but_a_plain_one_does(programs: Path, images: Images) -> None:
    key = new_key(images.root / "key")
    for is_encrypted in (True, False):
        disk = images.create(f"disk-{is_encrypted}", EXT4_ENCRYPT)
        settings: dict[str, object] = {"encryption_key_command": ["cat", str(key)]} if is_encrypted else {}
        with ClusterOnDisk(programs, disk, settings, {"require_encryption": is_encrypted}) as cluster:
            s3, secret = start_s3(cluster)
            cluster.put(f"/{NAME}", CONTENT * 200_000)
            s3.put_object(Bucket="bucket", Key=NAME, Body=CONTENT)
            halves = [key.read_bytes()[:64], key.read_bytes()[64:128]]
            for name, process in cluster.running.items():
                seen = memory_of(process.pid) + cluster.log(name).encode()
                require(not any(half in seen or bytes.fromhex(half.decode()) in seen for half in halves), f"{name} has retained the key")
        raw = images.remount(disk)
        for planted in (NAME.encode(), CONTENT, secret.encode(), b"cairn-volume"):
            require((planted in raw) != is_encrypted, f"{planted!r} is {'' if is_encrypted else 'not '}on the disk")


def required_encryption_refuses_plain_disks_and_enables_aes256(programs: Path, images: Images) -> None:
    key = new_key(images.root / "key")
    with ClusterOnDisk(programs, images.create("disk", EXT4_ENCRYPT), {"encryption_key_file": str(key)}, {}) as cluster:
        s3, _ = start_s3(cluster)
        require("not required; 3 of 3 volumes, 1 of 1 masters" in cluster.text("status"), cluster.text("status"))
        require(s3_error(s3.put_object, Key="a", ServerSideEncryption="AES256") == "NotImplemented", "AES256 is accepted too early")
        require("ServerSideEncryption" not in s3.put_object(Bucket="bucket", Key="old"), "AES256 is reported too early")

        cluster.stop("master-1")
        cluster.reconfigure("master-1", require_encryption=True)
        cluster.start("master-1")
        cluster.await_ready()
        until("the gateway accepts AES256", lambda: s3_error(s3.put_object, Key="a", ServerSideEncryption="AES256") == "none")
        upload = s3.create_multipart_upload(Bucket="bucket", Key="b", ServerSideEncryption="AES256")
        copy = s3.copy_object(Bucket="bucket", Key="old", CopySource="bucket/old", ServerSideEncryption="AES256")
        for response in (upload, copy, s3.head_object(Bucket="bucket", Key="old"), s3.get_object(Bucket="bucket", Key="a")):
            require(response.get("ServerSideEncryption") == "AES256", f"{response} lacks AES256")
        default = s3.get_bucket_encryption(Bucket="bucket")["ServerSideEncryptionConfiguration"]
        require(default["Rules"][0]["ApplyServerSideEncryptionByDefault"] == {"SSEAlgorithm": "AES256"}, default)
        s3.put_bucket_encryption(Bucket="bucket", ServerSideEncryptionConfiguration=default)
        kms = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}]}
        require(s3_error(s3.put_bucket_encryption, ServerSideEncryptionConfiguration=kms) == "NotImplemented", "a KMS default is accepted")
        require(s3_error(s3.put_object, Key="c", ServerSideEncryption="aws:kms") == "NotImplemented", "KMS is accepted")

        cluster.ports["plain"] = reserve_port()
        cluster.configure("cairn-chunkserver", "plain", masters=[cluster.master])
        cluster.reconfigure("plain", encryption_key_file="")
        cluster.start("plain", "--join", cluster.call("invite", "servers")["invitation"])
        until("the plain chunkserver is declined", lambda: "this cluster requires encryption" in cluster.log("plain"))
        require(len(volumes(cluster)) == 3, "the plain chunkserver has registered")

        master = (programs / "cairn-master", "--config", cluster.root / "master-1.yaml")
        data = cluster.disk / "master-1"
        require("--unencrypted" in failure_of(programs / "cairn-master", "backup", data, images.root / "backup"), "a plain backup is made")
        require("--record-unencrypted" in failure_of(*master, "--record", images.root / "recording"), "a plain recording is made")
        run(programs / "cairn-master", "backup", "--unencrypted", data, images.root / "backup")
        require("not encrypted" in failure_of(*master, "--encryption-key-file", "/dev/null", "--data", images.root / "backup", "--listen", "127.0.0.1:0"), "a plain master runs")
        (cluster.disk / "backups").mkdir()
        run(*master, "encrypt", cluster.disk / "backups")
        run(programs / "cairn-master", "backup", data, cluster.disk / "backups" / "first")
    images.remount(cluster.disk)
    restore = (programs / "cairn-master", "restore", cluster.disk / "backups" / "first", images.root / "restored")
    require("backups is locked" in failure_of(*restore), "a locked backup seems to be missing")


def missing_key_locks_the_volumes_and_damages_nothing(programs: Path, images: Images) -> None:
    key = new_key(images.root / "key")
    away = images.root / "away"
    disk = images.create("disk", EXT4_ENCRYPT)
    content = random.Random(1).randbytes(3 * MIB)
    with ClusterOnDisk(programs, disk, {"encryption_key_file": str(key)}) as cluster:
        cluster.put("/file", content)
        identifier = volumes(cluster)[0]["encryption"]["key"]
        key.rename(away)
        new_key(key)
        until("all report the wrong key", lambda: cluster.text("status").count(f"{identifier}, KEY LOST") == 4)
        require(cluster.status()["headline"].startswith("KEY LOST"), cluster.status()["headline"])
        cluster.stop("chunkserver-1")
        cluster.start("chunkserver-1")
        cluster.await_ready()

        remove_key(disk, identifier)
        until("all volumes are locked", lambda: [volume["condition"] for volume in volumes(cluster)] == ["locked"] * 3)
        until("the headline names the locks", lambda: "LOCKED: restore the key of the master" in cluster.status()["headline"])
        cluster.kill("chunkserver-2")
        cluster.start("chunkserver-2")
        until("the chunkserver waits", lambda: f"is locked, because the kernel lacks its key (fscrypt {identifier})" in cluster.log("chunkserver-2"))
        require("is locked" in failure_of(programs / "cairn-master", "log", disk / "master-1"), "a tool misreads a locked directory")

        away.rename(key)
        until("all volumes are back", lambda: [volume["condition"] for volume in volumes(cluster)] == ["good"] * 3)
        cluster.text("status", "--wait")
        require(cluster.get("/file") == content, "the file differs")
        for name in cluster.running:
            require(not re.search("damaged|corrupt|empty directory", cluster.log(name)), f"{name} has mistaken the lock")


def volume_with_a_missing_key_is_absent_until_the_key_returns(programs: Path, images: Images) -> None:
    key = new_key(images.root / "key")
    first = key.read_text()
    second_disk = images.create("second", EXT4_ENCRYPT)
    (second_disk / "volume").mkdir()
    with ClusterOnDisk(programs, images.create("disk", EXT4_ENCRYPT), {"encryption_key_file": str(key)}) as cluster:
        both = secrets.token_hex(64) + "\n" + first
        key.write_text(both)
        cluster.stop("chunkserver-1")
        cluster.reconfigure("chunkserver-1", data=[str(cluster.disk / "chunkserver-1"), str(second_disk / "volume")])
        cluster.start("chunkserver-1")
        until("the new volume serves", lambda: [volume["condition"] for volume in volumes(cluster)] == ["good"] * 4)
        before = {volume["volume"] for volume in volumes(cluster)}
        require(len({volume["encryption"]["key"] for volume in volumes(cluster)}) == 2, "the first key must encrypt new volumes")

        cluster.stop("chunkserver-1")
        images.remount(second_disk)
        key.write_text(first)
        cluster.start("chunkserver-1")
        until("one volume is locked", lambda: sorted(volume["condition"] for volume in volumes(cluster)) == ["good"] * 3 + ["locked"])
        cluster.put("/file", CONTENT)
        key.write_text(both)
        until("it is back", lambda: {volume["volume"] for volume in volumes(cluster) if volume["condition"] == "good"} == before)

        cluster.stop("chunkserver-1")
        (second_disk / "volume" / "elsewhere").symlink_to(second_disk / "lost+found")
        error = failure_of(programs / "cairn-chunkserver", "--config", cluster.root / "chunkserver-1.yaml")
        require("elsewhere" in error and "not encrypted" in error, error)


def failure_never_falls_back_to_plaintext(programs: Path, images: Images) -> None:
    key = new_key(images.root / "key")
    disk = images.create("disk", EXT4_ENCRYPT)
    with_key = f"encryption_key_file: {key}"
    for number, (parent, setting, remedy) in enumerate((
        (images.create("ext4", EXT4), with_key, "tune2fs -O encrypt"),
        (images.create("xfs", XFS), with_key, "use LUKS"),
        (None, with_key, "subdirectory of the mount point"),
        (disk, f"encryption_key_file: {new_key(disk / 'key')}", "on the same disk"),
        (disk, f"encryption_key_file: {key}.absent", "can't be read"),
        (disk, "encryption_key_command: [echo, passphrase]", "128 hexadecimal digits"),
        (disk, "encryption_key_command: [sh, -c, 'od -An -vtx1 -N64 /dev/urandom | tr -dc 0-9a-f']", "changes with each fetch"),
    )):
        directory = parent / str(number) if parent else images.create("root", EXT4_ENCRYPT)
        directory.mkdir(exist_ok=True)
        config = images.root / "settings.yaml"
        config.write_text(f"{setting}\nlisten: 127.0.0.1:0\nhttp_listen: ''\n")
        for program in ("cairn-master", "cairn-chunkserver"):
            error = failure_of(programs / program, "--config", config, "--data", directory)
            require(remedy in error, error)
            require({entry.name for entry in directory.iterdir()} <= {"lost+found"}, f"{program} has written to {directory}")


TESTS: list[Test] = [
    (test.__name__, test)
    for test in (
        raw_disk_reveals_nothing_but_a_plain_one_does,
        required_encryption_refuses_plain_disks_and_enables_aes256,
        missing_key_locks_the_volumes_and_damages_nothing,
        volume_with_a_missing_key_is_absent_until_the_key_returns,
        failure_never_falls_back_to_plaintext,
    )
]
