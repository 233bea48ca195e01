"""A small S3 client that can also send what SDKs refuse to. It needs only the standard library."""

import hashlib
import hmac
import http.client
import os
import socket
import ssl
import time
import xml.etree.ElementTree as xml
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

MIB = 1 << 20
SEED = int(os.environ["SEED"])
SECRET = os.environ["AWS_SECRET_ACCESS_KEY"]
# Two gateways serve the same buckets.
ENDPOINTS = os.environ["ENDPOINTS"].split()


def mount(bucket="data"):
    """Where a pod sees the files of a bucket."""
    return Path(os.environ[f"MOUNT_{bucket}"])


def sha256(data):
    return hashlib.sha256(data).hexdigest()


def expect(actual, expected):
    assert actual == expected, f"got {actual!r:.400}, expected {expected!r:.400}"


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.1)


class Response:
    def __init__(self, raw):
        self.status, self.headers, self.body = raw.status, raw.headers, raw.read()

    def all(self, tag):
        return [element.text for element in xml.fromstring(self.body).findall(".//{*}" + tag)]

    def ok(self):
        assert self.status < 300 and not self.body.endswith(b"</Error>"), (self.status, self.body)
        return self

    def fails(self, code):
        assert self.status >= 400 and self.all("Code") == [code], (code, self.status, self.body[:400])


class Client:
    def __init__(self, key="app", endpoint=ENDPOINTS[0], secret=SECRET, region="us-east-1"):
        self.key, self.secret, self.host, self.region = key, secret, urlsplit(endpoint).netloc, region
        self.date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        if endpoint.startswith("https:"):
            context = ssl.create_default_context(cafile="tls.crt")
            self.connection = http.client.HTTPSConnection(self.host, timeout=120, context=context)
        else:
            self.connection = http.client.HTTPConnection(self.host, timeout=120)

    def scope(self):
        return f"{self.date[:8]}/{self.region}/s3/aws4_request"

    def signature(self, kind, *lines):
        key = f"AWS4{self.secret}".encode()
        for text in [*self.scope().split("/"), "\n".join([kind, self.date, self.scope(), *lines])]:
            key = hmac.digest(key, text.encode(), "sha256")
        return key.hex()

    def sign(self, method, path, query=(), headers=()):
        """Returns the target and the headers of a signed request."""
        defaults = {"host": self.host, "x-amz-date": self.date, "x-amz-content-sha256": "UNSIGNED-PAYLOAD"}
        headers = dict(sorted((defaults | dict(headers)).items()))
        query = "&".join(f"{name}={quote(str(value), safe='')}" for name, value in sorted(dict(query).items()))
        path, names = quote("/" + path), ";".join(headers)
        fields = "".join(f"{name}:{' '.join(str(value).split())}\n" for name, value in headers.items())
        canonical = "\n".join([method, path, query, fields, names, headers["x-amz-content-sha256"]])
        signature = self.signature("AWS4-HMAC-SHA256", sha256(canonical.encode()))
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={self.key}/{self.scope()}, SignedHeaders={names}, Signature={signature}"
        )
        return f"{path}?{query}".rstrip("?"), headers

    def presign(self, method, path):
        """Returns the target of a presigned URL."""
        query = {"Algorithm": "AWS4-HMAC-SHA256", "Credential": f"{self.key}/{self.scope()}", "Date": self.date}
        query |= {"Expires": "600", "SignedHeaders": "host"}
        path, query = quote("/" + path), "&".join(f"X-Amz-{k}={quote(v, safe='')}" for k, v in query.items())
        canonical = "\n".join([method, path, query, f"host:{self.host}\n", "host", "UNSIGNED-PAYLOAD"])
        return f"{path}?{query}&X-Amz-Signature={self.signature('AWS4-HMAC-SHA256', sha256(canonical.encode()))}"

    def send(self, method, target, headers, body=None):
        encoded = {name: str(value).encode() for name, value in headers.items()}
        self.connection.request(method, target, body, encoded)
        return Response(self.connection.getresponse())

    def __call__(self, method, path, body=None, query=(), headers=()):
        return self.send(method, *self.sign(method, path, query, headers), body)

    def cut_off(self):
        """Ends the sending side of the connection, and waits until the gateway has closed the other."""
        self.connection.sock.shutdown(socket.SHUT_WR)
        while self.connection.sock.recv(MIB):
            pass
        self.connection.close()

    def keys(self, prefix, bucket="data"):
        keys, query = [], {"list-type": 2, "prefix": prefix, "encoding-type": "url"}
        while True:
            page = self("GET", bucket, query=query).ok()
            keys += map(unquote, page.all("Key"))
            token = page.all("NextContinuationToken")
            if not any(token):
                return keys
            query["continuation-token"] = token[0]

    def create_upload(self, path):
        return {"uploadId": self("POST", path, query={"uploads": ""}).ok().all("UploadId")[0]}

    def put_part(self, path, upload, number, body):
        return self("PUT", path, body, upload | {"partNumber": number}).ok().headers["etag"]

    def complete(self, path, upload, etags):
        parts = "".join(f"<Part><PartNumber>{n}</PartNumber><ETag>{e}</ETag></Part>" for n, e in enumerate(etags, 1))
        return self("POST", path, f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode(), upload)
