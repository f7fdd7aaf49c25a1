"""Set and read back each kind of bucket setting with boto3 and aws-cli, use a scoped key with rclone, and upload across
origins from Chromium. Called by `.ci/s3-clients`; a program that is not installed is skipped."""

import http.server
import json
import os
import shutil
import subprocess
import tempfile
import threading
import urllib.error
import urllib.request

import boto3
from botocore.config import Config

endpoint = os.environ["AWS_ENDPOINT_URL"]
s3 = boto3.client("s3", config=Config(signature_version="s3v4"))


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=120, **options).stdout


def say(name, text):
    print(f"{name:<10} {text}", flush=True)


def anonymous_status(path):
    try:
        return urllib.request.urlopen(f"{endpoint}/{path}").status
    except urllib.error.HTTPError as error:
        return error.code


def settings(bucket):
    """Return the operation, parameter and value of each kind of setting."""
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/www/*"}
    cors = {"AllowedOrigins": ["https://a.example"], "AllowedMethods": ["PUT"], "AllowedHeaders": ["*"], "MaxAgeSeconds": 9}
    selection = {"And": {"Prefix": "logs/", "Tags": [{"Key": "a", "Value": "<&>"}], "ObjectSizeGreaterThan": 5}}
    abort = {"DaysAfterInitiation": 2}
    rules = [
        {"ID": "logs", "Status": "Enabled", "Filter": selection, "Expiration": {"Days": 30}},
        {"ID": "uploads", "Status": "Disabled", "Filter": {}, "AbortIncompleteMultipartUpload": abort},
    ]
    return [
        ("tagging", "Tagging", {"TagSet": [{"Key": "team", "Value": "web"}]}),
        ("cors", "CORSConfiguration", {"CORSRules": [cors]}),
        ("lifecycle_configuration", "LifecycleConfiguration", {"Rules": rules}),
        ("policy", "Policy", json.dumps({"Version": "2012-10-17", "Statement": [allow]})),
    ]


def check_read_back(response, value):
    expected = value if isinstance(value, dict) else {"Policy": value}
    assert {name: response[name] for name in expected} == expected, response


def is_public(acl):
    return any(grant["Grantee"].get("URI", "").endswith("AllUsers") for grant in acl["Grants"])


def with_boto3(bucket="settings-boto3"):
    s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="www/page", Body=b"page")
    for kind, parameter, value in settings(bucket):
        getattr(s3, f"put_bucket_{kind}")(Bucket=bucket, **{parameter: value})
        check_read_back(getattr(s3, f"get_bucket_{kind}")(Bucket=bucket), value)
    assert [anonymous_status(f"{bucket}/www/page"), anonymous_status(bucket)] == [200, 403]
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert is_public(s3.get_bucket_acl(Bucket=bucket)) and anonymous_status(bucket) == 200
    say("boto3", "bucket settings")


def with_aws(bucket="settings-aws"):
    def api(operation, *arguments):
        return json.loads(run("aws", "s3api", operation, "--bucket", bucket, "--output", "json", *arguments) or "{}")

    api("create-bucket", "--acl", "public-read")
    assert is_public(api("get-bucket-acl"))
    for kind, parameter, value in settings(bucket):
        kind = kind.replace("_", "-")
        api(f"put-bucket-{kind}", "--cli-input-json", json.dumps({parameter: value}))
        check_read_back(api(f"get-bucket-{kind}"), value)
    say("aws-cli", "bucket settings")


def with_rclone(bucket="settings-rclone"):
    """rclone has commands for ACLs, but none for policies, CORS rules or bucket tags."""
    remote = {"TYPE": "s3", "PROVIDER": "Other", "ENV_AUTH": "true", "ENDPOINT": endpoint}
    owner = os.environ | {f"RCLONE_CONFIG_C_{name}": value for name, value in remote.items()}
    run("rclone", "--quiet", "mkdir", "--s3-bucket-acl", "public-read", f"c:{bucket}", env=owner)
    assert is_public(s3.get_bucket_acl(Bucket=bucket))
    scope = ["--bucket", bucket, "--prefix", "in/", "--allow", "list,read,write"]
    key = json.loads(run("cairn", "--json", "admin", "s3-key", "create", "ann", *scope))
    limited = owner | {"AWS_ACCESS_KEY_ID": key["access_key"], "AWS_SECRET_ACCESS_KEY": key["secret_key"]}
    rclone = ["rclone", "--quiet", "--retries", "1", "--s3-acl", "public-read"]
    run(*rclone, "rcat", f"c:{bucket}/in/a", input="text", env=limited)
    assert run(*rclone, "cat", f"c:{bucket}/in/a", env=limited) == "text" and anonymous_status(f"{bucket}/in/a") == 200
    for forbidden in [("rcat", f"c:{bucket}/out"), ("deletefile", f"c:{bucket}/in/a"), ("ls", f"c:{bucket}")]:
        refused = subprocess.run([*rclone, *forbidden], input="text", capture_output=True, text=True, env=limited, check=False)
        assert refused.returncode != 0 and "403" in refused.stderr, refused
    say("rclone", "public-read and a scoped key")


def with_browser(browser, bucket="settings-browser"):
    class Page(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            parameters = {"Bucket": bucket, "Key": self.path[1:], "ContentType": "image/png"}
            url = s3.generate_presigned_url("put_object", parameters)
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(f"""<body><script>
                fetch({json.dumps(url)}, {{method: "PUT", headers: {{"Content-Type": "image/png"}}, body: "pixels"}})
                    .then(response => response.status + " " + response.headers.get("ETag"), error => error.name)
                    .then(result => document.body.textContent = "result: " + result)
                </script>""".encode())

        def log_message(self, *_):
            pass

    servers = [http.server.ThreadingHTTPServer(("127.0.0.1", 0), Page) for _ in range(2)]
    for server in servers:
        threading.Thread(target=server.serve_forever, daemon=True).start()
    allowed, other = (f"http://127.0.0.1:{server.server_port}" for server in servers)
    rule = {"AllowedOrigins": [allowed], "AllowedMethods": ["PUT"], "AllowedHeaders": ["*"], "ExposeHeaders": ["ETag"]}
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})

    def visit(url):
        # Chromium's sandbox does not work as root.
        flags = ["--headless", "--disable-gpu", "--disable-dev-shm-usage", "--disable-background-networking"]
        flags += ["--virtual-time-budget=10000", "--dump-dom"] + ["--no-sandbox"] * (os.geteuid() == 0)
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
            return run(browser, *flags, f"--user-data-dir={profile}", url, stderr=subprocess.DEVNULL)

    uploaded, refused = visit(f"{allowed}/allowed"), visit(f"{other}/other")
    objects = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert [entry["Key"] for entry in objects] == ["allowed"], objects
    assert f"result: 200 {objects[0]['ETag']}" in uploaded and "result: TypeError" in refused, (uploaded, refused)
    say("chromium", "uploads from the allowed origin only")


with_boto3()
if shutil.which("aws"):
    with_aws()
if shutil.which("rclone"):
    with_rclone()
if found := next(filter(shutil.which, ["chromium", "chromium-browser", "google-chrome"]), None):
    with_browser(found)
