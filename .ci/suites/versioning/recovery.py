"""A restic repository under a compliance retention outlasts all that its own key can delete, also on a promoted standby."""

import random
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from ..harness.cluster import MIB
from ..harness.process import Failure, require, run, until
from .servers import Account, Site

BUCKET = "backups"


def listed(account: Account, kind: str) -> list[dict[str, str]]:
    pages = account.s3.get_paginator("list_object_versions").paginate(Bucket=BUCKET)
    return [{"Key": entry["Key"], "VersionId": entry["VersionId"]} for page in pages for entry in page.get(kind, [])]


def restic(account: Account, *arguments: str | Path) -> str:
    return account.run("restic", "--no-cache", "--repo", f"s3:{account.url}/{BUCKET}", *arguments)


def back_up(account: Account, tree: Path) -> None:
    account.s3.create_bucket(Bucket=BUCKET, ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 30}}}
    account.s3.put_object_lock_configuration(Bucket=BUCKET, ObjectLockConfiguration=lock)
    restic(account, "init")
    tree.mkdir()
    for number, size in enumerate((20 * MIB, 3000)):
        (tree / f"file-{number}").write_bytes(random.Random(number).randbytes(size))
        restic(account, "backup", tree)


def destroy(account: Account) -> None:
    """Tries every way to remove data. The key is unscoped and owns the bucket, so only the lock stops it."""
    s3 = account.s3

    def rejected(code: str, call: Callable[..., Any], **arguments: object) -> None:
        try:
            call(Bucket=BUCKET, **arguments)
        except s3.exceptions.ClientError as error:
            require(error.response["Error"]["Code"] == code, f"expected {code}: {error}")
        else:
            raise Failure(f"{call.__name__} {arguments} succeeded")

    versions = listed(account, "Versions")
    s3.put_object_lock_configuration(Bucket=BUCKET, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    rejected("InvalidBucketState", s3.put_bucket_versioning, VersioningConfiguration={"Status": "Suspended"})
    soon = datetime.now(UTC) + timedelta(hours=1)
    weaker = [{"Mode": "COMPLIANCE", "RetainUntilDate": soon}, {"Mode": "GOVERNANCE", "RetainUntilDate": soon + timedelta(days=60)}, {}]
    for version in versions:
        s3.delete_object(Bucket=BUCKET, Key=version["Key"])
        s3.put_object(Bucket=BUCKET, Key=version["Key"], Body=b"overwritten")
        for retention in weaker:
            rejected("AccessDenied", s3.put_object_retention, **version, Retention=retention, BypassGovernanceRetention=True)
        for bypass in (False, True):
            rejected("AccessDenied", s3.delete_object, **version, BypassGovernanceRetention=bypass)
    # The unlocked versions are the youngest, so the locked ones were due when those have expired.
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})
    until("the unlocked versions have expired", lambda: all(version in versions for version in listed(account, "Versions")))
    s3.delete_bucket_lifecycle(Bucket=BUCKET)
    everything = listed(account, "Versions") + listed(account, "DeleteMarkers")
    s3.delete_objects(Bucket=BUCKET, Delete={"Objects": everything}, BypassGovernanceRetention=True)
    require(listed(account, "Versions") == versions, "the versions that remain are not exactly the locked ones")
    s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": key} for key in {version["Key"] for version in versions}]})
    require(s3.list_objects_v2(Bucket=BUCKET)["KeyCount"] == 0, "the bucket still has objects")
    rejected("BucketNotEmpty", s3.delete_bucket)


def recover(account: Account, moment: str, tree: Path, place: Path) -> None:
    account.run("rclone", "copy", "--s3-version-at", moment, f"site:{BUCKET}", place / "repository")
    local = ("restic", "--no-cache", "--repo", place / "repository")
    account.run(*local, "unlock", "--remove-all")  # markers have no retention, so restic's deleted lock files are back
    account.run(*local, "check", "--read-data")
    account.run(*local, "restore", f"latest:{tree}", "--target", place / "restored")
    run("diff", "--recursive", tree, place / "restored")


def test_restic(east: Site, root: Path) -> str:
    account = east.account("ann")
    tree = root / "tree"
    back_up(account, tree)
    intact = int(time.time()) + 1
    until("the next second begins", lambda: time.time() > intact + 1)
    moment = datetime.fromtimestamp(intact, UTC).isoformat()
    with Site(east.programs, root / "west") as west:
        mirror = ("mirror", "run", f"/{BUCKET}", f"/{BUCKET}", "--source-master", east.master, "--once")
        run(*west.client, *mirror, environment=west.environment)
        restic(account, "forget", "--prune", "--unsafe-allow-remove-all", "--path", tree)
        require(account.s3.list_objects_v2(Bucket=BUCKET, Prefix="data/")["KeyCount"] == 0, "restic has not pruned its data")
        destroy(account)
        recover(account, moment, tree, root / "from-east")
        # The second cycle carries the damage to the standby.
        run(*west.client, *mirror, environment=west.environment)
        west.call("mirror", "promote", f"/{BUCKET}")
        promoted = west.account("ann")
        for kind in ("Versions", "DeleteMarkers"):
            require(listed(promoted, kind) == listed(account, kind), f"the standby has other {kind}")
        destroy(promoted)
        recover(promoted, moment, tree, root / "from-west")
    return account.run("restic", "version").strip()
