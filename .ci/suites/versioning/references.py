"""The servers that Cairn is compared with. Each comment here is a known difference.

Where a reference departs from Amazon's documentation, its class supplies the documented behavior, so the call is still compared.
"""

from datetime import datetime
from typing import Any

from .bucket import NULL, WRITES, Bucket, Fields

READS = ("get_object", "head_object")
SUBRESOURCES = ("_tagging", "_retention", "_legal_hold")
DENIED = {"Error": "AccessDenied"}


def to_delete(operation: str, arguments: Fields) -> list[Fields]:
    return arguments["Delete"]["Objects"] if operation == "delete_objects" else [arguments] if operation == "delete_object" else []


class Reference(Bucket):
    def __init__(self, s3: Any, name: str, start: datetime) -> None:
        super().__init__(s3, name, start)
        self.status = ""
        self.has_lock = False
        self.default_lock: Fields = {}
        self.history: Fields = {}

    def supports(self, operation: str, arguments: Fields) -> bool:
        return True

    def expect(self, operation: str, arguments: Fields) -> Fields:
        """The response that Cairn must give."""
        if operation == "list_object_versions":
            # Both skip or repeat entries at the end of some pages, so Cairn's pages are compared with one whole listing.
            arguments = {name: value for name, value in arguments.items() if name != "MaxKeys"}
        if operation.endswith(SUBRESOURCES) and self.find(arguments) == "marker":
            # Both vary between 404, 405 and 500. S3 documents 405 for a marker's id, and 404 for reading its key.
            is_rejected = "VersionId" in arguments or operation in ("put_object_retention", "put_object_legal_hold")
            return {"Error": "MethodNotAllowed" if is_rejected else "NoSuchKey"}
        if operation == "copy_object" and "VersionId" in arguments["CopySource"] and self.find(arguments["CopySource"]) == "marker":
            # S3 documents 400 for a source that is a marker. moto returns 404, and MinIO 405.
            return {"Error": "InvalidRequest"}
        if operation == "copy_object" and arguments["MetadataDirective"] == "COPY":
            source = arguments["CopySource"]
            if source["Key"] == arguments["Key"] and not (self.status and "VersionId" in source):
                return {"Error": "InvalidRequest"}  # Cairn rejects a copy that changes nothing before it looks for the source
        if operation in WRITES and "ObjectLockLegalHoldStatus" in arguments:
            # Both omit the default retention from a version with a hold. In S3, the two are independent.
            arguments = self.default_lock | arguments
        placeholders = self.put_placeholders(operation, arguments)
        response = self.corrected(operation, arguments)
        for placeholder in placeholders:
            self.s3.delete_object(**placeholder, **({"BypassGovernanceRetention": True} if self.has_lock else {}))
        if operation == "list_objects_v2":  # both also list a prefix whose keys are all deleted, and S3 does not
            keys = [entry["Key"] for entry in self.history.get("Versions", []) if "IsLatest" in entry]
            prefixes = [entry for entry in response.pop("CommonPrefixes", []) if any(key.startswith(entry["Prefix"]) for key in keys)]
            response |= {"CommonPrefixes": prefixes} if prefixes else {}
        if response == {"Error": "NoSuchVersion"} and not self.status:
            return {"Error": "NoSuchKey"}  # without versioning, Cairn treats the id `null` like no id
        if "Error" not in response:
            self.report_deletes(operation, arguments, response)
            self.remember(operation, arguments, response)
        return response

    def corrected(self, operation: str, arguments: Fields) -> Fields:
        raise NotImplementedError

    def report_deletes(self, operation: str, arguments: Fields, response: Fields) -> None:
        # S3 always reports the requested id, and whether it has added or removed a marker. Both omit this in some cases.
        if operation == "delete_object":
            if arguments.get("VersionId", NULL) != NULL:
                response["VersionId"] = arguments["VersionId"]
            if self.find(arguments) == "marker" if "VersionId" in arguments else self.status:
                response["DeleteMarker"] = True
        for entry in response.get("Deleted", []):
            if self.find(entry) == "marker" if "VersionId" in entry else self.status == "Suspended":
                entry |= {"DeleteMarker": True, "DeleteMarkerVersionId": entry.get("VersionId", NULL)}

    def remember(self, operation: str, arguments: Fields, response: Fields) -> None:
        if operation == "create_bucket" and arguments:
            self.has_lock = True
            self.status = "Enabled"
        elif operation == "put_bucket_versioning":
            self.status = arguments["VersioningConfiguration"]["Status"]
        elif operation == "put_object_lock_configuration":
            default = arguments["ObjectLockConfiguration"]["Rule"]["DefaultRetention"]
            self.default_lock = {"ObjectLockMode": default["Mode"], "ObjectLockRetainUntilDate": 24 * default["Days"]}
        elif operation == "list_object_versions" and not arguments:
            self.history = response

    def entry(self, name: str, target: Fields) -> Fields:
        wanted = {"Key": target["Key"]} | ({"VersionId": target["VersionId"]} if "VersionId" in target else {"IsLatest": True})
        return next((entry for entry in self.history.get(name, []) if wanted.items() <= entry.items()), {})

    def find(self, target: Fields) -> str:
        return "object" if self.entry("Versions", target) else "marker" if self.entry("DeleteMarkers", target) else "nothing"

    def version_header(self, target: Fields, name: str = "VersionId") -> Fields:
        label = self.entry("Versions", target).get("VersionId", NULL)
        return {} if label == NULL else {name: label}

    def put_placeholders(self, operation: str, arguments: Fields) -> list[Fields]:
        # S3 adds a marker for every delete without an id. moto adds none for a missing key, and MinIO none above a marker either.
        # Such a key therefore has an object during the call.
        targets = to_delete(operation, arguments) if self.status else []
        keys = [target["Key"] for target in targets]
        lock = self.encode({"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": 1}) if self.has_lock else {}
        placeholders = []
        for target in targets:
            if "VersionId" not in target and (self.find(target) != "object" or keys.count(target["Key"]) > 1):
                place = {"Bucket": self.name, "Key": target["Key"]}
                version_id = self.s3.put_object(**place, **lock).get("VersionId", NULL)
                placeholders += [] if version_id == NULL else [place | {"VersionId": version_id}]
        return placeholders


class Moto(Reference):
    def __init__(self, s3: Any, name: str, start: datetime) -> None:
        super().__init__(s3, name, start)
        # moto requires a checksum of a copy's empty request body, if the copy gets a lock.
        s3.meta.events.register("before-sign.s3.CopyObject", self.add_checksum, unique_id="checksum")

    @staticmethod
    def add_checksum(request: Any, **_: object) -> None:
        request.headers["Content-MD5"] = "1B2M2Y8AsgTpgAmY7PhCfg=="

    def new_label(self, key: str) -> str:
        # A write to a suspended bucket erases the key's history in moto, while S3 replaces only the version `null`.
        # So moto's bucket stays enabled, and the new version takes the place of `null` here. MinIO checks real suspension.
        if self.status != "Suspended":
            return super().new_label(key)
        self.s3.delete_object(Bucket=self.name, Key=key, VersionId=self.ids.get((key, NULL), NULL))
        return NULL

    def corrected(self, operation: str, arguments: Fields) -> Fields:
        if operation == "put_bucket_versioning":
            if self.has_lock and arguments["VersioningConfiguration"]["Status"] == "Suspended":
                return {"Error": "InvalidBucketState"}  # moto suspends a bucket with object lock
            return self.call(operation, {"VersioningConfiguration": {"Status": "Enabled"}})
        if operation == "get_bucket_versioning" and self.status == "Suspended":
            return {"Status": self.status}
        if operation == "multipart_upload":
            return self.upload(arguments)
        if operation == "delete_objects":
            return self.delete(arguments)
        if operation in READS and self.find(arguments) == "marker":
            # moto's GET treats a marker like a missing version.
            response = self.call("head_object", arguments)
            if operation == "get_object":
                response["Error"] = {"404": "NoSuchKey", "405": "MethodNotAllowed"}[response["Error"]]
            return response
        if operation == "head_object" and not self.status:
            return self.call(operation, {"Key": arguments["Key"]})  # moto rejects the id `null` in a bucket without versioning
        if operation.endswith(SUBRESOURCES):
            return self.subresource(operation, arguments)
        return self.call(operation, arguments)

    def upload(self, arguments: Fields) -> Fields:
        # moto applies no lock to a multipart upload.
        lock = self.default_lock | arguments
        response = self.call("multipart_upload", arguments)
        if "ObjectLockMode" in lock:
            retention = {"Mode": lock["ObjectLockMode"], "RetainUntilDate": lock["ObjectLockRetainUntilDate"]}
            self.call("put_object_retention", {"Key": arguments["Key"], "Retention": retention})
        if "ObjectLockLegalHoldStatus" in lock:
            self.call("put_object_legal_hold", {"Key": arguments["Key"], "LegalHold": {"Status": "ON"}})
        return response

    def delete(self, arguments: Fields) -> Fields:
        # moto's errors lack the version id.
        response = self.call("delete_objects", arguments)
        deleted = [(entry["Key"], entry.get("VersionId")) for entry in response.get("Deleted", [])]
        failed = sorted(pair for entry in arguments["Delete"]["Objects"] if (pair := (entry["Key"], entry.get("VersionId"))) not in deleted)
        for entry, (_, label) in zip(response.get("Errors", []), failed, strict=True):
            entry["VersionId"] = label
        return response

    def subresource(self, operation: str, arguments: Fields) -> Fields:
        target: Fields = {name: arguments[name] for name in ("Key", "VersionId") if name in arguments}
        current = self.call("get_object", target)
        if "Error" in current:
            return current  # moto fails with 500 if it changes a missing version
        if operation.endswith("_tagging"):
            return self.call(operation, arguments) | self.version_header(target)  # it omits the id when it changes tags
        old = {"Mode": current.get("ObjectLockMode"), "RetainUntilDate": current.get("ObjectLockRetainUntilDate")}
        if operation == "get_object_retention":  # moto lacks this operation
            return {"Retention": old} if old["Mode"] else {"Error": "NoSuchObjectLockConfiguration"}
        if operation == "put_object_retention" and old["Mode"]:  # it lets every request shorten a retention, or change its mode
            new = arguments["Retention"]
            is_extension = new["Mode"] == old["Mode"] and new["RetainUntilDate"] >= old["RetainUntilDate"]
            if not is_extension and not (old["Mode"] == "GOVERNANCE" and "BypassGovernanceRetention" in arguments):
                return DENIED
        return self.call(operation, arguments)


class Minio(Reference):
    def supports(self, operation: str, arguments: Fields) -> bool:
        # MinIO does not remove the marker `null` by its id once versioning is enabled again.
        nulls = [target for target in to_delete(operation, arguments) if target.get("VersionId") == NULL]
        if self.status == "Enabled" and "marker" in map(self.find, nulls):
            return False
        # It may change a version in place if that is copied onto its own key, while S3 adds a version.
        return operation != "copy_object" or arguments["CopySource"]["Key"] != arguments["Key"]

    def corrected(self, operation: str, arguments: Fields) -> Fields:
        response = self.call(operation, arguments)
        # MinIO protects a locked version with 400, and S3 with 403.
        if operation in ("delete_object", "put_object_retention") and response == {"Error": "InvalidRequest"}:
            return DENIED
        for entry in response.get("Errors", []):
            entry["Code"] = entry["Code"].replace("InvalidRequest", "AccessDenied")
        if operation == "get_object_legal_hold" and response == {"Error": "NoSuchObjectLockConfiguration"}:
            return {}  # Cairn does not record whether a version was ever held, and reports `OFF`
        if "Error" in response:
            return response
        # MinIO omits these version ids.
        if operation == "copy_object":
            response |= self.version_header(arguments["CopySource"], "CopySourceVersionId")
        if operation == "get_object_tagging":
            response |= self.version_header(arguments)
        return response
