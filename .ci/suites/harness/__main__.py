"""Runs a cluster for `cluster.sh`: prints the masters' addresses when it is ready, and stops it at SIGTERM."""

import argparse
import json
import signal
import sys
from pathlib import Path

from .cluster import DEV, Cluster, Daemons, Dev
from .process import Failure


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory of `cairn` and the daemons")
    parser.add_argument("root", type=Path, help="a new directory for the cluster's files")
    shapes = parser.add_subparsers(dest="shape", required=True)
    shapes.add_parser("dev", help="`cairn dev`").add_argument("--mount", metavar="DIR", type=Path)
    daemons = shapes.add_parser("daemons", help="a master, and a chunkserver in each rack")
    daemons.add_argument("racks", nargs="+")
    daemons.add_argument("--master-tuning", metavar="JSON", type=json.loads, default={})
    arguments = parser.parse_args()
    shape: Dev | Daemons
    if arguments.shape == "dev":
        shape = Dev(("--mount", str(arguments.mount.resolve())) if arguments.mount else ())
    else:
        shape = Daemons(racks=tuple(arguments.racks), master_tuning=arguments.master_tuning)
    arguments.root.mkdir()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with Cluster(arguments.programs.resolve(), arguments.root.resolve(), shape) as cluster:
        try:
            print(cluster.master, flush=True)
            signal.pause()
        finally:
            if isinstance(shape, Dev):
                cluster.stop(DEV)


try:
    main()
except Failure as failure:
    sys.exit(f"failed: {failure}")
