"""Tests boto3's checksum trailers and `aws:SecureTransport` over HTTPS. Called by `.ci/s3-clients`."""

import json
import sys
from pathlib import Path

import boto3
from botocore.exceptions import ClientError

large = Path(sys.argv[1]).read_bytes()
s3 = boto3.client("s3")
encodings = set()
s3.meta.events.register("before-send.s3.PutObject", lambda request, **_: encodings.add(request.headers["X-Amz-Content-SHA256"]))

only_tls = {
    "Effect": "Deny",
    "Principal": "*",
    "Action": "s3:*",
    "Resource": "arn:aws:s3:::https/*",
    "Condition": {"Bool": {"aws:SecureTransport": "false"}},
}
s3.put_bucket_policy(Bucket="https", Policy=json.dumps({"Version": "2012-10-17", "Statement": [only_tls]}))

at = {"Bucket": "https", "Key": "object"}
for algorithm in ["CRC32", "SHA1", "SHA256"]:
    for body in [b"", b"small", large]:
        stored = s3.put_object(**at, Body=body, ChecksumAlgorithm=algorithm)
        read = s3.get_object(**at, ChecksumMode="ENABLED")
        assert read["Body"].read() == body and "ContentEncoding" not in read
        assert read[f"Checksum{algorithm}"] == stored[f"Checksum{algorithm}"]
assert encodings == {b"STREAMING-UNSIGNED-PAYLOAD-TRAILER"}, encodings

try:
    s3.put_object(**at, Body=b"damaged", ChecksumCRC32="AAAAAA==")
    raise AssertionError("a wrong checksum was accepted")
except ClientError as error:
    assert error.response["Error"]["Code"] == "BadDigest", error.response

upload = s3.create_multipart_upload(**at)["UploadId"]
part = {"PartNumber": 1, "ETag": s3.upload_part(**at, UploadId=upload, PartNumber=1, Body=large)["ETag"]}
location = s3.complete_multipart_upload(**at, UploadId=upload, MultipartUpload={"Parts": [part]})["Location"]
assert location.startswith("https://"), location
