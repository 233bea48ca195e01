"""The AWS CLI, rclone and a current boto3, over TLS. Each public function is a test."""

import hashlib
import os
import random
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

from client import ENDPOINTS, MIB, SEED, Client, expect, mount, until

NAMES = ["with space", " edges ", "ünï-çödé", "日本語", "😀", "a+b=c&d", "100%25", "q?#", "'<x>'", "a.b", "a-b"]
rng = random.Random(SEED)


def _boto(endpoint=ENDPOINTS[0], **config):
    config = Config(retries={"total_max_attempts": 1}, **config)
    return boto3.client("s3", endpoint_url=endpoint, verify="tls.crt", config=config)


def _run(*command):
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    return subprocess.run(command, env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout


def _files(top):
    return sorted(str(path.relative_to(top)) for path in top.rglob("*") if path.is_file())


def _tree():
    """A tree with awkward names, empty files and one file of 1 GiB."""
    top = Path("tree")
    if not top.exists():
        for directory in [top / "a", top / "a" / "deep er", *(top / name for name in NAMES)]:
            directory.mkdir(parents=True)
            for name in NAMES:
                (directory / name).write_bytes(rng.randbytes(rng.choice([0, 100, 5000, 300_000])))
        block = rng.randbytes(MIB - 8)
        with (top / "large").open("wb") as large:
            large.writelines(number.to_bytes(8, "big") + block for number in range(1024))
    return top


def _compare(prefix):
    """Checks what a client has uploaded to `prefix` and downloaded to `back`."""
    assert "-" in _boto().head_object(Bucket="data", Key=f"{prefix}/large")["ETag"], "it was no multipart upload"
    _run("diff", "-r", "tree", mount() / prefix)
    _run("diff", "-r", "tree", "back")
    _run("rm", "-r", "back")


def aws_cli():
    def aws(*args):
        return _run("/usr/bin/aws", "--endpoint-url", ENDPOINTS[0], "--ca-bundle", "tls.crt", "s3", *args)

    aws("sync", _tree(), "s3://data/aws")
    expect(aws("sync", "tree", "s3://data/aws"), "")
    aws("mv", "--recursive", "s3://data/aws", "s3://data/moved")
    aws("sync", "s3://data/moved", "back")
    _compare("moved")
    aws("rm", "--recursive", "s3://data/moved")
    assert not (mount() / "aws").exists() and not (mount() / "moved").exists()


def rclone():
    def run(*args):
        remote = ["--s3-provider=Other", "--s3-env-auth", f"--s3-endpoint={ENDPOINTS[0]}", "--ca-cert=tls.crt"]
        _run("rclone", "--config=", "--retries=1", "--low-level-retries=1", *remote, *args)

    run("sync", _tree(), ":s3:data/rclone")
    run("check", "tree", ":s3:data/rclone")
    run("sync", ":s3:data/rclone", "back")
    _compare("rclone")
    run("purge", ":s3:data/rclone")
    assert not (mount() / "rclone").exists()


def boto():
    s3, names = _boto(), _files(_tree())
    for name in names:
        s3.upload_file(f"tree/{name}", "data", f"boto/{name}")
        Path("back", name).parent.mkdir(parents=True, exist_ok=True)
        s3.download_file("data", f"boto/{name}", f"back/{name}")
    for version in ["list_objects", "list_objects_v2"]:
        pages = s3.get_paginator(version).paginate(Bucket="data", Prefix="boto/", PaginationConfig={"PageSize": 7})
        expect(list(pages.search("Contents[].Key")), [f"boto/{name}" for name in names])
    _compare("boto")
    _boto().delete_objects(Bucket="data", Delete={"Objects": [{"Key": f"boto/{name}"} for name in names]})
    assert not (mount() / "boto").exists()


def one_conditional_put_wins():
    clients, start = [_boto(ENDPOINTS[n % 2]) for n in range(16)], threading.Barrier(16)
    condition = {"IfNoneMatch": "*"}

    def put(client, body):
        start.wait()
        try:
            client.put_object(Bucket="data", Key="race/leader", Body=body, **condition)
            return body
        except ClientError as error:
            expect(error.response["Error"]["Code"], "PreconditionFailed")

    for _ in range(20):
        with ThreadPoolExecutor(16) as pool:
            winners = [body for body in pool.map(put, clients, [rng.randbytes(9999) for _ in clients]) if body]
        expect(winners, [(mount() / "race/leader").read_bytes()])
        condition = {"IfMatch": hashlib.md5(winners[0]).hexdigest()}


def presigned_urls():
    def use(method, url, body=None, headers=()):
        return Client().send(method, url.removeprefix(ENDPOINTS[0]), dict(headers), body)

    for version in ["s3", "s3v4"]:
        sign, where = _boto(signature_version=version).generate_presigned_url, {"Bucket": "data", "Key": "pre signed"}
        use("PUT", sign("put_object", where), version.encode()).ok()
        expect(use("PUT", sign("put_object", where), headers={"x-amz-copy-source": "other/x"}).status, 403)
        expect(use("GET", sign("get_object", where)).body, version.encode())
        use("DELETE", sign("get_object", where)).fails("SignatureDoesNotMatch")
        expiring = sign("get_object", where, ExpiresIn=1)
        until(lambda: b"expired" in use("GET", expiring).body)


def checksums_of_uploads():
    s3, data, where = _boto(), [rng.randbytes(5 * MIB), b"end"], {"Bucket": "data", "Key": "sums"}
    whole = s3.put_object(**where, Body=b"".join(data))["ChecksumCRC32"]
    upload = s3.create_multipart_upload(**where, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")["UploadId"]
    for number, body in enumerate(data, 1):
        s3.upload_part(**where, UploadId=upload, PartNumber=number, Body=body)
    pages = s3.get_paginator("list_parts").paginate(**where, UploadId=upload, PaginationConfig={"PageSize": 1})
    parts = list(pages.search("Parts[].{PartNumber: PartNumber, ETag: ETag, ChecksumCRC32: ChecksumCRC32}"))
    s3.complete_multipart_upload(**where, UploadId=upload, MultipartUpload={"Parts": parts}, ChecksumCRC32=whole)
    got = s3.get_object(**where)
    expect((got["ChecksumCRC32"], got["Body"].read()), (whole, b"".join(data)))


def uploads_are_listed():
    s3, keys = _boto(), ["up/a", "up/a", "up/b/1", "up/b/2", "up/c"]
    ids = [s3.create_multipart_upload(Bucket="other", Key=key)["UploadId"] for key in keys]
    paginate = s3.get_paginator("list_multipart_uploads").paginate
    listed = paginate(Bucket="other", Prefix="up/", Delimiter="/", PaginationConfig={"PageSize": 1}).build_full_result()
    expect([upload["UploadId"] for upload in listed["Uploads"]], [ids[0], ids[1], ids[4]])
    expect(listed["CommonPrefixes"], [{"Prefix": "up/b/"}])


def the_certificate_is_reloaded():
    url, renewed = urlsplit(ENDPOINTS[0]), Path("renewed.crt").read_text()
    for suffix in ["crt", "key"]:
        os.replace(f"renewed.{suffix}", f"tls.{suffix}")
    until(lambda: ssl.get_server_certificate((url.hostname, url.port)) == renewed)
    _boto().head_bucket(Bucket="data")
