"""mc, OpenTofu's AWS provider and aws-cli, with versions and locks."""

import json
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from ..harness.process import Failure, Unavailable, require, until
from .servers import Account


def test_mc(account: Account, root: Path) -> str:
    def mc(*arguments: str | Path) -> list[Any]:
        return [json.loads(line) for line in account.run("mc", "--json", *arguments).splitlines()]

    def put(path: str, text: str) -> str:
        (root / "upload").write_text(text)
        mc("cp", root / "upload", path)
        return str(mc("stat", path)[0]["versionID"])

    def cat(*arguments: str) -> str:
        return account.run("mc", "cat", *arguments)

    def is_locked(*arguments: str) -> None:
        try:
            mc("rm", *arguments)
        except Unavailable:
            mc("stat", *arguments[-3:])
        else:
            raise Failure(f"mc removed {arguments}")

    plan = "site/documents/folder/plan"
    mc("mb", "site/documents")
    for command, status in (("enable", "Enabled"), ("suspend", "Suspended"), ("enable", "Enabled")):
        mc("version", command, "site/documents")
        require(mc("version", "info", "site/documents")[0]["versioning"]["status"] == status, f"versioning is not {status}")
    put(plan, "first")
    second = int(time.time()) + 1
    until("the next second begins", lambda: time.time() > second + 1)
    rewind = ("--rewind", datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"))
    put(plan, "second")
    mc("rm", plan)
    require(mc("ls", "--recursive", "site/documents") == [], "a deleted key is listed")
    require([entry["key"] for entry in mc("ls", "--recursive", *rewind, "site/documents")] == ["folder/plan"], "`ls --rewind` differs")
    require(cat(*rewind, plan) == "first", "`cat --rewind` differs")
    mc("cp", "--recursive", *rewind, "site/documents/", root / "rewound")
    require((root / "rewound/folder/plan").read_text() == "first", "`cp --rewind` differs")
    for text in ("second", "first"):
        mc("undo", plan)
        require(cat(plan) == text, f"`undo` did not bring back the {text} version")
    mc("rb", "--force", "site/documents")

    record = "site/records/folder/record"
    mc("mb", "--with-lock", "site/records")
    mc("retention", "set", "--default", "governance", "1d", "site/records")
    require(mc("retention", "info", "--default", "site/records")[0]["mode"] == "GOVERNANCE", "the default retention differs")
    old = ("--version-id", put(record, "old"), record)
    new = ("--version-id", put(record, "new"), record)
    require(mc("retention", "info", *old)[0]["mode"] == "GOVERNANCE", "the default retention was not applied")
    is_locked(*old)
    mc("legalhold", "set", *old)
    require(mc("legalhold", "info", *old)[0]["legalhold"] == "ON", "the hold is not reported")
    mc("retention", "clear", *old)
    is_locked("--bypass", *old)
    mc("legalhold", "clear", *old)
    mc("rm", *old)
    mc("retention", "set", "--bypass", "--recursive", "--versions", "compliance", "2d", "site/records")
    require(mc("retention", "info", *new)[0]["mode"] == "COMPLIANCE", "the retention was not changed")
    is_locked("--bypass", *new)
    require([entry["versionId"] for entry in mc("ls", "--versions", record)] == [new[1]], "other versions remain")
    return account.run("mc", "--version").splitlines()[0]


def test_opentofu(account: Account, root: Path, plugins: Path) -> str:
    work = root / "tofu"
    work.mkdir()
    shutil.copy(Path(__file__).with_name("buckets.tf"), work)
    tofu = ("tofu", f"-chdir={work}")
    account.run(*tofu, "init", f"-plugin-dir={plugins}")
    for status, days in (("Enabled", 30), ("Suspended", 7)):
        options = ("-no-color", f"-var=endpoint={account.url}", f"-var=status={status}", f"-var=days={days}")
        account.run(*tofu, "apply", "-auto-approve", *options)
        account.run(*tofu, "plan", "-detailed-exitcode", *options)  # exits with 2 if it plans a change
        require(account.s3.get_bucket_versioning(Bucket="versioned")["Status"] == status, f"versioning is not {status}")
        lock = account.s3.get_object_lock_configuration(Bucket="locked")["ObjectLockConfiguration"]
        require(lock["Rule"]["DefaultRetention"] == {"Mode": "GOVERNANCE", "Days": days}, f"the lock is {lock}")
    for bucket in ("versioned", "locked"):
        for _ in range(2):
            account.s3.put_object(Bucket=bucket, Key="folder/key", Body=b"data")
        account.s3.delete_object(Bucket=bucket, Key="folder/key")
    account.run(*tofu, "destroy", "-auto-approve", *options)
    require(not {"versioned", "locked"} & {bucket["Name"] for bucket in account.s3.list_buckets()["Buckets"]}, "a bucket remains")
    return " ".join(account.run(*tofu, "version").split())


def test_aws_cli(account: Account) -> str:
    s3 = account.s3
    s3.create_bucket(Bucket="pages")
    s3.put_bucket_versioning(Bucket="pages", VersioningConfiguration={"Status": "Enabled"})
    # One key's history is longer than a page.
    counts = {f"folder-{number % 7}/key-{number}": 13 for number in range(100)} | {"folder-3/busy": 1200}

    def write(key: str) -> list[list[str]]:
        return [[key, s3.put_object(Bucket="pages", Key=key, Body=b"data")["VersionId"]] for _ in range(counts[key])][::-1]

    with ThreadPoolExecutor(8) as pool:
        versions = [version for history in pool.map(write, sorted(counts)) for version in history]
    markers = [[key, s3.delete_object(Bucket="pages", Key=key)["VersionId"]] for key in sorted(counts)[::3]]
    query = "[Versions[].[Key, VersionId], DeleteMarkers[].[Key, VersionId]]"
    for options in ((), ("--page-size", "97")):
        output = account.run("aws", "s3api", "list-object-versions", "--bucket", "pages", "--output", "json", "--query", query, *options)
        require(json.loads(output) == [versions, markers], f"the listing with the options {options} differs")
    return f"{len(versions)} versions, {account.run('aws', '--version').split()[0]}"
