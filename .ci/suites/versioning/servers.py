"""The S3 servers of the suite, all on loopback: Cairn, moto and MinIO."""

import os
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import boto3  # type: ignore[import-untyped]
from botocore.config import Config  # type: ignore[import-untyped]

from ..harness.cluster import LOOPBACK, Cluster, Daemons, Dev, reserve_port
from ..harness.process import Process, kill, require, run, spawn, until


@dataclass(frozen=True)
class Account:
    """An access key at a server."""

    url: str
    key: str = "reference"
    secret: str = "reference-secret"

    @cached_property
    def s3(self) -> Any:
        # A retry would hide an error, or add a version.
        config = Config(retries={"total_max_attempts": 1}, signature_version="s3v4")
        credentials = {"aws_access_key_id": self.key, "aws_secret_access_key": self.secret}
        return boto3.client("s3", endpoint_url=self.url, region_name="us-east-1", config=config, **credentials)

    def run(self, *command: str | Path) -> str:
        """Runs a client with this key. For mc and rclone, the server is `site`."""
        settings = {
            "AWS_ENDPOINT_URL": self.url,
            "AWS_ACCESS_KEY_ID": self.key,
            "AWS_SECRET_ACCESS_KEY": self.secret,
            "AWS_DEFAULT_REGION": "us-east-1",
            "MC_HOST_site": self.url.replace("//", f"//{self.key}:{self.secret}@"),
            "RCLONE_CONFIG_SITE_TYPE": "s3",
            "RCLONE_CONFIG_SITE_PROVIDER": "Other",
            "RCLONE_CONFIG_SITE_ENV_AUTH": "true",
            "RCLONE_CONFIG_SITE_ENDPOINT": self.url,
            "RESTIC_PASSWORD": "test",
        }
        return run(*command, environment=os.environ | settings)


def await_listener(process: Process, reservation: socket.socket) -> None:
    def listens() -> bool:
        require(process.poll() is None, f"{process.args!r} exited with {process.returncode}")
        with socket.socket() as probe:
            return probe.connect_ex(reservation.getsockname()) == 0

    until("a server listens", listens)


class Site(Cluster):
    """A cluster, by default `cairn dev`, and a gateway for whose lifecycle rules a day lasts two seconds."""

    def __init__(self, programs: Path, root: Path, shape: Daemons | None = None) -> None:
        root.mkdir()
        super().__init__(programs, root, shape or Dev())

    def create(self) -> None:
        super().create()
        self.ports["gateway"] = reserve_port()
        options = ("--master", self.master, "--listen", self.address("gateway"), "--http-listen", "", "--lifecycle-day", "2s")
        self.commands["gateway"] = (self.programs / "cairn-gateway", *options)
        self.start("gateway")
        await_listener(self.running["gateway"], self.ports["gateway"])

    def account(self, user: str) -> Account:
        key = self.call("admin", "s3-key", "create", user)
        return Account(f"http://{self.address('gateway')}", key["access_key"], key["secret_key"])


@contextmanager
def reference_server(name: str, root: Path) -> Iterator[Account]:
    with reserve_port() as reservation:
        port = reservation.getsockname()[1]
        account = Account(f"http://{LOOPBACK}:{port}")
        commands = {
            "moto": (sys.executable, "-m", "moto.server", "--host", LOOPBACK, "--port", str(port)),
            "minio": ("minio", "server", "--address", f"{LOOPBACK}:{port}", str(root / "minio")),
        }
        settings = {"MINIO_ROOT_USER": account.key, "MINIO_ROOT_PASSWORD": account.secret, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        process = spawn(root / f"{name}.log", *commands[name], environment=os.environ | settings)

        def serves() -> bool:
            with suppress(account.s3.exceptions.ClientError):  # MinIO listens before it is ready
                return bool(account.s3.list_buckets())
            return False

        await_listener(process, reservation)
        until(f"{name} serves", serves)
        try:
            yield account
        finally:
            kill(process)
