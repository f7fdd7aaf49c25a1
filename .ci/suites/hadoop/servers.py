"""Waits for the servers of other systems, and checks where they listen."""

import ipaddress
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from ..harness.process import Failure, Process, require, until

LISTENING = "0A"  # a state in /proc/net/tcp


def await_server(what: str, server: Process, log: Path, is_ready: Callable[[], object]) -> None:
    def check() -> object:
        if server.poll() is not None:
            raise Failure(f"{log.stem} exited with {server.returncode}\n{log.read_text(errors='replace')[-3000:]}")
        return is_ready()

    until(what, check)
    # These servers authenticate no client.
    exposed = [str(address) for address in listening_addresses(server.pid) if not address.is_loopback]
    require(not exposed, f"{log.stem} listens on {exposed}")


def listening_addresses(pid: int) -> list[ipaddress.IPv4Address | ipaddress.IPv6Address]:
    descriptors = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            descriptors.add(os.readlink(descriptor))
    rows = [line.split() for table in Path(f"/proc/{pid}/net").glob("tcp*") for line in table.read_text().splitlines()[1:]]
    return [parse_address(row[1]) for row in rows if row[3] == LISTENING and f"socket:[{row[9]}]" in descriptors]


def parse_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """The kernel prints an address as 32-bit words in the machine's byte order, followed by a port."""
    digits = text.partition(":")[0]
    words = (int(digits[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(digits), 8))
    address = ipaddress.ip_address(b"".join(words))
    return address.ipv4_mapped or address if isinstance(address, ipaddress.IPv6Address) else address
