"""Sends a call to one server's bucket, and reduces the response to what all servers must agree on."""

from datetime import datetime, timedelta
from typing import Any

from ..harness.process import Failure, require

Fields = dict[str, Any]
NULL = "null"
HOUR = timedelta(hours=1)
DATES = {"RetainUntilDate", "ObjectLockRetainUntilDate"}
IDS = {"VersionId", "DeleteMarkerVersionId"}
COMPARED = DATES | IDS | {
    *("Body", "ContentLength", "ETag", "Metadata", "step", "TagSet", "Value", "DeleteMarker", "Status", "Deleted", "Errors", "Code"),
    *("ObjectLockMode", "ObjectLockLegalHoldStatus", "Retention", "Mode", "LegalHold"),
    *("Versions", "DeleteMarkers", "CommonPrefixes", "Contents", "Key", "Prefix", "Size", "IsLatest"),
}
WRITES = ("put_object", "copy_object", "multipart_upload")
LISTS = ("Versions", "DeleteMarkers", "CommonPrefixes")


class Bucket:
    """In calls and responses, a version id is a label, `KEY@STEP` or `null`, and a date is hours since `start`."""

    def __init__(self, s3: Any, name: str, start: datetime) -> None:
        self.s3 = s3
        self.name = name
        self.start = start
        self.step = 0
        self.ids: dict[tuple[str, str], str] = {}
        self.labels: dict[tuple[str, str], str] = {}
        # A copy in Cairn shares its source's data and keeps a multipart ETag, so the content's MD5 is compared instead.
        self.hashes: dict[str, str] = {}

    def call(self, operation: str, arguments: Fields) -> Fields:
        request = {"Bucket": self.name, **self.encode(arguments)}
        try:
            response = getattr(self if hasattr(self, operation) else self.s3, operation)(**request)
        except self.s3.exceptions.ClientError as error:
            headers = error.response["ResponseMetadata"]["HTTPHeaders"]
            is_marker = operation in ("get_object", "head_object") and headers.get("x-amz-delete-marker") == "true"
            return {"Error": error.response["Error"]["Code"]} | ({"DeleteMarker": True} if is_marker else {})
        reduced = self.decode(response, arguments.get("Key", ""))
        if "CopySourceVersionId" in response:
            reduced["CopySourceVersionId"] = self.label(arguments["CopySource"]["Key"], response["CopySourceVersionId"])
        # Servers may omit the id `null` from a header.
        return {name: value for name, value in reduced.items() if value != NULL}

    def label(self, key: str, version_id: str) -> str:
        if version_id != NULL and (key, version_id) not in self.labels:
            self.labels[key, version_id] = self.new_label(key)
            self.ids[key, self.labels[key, version_id]] = version_id
        return self.labels.get((key, version_id), NULL)

    def new_label(self, key: str) -> str:
        return f"{key}@{self.step}"

    def encode(self, fields: Fields) -> Fields:
        encoded = dict(fields)
        for name, value in fields.items():
            if name == "VersionId":
                encoded[name] = self.ids.get((fields["Key"], value), value)
            elif name in DATES:
                encoded[name] = self.start + value * HOUR
            elif isinstance(value, dict):
                encoded[name] = self.encode(value) | ({"Bucket": self.name} if name == "CopySource" else {})
            elif isinstance(value, list):
                encoded[name] = [self.encode(item) for item in value]
        return encoded

    def decode(self, fields: Fields, key: str) -> Fields:
        key = fields.get("Key", key)
        decoded = {}
        for name in sorted(fields.keys() & COMPARED):
            value = fields[name]
            if name in IDS:
                value = self.label(key, value)
            elif name in DATES:
                value = round((value - self.start) / HOUR)
            elif name == "ETag":
                value = self.hashes.get(value, value)
            elif name == "Body":
                value = value.read()
            elif isinstance(value, dict):
                value = self.decode(value, key)
            elif isinstance(value, list):
                value = [self.decode(item, key) for item in value]
            if name in ("Deleted", "Errors"):  # S3 promises no order
                value.sort(key=lambda item: (item["Key"], item.get("VersionId", "")))
            if value not in (False, [], {}, "", "OFF"):  # servers may omit a default
                decoded[name] = value
        return decoded

    def multipart_upload(self, Body: bytes, **request: Any) -> Any:
        upload = {"Bucket": self.name, "Key": request["Key"], "UploadId": self.s3.create_multipart_upload(**request)["UploadId"]}
        part = {"PartNumber": 1, "ETag": self.s3.upload_part(**upload, PartNumber=1, Body=Body)["ETag"]}
        response = self.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        self.hashes[response["ETag"]] = part["ETag"]
        return response

    def list_object_versions(self, MaxKeys: int = 1000, **request: Any) -> Fields:
        """Joins all pages."""
        joined: Fields = {name: [] for name in LISTS}
        for _ in range(1000):
            page = self.s3.list_object_versions(**request, MaxKeys=MaxKeys)
            count = sum(len(page.get(name, [])) for name in LISTS)
            require(count == MaxKeys if page["IsTruncated"] else count <= MaxKeys, f"a page of {MaxKeys} has {count} entries")
            for name in LISTS:
                joined[name] += page.get(name, [])
            if not page["IsTruncated"]:
                return joined
            request.pop("VersionIdMarker", None)
            request |= {name: page[f"Next{name}"] for name in ("KeyMarker", "VersionIdMarker") if page.get(f"Next{name}")}
        raise Failure("the listing does not end")
