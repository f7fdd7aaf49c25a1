"""Test the gateway with boto3, s3fs, pyarrow, delta-rs and DuckDB. Called by `.ci/s3-clients`."""

import concurrent.futures
import importlib
import os
import pathlib
import re
import sys

import boto3
import botocore.session
from botocore.config import Config
from botocore.exceptions import ClientError

with open(sys.argv[1], "rb") as file:
    large = file.read()
endpoint = os.environ["AWS_ENDPOINT_URL"]
s3 = boto3.client("s3")


def expect_error(code, call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        found = error.response["Error"]["Code"]
        assert found == code, f"{found} instead of {code}"
        return
    raise AssertionError(f"expected error {code}, but the call succeeded")


def say(name, version):
    print(f"{name:<10} {version}", flush=True)


s3.create_bucket(Bucket="boto3")
at = {"Bucket": "boto3", "Key": "dir/object"}
for algorithm in ["CRC32", "CRC32C", "SHA1", "SHA256", "CRC64NVME"]:
    if algorithm in ("CRC32C", "CRC64NVME") and not importlib.util.find_spec("awscrt"):
        continue
    s3.put_object(**at, Body=b"hello", ChecksumAlgorithm=algorithm)
    assert s3.get_object(**at, ChecksumMode="ENABLED")["Body"].read() == b"hello"
stored = s3.put_object(**at, Body=b"hello", ContentType="text/plain", Metadata={"colour": "blue"}, Tagging="a=b&c=d+e")
assert stored["ETag"] == '"5d41402abc4b2a76b9719d911017c592"'
got = s3.get_object(**at, Range="bytes=1-3")
assert got["Body"].read() == b"ell" and got["ContentRange"] == "bytes 1-3/5" and got["Metadata"] == {"colour": "blue"}
assert s3.get_object_tagging(**at)["TagSet"] == [{"Key": "a", "Value": "b"}, {"Key": "c", "Value": "d e"}]

# The response that follows an empty object must still parse. Retries are off because they would hide a failure.
once = boto3.client("s3", config=Config(retries={"total_max_attempts": 1}, read_timeout=20))
for key in ["_SUCCESS", "logs/"]:
    assert once.put_object(Bucket="boto3", Key=key, Body=b"")["ETag"] == '"d41d8cd98f00b204e9800998ecf8427e"'
    assert once.put_object(**at, Body=b"hello")["ETag"] == stored["ETag"]
    assert once.get_object(Bucket="boto3", Key=key)["Body"].read() == b""
    expect_error("NoSuchBucket", once.put_object, Bucket="not-there", Key=key, Body=b"")
    assert once.put_object(**at, Body=b"hello")["ETag"] == stored["ETag"]
    once.delete_object(Bucket="boto3", Key=key)

# The manual lists each operation of the S3 model with its request. Newer models add operations, so a missing row is not an error.
manual = (pathlib.Path(__file__).parents[3] / "docs/reference/s3-compatibility.md").read_text()
requests = dict(re.findall(r"^\| `(\w+)` \| `([A-Z]+ /.*?)` \|", manual, re.MULTILINE))
model = botocore.session.Session().get_service_model("s3")  # a client modifies its own copy
for name in model.operation_names:
    http = model.operation_model(name).http
    path = http["requestUri"].replace("{Bucket}", "bucket").replace("{Key+}", "key")
    if name in requests:
        assert requests[name].startswith(f"{http['method']} {path}"), name
    else:
        say("docs/reference/s3-compatibility.md", f"has no row for {name}")

# Compare and swap: of many writers with the same precondition, exactly one succeeds.
expect_error("PreconditionFailed", s3.put_object, **at, Body=b"x", IfNoneMatch="*")
expect_error("PreconditionFailed", s3.put_object, **at, Body=b"x", IfMatch='"0"')


def swap(number):
    try:
        s3.put_object(**at, Body=str(number).encode(), IfMatch=stored["ETag"])
        return number
    except ClientError as error:
        assert error.response["Error"]["Code"] in ("PreconditionFailed", "ConditionalRequestConflict"), error
        return None


with concurrent.futures.ThreadPoolExecutor(16) as pool:
    winners = [number for number in pool.map(swap, range(32)) if number is not None]
assert len(winners) == 1 and s3.get_object(**at)["Body"].read() == str(winners[0]).encode(), winners

# Upload parts out of order, and one of them twice.
upload = s3.create_multipart_upload(**at)["UploadId"]
size = 5 * 1024 * 1024
numbers = [4, 1, 3, 2, 3]
etags = {}
for number in numbers:
    body = large[(number - 1) * size : number * size]
    etags[number] = s3.upload_part(**at, UploadId=upload, PartNumber=number, Body=body)["ETag"]
assert [part["PartNumber"] for part in s3.list_parts(**at, UploadId=upload)["Parts"]] == [1, 2, 3, 4]
assert s3.list_multipart_uploads(Bucket="boto3")["Uploads"][0]["UploadId"] == upload
parts = [{"PartNumber": number, "ETag": etags[number]} for number in (1, 2, 3, 4)]
expect_error("InvalidPartOrder", s3.complete_multipart_upload, **at, UploadId=upload, MultipartUpload={"Parts": parts[::-1]})
s3.complete_multipart_upload(**at, UploadId=upload, MultipartUpload={"Parts": parts})
assert s3.get_object(**at)["Body"].read() == large[: 4 * size]
expect_error("NoSuchUpload", s3.list_parts, **at, UploadId=upload)

# Pages, prefixes, delimiters.
keys = sorted(f"list/{a}{b}{c}" for a in "xy" for b in ("", "-", "/", ".") for c in ("1", "2/3", "4"))
for key in keys:
    s3.put_object(Bucket="boto3", Key=key, Body=b"")
for paging in ["list_objects", "list_objects_v2"]:
    pages = s3.get_paginator(paging).paginate(Bucket="boto3", Prefix="list/", PaginationConfig={"PageSize": 3})
    assert [found["Key"] for page in pages for found in page["Contents"]] == keys, paging
page = s3.list_objects_v2(Bucket="boto3", Prefix="list/x", Delimiter="/")
assert [found["Prefix"] for found in page["CommonPrefixes"]] == ["list/x-2/", "list/x.2/", "list/x/", "list/x2/"]
for key in ["a//b", "a/../b", "/a", "x" * 300]:
    expect_error("KeyTooLongError" if "x" in key else "InvalidArgument", s3.put_object, Bucket="boto3", Key=key, Body=b"")
expect_error("InvalidRequest", s3.put_object, Bucket="boto3", Key="dir/object/below", Body=b"")
expect_error("BucketNotEmpty", s3.delete_bucket, Bucket="boto3")
expect_error("NoSuchBucket", s3.put_object, Bucket="not-there", Key="a", Body=b"")
expect_error("NoSuchKey", s3.get_object, Bucket="boto3", Key="not-there")
expect_error("NotImplemented", s3.put_object, **at, Body=b"", ServerSideEncryption="AES256")
unauthorized = boto3.client("s3", aws_access_key_id="A" * 20, aws_secret_access_key="x")
expect_error("InvalidAccessKeyId", unauthorized.list_buckets)
unauthorized = boto3.client("s3", aws_access_key_id=os.environ["AWS_ACCESS_KEY_ID"], aws_secret_access_key="x")
expect_error("SignatureDoesNotMatch", unauthorized.list_buckets)
deleted = s3.delete_objects(Bucket="boto3", Delete={"Objects": [{"Key": key} for key in [*keys, "dir/object", "no"]]})
assert len(deleted["Deleted"]) == len(keys) + 2
assert s3.list_objects_v2(Bucket="boto3")["KeyCount"] == 0
s3.delete_bucket(Bucket="boto3")
say("boto3", f"{boto3.__version__}, botocore {botocore.__version__}")

s3.create_bucket(Bucket="tables")
if importlib.util.find_spec("s3fs"):
    import s3fs

    files = s3fs.S3FileSystem(endpoint_url=endpoint)
    with files.open("tables/text/one.txt", "wb") as file:
        file.write(large)
    assert files.cat("tables/text/one.txt") == large and files.ls("tables/text") == ["tables/text/one.txt"]
    files.mv("tables/text/one.txt", "tables/text/two.txt")
    assert files.find("tables") == ["tables/text/two.txt"]
    files.rm("tables/text", recursive=True)
    say("s3fs", s3fs.__version__)
if importlib.util.find_spec("pyarrow"):
    import pyarrow
    import pyarrow.dataset
    import pyarrow.fs

    store = pyarrow.fs.S3FileSystem(endpoint_override=endpoint.removeprefix("http://"), scheme="http")
    table = pyarrow.table({"n": list(range(100_000)), "kind": [str(n % 3) for n in range(100_000)]})
    pyarrow.dataset.write_dataset(table, "tables/parquet", filesystem=store, format="parquet", partitioning=["kind"])
    read = pyarrow.dataset.dataset("tables/parquet", filesystem=store, partitioning=["kind"]).to_table()
    assert read.num_rows == 100_000 and sum(read["n"].to_pylist()) == sum(range(100_000))
    say("pyarrow", pyarrow.__version__)
if importlib.util.find_spec("deltalake") and importlib.util.find_spec("pyarrow"):
    import deltalake
    import pyarrow

    options = {"AWS_ALLOW_HTTP": "true", "aws_conditional_put": "etag"}
    first = pyarrow.table({"n": list(range(1000))})
    deltalake.write_deltalake("s3://tables/delta", first, storage_options=options)

    def append(number):
        more = pyarrow.table({"n": [number]})
        deltalake.write_deltalake("s3://tables/delta", more, mode="append", storage_options=options)

    # Each append must get its own table version, or one would be lost.
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(append, range(8)))
    table = deltalake.DeltaTable("s3://tables/delta", storage_options=options)
    assert table.version() == 8 and table.to_pyarrow_table().num_rows == 1008
    say("delta-rs", deltalake.__version__)
if importlib.util.find_spec("duckdb"):
    import duckdb

    try:
        duckdb.sql("load httpfs")
    except duckdb.Error:
        say("duckdb", "skipped: its extension httpfs is not installed")
    else:
        host = endpoint.removeprefix("http://")
        keys = f"key_id '{os.environ['AWS_ACCESS_KEY_ID']}', secret '{os.environ['AWS_SECRET_ACCESS_KEY']}'"
        duckdb.sql(f"create secret (type s3, {keys}, endpoint '{host}', url_style 'path', use_ssl false)")
        duckdb.sql("copy (select range n from range(1000)) to 's3://tables/duck.parquet'")
        assert duckdb.sql("select sum(n) from 's3://tables/duck.parquet'").fetchall() == [(499500,)]
        say("duckdb", duckdb.__version__)
