"""Sends seeded random calls to Cairn and to a reference, and compares each response, and the listing after each change."""

import random
from collections import Counter
from datetime import UTC, datetime

from ..harness.process import Failure, require
from .bucket import NULL, Bucket, Fields
from .references import Reference
from .servers import Account

STEPS = 80
# `-` sorts before `/` and `0` after it, so the order of these keys differs from that of a directory walk.
KEYS = ("a", "a-b", "d-e", "d/a", "d/b", "d/e/f", "d0", "g/ü +&%")
PREFIXES = ("", "", "a", "d", "d/", "d/e", "g/", "none/")
MODES = ("GOVERNANCE", "GOVERNANCE", "COMPLIANCE")
WEIGHTS = {
    "put_object": 8, "copy_object": 3, "multipart_upload": 2, "delete_object": 8, "delete_objects": 3, "get_object": 4, "head_object": 3,
    "put_object_tagging": 2, "get_object_tagging": 3, "delete_object_tagging": 1, "list_object_versions": 4, "list_objects_v2": 1,
    "put_bucket_versioning": 3, "get_bucket_versioning": 1,
}
LOCK_WEIGHTS = {"put_object_retention": 6, "get_object_retention": 2, "put_object_legal_hold": 3, "get_object_legal_hold": 2}
# A run that lacks one of these outcomes has not tested what it should.
REQUIRED = {f"{operation}: ok" for operation in WEIGHTS | LOCK_WEIGHTS} | {
    *("delete_object: AccessDenied", "put_object_retention: AccessDenied", "put_bucket_versioning: InvalidBucketState"),
    *("get_object: NoSuchKey", "get_object: NoSuchVersion", "get_object: MethodNotAllowed"),
}


class Generator:
    def __init__(self, seed: int, bucket: Bucket) -> None:
        self.random = random.Random(seed)
        self.bucket = bucket
        self.has_lock = seed % 2 == 0
        self.keys = self.random.sample(KEYS, self.random.randint(2, len(KEYS)))

    def sometimes(self, probability: float, **fields: object) -> Fields:
        return fields if self.random.random() < probability else {}

    def target(self) -> Fields:
        """A key, or one of its recent versions, which may have been removed."""
        key = self.random.choice(self.keys)
        labels = [label for owner, label in self.bucket.ids if owner == key][-4:]
        return {"Key": key} | self.sometimes(0.6, VersionId=self.random.choice([NULL, *labels]))

    def next_call(self) -> tuple[str, Fields]:
        weights = WEIGHTS | (LOCK_WEIGHTS if self.has_lock else {})
        operation = self.random.choices(list(weights), list(weights.values()))[0]
        return operation, self.arguments(operation)

    def arguments(self, operation: str) -> Fields:
        choice = self.random.choice
        step = str(self.bucket.step)
        mode = choice(MODES)
        hours = choice((12, 36, 60))  # a default retention ends between these
        bypass = self.sometimes(0.4 * self.has_lock, BypassGovernanceRetention=True)
        lock = self.sometimes(0.3 * self.has_lock, ObjectLockMode=mode, ObjectLockRetainUntilDate=hours)
        lock |= self.sometimes(0.15 * self.has_lock, ObjectLockLegalHoldStatus="ON")
        new = {"Key": choice(self.keys), "Metadata": {"step": step}} | lock
        match operation:
            case "put_object" | "multipart_upload":
                return new | {"Body": self.random.randbytes(choice((0, 3, 8)))} | self.sometimes(0.3, Tagging=f"step={step}")
            case "copy_object":
                return new | {"CopySource": self.target(), "MetadataDirective": choice(("COPY", "REPLACE"))}
            case "delete_object":
                return self.target() | bypass
            case "delete_objects":
                # S3 promises no order, and a suspended bucket's new marker is `null`, so that id excludes an entry without one.
                drawn = [self.target() for _ in range(self.random.randint(1, 4))]
                targets = {(target["Key"], target.get("VersionId", NULL)): target for target in drawn}
                return {"Delete": {"Objects": list(targets.values())}} | bypass
            case "put_object_tagging":
                return self.target() | {"Tagging": {"TagSet": [{"Key": "step", "Value": step}]}}
            case "put_object_retention":
                return self.target() | {"Retention": {"Mode": mode, "RetainUntilDate": hours}} | bypass
            case "put_object_legal_hold":
                return self.target() | {"LegalHold": {"Status": choice(("ON", "OFF"))}}
            case "put_bucket_versioning":
                return {"VersioningConfiguration": {"Status": choice(("Enabled", "Enabled", "Suspended"))}}
            case "get_bucket_versioning":
                return {}
            case "list_objects_v2":
                return {"Prefix": choice(PREFIXES)} | self.sometimes(0.5, Delimiter="/")
            case "list_object_versions":
                return {"Prefix": choice(PREFIXES), "MaxKeys": choice((1, 2, 3, 7))} | self.sometimes(0.5, Delimiter=choice("//-"))
        return self.target()


def compare_sequence(seed: int, cairn: Bucket, reference: Reference, outcomes: Counter[str]) -> None:
    generator = Generator(seed, cairn)
    trace: list[str] = []

    def compare(operation: str, arguments: Fields) -> None:
        expected = reference.expect(operation, arguments)
        found = cairn.call(operation, arguments)
        if found != expected:
            raise Failure("\n".join([f"seed {seed}", *trace, f"{operation} {arguments}", f"Cairn:    {found}", f"expected: {expected}"]))
        outcomes[f"{operation}: {found.get('Error', 'ok')}"] += 1
        if operation.startswith(("get_", "head_", "list_")) or "Error" in found:
            return
        trace.append(f"{cairn.step} {operation} {arguments}")
        compare("list_object_versions", {})

    compare("create_bucket", {"ObjectLockEnabledForBucket": True} if generator.has_lock else {})
    if seed % 4 == 0:
        rule = {"DefaultRetention": {"Mode": generator.random.choice(MODES), "Days": 1}}
        compare("put_object_lock_configuration", {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled", "Rule": rule}})
    for step in range(1, STEPS + 1):
        cairn.step = reference.step = step
        if reference.supports(*(call := generator.next_call())):
            compare(*call)
    for version in cairn.call("list_object_versions", {}).get("Versions", []):
        for operation in ("get_object", "get_object_tagging"):
            compare(operation, {"Key": version["Key"], "VersionId": version["VersionId"]})


def compare_sequences(cairn: Account, other: Account, kind: type[Reference], seeds: range) -> str:
    outcomes: Counter[str] = Counter()
    for seed in seeds:
        name = f"{kind.__name__.lower()}-{seed}"
        start = datetime.now(UTC).replace(microsecond=0)
        compare_sequence(seed, Bucket(cairn.s3, name, start), kind(other.s3, name, start), outcomes)
    missing = REQUIRED - outcomes.keys()
    require(len(seeds) < 12 or not missing, f"no call had these outcomes: {sorted(missing)}")
    return f"{outcomes.total()} responses agree in {len(seeds)} sequences from seed {seeds.start}"
